//! The decisions of `setup`, as pure functions from facts to an agenda. Nothing here reads a file, a clock or the network.
//!
//! What must hold: an agenda lists all that is left, in order. Only its first item is acted on, and `--dry-run` prints it whole.

pub mod apply;
pub mod facts;
pub mod files;
mod guards;
mod members;
pub mod node;
pub mod patroni_member;
pub mod takeover;
#[cfg(test)]
mod tests;
mod trial;
pub mod undo;

use crate::failure::CommandFailure;
use facts::HostService;
use shared::ids::NodeName;
use std::fmt;
use std::time::Duration;

/// The time after which a fault counts that a starting program shows too.
const SETTLING: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub struct Agenda<Step> {
    pub items: Vec<AgendaItem<Step>>,
    /// What the operator should know at the end.
    pub notes: Vec<String>,
}

#[derive(Debug)]
pub enum AgendaItem<Step> {
    Do(Step),
    /// With a cause to show, or an empty text.
    Wait(Awaited, String),
    /// A wait after which the next item follows anyway.
    Linger(Awaited, Duration),
    Refuse(CommandFailure),
}

/// What a wait is for. A value that a run has not had before is progress.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Awaited {
    Monitors,
    Monitor(String),
    Turn(String),
    Start(HostService),
    Keeper(String),
    Node(NodeName, NodeProgress),
    Parameters(NodeName),
    Founders(Vec<String>),
    PrimaryHost,
    SlotLists,
    FormerSlot(String),
    UndoOnPrimary(NodeName),
    PatroniMember(String),
    PatroniSync,
    /// The effect of a step that was taken.
    Effect,
}

/// How far a node has come that does not work yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeProgress {
    pub step: String,
    pub copied: Option<u64>,
    pub to_replay: Option<u64>,
}

impl<Step> Agenda<Step> {
    pub fn new() -> Self {
        Self { items: Vec::new(), notes: Vec::new() }
    }

    pub fn step(&mut self, step: Step) {
        self.items.push(AgendaItem::Do(step));
    }

    /// A step whose effect cannot be observed is taken once in each run.
    pub fn once(&mut self, step: Step, taken: &[Step])
    where
        Step: PartialEq,
    {
        if !taken.contains(&step) {
            self.step(step);
        }
    }

    pub fn wait(&mut self, awaited: Awaited, cause: &str) {
        self.items.push(AgendaItem::Wait(awaited, cause.to_owned()));
    }

    pub fn linger(&mut self, awaited: Awaited) {
        self.items.push(AgendaItem::Linger(awaited, SETTLING));
    }

    pub fn refuse(&mut self, failure: CommandFailure) {
        self.items.push(AgendaItem::Refuse(failure));
    }
}

impl Awaited {
    /// The same without its figures.
    pub fn subject(&self) -> Self {
        let Self::Node(name, progress) = self else { return self.clone() };
        Self::Node(
            name.clone(),
            NodeProgress { step: progress.step.clone(), ..NodeProgress::default() },
        )
    }
}

impl fmt::Display for Awaited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Monitors => write!(f, "the monitors"),
            Self::Monitor(host) => write!(f, "the monitor on {host}"),
            Self::Turn(host) => write!(
                f,
                "`pgtandem setup apply` on {host}, which changes a monitor; if it was interrupted, repeat it there"
            ),
            Self::Start(unit) => write!(f, "the start of {unit}"),
            Self::Keeper(host) => write!(f, "the keeper on {host}"),
            Self::Node(name, NodeProgress { step, copied, to_replay }) => {
                write!(f, "{name}: {step}")?;
                copied.map_or(Ok(()), |bytes| write!(f, ", {} MB", bytes >> 20))?;
                to_replay
                    .map_or(Ok(()), |bytes| write!(f, ", {} MB to replay", bytes.div_ceil(1 << 20)))
            }
            Self::Parameters(name) => write!(f, "{name} to load the parameters"),
            Self::Founders(hosts) => write!(f, "`pgtandem setup apply` on {}", hosts.join(" and ")),
            Self::PrimaryHost => write!(f, "`pgtandem setup apply` on the host of the primary"),
            Self::SlotLists => write!(f, "the lists of the replication slots"),
            Self::FormerSlot(slot) => write!(
                f,
                "the end of the former slot {slot}, which `pgtandem setup apply` drops on each host once it is unused"
            ),
            Self::UndoOnPrimary(name) => {
                write!(f, "`pgtandem setup undo` on the host of the primary {name}")
            }
            Self::PatroniMember(node) => write!(f, "{node} in `patronictl list`"),
            Self::PatroniSync => write!(f, "Patroni to make commits synchronous"),
            Self::Effect => write!(f, "the cluster to accept a change"),
        }
    }
}
