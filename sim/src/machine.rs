//! A host with an abstract PostgreSQL and its keeper: the state on disk, and the state that is lost with a process.

use crate::log::DiskLog;
use crate::node::{self, empty_view};
use crate::replay::SimReplay;
use crate::shared_part::WorldPart;
use fsm::Millis;
use fsm::node::access::ClientAccess;
use fsm::node::consent::RoleChange;
use fsm::node::lease::PrimaryLease;
use fsm::node::standstill::Standstill;
use fsm::node::stored_right::StoredRight;
use fsm::node::view::{PersistedState, ProvenAdmission};
use fsm::node::{HookAnswer, LocalData, LocalView, LogEnd, PostmasterState};
use shared::goal::PendingCommands;
use shared::ids::{Epoch, Gen, NodeId, Ticket, TimelineId};
use shared::lsn::Lsn;
use shared::report::{OutsideReport, ReportAnswer};
use shared::site::SiteReport;
use shared::spec::SyncSpec;
use shared::upgrade::UpgradePackage;
use std::collections::{BTreeMap, BTreeSet};

/// What a host has of an upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SimUpgrade {
    /// The upgrade that the keeper process works on.
    pub(crate) of: Option<u64>,
    /// When the primary has rehearsed.
    pub(crate) prepared_at: u64,
    /// The complete data of the new version; durable.
    pub(crate) ready: Option<Box<(UpgradePackage, DiskLog)>>,
    /// The standby was stopped cleanly with this many records, all replayed; durable.
    pub(crate) shut_down_with: Option<usize>,
}

/// A host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts of a simulated machine")]
pub struct SimMachine {
    /// The node.
    pub id: NodeId,
    /// The host is running.
    pub up: bool,
    /// The observed state of files and processes; see [`SimMachine::refresh`].
    pub view: LocalView,
    /// The log on disk.
    pub log: DiskLog,
    /// The keeper's durable state.
    pub persisted: Option<PersistedState>,
    /// The saved state before the newest assignment, for a mutation.
    pub persisted_before: Option<PersistedState>,
    /// Durable, like `persisted`.
    pub stored_right: StoredRight,
    /// The newest one-shot commands that the keeper has carried out; durable.
    pub done: PendingCommands,
    /// Admission slots: the node and the ticket of each.
    pub slots: BTreeSet<(NodeId, Ticket)>,
    /// The timeline of the newest checkpoint.
    pub control: TimelineId,
    /// The number of keeper processes so far.
    pub processes: u64,
    /// The keeper, while it is running.
    pub keeper: Option<SimKeeper>,
    /// The state of PostgreSQL that is lost when it stops.
    pub server: ServerMemory,
    /// A running copy or rewind.
    pub job: Option<MachineJob>,
    /// The data that are whole beside a clone.
    pub old_data: Option<LocalData>,
    /// Replay is blocked until a restart, whatever the keeper releases.
    pub replay_stuck: bool,
    /// This step of a candidate has no effect.
    pub hangs_at: Option<&'static str>,
    /// What it has to replay.
    pub replay: SimReplay,
    /// PostgreSQL cannot start, because of a full disk or a missing file.
    pub cannot_start: bool,
    /// Its clocks.
    pub clock: HostClock,
    /// What is paused.
    pub frozen: FrozenProcess,
    /// The first record that has not been recycled. Earlier ones cannot be streamed from this node.
    pub wal_from: usize,
    /// The node was informed that it was dropped.
    pub dropped: bool,
    /// The keeper has fenced its PostgreSQL, for a mutation.
    pub was_fenced: bool,
    /// The end of its log when the archive had no more WAL for it.
    pub asked: Option<Lsn>,
    /// Its data was restored from a backup, so the next copy uses another method.
    pub from_backup: bool,
    /// What its keeper has read and done for its site.
    pub site: Option<SiteReport>,
    /// What its keeper has found at an outside primary.
    pub outside: Option<Box<OutsideReport>>,
    /// `setup undo` has disabled its keeper.
    pub is_released: bool,
    /// Whether applications can log in; durable.
    pub access: ClientAccess,
    /// Its part in an upgrade.
    pub upgrade: SimUpgrade,
    /// How many records it had when its keeper began to receive, for a mutation.
    pub forgets_from: Option<usize>,
    /// The first record that its keeper has not flushed, for a mutation.
    pub unflushed_from: Option<usize>,
    /// As a standby it admits no session, until it has WAL of a later timeline than this.
    pub no_sessions_on: Option<TimelineId>,
}

/// The clocks of a host, derived from the simulated time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HostClock {
    /// Their rate, in thousandths.
    pub rate: u64,
    /// The initial value of the monotonic clock.
    pub offset: u64,
    /// The offset of the wall clock from the monotonic one; it can change suddenly.
    pub wall: i64,
}

