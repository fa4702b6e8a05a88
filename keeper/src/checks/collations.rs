//! Collations whose version on this host is not the one that has sorted the indexes.

use crate::member::LocalMember;
use crate::server::LocalServer;
use postgres::session::conditions::ChangedCollation;
use shared::report::{FailedCondition, ReadyCondition};

/// `what` names the collation, and `object` completes `ALTER ... VERSION`.
pub(super) fn of_collation(
    changed: &ChangedCollation,
    what: &str,
    object: &str,
) -> FailedCondition {
    ReadyCondition::Collations.fails(format!(
        "the collation of {what} has version {} on this host, and its indexes were sorted by {}: queries can miss rows; install the same glibc or ICU on all hosts, or run REINDEX and `ALTER {object} VERSION` on the primary",
        changed.installed.as_deref().unwrap_or("none"),
        changed.recorded
    ))
}

pub(super) async fn check_default_collations(local: &LocalMember, server: &mut LocalServer) {
    let changed = async { server.session().await?.changed_defaults().await }.await;
    let describe = |it: &ChangedCollation| {
        of_collation(
            it,
            &format!("database {}", it.name),
            &format!("DATABASE {} REFRESH COLLATION", it.name),
        )
    };
    match changed {
        Ok(changed) => local.notices().set_failed("collations", changed.iter().map(describe)),
        Err(error) if error.is_missing_locale() => {
            let text = format!("{error}; install the locales of the primary");
            local.notices().set_failed("collations", [ReadyCondition::Collations.fails(text)]);
        }
        Err(error) => tracing::debug!("{error}"),
    }
}
