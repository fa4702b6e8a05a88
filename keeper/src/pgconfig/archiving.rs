//! Whether the server archives as the managed file says.

use crate::archive::queue;
use crate::auto_conf;
use crate::disk::disk;
use crate::limits::SQL_LIMIT;
use crate::member::LocalMember;
use crate::server::LocalServer;

/// Warns if the server does not archive as the managed file says: another setting may override it, or a restart
/// is needed.
pub async fn check_archiving(local: &LocalMember, server: &mut LocalServer) {
    let asked = tokio::time::timeout(SQL_LIMIT, archiving_fault(local, server)).await;
    match asked {
        Ok(Ok(None)) => local.notices().clear("archiving"),
        Ok(Ok(Some(fault))) => local.notices().warn("archiving", fault),
        Ok(Err(error)) => tracing::debug!("cannot read the archiving settings: {error}"),
        Err(_) => tracing::debug!("cannot read the archiving settings: no answer"),
    }
}

/// Warns if the operator's own `archive_command` fails, as it does on a new host that lacks its configuration.
pub async fn check_own_command(local: &LocalMember, server: &mut LocalServer) {
    const SUBJECT: &str = "archive_command";
    if local.config().archive.is_some() || !local.is_primary() {
        return local.notices().clear(SUBJECT);
    }
    let Ok(failed) = async { server.session().await?.archiver_fails_at().await }.await else {
        return;
    };
    match failed.filter(|file| disk(|| queue::is_waiting(&server.instance().data_dir, file))) {
        Some(file) => local.notices().warn(
            SUBJECT,
            format!(
                "archive_command fails for {file}, so WAL piles up on all nodes: see the log of PostgreSQL"
            ),
        ),
        None => local.notices().clear(SUBJECT),
    }
}

async fn archiving_fault(
    local: &LocalMember,
    server: &mut LocalServer,
) -> Result<Option<String>, postgres::session::SessionError> {
    let name = local.config().name.clone();
    let given = local.persisted().map(|known| known.assignment.settings.values.clone());
    let given = given.unwrap_or_default();
    let session = server.session().await?;
    for setting in ["archive_command", "archive_library", "archive_mode"] {
        if given.contains_key(setting) {
            return Ok(Some(format!(
                "{setting} of the cluster is ignored here, since the keeper archives; remove it with `pgtandem config unset {setting}`"
            )));
        }
        let Some(found) = session.setting(setting).await? else { continue };
        // A value that waits for a restart still names the file that it came from.
        let is_overridden = found.source_file.is_some_and(|file| {
            file.ends_with(auto_conf::FILE)
                || !file.ends_with(postgres::config::FILE) && !found.pending_restart
        });
        if is_overridden {
            return Ok(Some(format!(
                "{setting} is set outside pgtandem.conf, so the archive may miss files; remove it with ALTER SYSTEM RESET {setting}"
            )));
        }
        if found.pending_restart {
            return Ok(Some(format!(
                "{setting} has changed: archiving starts after a restart, `pgtandem restart {name}`"
            )));
        }
    }
    Ok(None)
}
