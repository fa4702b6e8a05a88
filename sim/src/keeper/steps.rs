//! The effects of a plan's steps: on the simulated world, and on the observed state of the node alone.

use crate::ledger::BrokenPromise;
use crate::machine::{ServerMemory, SimMachine};
use crate::node::{
    begin_copy, blocking_file, configure, finish_copy, finish_restore, initialise, promote, prove,
    start, stop,
};
use crate::world::{Mutation, SimWorld};
use fsm::node::standby::is_known;
use fsm::node::view::{LogEvent, PendingCommand, PersistedState, ProvenAdmission, UpstreamMissing};
use fsm::node::{
    LocalView, LogEnd, ManagedFile, PlanStep, ReplayStall, StepKind, StopCheckpoint, SyncProgress,
    primary,
};
use shared::goal::NodeGoal;
use shared::history::ServerHistory;
use shared::ids::{Epoch, Gen, NodeId};
use shared::lsn::Lsn;
use shared::spec::SyncSpec;
use std::collections::BTreeSet;

impl SimWorld {
    pub(super) fn carry_out(&mut self, id: NodeId, step: &PlanStep) {
        self.say(|| format!("node {id}: {step:?}"));
        if matches!(
            step,
            PlanStep::Rewind { .. } | PlanStep::Admit { .. } | PlanStep::Promote { .. }
        ) {
            self.check_version(id, step.name());
        }
        match step {
            PlanStep::Convert { end } => self.convert(id, *end),
            PlanStep::Assemble { from } => self.assemble(id, *from),
            PlanStep::SwitchVersion => self.switch_version(id),
            &PlanStep::Admit { upstream, admission, receives } => {
                if self.admit(id, upstream, admission) && receives && self.has_receivers {
                    self.start_receiver(id);
                }
            }
            PlanStep::EndReceiver => self.end_receiver(id),
            PlanStep::Rewind { from } if self.mutation == Mutation::NoPrefixCheck => {
                let own = self.machines.get(id).and_then(|m| m.persisted.as_ref());
                if let Some(admission) = own.and_then(|p| Some(p.assignment.member(id)?.admission))
                {
                    self.admit(id, *from, admission);
                }
            }
            PlanStep::Clone { from } | PlanStep::Rewind { from } => self.begin_job(id, *from, step),
            PlanStep::CompareLogs { with } => self.compare_logs(id, *with),
            PlanStep::Promote { timeline } => self.promote(id, *timeline),
            PlanStep::ConfirmPromotion => self.confirm_promotion(id),
            PlanStep::StopFast => {
                self.send_all(id);
                self.simple(id, step);
            }
            PlanStep::Restart => self.restart_postgres(id),
            PlanStep::Barrier(spec) => self.barrier(id, spec),
            PlanStep::Block => {
                self.end_old_admissions(id);
                self.change_sync(id, step);
            }
            PlanStep::Set(_) => self.change_sync(id, step),
            PlanStep::InstallRestored => self.install_restored(id),
            PlanStep::TakeBackData => self.take_back_data(id),
            PlanStep::Configure(file) if file.upstream.is_some() && self.give_up_empty(id) => {}
            PlanStep::GiveUpData
            | PlanStep::Initialise
            | PlanStep::Adopt
            | PlanStep::Configure(_)
            | PlanStep::StartStandby
            | PlanStep::StartPrimary
            | PlanStep::StopImmediate
            | PlanStep::CatchUp
            | PlanStep::PrepareStop
            | PlanStep::ReleaseReplay
            | PlanStep::Checkpoint => self.simple(id, step),
            PlanStep::Restore => self.restore_backup(id),
        }
        self.acknowledge(id);
    }

    pub(crate) fn simple(&mut self, id: NodeId, step: &PlanStep) {
        let lags = self.lags;
        let Some(machine) = self.machines.get_mut(id) else { return };
        if matches!(step, PlanStep::StartStandby | PlanStep::StartPrimary) && machine.cannot_start {
            return;
        }
        let Some(persisted) = machine.persisted.as_mut() else { return };
        let history = machine.log.history();
        if matches!(step.kind(), StepKind::Start | StepKind::Stop)
            && persisted.assignment.versions.upgrade.is_some()
            || step.kind() == StepKind::Start
        {
            let is_written = *step == PlanStep::StopFast
                && machine.view.server.as_ref().is_some_and(|it| it.in_recovery)
                && machine.replay.left == 0;
            machine.upgrade.shut_down_with = is_written.then_some(machine.log.records().len());
        }
        apply(&mut machine.view, persisted, step, &history);
        match step.kind() {
            StepKind::Start | StepKind::Stop => {
                machine.server = ServerMemory::default();
                machine.server.waiting_from = machine.log.records().len();
                machine.lose_replay();
            }
            StepKind::Configure | StepKind::Copy | StepKind::Other => {}
        }
        if let Some(keeper) = &mut machine.keeper {
            keeper.stalled_since = None;
        }
        if *step == PlanStep::Initialise {
            machine.log = crate::log::DiskLog::new(id);
        }
        if *step == PlanStep::Checkpoint {
            machine.control = machine.log.timeline();
            machine.replay.total = 0;
        }
        // After a reload or a start, the file is in effect.
        let file = machine.view.file.spec.clone();
        let before = std::mem::replace(&mut machine.server.spec, file);
        let reloads = machine.view.server.is_some() && before != machine.server.spec;
        if reloads && lags {
            machine.server.fall_behind(before.as_ref());
        }
        machine.refresh();
    }

