//! A copy of an outside primary lacks the roles of pgtandem, and a standby cannot create them. Until the group has taken
//! over, the keeper logs in as the cluster's own superuser, whom the managed block admits by its system user.

use super::{create_sql, role_list};
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use postgres::durable::{DurableError, WriteResult};
use postgres::instance::ServerInstance;
use postgres::owner::SystemUser;

const MAP: &str = "pgtandem";

/// The line of `pg_hba.conf`.
pub fn rule(superuser: &str) -> String {
    format!("local all \"{superuser}\" peer map={MAP}")
}

/// Adds the keeper's user and the owner of the cluster to `pg_ident.conf`. Blocks on the disk.
pub fn write_map(instance: &ServerInstance, superuser: &str) -> Result<WriteResult, DurableError> {
    let ServerInstance { data_dir, owner, .. } = instance;
    let before = std::fs::read(data_dir.join("pg_ident.conf")).unwrap_or_default();
    let mut text = before.clone();
    for user in [&SystemUser::current().name, &owner.name] {
        let line = format!("\n{MAP} \"{user}\" \"{superuser}\"\n");
        if !String::from_utf8_lossy(&text).contains(&line) {
            text.extend(line.bytes());
        }
    }
    data_dir.replace("pg_ident.conf", &before, &text, owner)
}

/// Part of the promotion: the standbys cannot log in before.
pub async fn create_roles(local: &LocalMember, server: &mut LocalServer) -> Result<(), StepError> {
    if let (true, Some(passwords)) = (local.state().lacks_roles, &local.state().passwords) {
        server.session().await?.execute_unlogged(&create_sql(passwords)).await?;
    }
    Ok(())
}

/// Returns to the keeper's own role once the server has it.
pub async fn end_if_replayed(local: &mut LocalMember, server: &mut LocalServer) {
    let Some(passwords) = local.state().passwords.clone() else { return };
    if !local.state().lacks_roles || local.follows_outside() {
        return;
    }
    let [(needs, password), ..] = role_list(&passwords);
    let Some(session) = server.open_session() else { return };
    let Ok(Some(role)) = session.role(&needs).await else { return };
    // The outside primary may have been one of pgtandem, with other passwords.
    if role.verifier.is_some_and(|it| postgres::scram::matches(&it, password))
        && let Err(error) = local.set_lacks_roles(false)
    {
        tracing::warn!("{error}");
    }
}
