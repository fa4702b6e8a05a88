//! Events that happen on real nodes but not in the other walks. The promises are not checked in these walks.

use crate::log::DiskLog;
use crate::machine::{FrozenProcess, ServerMemory, SimMachine};
use crate::node::SYSTEM;
use crate::random::RandomSource;
use crate::walk::turns;
use crate::world::{MONITOR, SimWorld};
use fsm::group::record::GroupPhase;
use fsm::node::view::UpstreamMissing;
use fsm::node::{LocalData, ManagedFile, PostmasterState};
use shared::ids::NodeId;

/// The number of turns in which another node is elected, if that is possible: five seconds.
const LONGEST_ELECTION: usize = 500;
/// The number of turns in which a report is answered and the answer is carried out.
const MOMENT: usize = 3;

/// The first node starts with an existing cluster, running or not.
pub(super) fn bring_cluster(world: &mut SimWorld, random: &mut RandomSource) {
    let Some(id) = world.ids().first().copied() else { return };
    let Some(machine) = world.machines.get_mut(id) else { return };
    let running = random.one_in(2);
    machine.log = DiskLog::new(id);
    machine.view.data = LocalData::Present {
        system_identifier: SYSTEM,
        standby_signal: false,
        history: machine.log.history(),
        clean_end: Some(machine.log.end()).filter(|_| !running),
    };
    machine.view.process =
        if running { PostmasterState::Running } else { PostmasterState::Stopped };
    machine.view.adopted = false;
}

/// Makes an event happen on a random node; with `files`, its files may be affected too.
pub(super) fn happen(world: &mut SimWorld, random: &mut RandomSource, files: bool) {
    let ids = world.ids();
    let Some(id) = random.pick(&ids) else { return };
    if random.one_in(8) {
        return sleep_through_an_election(world, id);
    }
    if random.one_in(8) {
        return return_after_an_election(world, id, random);
    }
    let source = world.machines.get(id).and_then(|machine| machine.job.as_ref()).map(|j| j.from);
    let copied = source.and_then(|id| world.machines.get(id)).map(|m| m.view.file.clone());
    let kind = random.below(if files { 14 } else { 10 });
    match kind {
        8 | 9 => return stop_and_go(world, id),
        10 => return remove_files(world, id, random),
        _ => {}
    }
    let Some(machine) = world.machines.get_mut(id) else { return };
    match kind {
        // The server hangs, has no free connection, or is being stopped.
        0 => {
            machine.view.server = None;
            if random.one_in(2) && machine.view.process == PostmasterState::Running {
                machine.view.process = PostmasterState::Starting;
            }
        }
        // A node has joined or moved, or a new keeper has not checked the HBA rules yet.
        1 | 2 => machine.view.file.current = false,
        // The checkpoint was not requested, or was interrupted.
        3 => machine.view.checkpointed ^= machine.is_writable(),
        // Stopped outside pgtandem.
        4 => machine.stop_postgres(true),
        5 => {
            let lack = if random.one_in(2) { UpstreamMissing::Wal } else { UpstreamMissing::Slot };
            machine.view.upstream_lacks = may_lack(machine).then_some(lack);
        }
        6 => machine.view.broken ^= machine.view.process != PostmasterState::Running,
        11 | 12 => hide_or_show(machine, random),
        // The server is about to stop, as its lock file shows.
        13 if machine.view.process == PostmasterState::Running => {
            (machine.view.process, machine.view.server) = (PostmasterState::Starting, None);
        }
        13 => {}
        _ => take_file(machine, copied),
    }
}

/// PostgreSQL does not answer for a while: long enough to elect another node, but not until the lease ends.
fn stop_and_go(world: &mut SimWorld, id: NodeId) {
    match world.machines.get(id).map(|machine| machine.frozen) {
        Some(FrozenProcess::No) => world.freeze(id, FrozenProcess::Postgres),
        Some(FrozenProcess::Postgres) => world.thaw(id),
        Some(FrozenProcess::Keeper | FrozenProcess::Host) | None => {}
    }
}

/// Whether another node may be elected while this one is unavailable.
fn may_be_replaced(machine: &SimMachine) -> bool {
    let waits = machine.view.file.spec.as_ref().is_some_and(|spec| !spec.is_asynchronous());
    machine.is_writable() && waits && machine.frozen == FrozenProcess::No
}