    /// Before a fetch, the keeper removes a timeline without records that the source lacks. Returns whether it has.
    fn give_up_empty(&mut self, id: NodeId) -> bool {
        let is_due = self.machines.get(id).is_some_and(|machine| {
            let history = machine.log.history();
            let fetches = |it: &PersistedState| {
                matches!(it.assignment.goal, NodeGoal::FastForward { target, .. }
                    if !is_known(&it.assignment.lineage, &history, target.epoch))
            };
            machine.log.end() <= history.start() && machine.persisted.as_ref().is_some_and(fetches)
        });
        if is_due && let Some(machine) = self.machines.get_mut(id) {
            machine.log = machine.log.up_to(machine.log.records().len());
            machine.stop_postgres(false);
            machine.refresh();
        }
        is_due
    }

    fn promote(&mut self, id: NodeId, timeline: shared::ids::TimelineId) {
        let interrupted = if self.faulty { self.random.below(16) } else { 2 };
        let mutation = self.mutation;
        let Some(machine) = self.machines.get_mut(id) else { return };
        // With this mutation every timeline has a position.
        if mutation != Mutation::NumberedPositions && has_strayed(machine) {
            self.ledger.accuse(BrokenPromise::NoEpoch { node: id });
        }
        let last_commit = machine.log.records().iter().rposition(|record| record.is_commit());
        let early_end = if self.early_promotions > 0 { last_commit } else { None };
        if let Some(records) = early_end {
            self.early_promotions -= 1;
            machine.log = machine.log.up_to(records);
        }
        machine.log.fork(timeline);
        if interrupted == 0 {
            // The history file exists, but no record on the new timeline yet.
            machine.stop_postgres(false);
            self.say(|| format!("node {id}: the promotion was interrupted early"));
            return;
        }
        machine.log.push_own(id);
        let epoch = machine.persisted.as_ref().map(|persisted| persisted.assignment.epoch);
        let log = machine.log.records().to_vec();
        if interrupted == 1 {
            machine.stop_postgres(false);
            self.say(|| format!("node {id}: the promotion was interrupted late"));
            return;
        }
        self.simple(id, &PlanStep::Promote { timeline });
        if let Some(machine) = self.machines.get_mut(id) {
            machine.server.receiver = None;
            machine.server.waiting_from = machine.log.records().len();
            // The actual history replaces that of the abstract step.
            machine.refresh();
            if mutation == Mutation::PromotesOpen {
                let epoch = epoch.unwrap_or_default();
                machine.server.spec = Some(asynchronous(id, epoch));
            }
        }
        if let Some(epoch) = epoch
            && early_end.is_none()
        {
            self.ledger.promote(epoch, &log);
        }
    }

    /// An early promotion breaks P1 only if the keeper lets it serve.
    fn confirm_promotion(&mut self, id: NodeId) {
        if let Some(machine) = self.machines.get(id)
            && let Some(persisted) = &machine.persisted
            && persisted
                .assignment
                .elected_at
                .is_some_and(|at| machine.log.history().start() < at.lsn)
        {
            self.ledger.promote(persisted.assignment.epoch, machine.log.records());
        }
        self.simple(id, &PlanStep::ConfirmPromotion);
    }

    fn barrier(&mut self, id: NodeId, spec: &SyncSpec) {
        let mutation = self.mutation;
        let Some(machine) = self.machines.get_mut(id) else { return };
        let barrier = match machine.server.barrier {
            Some((generation, barrier)) if generation == spec.generation => barrier,
            Some(_) | None => {
                machine.log.push_own(id);
                machine.refresh();
                machine.log.end()
            }
        };
        machine.server.barrier = Some((spec.generation, barrier));
        let rows = &machine.server.rows;
        let required = if mutation == Mutation::NoBarrier { 0 } else { spec.required };
        let counted = mutation == Mutation::CountConnected;
        let passed = spec.standbys.iter().filter_map(|id| rows.get(id));
        if passed.filter(|row| counted || row.flushed >= barrier).count() >= required {
            machine.server.overridden = false;
            self.simple(id, &PlanStep::Barrier(spec.clone()));
        }
    }
}

