//! Whether the server archives as the managed file says.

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
                "{setting} of the formation is ignored here, since the keeper archives; remove it with `pgtandem config unset {setting}`"
            )));
        }
        let Some(found) = session.setting(setting).await? else { continue };
        let ours = found.source_file.is_none_or(|file| file.ends_with(postgres::config::FILE));
        if !ours {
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
