//! The result of an observation.

use crate::roles::streaming;
use fsm::Millis;
use fsm::node::LocalView;
use postgres::session::overview::ServerOverview;
use postgres::session::primary::WalsenderRow;
use shared::ids::NodeId;
use shared::report::PostgresView;

/// The result of an observation: the view for the plan, and the rest for the report.
#[derive(Clone, Debug)]
pub struct NodeObservation {
    pub view: LocalView,
    pub began: Millis,
    /// This observation has found that the server ended without a request of the keeper.
    pub has_crashed: bool,
    /// The control file of a primary names its timeline.
    pub is_checkpointed: bool,
    /// For the status and the failure detector.
    pub postgres: PostgresView,
    /// The standbys that are connected to this primary.
    pub walsenders: Vec<WalsenderRow>,
    /// The last overview that the server returned.
    pub overview: Option<ServerOverview>,
}

impl NodeObservation {
    /// The group members that stream from this primary.
    pub fn streaming(&self) -> impl Iterator<Item = (NodeId, &WalsenderRow)> {
        streaming(&self.walsenders)
    }
}