/// Applies a complete step; `upstream` is the history of the primary that is copied.
pub fn apply(
    view: &mut LocalView,
    persisted: &mut PersistedState,
    step: &PlanStep,
    upstream: &ServerHistory,
) {
    if step.brings_other_wal() {
        persisted.record(LogEvent::OtherWal);
    }
    match step {
        PlanStep::Initialise => initialise(view),
        PlanStep::Adopt => {
            view.adopted = true;
            configure(view, &blocking_file());
        }
        PlanStep::Configure(file) => configure(view, file),
        PlanStep::StartStandby => start(view, true),
        PlanStep::StartPrimary => start(view, false),
        PlanStep::StopFast => stop(view, true),
        PlanStep::Restart => {
            stop(view, true);
            view.due = None;
        }
        PlanStep::StopImmediate => stop(view, false),
        PlanStep::EndReceiver => (view.receiver, view.end) = (None, LogEnd::Open),
        &PlanStep::Admit { upstream, admission, .. } => {
            let epoch = persisted.assignment.epoch;
            persisted.record(LogEvent::Admitted(ProvenAdmission { upstream, epoch, admission }));
            view.upstream_lacks = view.upstream_lacks.filter(|lack| *lack != UpstreamMissing::Slot);
        }
        PlanStep::CompareLogs { .. } => prove(view, persisted),
        PlanStep::CatchUp => {
            persisted.record(LogEvent::Restored);
            configure(view, &ManagedFile { restore: true, ..blocking_file() });
        }
        PlanStep::Clone { from } | PlanStep::Rewind { from } => {
            begin_copy(view, persisted);
            finish_copy(view, persisted, *from, upstream);
            view.due = view.due.filter(|due| *due != PendingCommand::Copy);
        }
        PlanStep::Restore => {
            begin_copy(view, persisted);
            finish_restore(view, persisted, upstream);
            view.due = view.due.filter(|due| *due != PendingCommand::Copy);
            view.broken = false;
        }
        // The copy is in the world, see `crate::tasks`.
        PlanStep::InstallRestored => view.due = None,
        PlanStep::GiveUpData => begin_copy(view, persisted),
        PlanStep::TakeBackData => persisted.record(LogEvent::TakenBack),
        PlanStep::Promote { timeline } => promote(view, *timeline),
        PlanStep::ConfirmPromotion => {
            let assignment = &persisted.assignment;
            if let Some(server) = &view.server {
                let promoted =
                    primary::promotion(&server.history, &assignment.lineage, assignment.epoch);
                persisted.promoted = Some(promoted);
                persisted.record(LogEvent::Promoted);
            }
        }
        PlanStep::Block => {
            configure(view, &blocking_file());
            view.sync = SyncProgress::Blocked;
        }
        PlanStep::Set(spec) => {
            configure(view, &ManagedFile { spec: Some(spec.clone()), ..blocking_file() });
            view.sync = SyncProgress::Set(spec.generation);
        }
        PlanStep::Barrier(spec) => {
            view.sync = SyncProgress::InForce(spec.generation);
            view.settled = true;
        }
        // These need the log, see `crate::upgrade`.
        PlanStep::Convert { .. } | PlanStep::Assemble { .. } | PlanStep::SwitchVersion => {}
        PlanStep::Checkpoint => view.checkpointed = true,
        PlanStep::PrepareStop => view.stop_checkpoint = StopCheckpoint::Done,
        PlanStep::ReleaseReplay => view.stall = ReplayStall { ms: 0, released: true },
    }
}

/// Whether another process can observe this step or its effects.
pub(crate) fn is_visible(step: &PlanStep) -> bool {
    match step {
        PlanStep::Initialise
        | PlanStep::Admit { .. }
        | PlanStep::EndReceiver
        | PlanStep::Clone { .. }
        | PlanStep::Restore
        | PlanStep::InstallRestored
        | PlanStep::GiveUpData
        | PlanStep::TakeBackData
        | PlanStep::Rewind { .. }
        | PlanStep::Promote { .. }
        | PlanStep::Block
        | PlanStep::Set(_)
        | PlanStep::Barrier(_)
        | PlanStep::StopFast
        | PlanStep::Convert { .. }
        | PlanStep::Assemble { .. }
        | PlanStep::SwitchVersion
        | PlanStep::Restart => true,
        PlanStep::Adopt
        | PlanStep::CatchUp
        | PlanStep::CompareLogs { .. }
        | PlanStep::Configure(_)
        | PlanStep::StartStandby
        | PlanStep::StartPrimary
        | PlanStep::StopImmediate
        | PlanStep::ConfirmPromotion
        | PlanStep::Checkpoint
        | PlanStep::PrepareStop
        | PlanStep::ReleaseReplay => false,
    }
}

/// Whether the log contains a timeline of no epoch.
fn has_strayed(machine: &SimMachine) -> bool {
    let known = machine.persisted.as_ref().map(|persisted| &persisted.assignment.lineage);
    let history = machine.log.history();
    known.is_some_and(|lineage| lineage.position(&history, Lsn(u64::MAX)).is_none())
}

/// The asynchronous spec.
fn asynchronous(primary: NodeId, epoch: Epoch) -> SyncSpec {
    SyncSpec { generation: Gen(0), epoch, primary, required: 0, standbys: BTreeSet::new() }
}