impl Default for HostClock {
    fn default() -> Self {
        Self { rate: 1000, offset: 0, wall: 0 }
    }
}

impl HostClock {
    /// The monotonic clock at this simulated time; it never goes back.
    pub fn read(self, world: u64) -> u64 {
        self.offset + world * self.rate / 1000
    }

    /// The simulated time at which the monotonic clock has this value.
    pub fn when(self, shown: u64) -> u64 {
        (shown.saturating_sub(self.offset) * 1000).div_ceil(self.rate.max(1))
    }
}

/// What is paused, and later resumes with the memory that it had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum FrozenProcess {
    /// Nothing.
    #[default]
    No,
    /// The postmaster (SIGSTOP), or the disk. The keeper's agent waits for an answer, while its link, its guard and
    /// existing sessions continue.
    Postgres,
    /// The keeper (SIGSTOP).
    Keeper,
    /// The whole host (a paused virtual machine).
    Host,
}

/// All hosts. Copies of a simulation share the hosts that are equal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SimMachines(BTreeMap<NodeId, WorldPart<SimMachine>>);

impl SimMachines {
    /// A new host.
    pub fn insert(&mut self, id: NodeId, machine: SimMachine) {
        self.0.insert(id, WorldPart::new(machine));
    }

    /// A host.
    pub fn get(&self, id: NodeId) -> Option<&SimMachine> {
        self.0.get(&id).map(|part| &**part)
    }

    /// A host, for a change.
    pub fn get_mut(&mut self, id: NodeId) -> Option<&mut SimMachine> {
        self.0.get_mut(&id).map(WorldPart::change)
    }

    /// All nodes.
    pub fn keys(&self) -> impl Iterator<Item = &NodeId> {
        self.0.keys()
    }

    /// All hosts.
    pub fn values(&self) -> impl Iterator<Item = &SimMachine> {
        self.0.values().map(|part| &**part)
    }

    /// The number of hosts.
    pub fn count(&self) -> u64 {
        u64::try_from(self.0.len()).unwrap_or(u64::MAX)
    }

    /// All hosts with their nodes.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &SimMachine)> {
        self.0.iter().map(|(id, machine)| (*id, &**machine))
    }
}

/// A keeper process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SimKeeper {
    /// The random id of the process.
    pub name: String,
    /// The number of its last report.
    pub seq: u64,
    /// Reports without an answer, each with the time it was sent.
    pub calls: Vec<(u64, u64)>,
    /// The newest answer.
    pub heard: Option<ReportAnswer>,
    /// When the report was sent whose answer granted a lease.
    pub granted_at: Option<u64>,
    /// When this process claimed a lease that has not been confirmed yet.
    pub claimed_at: Option<u64>,
    /// Its lease.
    pub lease: PrimaryLease,
    /// Since when a replay that it waits for has stood still.
    pub stalled_since: Option<u64>,
    /// The progress of a candidate that hangs.
    pub standstill: Standstill,
    /// Since when it has been waiting for a replay, for a mutation.
    pub replays_since: Option<u64>,
    /// Since when PostgreSQL has not answered.
    pub silent_since: Option<u64>,
    /// When it resumed after a pause during which its lease ended; until it has a new one.
    pub woke: Option<u64>,
    /// When PostgreSQL crashed.
    pub down_since: Option<Millis>,
    /// When it received a request to stop.
    pub leaving_since: Option<u64>,
    /// The answer of the last hook.
    pub hook: Option<SimHookAnswer>,
    /// Its primary returns, and the local files cannot show whether it was set back.
    pub returning: Option<ReturningServer>,
    /// The admission through which its own receiver streams.
    pub receives: Option<ProvenAdmission>,
    /// What the keepers have said under its present assignment.
    pub words: fsm::node::word::MemberWords,
    /// What it says itself.
    pub word: fsm::node::word::OwnWord,
}

/// A primary that returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReturningServer {
    /// When the keeper was started.
    pub since: u64,
    /// When the end of its log was first known.
    pub known_at: Option<u64>,
}

impl SimKeeper {
    /// Receives an answer to the report that was sent at this time of the host's clock.
    pub fn hear(&mut self, answer: ReportAnswer, sent: Option<u64>) {
        if let Some(sent) = sent {
            self.lease.grant(answer.lease, answer.assignment.order, Millis(sent));
        }
        self.granted_at = if answer.lease.is_some() { sent } else { None };
        if !answer.awaits_standbys && sent.is_some_and(|sent| self.lets_return(sent)) {
            self.returning = None;
        }
        self.heard = Some(answer);
    }

