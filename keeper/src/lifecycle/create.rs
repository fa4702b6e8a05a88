//! Creates a cluster, or adopts an existing one.

use crate::copies::DataCopies;
use crate::copies::disk_space::{claim_wal_dir, outside_wal_dir};
use crate::copies::restored::begin_from_origin;
use crate::disk::disk;
use crate::error::StepError;
use crate::integrity::continuity::ContinuityWatch;
use crate::member::LocalMember;
use crate::member::adopted_sync::AdoptedSync;
use crate::options::application::FirstApplication;
use crate::pgconfig::ServerConfiguration;
use crate::pgconfig::encryption::would_manage_encryption;
use crate::pgconfig::inherited::add_settings;
use crate::pgconfig::write::bring_in;
use crate::roles::{self, superuser};
use crate::server::LocalServer;
use fsm::node::ManagedFile;
use fsm::pgsettings::access_rules::application_rules;
use postgres::instance::InitOptions;
use postgres::postmaster::Postmaster;
use postgres::storage;
use postgres::sync_names::required_by;
use shared::application::ApplicationLogin;
use std::path::Path;
use std::time::Duration;

/// Creates a cluster with the roles of pgtandem before its first start, so that no HBA rule has to admit a client
/// for that.
pub async fn initialise(
    local: &mut LocalMember,
    server: &mut LocalServer,
    pgconfig: &mut ServerConfiguration,
    copies: &mut DataCopies,
    continuity: &mut ContinuityWatch,
) -> Result<(), StepError> {
    if local.config().follow.is_some() {
        let why = "--follow needs a cluster that has never had data: create a new one, or remove the option to begin without data";
        return Err(StepError::NotSo(why.to_owned()));
    }
    let auth = |default: &str| local.config().auth.clone().unwrap_or_else(|| default.to_owned());
    let options = InitOptions {
        superuser: local.config().superuser.clone(),
        auth_local: auth("peer"),
        auth_host: auth("scram-sha-256"),
        wal_dir: outside_wal_dir(local, server),
        locale: local.config().new_cluster.locale.clone(),
        encoding: local.config().new_cluster.encoding.clone(),
    };
    claim_wal_dir(local, server)?;
    if local.state().rebuilding {
        remove_half_made(server, options.wal_dir.as_deref())?;
    }
    continuity.expect_any_server(local)?;
    local.persist(|state| state.rebuilding = true)?;
    if let Some(origin) = local.config().origin.clone() {
        let job = begin_from_origin(local, server, origin)?;
        copies.run(server, job);
        return Err(StepError::NotYet("the restore"));
    }
    let made = server.instance().initdb(&options).await;
    if made.is_ok() {
        let wal_dir = options.wal_dir.as_deref().unwrap_or(server.instance().data_dir.path());
        let heading =
            "# The first parameters of this cluster. `pgtandem config set` overrides them.";
        disk(|| {
            add_settings(server.instance(), heading, &local.config().new_cluster.lines(wal_dir))
        })?;
        server.instance().single_user(&roles_sql(local, server)?, superuser::LIMIT).await?;
        create_application(local, server).await?;
    }
    local.persist(|state| state.rebuilding = false)?;
    server.forget_server();
    made?;
    pgconfig.configure(local, server, &ManagedFile::SEALED).await
}

/// Adopts an existing cluster: first the roles, then the managed files. The presence of those shows that the adoption
/// is complete.
pub async fn adopt(
    local: &mut LocalMember,
    server: &mut LocalServer,
    pgconfig: &mut ServerConfiguration,
    continuity: &mut ContinuityWatch,
) -> Result<(), StepError> {
    let roles = roles_sql(local, server)?;
    if server.running().is_none() {
        continuity.expect_any_server(local)?;
        // A single-user server reads the configuration in the data directory, where Debian has none.
        bring_in(local, server).await?;
        // After a crash it begins with a recovery, which another attempt would only repeat.
        server.instance().single_user(&roles, Duration::MAX).await?;
    } else {
        // The keeper of a standby ends its stream as soon as the roles arrive there.
        record_sync_standbys(local, server).await?;
        make_roles(local, server, &roles).await?;
    }
    server.forget_control();
    pgconfig.configure(local, server, &ManagedFile::SEALED).await
}

