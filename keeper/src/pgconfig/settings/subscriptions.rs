//! The primary's keeper turns on `synchronous_commit` for each subscription, and disables it after an accepted loss.
//!
//! A subscription has its own value, by default `off`. It then confirms to its publisher what only this node has, and
//! the publisher does not send that to the next primary.
//!
//! What must hold: the keeper's loop waits for no lock and no standby here.

use crate::error::StepError;
use crate::lifecycle::skipped::interrupted;
use crate::member::LocalMember;
use crate::notices::NodeNotices;
use crate::server::LocalServer;
use fsm::pgsettings::durability::{ends_subscriptions, harm, protects_subscriptions};
use postgres::session::overview::{ServerOverview, ServerRole};
use postgres::session::subscriptions::SubscriptionRow;
use postgres::session::{PostgresSession, SessionTarget};
use program::tasks::{OwnedTask, spawn_owned};
use shared::history::ServerHistory;
use std::iter::successors;
use std::time::Duration;

const SUBJECT: &str = "subscriptions";
/// For the login and for the statement, both in the background.
const LIMIT: Duration = Duration::from_secs(5);
/// The pause after a failure, since each attempt adds an error to the server's log.
const RETRY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct SubscriptionWatch {
    repair: Option<OwnedTask<()>>,
}

impl SubscriptionWatch {
    /// No event reports a new subscription, so each observation queries them.
    pub(super) async fn maintain(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        overview: &ServerOverview,
    ) {
        let is_primary = matches!(overview.role, ServerRole::Primary { .. });
        if !is_primary || !local.assignment().is_ok_and(protects_subscriptions) {
            self.repair = None;
            server.set_life_sign(false);
            return local.notices().clear(SUBJECT);
        }
        self.repair.take_if(|repair| repair.is_finished());
        if self.repair.is_some() {
            return;
        }
        let mut found = match async { server.session().await?.subscriptions().await }.await {
            Ok(found) => found,
            Err(error) => return tracing::debug!("cannot read the subscriptions: {error}"),
        };
        server.set_life_sign(!found.is_empty());
        found.retain(|it| harm("synchronous_commit", &it.synchronous_commit).is_some());
        if found.is_empty() {
            return local.notices().clear(SUBJECT);
        }
        self.repair = Some(spawn_owned(repair(server.target(), found, local.notices().clone())));
    }
}

/// Part of a promotion, which repeats it after an error. `history` is that of the new timeline.
pub(crate) async fn disable_after_loss(
    local: &LocalMember,
    server: &mut LocalServer,
    history: &ServerHistory,
) -> Result<(), StepError> {
    let assignment = local.assignment()?;
    let promotions = successors(Some(history.clone()), |it| interrupted(it, &assignment.lineage));
    let mut parents = promotions.filter_map(|it| Some(it.ancestors.last()?.timeline));
    if !parents.any(|from| ends_subscriptions(assignment, from)) {
        return Ok(());
    }
    let what = match server.session().await?.disable_subscriptions().await {
        Ok(found) if found.is_empty() => return Ok(()),
        Ok(found) => {
            let which = found.iter().map(|it| format!("{} in database {}", it.name, it.database));
            let which = which.collect::<Vec<_>>().join(", ");
            format!("these subscriptions stay off until you turn them on: {which}")
        }
        // A prepared transaction would keep its lock, and the promotion would never end.
        Err(error) if error.is_locked() => {
            format!("disable the subscriptions, which the keeper could not: {error}")
        }
        Err(error) => return Err(error.into()),
    };
    local.notices().repaired(format!(
        "a publisher does not send again the rows that were given up (docs/guides/restore.md), so {what}"
    ));
    Ok(())
}

async fn repair(target: SessionTarget, found: Vec<SubscriptionRow>, notices: NodeNotices) {
    let (mut done, mut has_failed) = (Vec::new(), false);
    for subscription in &found {
        let SubscriptionRow { name, database, synchronous_commit } = subscription;
        let target = target.clone().database(database);
        let altered = async {
            PostgresSession::connect(&target, LIMIT).await?.make_synchronous(subscription).await
        };
        let which = format!("subscription {name} in database {database}");
        match altered.await {
            Ok(()) => done.push(format!("{which} (was {synchronous_commit})")),
            Err(error) => {
                let text = format!(
                    "{which} confirms rows before a standby has them, so a failover can lose them: {error}; run `ALTER SUBSCRIPTION {name} SET (synchronous_commit = on)` there"
                );
                notices.warn(SUBJECT, text);
                has_failed = true;
            }
        }
    }
    if !done.is_empty() {
        notices.repaired(format!(
            "the keeper has set synchronous_commit = on for {}: otherwise a failover loses rows that the publisher does not send again",
            done.join(", ")
        ));
    }
    if has_failed {
        tokio::time::sleep(RETRY).await;
    }
}
