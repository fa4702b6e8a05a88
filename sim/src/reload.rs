//! How the processes of a primary load a changed `synchronous_standby_names` one after the other, and which commits
//! each of them releases meanwhile (docs/internals/postgres-facts.md, sections 1 to 3, 6 and 11). Without the option
//! `lags`, a change is effective at once.
//!
//! Observed on real servers (section 11), in the notation of `postgres/tests/facts/main.rs`:
//!
//! A process that is held while it waits does no harm: it reads the newest file when it resumes. A process that is held
//! *inside* its read, for example by a slow disk, applies old content late. To reproduce this, delay `openat` with
//! strace.
//!
//! - **Checkpointer, `ANY 1 (B)` to empty to BLOCK to `ANY 1 (B)`.** The checkpointer is held while it reads the empty
//!   value. A new session shows the empty value, so the change to asynchronous seems complete. In the next change BLOCK
//!   is shown, all priorities are 0, and the probe waits, since the flag is still the one from before the empty value.
//!   (ii) and the barrier pass. Then the checkpointer applies the empty value, and *a commit after the barrier is
//!   acknowledged without a warning although B is held* (C18). Therefore a change to asynchronous ends with a probe
//!   that returns by itself.
//! - **Walsender, BLOCK to `ANY 1 (C)`, and the keeper restarts before (ii) is complete and begins at (i).** The
//!   walsender of C is held while it reads `ANY 1 (C)`. It shows 0, so (i) seems complete. Later it takes priority 1
//!   for a moment. With two members this gives no false acknowledgement. With a third member that already uses a newer
//!   `ANY 2` it could (reasoned, not observed). Therefore the file is not written again before the signs of its present
//!   content.

use crate::machine::{SettingLag, SimMachine, SyncSetting};
use crate::world::{Mutation, SimWorld};
use fsm::node::{PlanStep, SyncProgress};
use shared::ids::NodeId;
use shared::spec::SyncSpec;

impl SimWorld {
    /// Processes of a primary read the file: they load its current content, or are paused while reading.
    pub fn pick_up(&mut self, id: NodeId) {
        if !self.lags {
            return;
        }
        let faulty = self.faulty;
        let Some(machine) = self.machines.get_mut(id) else { return };
        let server = &mut machine.server;
        let live = SyncSetting(server.spec.clone());
        let senders = server.rows.values_mut().map(|row| &mut row.lag);
        for lag in senders.chain([&mut server.checkpointer]) {
            if lag.is_some() {
                let choice = if faulty { self.random.below(8) } else { 0 };
                *lag = lag.take().and_then(|lag| look(lag, &live, choice));
            }
        }
    }

    /// A standby has answered its walsender, which releases commits by its own setting (`SyncRepReleaseWaiters`). The
    /// required number is from that setting; which standbys count depends on the setting that each walsender has
    /// loaded.
    pub(crate) fn release_by(&mut self, id: NodeId, walsender: NodeId) {
        let Some(machine) = self.machines.get_mut(id).filter(|m| m.is_writable()) else { return };
        let server = &mut machine.server;
        let Some(row) = server.rows.get(&walsender) else { return };
        if !server.counts(walsender, row) {
            return;
        }
        let Some(spec) = server.setting_of(row) else {
            return;
        };
        let counted = server.rows.iter().filter(|(node, row)| server.counts(**node, row));
        let mut flushed: Vec<_> = counted.map(|(_, row)| row.flushed).collect();
        flushed.sort_unstable_by(|a, b| b.cmp(a));
        if let Some(bound) = spec.required.checked_sub(1).and_then(|last| flushed.get(last)) {
            server.released = server.released.max(*bound);
        }
        self.acknowledge(id);
    }

    /// Steps (i) and (ii) of rule 9: the file is written, and the step is complete when its signs have appeared.
    pub(crate) fn change_sync(&mut self, id: NodeId, step: &PlanStep) {
        if matches!(step, PlanStep::Block) && self.mutation == Mutation::NoBlocking {
            if let Some(machine) = self.machines.get_mut(id) {
                machine.view.sync = SyncProgress::Blocked;
            }
            return;
        }
        self.simple(id, step);
        let held = !self.lags && self.faulty && self.random.one_in(4);
        let mutation = self.mutation;
        let Some(machine) = self.machines.get_mut(id) else { return };
        let spec = if let PlanStep::Set(spec) = step { Some(spec) } else { None };
        let missing = unseen(machine, spec, mutation);
        if held || missing.is_some() {
            machine.view.sync = SyncProgress::Unknown;
        }
        // The keeper terminates a walsender that does not show the sign, and its standby connects again.
        for node in missing.into_iter().flatten() {
            if self.random.one_in(12)
                && let Some(machine) = self.machines.get_mut(id)
            {
                machine.server.rows.remove(&node);
            }
        }
    }
}

/// The next state of a process with an old setting.
fn look(lag: SettingLag, live: &SyncSetting, choice: u64) -> Option<SettingLag> {
    match (lag.reading, choice) {
        (_, 0) | (None, 1..=2) => None,
        // It applies the value that it had read, and reads the file again later.
        (Some(read), 1..=2) if read == *live => None,
        (Some(read), 1..=2) => Some(SettingLag { under: read, reading: None }),
        (None, 3) => Some(SettingLag { under: lag.under, reading: Some(live.clone()) }),
        (reading, _) => Some(SettingLag { under: lag.under, reading }),
    }
}

/// The walsenders that do not show the sign of the setting. `None` if all signs have appeared: those of the
/// walsenders, and that of the probe commit, which shows the checkpointer's flag.
fn unseen(
    machine: &SimMachine,
    spec: Option<&SyncSpec>,
    mutation: Mutation,
) -> Option<Vec<NodeId>> {
    if mutation == Mutation::NoSigns {
        return None;
    }
    let server = &machine.server;
    let shown = |node: &NodeId, row| match spec {
        Some(spec) => !spec.standbys.contains(node) || server.counts(*node, row),
        None => !server.counts(*node, row),
    };
    let missing: Vec<_> =
        server.rows.iter().filter(|(node, row)| !shown(node, row)).map(|(node, _)| *node).collect();
    let probed = match spec {
        None => server.waits(),
        Some(spec) if spec.is_asynchronous() => !server.waits() || mutation == Mutation::NoProbe,
        Some(_) => true,
    };
    (!missing.is_empty() || !probed).then_some(missing)
}
