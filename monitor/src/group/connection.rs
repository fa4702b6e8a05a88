//! A closed connection is the first sign that a keeper has ended.

use super::GroupCommand;
use program::tasks::spawn_to_end;
use shared::ids::NodeId;
use shared::report::NodeReport;
use std::sync::{Mutex, PoisonError};
use tokio::sync::mpsc;

/// Identifies the report whose connection was closed.
#[derive(Clone, Debug)]
pub struct ClosedConnection {
    /// The node.
    pub node: NodeId,
    keeper: String,
    seq: u64,
}

impl ClosedConnection {
    /// Whether this is the node's newest report.
    pub(super) fn is_of(&self, report: &NodeReport) -> bool {
        self.keeper == report.keeper && self.seq == report.seq
    }
}

/// Sends [`ClosedConnection`] when it is dropped. The HTTP server drops the handler's future when the peer has
/// closed the connection.
#[derive(Debug)]
pub(super) struct ConnectionGuard {
    commands: mpsc::Sender<GroupCommand>,
    closed: Option<ClosedConnection>,
}

impl ConnectionGuard {
    pub(super) fn new(
        commands: mpsc::Sender<GroupCommand>,
        node: NodeId,
        report: &NodeReport,
    ) -> Self {
        let closed = ClosedConnection { node, keeper: report.keeper.clone(), seq: report.seq };
        Self { commands, closed: Some(closed) }
    }

    pub(super) fn disarm(mut self) {
        self.closed = None;
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let Some(closed) = self.closed.take() else { return };
        if let Err(mpsc::error::TrySendError::Full(command)) =
            self.commands.try_send(GroupCommand::Closed(closed))
        {
            let commands = self.commands.clone();
            drop(spawn_to_end(async move { commands.send(command).await }));
        }
    }
}

/// Lives as long as a keeper's channel, which may also be closed between an answer and the next report.
#[derive(Debug, Default)]
pub struct ChannelGuard(Mutex<Option<ConnectionGuard>>);

impl ChannelGuard {
    pub(super) fn keep(&self, answered: ConnectionGuard) {
        let former = self.0.lock().unwrap_or_else(PoisonError::into_inner).replace(answered);
        if let Some(former) = former {
            former.disarm();
        }
    }
}
