//! The connections that an admission needs. Their logins take more round trips than all the rest of a change of the
//! primary, so a sealed node begins them at each member that may be elected.
//!
//! What must hold: they only wait, and prove nothing. The admission confirms its upstream as on a new connection.

use crate::clock;
use crate::limits::SQL_LIMIT;
use crate::member::LocalMember;
use fsm::Millis;
use postgres::session::wal_stream::WalStream;
use postgres::session::{PostgresSession, SessionTarget};
use program::tasks::{OwnedTask, spawn_owned};
use shared::goal::NodeGoal;
use shared::ids::NodeId;
use std::collections::BTreeMap;
use std::io;

/// They occupy connections of the other members, so they do not outlast a long election.
const KEPT_MS: u64 = 10_000;

/// A login that may still be running.
pub type StreamLogin = OwnedTask<io::Result<WalStream>>;

#[derive(Debug)]
struct MemberLogins {
    session: OwnedTask<Option<PostgresSession>>,
    stream: StreamLogin,
}

#[derive(Debug, Default)]
pub struct EarlyLogins {
    /// Since when this node has been in an election.
    since: Option<Millis>,
    at: BTreeMap<NodeId, MemberLogins>,
}

impl EarlyLogins {
    /// Begins them with an election, and closes those that the goal does not need.
    pub fn update(&mut self, local: &LocalMember) {
        let (Ok(assignment), now) = (local.assignment(), clock::now()) else { return };
        match &assignment.goal {
            NodeGoal::Seal { drain: false } if self.since.is_none() => {
                let others = assignment.members.iter().filter(|it| it.id != local.id());
                self.at = others.map(|it| (it.id, log_in(local.replicator_at(it)))).collect();
                self.since = Some(now);
            }
            NodeGoal::Seal { .. } => {}
            NodeGoal::Follow { upstream } if !self.at.is_empty() => {
                self.at.retain(|id, _| *id == upstream.node());
            }
            NodeGoal::Follow { .. }
            | NodeGoal::Primary { .. }
            | NodeGoal::FastForward { .. }
            | NodeGoal::FollowArchive { .. }
            | NodeGoal::Wait
            | NodeGoal::Maintenance
            | NodeGoal::Dropped => *self = Self::default(),
        }
        if self.since.is_some_and(|since| now.since(since) > KEPT_MS) {
            self.at.clear();
        }
    }

    /// The connections to this member, unless its login has failed or they were closed since.
    pub async fn take(&mut self, member: NodeId) -> Option<(PostgresSession, StreamLogin)> {
        let MemberLogins { session, stream } = self.at.remove(&member)?;
        let session = session.await.ok()??;
        (!session.is_closed()).then_some((session, stream))
    }
}

/// Begins the login of a receiver.
pub fn log_in_for_stream(target: SessionTarget) -> StreamLogin {
    spawn_owned(async move { tokio::time::timeout(SQL_LIMIT, WalStream::connect(&target)).await? })
}

fn log_in(target: SessionTarget) -> MemberLogins {
    let stream = log_in_for_stream(target.clone());
    let session = spawn_owned(async move {
        let session = PostgresSession::connect(&target, SQL_LIMIT).await.ok()?;
        session.prepare_admission().await.ok()?;
        Some(session)
    });
    MemberLogins { session, stream }
}
