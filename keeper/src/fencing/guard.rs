//! The guard: stops a primary whose lease has ended (docs/internals/safety.md, rule 12).
//!
//! It is a separate task that never waits for the disk, for PostgreSQL or for the monitor, so it works whatever the
//! agent is doing. It uses an immediate shutdown, does not wait for sessions, and kills processes that do not end.
//! Most primaries are first only suspended, and continue if their lease is renewed soon.
//!
//! The stop begins a twentieth of a lease early, so that it is complete when the lease ends. The keeper signals the
//! sessions too, since the postmaster may hang. A primary that drains while its `pre_demote` hook runs keeps its lease
//! and its proof, under the spec in force, until it has stopped or the monitor has given it up. No other node is
//! elected before that.
//!
//! After `node-timeout`, or as soon as the node is to be sealed, suspended processes get an immediate shutdown before
//! they run again. If the keeper ends meanwhile and no new one resumes them within 15 s, a small child process does the
//! same. To suspend a primary that may commit alone needs a postmaster in a session of its own (`setsid`). The
//! kernel would let another one continue if its keeper died.
//!
//! *Unlogged tables* survive only a clean shutdown. So a suspended primary that has some, and whose commits wait for standbys,
//! gets a fast one unless it is known to be replaced. Its sessions and walsenders have their signal before they run again.
//!
//! *A session that waits for a hanging disk* ends by no signal. The keeper closes its connection, so that the client
//! looks for the new primary. That needs the right to trace the process, which most containers lack. HAProxy closes it
//! in any case.

use crate::clock;
use crate::limits::FAST_TIMEOUT;
use crate::link::state::LinkState;
use fsm::Millis;
use fsm::node::lease::{PrimaryLease, TurnRight};
use fsm::node::right::{FenceMethod, GuardFacts, RightFacts, RightSource, ServingRight, right};
use postgres::postmaster::{Postmaster, ServerSignal};
use postgres::storage;
use shared::goal::NodeGoal;
use shared::ids::Epoch;
use shared::settings::GroupTimers;
use shared::spec::SyncSpec;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// How many times the lease is checked within its duration.
const TICKS: u64 = 8;

/// How long an immediate shutdown may take before the processes are killed.
const TIMEOUT: Duration = Duration::from_millis(500);

/// How often the lease of a suspended primary is checked. A renewal sends no event.
const SUSPENDED_POLL: Duration = Duration::from_millis(10);

/// The status of the running PostgreSQL, passed from the agent to the guard.
#[derive(Clone, Debug, Default, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, each named where it is used")]
pub struct PrimaryStatus {
    /// The server may accept writes.
    pub writable: bool,
    /// The epoch in which this node is the primary and its server accepts sessions. While the lease is valid, a
    /// server that does not answer does not change this.
    pub primary_epoch: Option<Epoch>,
    /// The spec whose barrier has been passed.
    pub in_force: Option<SyncSpec>,
    /// The group has a `max-data-loss`. That also counts for a primary that drains.
    pub is_replaced_after_lease: bool,
    /// The assignment has no other member.
    pub is_only_node: bool,
    /// Another program has changed `synchronous_standby_names`.
    pub is_overridden: bool,
    /// Until then load balancers hold new connections, unless a spec comes into force earlier.
    pub admits_standbys_until: Option<Millis>,
    /// The timers of the formation, after the first assignment.
    pub timers: Option<GroupTimers>,
}

impl PrimaryStatus {
    fn facts(&self, guard: GuardFacts) -> RightFacts<'_> {
        RightFacts {
            in_force: self.in_force.as_ref(),
            timers: self.timers.as_ref(),
            is_replaced_after_lease: self.is_replaced_after_lease,
            is_only_node: self.is_only_node,
            is_overridden: self.is_overridden,
            guard,
        }
    }

    fn lease_ms(&self) -> u64 {
        self.timers.map_or(0, |timers| timers.lease_ms)
    }
}

