//! Commits that wait for a standby may hold all connections of the primary, and would wait for ever: the keeper of that
//! standby needs a connection for its admission, and the primary's own keeper some for a change of the sync set. Other
//! programs may likewise hold all walsenders.
//!
//! What must hold: no waiting commit is ended while applications can see its rows (rule 34).

use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use crate::server::facts::NodeObservation;
use crate::{clock, peer};
use fsm::Millis;
use fsm::node::{ServerFault, SyncProgress};
use postgres::children::ServerChild;
use postgres::session::clients::{ConnectionRoom, FreedConnections};
use postgres::session::{PostgresSession, SessionError};
use shared::goal::{GroupMember, NodeGoal};

/// How often connections are freed. Clients may take them first.
const FREE_AGAIN_MS: u64 = 500;
/// For how long a standby's keeper may still complete its admission with a session that it has opened earlier.
const ALL_WAIT_MS: u64 = 1000;

const FULL: &str =
    "commits wait for a standby, and max_connections leaves no connection for a keeper";

#[derive(Debug, Default)]
pub struct ConnectionWatch {
    checked_at: Option<Millis>,
    /// Since when waiting commits have held all connections.
    all_wait_since: Option<Millis>,
}

impl ConnectionWatch {
    /// Frees connections of a full primary that a keeper needs.
    pub async fn make_room(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        observed: &NodeObservation,
    ) -> Result<(), StepError> {
        let now = clock::now();
        if self.checked_at.is_some_and(|at| now.since(at) < FREE_AGAIN_MS) {
            return Ok(());
        }
        let all_wait_since = self.all_wait_since.take().unwrap_or(now);
        let awaited = awaited_standbys(local, observed);
        let is_changing =
            !matches!(observed.view.sync, SyncProgress::InForce(_) | SyncProgress::Set(_))
                || local.goal().and_then(NodeGoal::spec) != observed.view.file.spec.as_ref();
        if !local.is_primary() || !observed.view.is_writable() || awaited.is_empty() && !is_changing
        {
            return Ok(());
        }
        self.checked_at = Some(now);
        free_walsender(local, server, observed, &awaited).await?;
        let session = server.session().await?;
        let room = session.connection_room().await?;
        if room == ConnectionRoom::Enough {
            return Ok(());
        }
        let is_needed = is_changing && room == ConnectionRoom::Exhausted
            || is_one_locked_out(local, &awaited).await;
        if !is_needed && !lack_slots(session, &awaited).await? {
            return Ok(());
        }
        match session.free_connections().await? {
            FreedConnections::Ended(0) => {}
            FreedConnections::Ended(ended) => tracing::warn!("{FULL}: terminated {ended} sessions"),
            FreedConnections::AllWait if !is_needed || now.since(all_wait_since) < ALL_WAIT_MS => {
                self.all_wait_since = Some(all_wait_since);
            }
            FreedConnections::AllWait => {
                // After its start the server is closed to applications, until the standby has confirmed their commits.
                if server.record_fault(local, ServerFault::AllCommitsWait) {
                    local.notices().repaired(format!("{FULL}: the keeper restarts PostgreSQL"));
                }
            }
        }
        Ok(())
    }
}

/// Ends the newest walsender of another program, if there is no free one for an awaited standby whose keeper runs.
async fn free_walsender(
    local: &LocalMember,
    server: &mut LocalServer,
    observed: &NodeObservation,
    awaited: &[&GroupMember],
) -> Result<(), StepError> {
    let Some(postmaster) = server.running() else { return Ok(()) };
    if awaited.is_empty() || observed.walsenders.is_empty() {
        return Ok(());
    }
    let most = server.session().await?.current_setting("max_wal_senders").await?;
    let is_full = most.parse().is_ok_and(|most: usize| observed.walsenders.len() >= most);
    if !is_full || liveness_of(local, awaited).await.is_empty() {
        return Ok(());
    }
    let children = ServerChild::all(postmaster.pid()).await;
    let foreign = children.iter().filter(|child| child.is_foreign_walsender());
    if let Some(newest) = foreign.max_by_key(|child| child.pid) {
        newest.terminate();
        local.notices().repaired(format!(
            "commits wait for a standby, and all {most} walsenders were in use: the keeper has ended one of another program; raise max_wal_senders"
        ));
    }
    Ok(())
}

/// The members of the spec that do not stream, if commits wait for one of them.
fn awaited_standbys<'a>(
    local: &'a LocalMember,
    observed: &NodeObservation,
) -> Vec<&'a GroupMember> {
    let Ok(assignment) = local.assignment() else { return Vec::new() };
    let Some(spec) = assignment.goal.spec() else { return Vec::new() };
    let is_absent = |id: &&_| observed.streaming().all(|(streams, _)| streams != **id);
    let absent: Vec<_> = spec.standbys.iter().filter(is_absent).collect();
    if spec.standbys.len() - absent.len() >= spec.required {
        return Vec::new();
    }
    absent.into_iter().filter_map(|id| assignment.member(*id)).collect()
}

/// Whether each of them still needs its admission.
async fn lack_slots(
    session: &PostgresSession,
    members: &[&GroupMember],
) -> Result<bool, SessionError> {
    let slots = session.slots().await?;
    let has_slot = |member: &&GroupMember| {
        slots.iter().any(|slot| slot.name == member.id.admission_slot(member.admission))
    };
    Ok(!members.is_empty() && !members.iter().any(has_slot))
}

/// Whether the keeper of one of them says that it gets no connection.
async fn is_one_locked_out(local: &LocalMember, members: &[&GroupMember]) -> bool {
    let answers = liveness_of(local, members).await;
    answers.iter().any(|it| it.get(peer::LOCKED_OUT) == Some(&true.into()))
}

/// The answers of those keepers that run.
async fn liveness_of(local: &LocalMember, members: &[&GroupMember]) -> Vec<serde_json::Value> {
    let certificate = local.certificate();
    let questions =
        members.iter().map(|it| peer::liveness(it, certificate.as_deref(), "", peer::LIMIT));
    let answers = futures::future::join_all(questions).await;
    answers.into_iter().filter_map(|contact| contact.answer()?.json()).collect()
}
