//! What a seed draws. It depends on nothing that a cluster does.

use super::busy::BusyProfile;
use super::fault::FaultKind;
use super::moment::{FaultMoment, RecoveryStage};
use super::setup::{ChaosSetup, ChaosStorage, MonitorLayout};
use super::strain::StrainKind;
use crate::harness::NodeDisk;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use std::fmt;
use std::time::Duration;

/// Few disturbances for each cluster, so that a run has many configurations.
const DISTURBANCES: usize = 6;
/// Those of a test take about a minute.
const SIMPLE_DISTURBANCES: usize = 4;
/// How long a fault lasts, in tenths of the node timeout: below it, around it, and well above.
const SPANS: [u32; 6] = [1, 3, 8, 12, 20, 33];

const FAULTS: [FaultKind; 30] = [
    // Its effect depends most on the moment.
    FaultKind::PowerOff,
    FaultKind::PowerOff,
    FaultKind::PowerOff,
    FaultKind::CutOff,
    FaultKind::Refused,
    FaultKind::Muted,
    FaultKind::CutFromMonitor,
    FaultKind::CutFromPeers,
    FaultKind::Loss,
    FaultKind::BlockPort,
    FaultKind::KillPostmaster,
    FaultKind::KillBackend,
    FaultKind::KillKeeper,
    FaultKind::KillBoth,
    FaultKind::StopKeeper,
    FaultKind::FreezePostmaster,
    FaultKind::FreezePostgres,
    FaultKind::FreezeKeeper,
    FaultKind::FreezeHost,
    FaultKind::FreezeDisk,
    FaultKind::FillDisk,
    FaultKind::FailDisk(NodeDisk::Data),
    FaultKind::FailDisk(NodeDisk::Wal),
    FaultKind::FailDisk(NodeDisk::State),
    FaultKind::FailDisk(NodeDisk::Tablespace),
    FaultKind::KillMonitor,
    FaultKind::FreezeMonitor,
    FaultKind::PowerOffMonitor,
    FaultKind::CutOffMonitor,
    FaultKind::Switchover,
];

/// On the primary, these begin an election.
const DEPOSING: [FaultKind; 10] = [
    FaultKind::PowerOff,
    FaultKind::PowerOff,
    FaultKind::PowerOff,
    FaultKind::CutOff,
    FaultKind::Refused,
    FaultKind::Refused,
    FaultKind::Muted,
    FaultKind::KillBoth,
    FaultKind::FreezeHost,
    FaultKind::Switchover,
];

/// A cluster, and all that is done to it.
#[derive(Clone, Debug)]
pub struct EpisodePlan {
    pub(super) seed: u64,
    pub(super) setup: ChaosSetup,
    pub(super) disturbances: Vec<DisturbancePlan>,
}

/// The faults between two settled states.
#[derive(Clone, Debug)]
pub(super) struct DisturbancePlan {
    pub steps: Vec<ChaosStep>,
    pub end: FaultEnd,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ChaosStep {
    pub moment: FaultMoment,
    pub act: ChaosAct,
    pub victim: FaultVictim,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChaosAct {
    Fault(FaultKind),
    Strain(StrainKind),
    /// An operator runs `pgtandem-keeper detach` without `--force`, which may be rejected.
    Detach,
    /// The faults of the node end.
    Heal,
}

/// The node concerned. A fault of a monitor hits a follower for `Standby(0)`, and otherwise the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultVictim {
    /// The primary at that time, or the node that is being promoted.
    Primary,
    /// The primary before the disturbance.
    FirstPrimary,
    /// The n-th of the standbys before the disturbance, from 0.
    Standby(usize),
    /// That of the step before.
    Same,
}

/// When the remaining faults are healed.
#[derive(Clone, Copy, Debug)]
pub(super) enum FaultEnd {
    After(Duration),
    /// The cluster has to accept writes beside the fault.
    AfterCommit,
    /// After an election that they have caused, unless that waits for a node.
    AfterElection,
}

impl EpisodePlan {
    /// Draws a cluster and its disturbances, of which two in three are sequences.
    pub fn draw(seed: u64, busy: Option<BusyProfile>) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let setup = ChaosSetup::draw(&mut random, busy);
        let mut dice = PlanDice { random, setup };
        let draw = |_| if dice.random.random_ratio(2, 3) { dice.sequence() } else { dice.simple() };
        Self { seed, setup, disturbances: (0..DISTURBANCES).map(draw).collect() }
    }

    /// Draws only single faults and pairs, for this cluster.
    pub fn simple(seed: u64, setup: ChaosSetup) -> Self {
        let mut dice = PlanDice { random: StdRng::seed_from_u64(seed), setup };
        Self {
            seed,
            setup,
            disturbances: (0..SIMPLE_DISTURBANCES).map(|_| dice.simple()).collect(),
        }
    }
}

/// One of the values.
pub(super) fn pick<T: Copy, const N: usize>(random: &mut StdRng, values: [T; N]) -> T {
    values[random.random_range(0..N)]
}

pub(super) fn draw_span(random: &mut StdRng, setup: &ChaosSetup) -> Duration {
    setup.node_timeout() * pick(random, SPANS) / 10
}

struct PlanDice {
    random: StdRng,
    setup: ChaosSetup,
}

impl PlanDice {
    /// One fault, or two at the same time.
    fn simple(&mut self) -> DisturbancePlan {
        let count = pick(&mut self.random, [1, 1, 2]);
        let steps = (0..count).map(|_| self.any_fault()).collect();
        // Writes are promised beside one fault, not beside two.
        let end = if count == 1 && self.setup.outlasts_a_fault() && self.random.random() {
            FaultEnd::AfterCommit
        } else {
            FaultEnd::After(draw_span(&mut self.random, &self.setup))
        };
        DisturbancePlan { steps, end }
    }

