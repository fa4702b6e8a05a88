//! What a keeper with `--follow` reports until its group has taken over.

use crate::history::ServerHistory;
use crate::ids::Ticket;
use serde::{Deserialize, Serialize};

/// A node and the outside primary that it follows.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OutsideReport {
    /// The hosts of the outside primary.
    pub of: String,
    /// What the node has found there.
    pub state: OutsideState,
    /// The timelines of its copy.
    pub history: Option<ServerHistory>,
}

/// What is known of an outside primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum OutsideState {
    /// It may run, or have WAL that this node lacks.
    #[default]
    Unknown,
    /// It streams to this node, or accepts its login.
    Runs,
    /// It runs, and this node gets no WAL from it.
    Stuck,
    /// The stream has ended with its shutdown checkpoint, and it has been down at each login since. The last one began
    /// under an assignment with this ticket.
    Stopped(Ticket),
    /// The node has joined with other data, and does not follow it.
    OwnData,
}
