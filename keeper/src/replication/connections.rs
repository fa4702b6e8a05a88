//! Commits that wait for a standby may hold all connections of the primary, and would wait for ever: the keeper of that
//! standby needs a connection for its admission, and the primary's own keeper some for a change of the sync set.
//!
//! What must hold: no waiting commit is ended while applications can see its rows (rule 34).

use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use crate::server::facts::NodeObservation;
use crate::{clock, peer};
use fsm::Millis;
use fsm::node::{ServerFault, SyncProgress};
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
    let certificate = local.certificate();
    let questions =
        members.iter().map(|it| peer::liveness(it, certificate.as_deref(), "", peer::LIMIT));
    let answers = futures::future::join_all(questions).await;
    answers
        .iter()
        .filter_map(|(_, answer)| peer::body(answer))
        .any(|it| it.get(peer::LOCKED_OUT) == Some(&true.into()))
}