    /// Whether the answer to a report sent at this time allows the returning primary to continue.
    pub fn lets_return(&self, sent: u64) -> bool {
        self.returning.and_then(|returning| returning.known_at).is_some_and(|at| sent >= at)
    }
}

/// The state of a hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SimHookAnswer {
    /// The change for which it runs, with the epoch.
    pub about: (RoleChange, Epoch),
    /// Its answer.
    pub hook_answer: HookAnswer,
    /// Until when a refusal counts.
    pub until: u64,
}

/// The state of a running PostgreSQL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ServerMemory {
    /// `pg_stat_replication`; a row can outlive its connection.
    pub rows: BTreeMap<NodeId, SenderRow>,
    /// A standby's walreceiver.
    pub receiver: Option<SimReceiver>,
    /// The current `synchronous_standby_names`, as a new connection shows it; `None` blocks.
    pub spec: Option<SyncSpec>,
    /// The checkpointer's setting, if it has not loaded the current one. Its flag decides whether commits wait at
    /// all.
    pub checkpointer: Option<SettingLag>,
    /// The location up to which walsenders have released commits; it never decreases.
    pub released: Lsn,
    /// The first record with a waiting client.
    pub waiting_from: usize,
    /// The barrier of a generation.
    pub barrier: Option<(Gen, Lsn)>,
    /// Its setting was changed outside pgtandem, and no barrier has been passed since.
    pub overridden: bool,
}

/// A process that has not loaded the newest `synchronous_standby_names` (docs/internals/postgres-facts.md, sections 1,
/// 2 and 11).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SettingLag {
    /// The value that it uses.
    pub under: SyncSetting,
    /// It is paused while reading the file, which had this value.
    pub reading: Option<SyncSetting>,
}

/// A value of `synchronous_standby_names`; `None` blocks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SyncSetting(pub Option<SyncSpec>);

impl ServerMemory {
    /// Whether commits wait for standbys: the checkpointer's flag.
    pub fn waits(&self) -> bool {
        let spec = self.checkpointer.as_ref().map_or(&self.spec, |lag| &lag.under.0);
        spec.as_ref().is_none_or(|spec| !spec.is_asynchronous())
    }

    /// The setting that a walsender uses.
    pub fn setting_of<'a>(&'a self, row: &'a SenderRow) -> Option<&'a SyncSpec> {
        row.lag.as_ref().map_or(&self.spec, |lag| &lag.under.0).as_ref()
    }

    /// Whether a walsender's `sync_priority` is not 0.
    pub fn counts(&self, node: NodeId, row: &SenderRow) -> bool {
        self.setting_of(row).is_some_and(|spec| spec.standbys.contains(&node))
    }

    /// The file has been written and reloaded, but no process has read it yet.
    pub fn fall_behind(&mut self, before: Option<&SyncSpec>) {
        let lags = self.rows.values_mut().map(|row| &mut row.lag).chain([&mut self.checkpointer]);
        for lag in lags {
            lag.get_or_insert_with(|| SettingLag {
                under: SyncSetting(before.cloned()),
                reading: None,
            });
        }
    }
}

/// The walsender of a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SenderRow {
    /// The ticket of its slot.
    pub slot: Ticket,
    /// The flush location that its standby has reported.
    pub flushed: Lsn,
    /// Where its replay stands, while it has a backlog.
    pub replayed: Option<Lsn>,
    /// When the flush location last advanced or was up to date.
    pub moved: u64,
    /// The standby's wall clock when it last replied.
    pub replied: i64,
    /// The old setting, if its walsender has not loaded the newest one.
    pub lag: Option<SettingLag>,
}

/// A walreceiver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SimReceiver {
    /// Its upstream.
    pub from: NodeId,
    /// The ticket of its slot, if it connects as a member.
    pub slot: Option<Ticket>,
}

/// A copy or rewind.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MachineJob {
    /// The source.
    pub from: NodeId,
    /// The epoch for which it is made.
    pub epoch: Epoch,
    /// It is restored from a backup.
    pub restores: bool,
    /// It is a rewind, whose result counts only with its admission.
    pub rewinds: bool,
}

impl SimMachine {
    /// A host with an empty data directory.
    pub fn new(id: NodeId) -> Self {
        Self {
            id,
            up: true,
            view: empty_view(),
            log: DiskLog::new(id),
            persisted: None,
            persisted_before: None,
            stored_right: StoredRight::default(),
            done: PendingCommands::default(),
            slots: BTreeSet::new(),
            control: TimelineId(1),
            processes: 0,
            keeper: None,
            server: ServerMemory::default(),
            job: None,
            old_data: None,
            replay_stuck: false,
            hangs_at: None,
            replay: SimReplay::default(),
            cannot_start: false,
            clock: HostClock::default(),
            frozen: FrozenProcess::No,
            wal_from: 0,
            dropped: false,
            was_fenced: false,
            asked: None,
            from_backup: false,
            site: None,
            outside: None,
            is_released: false,
            access: ClientAccess::Open,
            upgrade: SimUpgrade::default(),
            forgets_from: None,
            unflushed_from: None,
            no_sessions_on: None,
        }
    }