/// The lease, shared by the link (which renews it), the agent (which adds proofs of the standbys) and the guard.
#[derive(Clone, Debug)]
pub struct LeaseGuard {
    lease: Arc<Mutex<PrimaryLease>>,
    changed: Arc<Notify>,
    has_suspended_server: Arc<AtomicBool>,
    has_suspended_overload: Arc<AtomicBool>,
    /// `None` before the agent's first observation.
    status: watch::Sender<Option<PrimaryStatus>>,
    /// The number of primaries that the guard has stopped.
    fences: watch::Sender<u64>,
    /// The process ID of the last postmaster that the guard has stopped or is stopping.
    fenced: watch::Sender<Option<i32>>,
}

impl Default for LeaseGuard {
    fn default() -> Self {
        Self {
            lease: Arc::default(),
            changed: Arc::default(),
            has_suspended_server: Arc::default(),
            has_suspended_overload: Arc::default(),
            status: watch::Sender::new(None),
            fences: watch::Sender::new(0),
            fenced: watch::Sender::new(None),
        }
    }
}

impl LeaseGuard {
    pub fn update(&self, change: impl FnOnce(&mut PrimaryLease)) {
        let status = self.status().unwrap_or_default();
        let ends = |lease: &PrimaryLease| {
            let fence_at = right(lease, &status.facts(GuardFacts::default()), Millis(0)).fence_at;
            // The turn also ends the moment for a keeper that was paused.
            let turn_end = match lease.turn() {
                TurnRight::Unlimited => Millis::NEVER,
                TurnRight::Until { until, .. } => until,
                TurnRight::Over => Millis(0),
            };
            [fence_at.unwrap_or(Millis::NEVER), turn_end]
        };
        let mut lease = self.lock();
        let before = ends(&lease);
        change(&mut lease);
        // The guard finds a later end when it checks again.
        if ends(&lease).iter().zip(before).any(|(end, before)| *end < before) {
            self.changed.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, PrimaryLease> {
        self.lease.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_status(&self, status: PrimaryStatus) {
        self.status.send_if_modified(|before| {
            let status = Some(status);
            let changed = *before != status;
            *before = status;
            changed
        });
        self.changed.notify_one();
    }

    /// The last status from the agent; `None` before its first observation.
    pub fn status(&self) -> Option<PrimaryStatus> {
        self.status.borrow().clone()
    }

    /// The number of primaries that the guard has stopped.
    pub fn fences(&self) -> watch::Receiver<u64> {
        self.fences.subscribe()
    }

    pub fn count_fence(&self) {
        self.fences.send_modify(|count| *count += 1);
    }

    /// The process ID of the last postmaster that the guard has stopped or is stopping.
    pub fn fenced(&self) -> Option<i32> {
        *self.fenced.borrow()
    }

    /// Whether PostgreSQL runs as a primary, with or without a right.
    pub fn writable(&self) -> bool {
        self.status.borrow().as_ref().is_some_and(|status| status.writable)
    }

    /// The right of the primary now, by the agent's last observation.
    pub fn right(&self) -> ServingRight {
        self.right_at(clock::now(), GuardFacts::default())
    }

    /// The right at another time, or with what the guard has observed.
    pub fn right_at(&self, at: Millis, guard: GuardFacts) -> ServingRight {
        let status = self.status().unwrap_or_default();
        right(&self.lock(), &status.facts(guard), at)
    }

    /// Whether the guard has suspended the primary, or is about to.
    pub fn holds_server(&self) -> bool {
        let right = self.right();
        self.has_suspended_server()
            || self.writable() && !right.lasts() && right.may_stay_suspended()
    }

    /// From the first signal to the last, which takes seconds beside busy sessions. The lease may be valid meanwhile.
    pub fn has_suspended_server(&self) -> bool {
        self.has_suspended_server.load(Ordering::SeqCst)
    }

    /// Whether that server was overloaded. No measurement shows it now, but the sessions will compute again.
    pub fn has_suspended_overload(&self) -> bool {
        self.has_suspended_overload.load(Ordering::SeqCst)
    }

    /// Whether another member is known to be in a later epoch.
    pub fn is_replaced(&self) -> bool {
        self.lock().is_replaced()
    }

    /// Whether the standbys should renew the lease. The monitor does so before half of it has passed. Without the monitor
    /// there is no reason to wait that long, and a busy host needs the time.
    pub fn runs_out(&self, has_monitor: bool) -> bool {
        let right = self.right();
        let quarters = if has_monitor && right.is_by(RightSource::Lease) { 2 } else { 3 };
        let margin = self.status().unwrap_or_default().lease_ms() * quarters / 4;
        let soon = right.until.is_some_and(|until| until.since(clock::now()) < margin);
        self.writable() && soon
    }

    /// Whether this node serves as the primary with a valid lease.
    pub fn serves(&self) -> bool {
        self.writable() && self.right().holds()
    }

    /// The epoch in which this node is the primary, if its lease is valid and its server accepts sessions.
    pub fn primary_epoch(&self) -> Option<Epoch> {
        let primary_epoch = self.status.borrow().as_ref().and_then(|status| status.primary_epoch);
        if self.serves() { primary_epoch } else { None }
    }
}

/// Runs until the keeper ends.
pub async fn run(
    lease: LeaseGuard,
    postmaster: watch::Receiver<Option<Postmaster>>,
    link: watch::Receiver<LinkState>,
    method: FenceMethod,
) {
    let mut sleep = ProcessSleep::default();
    loop {
        let changed = lease.changed.notified();
        let now = clock::now();
        sleep.observe(&lease, now);
        match lease.right_at(now, GuardFacts { woke: sleep.woke, ..GuardFacts::default() }).fence_at
        {
            Some(at) if lease.writable() && now >= at => {
                let running = postmaster.borrow().clone();
                if let Some(running) = running.filter(Postmaster::is_alive) {
                    lease.has_suspended_server.store(true, Ordering::SeqCst);
                    let continues = outlasts(&lease, &link, &running, method).await;
                    lease.has_suspended_server.store(false, Ordering::SeqCst);
                    lease.has_suspended_overload.store(false, Ordering::SeqCst);
                    if continues {
                        continue;
                    }
                    lease.fenced.send_replace(Some(running.pid()));
                    let guard =
                        GuardFacts { is_unwanted: !is_wanted(&link), ..GuardFacts::default() };
                    let right = lease.right_at(clock::now(), guard);
                    if right.may_end_cleanly && has_unlogged_tables(&running).await {
                        end_cleanly(&running, right.end.text()).await;
                    }
                    if running.is_alive() {
                        fence(&running, right.end.text()).await;
                    }
                    lease.count_fence();
                }
                changed.await;
                sleep.observed_at = clock::now();
            }
            Some(at) if lease.writable() => {
                // CLOCK_BOOTTIME continues during a suspend of the machine: the loop checks the time after every
                // wake-up.
                let left = at.since(now).clamp(1, sleep.tick_ms);
                drop(tokio::time::timeout(Duration::from_millis(left), changed).await);
            }
            Some(_) | None => changed.await,
        }
    }
}

/// Detects that this process or the machine was suspended when the lease ended.
#[derive(Debug)]
struct ProcessSleep {
    observed_at: Millis,
    /// The longest interval between two checks while the process is awake and serves.
    tick_ms: u64,
    /// When the process woke after the lease had ended; cleared when there is a valid lease again.
    woke: Option<Millis>,
}

impl Default for ProcessSleep {
    fn default() -> Self {
        Self { observed_at: clock::now(), tick_ms: 1, woke: None }
    }
}

impl ProcessSleep {
    fn observe(&mut self, lease: &LeaseGuard, now: Millis) {
        let overslept = now.since(self.observed_at) > self.tick_ms.saturating_mul(2);
        let ended = lease.writable() && !lease.right().holds();
        if !ended {
            self.woke = None;
        } else if overslept && self.woke.is_none() {
            self.woke = Some(now);
            let duration_ms = now.since(self.observed_at);
            log_aside(move || {
                tracing::warn!(
                    duration_ms,
                    "the keeper was paused for {duration_ms} ms, longer than its lease: checking whether this node is still the primary"
                );
            });
        }
        self.observed_at = now;
        self.tick_ms = (lease.status().unwrap_or_default().lease_ms() / TICKS).max(1);
    }
}

/// Suspends the primary for as long as that is allowed; returns whether it serves again with a new lease.
async fn outlasts(
    lease: &LeaseGuard,
    link: &watch::Receiver<LinkState>,
    postmaster: &Postmaster,
    method: FenceMethod,
) -> bool {
    // A host that relies on the stop cannot wait for a look at the processes.
    if method == FenceMethod::Stop {
        return false;
    }
    let is_overloaded = crate::overload::is_overloaded(postmaster.pid());
    lease.has_suspended_overload.store(is_overloaded, Ordering::SeqCst);
    let guard = GuardFacts {
        method,
        suspended_at: (!is_overloaded).then(clock::now),
        is_resumed_by_kernel: !postmaster.stays_suspended(),
        ..GuardFacts::default()
    };
    let may_continue = || {
        let guard = GuardFacts { is_unwanted: !is_wanted(link), ..guard };
        lease.right_at(clock::now(), guard).may_stay_suspended()
    };
    let record_overload = || {
        if is_overloaded {
            lease.update(|lease| lease.record_overload(clock::now()));
        }
    };
    record_overload();
    let Some(Ok(_suspension)) = may_continue().then(|| postmaster.suspend()) else { return false };
    // Only now does the keeper have the processors.
    record_overload();
    let pid = postmaster.pid();
    let why = lease.right().end.text();
    log_aside(move || tracing::warn!(pid, "{why}: suspending PostgreSQL"));
    while may_continue() && !lease.right().lasts() {
        tokio::time::sleep(SUSPENDED_POLL).await;
    }
    let continues = lease.right().lasts() && postmaster.resume().is_ok();
    if continues {
        log_aside(move || tracing::info!(pid, "the lease was renewed: PostgreSQL continues"));
    }
    continues
}

/// The agent may wait for a disk, and not see that the primary is replaced.
fn is_wanted(link: &watch::Receiver<LinkState>) -> bool {
    link.borrow().answer.as_ref().is_none_or(|answer| {
        matches!(answer.assignment.goal, NodeGoal::Primary { .. } | NodeGoal::Seal { drain: true })
    })
}

/// Only a suspended server is searched, since a running one would commit meanwhile.
async fn has_unlogged_tables(postmaster: &Postmaster) -> bool {
    if !postgres::process::stands_still(postmaster.pid()) {
        return false;
    }
    let dir = postmaster.instance().data_dir.clone();
    let search = tokio::task::spawn_blocking(move || storage::has_unlogged_relations(&dir));
    // A server with very many files may have some.
    !matches!(tokio::time::timeout(TIMEOUT, search).await, Ok(Ok(false)))
}

async fn end_cleanly(postmaster: &Postmaster, why: &'static str) {
    let pid = postmaster.pid();
    log_aside(move || {
        tracing::error!(pid, "{why}: stopping PostgreSQL cleanly, for its unlogged tables");
    });
    if let Err(error) = postmaster.stop_suspended(FAST_TIMEOUT).await {
        log_aside(move || tracing::warn!(pid, "cannot stop PostgreSQL cleanly: {error}"));
    }
}

/// The disk of the log may hang.
fn log_aside(line: impl FnOnce() + Send + 'static) {
    tokio::task::spawn_blocking(line);
}

pub(super) async fn fence(postmaster: &Postmaster, why: &str) {
    // Before the first line of the log, whose disk may hang.
    let signalled = postmaster.quit().await;
    tracing::error!(pid = postmaster.pid(), "{why}: stopping PostgreSQL immediately");
    if let Err(error) = signalled {
        tracing::warn!("cannot signal PostgreSQL: {error}");
    }
    let stages =
        [(ServerSignal::ImmediateStop, TIMEOUT), (ServerSignal::Kill, Duration::from_secs(5))];
    if let Err(error) = postmaster.stop(&stages).await {
        tracing::error!("cannot stop PostgreSQL: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use program::logging::{self, LogFormat};

    #[test]
    fn after_a_pause_the_guard_does_not_wait_for_the_log() {
        logging::start(LogFormat::Text, "warn");
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let lease = LeaseGuard::default();
        lease.set_status(PrimaryStatus { writable: true, ..PrimaryStatus::default() });
        let (sender, woke) = std::sync::mpsc::channel();
        let _hanging_log = std::io::stderr().lock();
        runtime.spawn(async move {
            let mut sleep = ProcessSleep::default();
            sleep.observe(&lease, clock::now().plus(60_000));
            sender.send(sleep.woke)
        });
        assert!(woke.recv_timeout(Duration::from_secs(30)).unwrap().is_some());
    }
}