    /// Some strains, the loss of the primary, and further faults at stages of the recovery.
    fn sequence(&mut self) -> DisturbancePlan {
        // Strains that meet on one standby show more than the same ones on several.
        let weak = self.standby();
        let mut strains = StrainKind::ALL.to_vec();
        strains
            .retain(|kind| self.allows(*kind) && self.random.random_bool(kind.share(&self.setup)));
        strains.shuffle(&mut self.random);
        let mut steps: Vec<_> = strains.iter().map(|kind| self.strain(*kind, weak)).collect();
        let timeouts = if steps.is_empty() { 0 } else { pick(&mut self.random, [0, 1, 4, 4]) };
        self.depose(FaultMoment::After(self.setup.node_timeout() * timeouts), &mut steps);
        for _ in 0..self.random.random_range(1..=3) {
            self.follow_up(weak, &mut steps);
        }
        DisturbancePlan { steps, end: FaultEnd::AfterElection }
    }

    fn depose(&mut self, moment: FaultMoment, steps: &mut Vec<ChaosStep>) {
        let kind = self.fault(DEPOSING);
        steps.push(ChaosStep { moment, act: ChaosAct::Fault(kind), victim: FaultVictim::Primary });
        if kind.cuts_off() && self.random.random_ratio(1, 3) {
            let stage = pick(&mut self.random, [RecoveryStage::Election, RecoveryStage::Commits]);
            steps.push(ChaosStep::new(ChaosAct::Detach, FaultVictim::Same).at(stage));
        }
    }

    fn follow_up(&mut self, weak: FaultVictim, steps: &mut Vec<ChaosStep>) {
        let stage = pick(&mut self.random, RecoveryStage::DRAWN);
        let heal = |victim| ChaosStep::new(ChaosAct::Heal, victim);
        if stage == RecoveryStage::Rejoin {
            steps.push(heal(FaultVictim::FirstPrimary).at(RecoveryStage::Commits));
        }
        match self.random.random_range(0..7) {
            0 | 1 => self.depose(FaultMoment::At(stage), steps),
            2 | 3 => {
                let kinds = [
                    StrainKind::FailedFlush,
                    StrainKind::FailedFlush,
                    StrainKind::LateAnswers,
                    StrainKind::LockedCatalog,
                ];
                let kind = pick(&mut self.random, kinds);
                let kind = if self.allows(kind) { kind } else { StrainKind::LateAnswers };
                steps.push(self.strain(kind, weak).at(stage));
            }
            // A standby fails with the primary, and has to prove an election by what its disk has.
            4 => {
                let kind =
                    self.fault([FaultKind::PowerOff, FaultKind::PowerOff, FaultKind::KillBoth]);
                steps.push(ChaosStep::new(ChaosAct::Fault(kind), weak).at(stage));
                steps.push(ChaosStep::new(ChaosAct::Fault(kind), FaultVictim::Primary));
                steps.extend([weak, FaultVictim::FirstPrimary].map(heal));
            }
            _ => steps.push(self.any_fault().at(stage)),
        }
    }

    /// Half of the faults concern the primary.
    fn any_fault(&mut self) -> ChaosStep {
        let standby = self.standby();
        let victims = [FaultVictim::Primary, FaultVictim::FirstPrimary, standby, standby];
        ChaosStep::new(ChaosAct::Fault(self.fault(FAULTS)), pick(&mut self.random, victims))
    }

    fn fault<const N: usize>(&mut self, kinds: [FaultKind; N]) -> FaultKind {
        loop {
            let kind = pick(&mut self.random, kinds);
            if self.setup.monitors != MonitorLayout::BesideNodes || !kind.needs_own_host() {
                return kind;
            }
        }
    }

    fn strain(&mut self, kind: StrainKind, weak: FaultVictim) -> ChaosStep {
        let victim = match kind {
            StrainKind::SlowReplay => weak,
            StrainKind::LateAnswers | StrainKind::FailedFlush => {
                pick(&mut self.random, [weak, weak, FaultVictim::Primary])
            }
            StrainKind::LockedCatalog | StrainKind::Congestion | StrainKind::BulkLoad => {
                FaultVictim::Primary
            }
        };
        ChaosStep::new(ChaosAct::Strain(kind), victim)
    }

    fn standby(&mut self) -> FaultVictim {
        FaultVictim::Standby(self.random.random_range(0..self.setup.nodes - 1))
    }

    fn allows(&self, kind: StrainKind) -> bool {
        !kind.needs_faulty_drive() || matches!(self.setup.storage, ChaosStorage::FaultyDisks(_))
    }
}

impl ChaosStep {
    fn new(act: ChaosAct, victim: FaultVictim) -> Self {
        Self { moment: FaultMoment::After(Duration::ZERO), act, victim }
    }

    fn at(self, stage: RecoveryStage) -> Self {
        Self { moment: FaultMoment::At(stage), ..self }
    }
}

impl fmt::Display for EpisodePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}: {:?}", self.seed, self.setup)?;
        self.disturbances.iter().try_for_each(|disturbance| writeln!(f, "{disturbance}"))
    }
}

impl fmt::Display for DisturbancePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for step in &self.steps {
            if step.moment != FaultMoment::After(Duration::ZERO) {
                write!(f, "{:?} ", step.moment)?;
            }
            write!(f, "{:?} of {:?}, ", step.act, step.victim)?;
        }
        write!(f, "healed {:?}", self.end)
    }
}