/// The access rules are ordinary lines of `pg_hba.conf`, which the standbys copy.
async fn create_application(local: &LocalMember, server: &LocalServer) -> Result<(), StepError> {
    let Some(FirstApplication { login, from }) = &local.config().application else { return Ok(()) };
    let (ApplicationLogin { user, database, verifier, .. }, instance) = (login, server.instance());
    let sql = format!(
        "CREATE ROLE \"{user}\" LOGIN PASSWORD '{verifier}';\n\nCREATE DATABASE \"{database}\" OWNER \"{user}\";\n"
    );
    instance.single_user(&sql, superuser::LIMIT).await?;
    let rules =
        application_rules(login, from, would_manage_encryption(local)).map_err(StepError::NotSo)?;
    disk(|| {
        let before = std::fs::read_to_string(instance.data_dir.join("pg_hba.conf"));
        let before = before
            .map_err(|error| StepError::NotSo(format!("cannot read pg_hba.conf: {error}")))?;
        instance.data_dir.write(
            "pg_hba.conf",
            format!("{before}{}\n", rules.join("\n")).as_bytes(),
            &instance.owner,
        )?;
        Ok(())
    })
}

/// Removes the remains of an earlier attempt. initdb would refuse them, and the data was never used.
fn remove_half_made(server: &LocalServer, wal_dir: Option<&Path>) -> Result<(), StepError> {
    let data_dir = server.instance().data_dir.path();
    let removed = disk(|| {
        wal_dir.map_or(Ok(()), storage::empty_wal_dir)?;
        storage::empty_half_made(data_dir)
    });
    removed.map_err(|error| {
        let dir = data_dir.display();
        StepError::NotSo(format!("cannot empty {dir}, where initdb was interrupted: {error}"))
    })
}

async fn make_roles(
    local: &LocalMember,
    server: &LocalServer,
    roles: &str,
) -> Result<(), StepError> {
    let running = server.running();
    let instance = running.as_ref().map_or(server.instance(), Postmaster::instance);
    let name = &local.config().superuser;
    let failed = |why| {
        let text =
            format!("cannot create pgtandem's roles in the running cluster as {name}: {why}");
        StepError::NotSo(text)
    };
    superuser::make_roles(instance, name, roles).await.map_err(failed)
}

/// Standbys that are not connected may not exist: the data may be a restored copy.
async fn record_sync_standbys(
    local: &mut LocalMember,
    server: &LocalServer,
) -> Result<(), StepError> {
    let Some(running) = server.running() else { return Ok(()) };
    let found = superuser::sync_standbys(running.instance(), &local.config().superuser).await;
    let (setting, names) = found
        .map_err(|why| StepError::NotSo(format!("cannot query the synchronous standbys: {why}")))?;
    if names.is_empty() {
        return Ok(());
    }
    let adopted =
        AdoptedSync { epoch: local.assignment()?.epoch, required: required_by(&setting), names };
    local.persist(|state| state.adopted_sync = Some(adopted))?;
    Ok(())
}

fn roles_sql(local: &LocalMember, server: &LocalServer) -> Result<String, StepError> {
    let passwords = local.state().passwords.as_ref();
    let missing = || StepError::NotSo("the passwords of the roles are missing".to_owned());
    let mut sql = roles::create_sql(passwords.ok_or_else(missing)?);
    if let Some(name) = &local.config().dbname
        && name != "postgres"
        && local.config().application.is_none()
    {
        // `CREATE DATABASE` has no `IF NOT EXISTS`. A new cluster does not have the database yet.
        if !is_existing_cluster(local, server) {
            sql += &roles::database(name);
        }
    }
    Ok(sql)
}

fn is_existing_cluster(local: &LocalMember, server: &LocalServer) -> bool {
    server.running().is_some() || !local.state().rebuilding
}
