//! The actions of a search.

use shared::ids::NodeId;

/// One action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchAction {
    /// A keeper receives the monitor's decision if `hears` is set, acts up to the next step that other processes can
    /// observe, and reports; then the monitor decides. Without `hears`, the answer is still on its way.
    Turn {
        /// The keeper's node.
        node: NodeId,
        /// Whether it receives the answer.
        hears: bool,
    },
    /// The monitor probes suspect nodes, and decides.
    Look,
    /// The PostgreSQL of a standby connects, receives WAL up to the next commit, or closes a connection.
    Stream(NodeId),
    /// The keeper is started, and before that the host if it is down.
    Start(NodeId),
    /// The connection between two hosts is restored.
    Mend(NodeId, NodeId),
    /// A copy of an answer arrives.
    Late(NodeId),
    /// An operator ends the maintenance of a node.
    MaintenanceOver(NodeId),
    /// A process of a primary reads the changed file: a walsender, or the checkpointer.
    PickUp {
        /// The primary.
        node: NodeId,
        /// The standby of the walsender; `None` for the checkpointer.
        walsender: Option<NodeId>,
    },
    /// A client writes.
    Write(NodeId),
    /// A pause ends.
    Resume,
    /// An open proposal ends.
    Settle {
        /// Whether it reaches the store.
        arrives: bool,
    },
    /// Every timer expires.
    Tick,
    /// A fault.
    Harm(SearchFault),
    /// An operator's request.
    Ask(SearchRequest),
}

/// A fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchFault {
    /// PostgreSQL crashes.
    Postgres(NodeId),
    /// A keeper crashes.
    Keeper(NodeId),
    /// A host crashes.
    Host(NodeId),
    /// The monitor is killed and started again.
    Monitor,
    /// Another monitor takes over, which has received the same reports.
    Takeover,
    /// The outcome of the next decision stays open.
    SlowStore,
    /// The connection between two hosts is cut.
    Cut(NodeId, NodeId),
    /// A disk is lost.
    Disk {
        /// The node.
        node: NodeId,
        /// Whether the keeper's state is lost too.
        state: bool,
    },
    /// A keeper's state is lost.
    State(NodeId),
    /// An answer is copied in transit and delivered later.
    Copy(NodeId),
    /// A standby is promoted outside pgtandem.
    PromoteByHand(NodeId),
    /// The replay on a standby is blocked.
    HoldReplay(NodeId),
}

/// An operator's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchRequest {
    /// A switchover.
    Switchover(Option<NodeId>),
    /// Maintenance of a node.
    Maintenance(NodeId),
    /// The drop of a node, after a lower `number_sync_standbys` if it needs that.
    Drop(NodeId),
    /// A change of `number_sync_standbys`.
    Number(u8),
    /// A change of `replication_quorum`.
    Quorum(NodeId, bool),
    /// An additional node.
    Join,
    /// A restart of PostgreSQL on a node.
    Restart(NodeId),
    /// A new copy of a standby.
    Copy(NodeId),
    /// A pause of automatic failover.
    Pause,
    /// A failover with accepted data loss.
    AcceptLoss {
        /// The host of the old primary is off, and no client reaches it before it has received a later epoch.
        fenced: bool,
    },
}