    /// Starts the keeper at this time of the host's clock.
    pub fn start_keeper(&mut self, now: u64) {
        self.processes += 1;
        self.keeper = Some(SimKeeper {
            name: format!("keeper-{}-{}", self.id, self.processes),
            seq: 0,
            calls: Vec::new(),
            heard: None,
            granted_at: None,
            claimed_at: None,
            lease: PrimaryLease::default(),
            woke: None,
            stalled_since: None,
            standstill: Standstill::default(),
            replays_since: None,
            silent_since: None,
            down_since: None,
            leaving_since: None,
            hook: None,
            returning: None,
            receives: None,
            words: fsm::node::word::MemberWords::default(),
            word: fsm::node::word::OwnWord::starting(
                self.persisted.as_ref(),
                self.stored_right.may_have_promised,
                Millis(now),
            ),
        });
        self.view.receiver = None;
        self.claim_lease(now);
        self.forget_upgrade();
        // A new keeper first verifies that the content of the file is in effect.
        self.view.sync = fsm::node::SyncProgress::Unknown;
        self.view.settled = false;
        self.server.barrier = None;
        if self.view.process != PostmasterState::Stopped {
            self.view.end = LogEnd::Open;
        }
    }

    /// PostgreSQL has stopped: it crashed, or the guard stopped it.
    pub fn stop_postgres(&mut self, fast: bool) {
        if self.frozen == FrozenProcess::Postgres {
            self.frozen = FrozenProcess::No;
        }
        node::stop(&mut self.view, fast);
        self.server = ServerMemory::default();
        self.lose_replay();
        self.refresh();
    }

    /// Updates the view from the log.
    pub fn refresh(&mut self) {
        let (history, end) = (self.log.history(), self.log.end());
        if let LocalData::Present { history: shown, clean_end, .. } = &mut self.view.data {
            shown.clone_from(&history);
            *clean_end = clean_end.map(|_| end);
        }
        self.view.end = match (self.view.process, self.view.end) {
            _ if !self.has_data() => LogEnd::Open,
            (PostmasterState::Stopped, _) | (_, LogEnd::Final(_)) => LogEnd::Final(end),
            (_, LogEnd::Replayed(_)) => LogEnd::Replayed(end),
            (_, LogEnd::Open) => LogEnd::Open,
        };
        let streaming = self.streams_as_admitted();
        if let Some(server) = &mut self.view.server {
            server.history = history;
            server.end = Some(end);
            server.streaming = server.in_recovery && streaming;
        }
    }

    fn streams_as_admitted(&self) -> bool {
        let own = || {
            let persisted = self.persisted.as_ref()?;
            Some(persisted.assignment.member(self.id)?.admission)
        };
        self.server.receiver.as_ref().is_some_and(|r| r.slot.is_some() && r.slot == own())
    }

    /// The host's monotonic clock.
    pub fn time(&self, world: u64) -> u64 {
        self.clock.read(world)
    }

    /// The host's wall clock.
    pub fn wall(&self, world: u64) -> i64 {
        i64::try_from(self.time(world)).unwrap_or(i64::MAX).saturating_add(self.clock.wall)
    }

    /// Whether the host is running and not paused.
    pub fn runs(&self) -> bool {
        self.up && self.frozen != FrozenProcess::Host
    }

    /// Whether its keeper's link and guard are active.
    pub fn is_guarded(&self) -> bool {
        self.up
            && self.keeper.is_some()
            && matches!(self.frozen, FrozenProcess::No | FrozenProcess::Postgres)
    }

    /// Whether its keeper is active.
    pub fn is_kept(&self) -> bool {
        self.up && self.keeper.is_some() && self.frozen == FrozenProcess::No
    }

    /// Whether this node could acknowledge a write.
    pub fn is_writable(&self) -> bool {
        self.view.is_writable()
    }

    /// Whether PostgreSQL accepts connections.
    pub fn is_ready(&self) -> bool {
        self.view.process == PostmasterState::Running && self.view.server.is_some()
    }

    /// Whether PostgreSQL accepts connections of other nodes.
    pub fn admits_others(&self) -> bool {
        self.is_ready() && self.persisted.as_ref().is_none_or(PersistedState::admits_others)
    }

    /// Whether the disk has a complete cluster.
    pub fn has_data(&self) -> bool {
        matches!(self.view.data, LocalData::Present { .. })
    }
}