pub(super) fn wait_for_another_primary(world: &mut SimWorld) {
    let epoch = world.monitor.record.epoch;
    for _ in 0..LONGEST_ELECTION {
        turns(world);
        if world.monitor.record.epoch > epoch && world.monitor.record.phase == GroupPhase::Serving {
            return;
        }
    }
}

/// The processes of a primary are killed, and started again when another node serves. Its server may still be
/// starting when the keeper receives the new assignment.
fn return_after_an_election(world: &mut SimWorld, id: NodeId, random: &mut RandomSource) {
    if !world.machines.get(id).is_some_and(may_be_replaced) {
        return;
    }
    world.crash_processes(id);
    wait_for_another_primary(world);
    world.set_cut(id, MONITOR, true);
    world.restart(id);
    for _ in 0..MOMENT {
        drop(world.keeper_turn(id));
    }
    world.set_cut(id, MONITOR, false);
    // Addresses or settings of the members may have changed meanwhile.
    if let Some(machine) = world.machines.get_mut(id) {
        machine.view.file.current = random.one_in(2);
    }
    // Its server continues to start meanwhile.
    for _ in 0..MOMENT {
        drop(world.keeper_turn(id));
        while !world.messages.is_empty() {
            world.deliver();
        }
        world.monitor_turn();
    }
}

/// A primary is paused until another node serves. Then it resumes, and has a moment to receive the new assignment.
fn sleep_through_an_election(world: &mut SimWorld, id: NodeId) {
    if !world.machines.get(id).is_some_and(may_be_replaced) {
        return;
    }
    world.freeze(id, FrozenProcess::Host);
    wait_for_another_primary(world);
    world.thaw(id);
    for _ in 0..MOMENT {
        turns(world);
    }
}

/// The data directory becomes unreadable, or readable again, because of its mode, the disk or missing files. Running
/// processes continue.
fn hide_or_show(machine: &mut SimMachine, random: &mut RandomSource) {
    if let Some(data) = machine.hidden.take() {
        machine.view.data = data;
    } else if machine.has_data() {
        machine.hidden = Some(std::mem::replace(&mut machine.view.data, LocalData::Unusable));
        if random.one_in(2) {
            machine.view.file =
                ManagedFile { upstream: None, spec: None, current: false, restore: false };
            machine.view.adopted = false;
        }
    }
}

/// All files are removed, even while the server runs. It continues, but cannot be queried. A query just before this
/// may be the last one that was answered.
fn remove_files(world: &mut SimWorld, id: NodeId, random: &mut RandomSource) {
    let is_asked = |m: &SimMachine| m.view.data == LocalData::Empty && m.view.server.is_some();
    if !world.machines.get(id).is_some_and(is_asked) {
        // Once per walk, and mostly on the primary, which has the most states.
        let writable = world.machines.get(id).is_some_and(SimMachine::is_writable);
        if !world.can_lose_disk(id) || !(writable || random.one_in(8)) {
            return;
        }
        world.disk_lost = true;
    }
    let Some(machine) = world.machines.get_mut(id) else { return };
    let asked = is_asked(machine);
    machine.hidden = None;
    machine.view.data = LocalData::Empty;
    machine.view.file = ManagedFile { upstream: None, spec: None, current: false, restore: false };
    machine.view.adopted = false;
    if machine.view.server.is_some() && !asked && random.one_in(2) {
        return;
    }
    if machine.view.process == PostmasterState::Running {
        machine.view.process = PostmasterState::Starting;
    }
    machine.log = DiskLog::new(id);
    machine.slots.clear();
    machine.view.server = None;
    machine.view.checkpointed = false;
    machine.server = ServerMemory::default();
}

fn may_lack(machine: &SimMachine) -> bool {
    let waits = machine.view.server.as_ref().is_some_and(|s| s.in_recovery && !s.streaming);
    waits && machine.view.file.upstream.is_some()
}

/// A copy brings the source's managed file before it is complete.
fn take_file(machine: &mut SimMachine, copied: Option<ManagedFile>) {
    if let Some(file) = copied.filter(|_| machine.view.data == LocalData::Rebuilding) {
        machine.view.file = ManagedFile { upstream: None, current: false, restore: false, ..file };
        machine.view.adopted = true;
    }
}
