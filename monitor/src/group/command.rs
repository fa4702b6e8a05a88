//! The commands and queries of a group's task.

use super::ClosedConnection;
use crate::store::RequestReceipt;
use fsm::Millis;
use fsm::group::view::{MonitorContact, ProbeResult};
use fsm::group::{ActionOrigin, GroupDecision, GroupSnapshot};
use shared::api::{ApiError, JoinRequest, NodeIdentity, OperationResult, OperatorAction};
use shared::ids::{GroupId, NodeId, Revision};
use shared::report::{NodeReport, ShortAnswer};
use shared::settings::GroupTimers;
use std::fmt;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The answer to a report, or the reason for its rejection.
pub type ReportReply = Result<Box<ShortAnswer>, ReportRefused>;
/// The part of the answer to a join that the group provides.
pub type JoinReply = Result<(NodeIdentity, GroupId, GroupTimers), ApiError>;
/// A function that reads the group's state between two changes.
pub type GroupQuery = Box<dyn FnOnce(&GroupSnapshot<'_>) + Send>;

/// A command or query for a group's task.
pub enum GroupCommand {
    /// A keeper's report.
    Report(Box<IncomingReport>),
    /// The connection of a report was closed before it was answered.
    Closed(ClosedConnection),
    /// The result of a probe.
    Found(ProbeFinding),
    /// Reads the group's state.
    Inspect(GroupQuery),
    /// Requests a check with this number from the keepers.
    Check(u64),
    /// An operator's request.
    Action {
        /// The requested action.
        action: Box<OperatorAction>,
        /// The request's Idempotency-Key.
        key: Option<String>,
        /// Who sent it.
        origin: ActionOrigin,
        /// Receives the result.
        reply: oneshot::Sender<Result<OperationResult, ApiError>>,
    },
    /// A keeper joins; its token has been checked.
    Join {
        /// The keeper's request.
        request: Box<JoinRequest>,
        /// Receives the answer.
        reply: oneshot::Sender<JoinReply>,
    },
    /// The leader, which may be this monitor, has stored a decision.
    Stored {
        /// The decision; its events may be missing.
        decision: Box<GroupDecision>,
        /// The answer to the request that caused it.
        receipt: Option<Box<RequestReceipt>>,
    },
    /// The formation has been dropped.
    Gone,
}

impl fmt::Debug for GroupCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Report(_) => "Report",
            Self::Closed(_) => "Closed",
            Self::Found(_) => "Found",
            Self::Inspect(_) => "Inspect",
            Self::Check(_) => "Check",
            Self::Action { .. } => "Action",
            Self::Join { .. } => "Join",
            Self::Stored { .. } => "Stored",
            Self::Gone => "Gone",
        })
    }
}

/// A report that has arrived.
#[derive(Debug)]
pub struct IncomingReport {
    /// The node.
    pub node: NodeId,
    /// The node's secret.
    pub secret: String,
    /// The report.
    pub report: Box<NodeReport>,
    /// When it is answered.
    pub hold: ReportHold,
    /// Receives the answer.
    pub reply: oneshot::Sender<ReportReply>,
}

/// How a report has arrived, and how long it may be held.
#[derive(Clone, Copy, Debug)]
pub struct ReportHold {
    /// A majority must confirm the leader after this time (rule 15).
    pub arrived: Instant,
    /// The latest time for the answer of the leader.
    pub deadline: Millis,
    /// The same for a follower.
    pub follower_deadline: Millis,
    /// The tag of the assignment that the keeper has.
    pub known: Option<u64>,
    /// Another monitor has passed it on.
    pub is_forwarded: bool,
}

/// Why a report was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReportRefused {
    /// The secret is not the node's.
    #[error("the secret is not this node's")]
    Secret,
    /// The node has been dropped.
    #[error("this node is no longer part of the cluster")]
    Dropped,
    /// This monitor has no record of the node; it may join again.
    #[error("this monitor does not know this node")]
    Unknown,
    /// The report was accepted, but the record cannot be trusted yet, so there is no assignment (rule 14).
    #[error(
        "the monitor is in quarantine: it sends no assignments until the keepers have sent their saved state"
    )]
    Quarantine,
    /// Another keeper process reports for this node.
    #[error("another keeper process reports for this node")]
    Duplicate,
    /// The report was accepted, but only the leader answers it.
    #[error("this monitor is not the leader")]
    NotLeader,
}

/// The state that clients can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchedGroup {
    /// The newest stored revision.
    pub revision: Revision,
    /// The id of the newest stored event; 0: none.
    pub newest_event: u64,
}

/// The result of a probe.
#[derive(Clone, Debug)]
pub enum ProbeFinding {
    /// The result of a connection to the node's keeper.
    Keeper {
        /// The node.
        node: NodeId,
        /// The result.
        probe: ProbeResult,
    },
    /// The result of a connection to its PostgreSQL.
    Postgres {
        /// The node.
        node: NodeId,
        /// The result.
        probe: ProbeResult,
    },
    /// What a peer can reach of the node.
    Peer {
        /// The node.
        node: NodeId,
        /// The peer.
        peer: NodeId,
        /// The result.
        probe: ProbeResult,
    },
    /// Which monitor answers the node's reports: this one, or another.
    Monitor {
        /// The node.
        node: NodeId,
        /// What its keeper reports about it.
        contact: MonitorContact,
    },
    /// The round has ended.
    Finished {
        /// The node.
        node: NodeId,
    },
}
