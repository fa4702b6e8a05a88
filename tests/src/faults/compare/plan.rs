//! What a seed draws, and what pgtandem may do then.

use super::application::RudeApplication;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use std::fmt;
use std::time::Duration;

const ACTS: usize = 4;
/// Well below the default `node-timeout`, just above it, and far above.
const SHORT: Duration = Duration::from_millis(1500);
const SPANS: [Duration; 3] = [SHORT, Duration::from_secs(4), Duration::from_secs(10)];

/// A layout and what happens to it.
#[derive(Clone, Debug)]
pub struct ComparePlan {
    pub(super) nodes: u8,
    /// With 0, the only one is switched off when the cluster has formed.
    pub(super) monitors: u8,
    pub(super) is_asynchronous: bool,
    pub(super) databases: u32,
    pub(super) acts: Vec<CompareAct>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct CompareAct {
    pub application: RudeApplication,
    pub fault: Option<PassingFault>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PassingFault {
    pub kind: PassingKind,
    pub hosts: FaultyHosts,
    pub span: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PassingKind {
    PowerOff,
    /// All processes stand still.
    Pause,
    LinkAway,
    /// Keeper and monitor are killed, and started again at once. Plain PostgreSQL has neither.
    Restart,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultyHosts {
    Primary,
    Standby,
    /// Those that have no node.
    Monitors,
    All,
}

impl ComparePlan {
    /// The plan of a seed.
    pub fn draw(seed: u64) -> Self {
        let random = &mut StdRng::seed_from_u64(seed);
        let nodes = one_of(random, &[1, 2, 2, 3, 3, 5]);
        let mut plan = Self {
            nodes,
            monitors: one_of(random, &[0, 1, 3]),
            is_asynchronous: nodes > 1 && random.random_ratio(1, 3),
            // Each has some megabytes on each node of both clusters.
            databases: if random.random_ratio(1, 10) { 1000 / u32::from(nodes) } else { 0 },
            acts: Vec::new(),
        };
        plan.acts = (0..ACTS).map(|_| plan.draw_act(random)).collect();
        plan
    }

    /// Only so many of its acts.
    #[must_use]
    pub fn shortened(mut self, acts: usize) -> Self {
        self.acts.truncate(acts);
        self
    }

    fn draw_act(&self, random: &mut StdRng) -> CompareAct {
        use FaultyHosts::{All, Monitors, Primary, Standby};
        use PassingKind::{LinkAway, Pause, PowerOff, Restart};
        let application = one_of(random, &RudeApplication::ALL);
        let kind = one_of(random, &[PowerOff, Pause, LinkAway, Restart]);
        let hosts = one_of(random, &[Primary, Primary, Standby, Standby, Monitors, All]);
        let span = if kind == Restart { Duration::ZERO } else { one_of(random, &SPANS) };
        let has_hosts = match hosts {
            Standby => self.nodes > 1,
            Monitors => self.monitors == 1 || self.monitors > self.nodes,
            Primary | All => true,
        };
        // An exception: the only node needs `detach` to start without a monitor.
        let needs_operator = self.nodes == 1 && self.monitors == 0 && kind == PowerOff;
        // Under overload, the time of each login is a matter of chance on both sides.
        let is_alone = application == RudeApplication::Overload || random.random_ratio(1, 5);
        let has_fault = has_hosts && !needs_operator && !is_alone;
        CompareAct { application, fault: has_fault.then_some(PassingFault { kind, hosts, span }) }
    }

    /// An exception: without a monitor, the primary needs the members that could replace it.
    pub(super) fn excused_outage(&self, act: CompareAct) -> Duration {
        let needs_each = self.monitors == 0 && (self.is_asynchronous || self.nodes == 2);
        match act.fault {
            Some(PassingFault { hosts: FaultyHosts::Standby, span, .. }) if needs_each => span,
            Some(_) | None => Duration::ZERO,
        }
    }

    /// An asynchronous primary is stopped when its lease ends, which is before `node-timeout`.
    pub(super) fn may_change_primary(&self, act: CompareAct) -> bool {
        let Some(PassingFault { kind, hosts, span }) = act.fault else { return false };
        matches!(hosts, FaultyHosts::Primary | FaultyHosts::All)
            && kind != PassingKind::Restart
            && (span > SHORT || kind == PassingKind::PowerOff || self.is_asynchronous)
    }
}

fn one_of<T: Copy>(random: &mut StdRng, all: &[T]) -> T {
    *all.choose(random).expect("no list is empty")
}

impl fmt::Display for ComparePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, monitors, databases, .. } = self;
        let commits = if self.is_asynchronous { "asynchronous" } else { "synchronous" };
        write!(f, "nodes {nodes}, monitors {monitors}, {commits}, further databases {databases}")?;
        self.acts.iter().try_for_each(|act| write!(f, "; {act}"))
    }
}

impl fmt::Display for CompareAct {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.application)?;
        let Some(PassingFault { kind, hosts, span }) = self.fault else { return Ok(()) };
        write!(f, " with {kind:?} of {hosts:?} for {span:?}")
    }
}
