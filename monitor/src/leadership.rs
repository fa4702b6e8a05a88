//! Whether this monitor leads, and for which requests a majority has confirmed that (docs/internals/safety.md, rule
//! 15).
//!
//! `peers` writes this state; groups, hooks and the HTTP API read it. A single monitor leads from its start and needs no
//! confirmation.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The limits of the peer timeout, in milliseconds.
const TIMEOUT_MS: (u64, u64) = (100, 1000);

/// Numbers the periods in which this process leads. Each begins with a take-over (rule 17).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeadPeriod(u64);

/// The role of this monitor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderRole {
    /// It decides.
    Leading(LeadPeriod),
    /// The monitor at this URL decides.
    Following(String),
    /// It has had no connection to a leader since this time.
    Leaderless(Instant),
}

impl LeaderRole {
    /// The present period, if this monitor leads.
    pub fn period(&self) -> Option<LeadPeriod> {
        match self {
            Self::Leading(period) => Some(*period),
            Self::Following(_) | Self::Leaderless(_) => None,
        }
    }
}

/// Which requests the leader may answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfirmedLead {
    /// None.
    Never,
    /// Those that arrived before this time: a majority has acknowledged messages that were sent then, or later.
    Before(Instant),
    /// All, since no other monitor can lead.
    Always,
}

impl ConfirmedLead {
    /// Whether a request that arrived at this time may be answered.
    pub fn covers(self, arrived: Instant) -> bool {
        self > Self::Before(arrived)
    }
}

/// The leadership of this process.
#[derive(Debug)]
pub struct Leadership {
    role: watch::Sender<LeaderRole>,
    confirmed: watch::Sender<(LeadPeriod, ConfirmedLead)>,
    /// The arrival of the newest request that waits for a confirmation.
    wanted: watch::Sender<Instant>,
    timeout_ms: AtomicU64,
    members_since: AtomicU64,
    name: OnceLock<String>,
}

impl Default for Leadership {
    fn default() -> Self {
        Self {
            role: watch::Sender::new(LeaderRole::Leaderless(Instant::now())),
            confirmed: watch::Sender::new((LeadPeriod(0), ConfirmedLead::Never)),
            wanted: watch::Sender::new(Instant::now()),
            timeout_ms: AtomicU64::new(TIMEOUT_MS.1),
            members_since: AtomicU64::new(0),
            name: OnceLock::new(),
        }
    }
}

impl Leadership {
    /// The role, and its changes.
    pub fn role(&self) -> watch::Receiver<LeaderRole> {
        self.role.subscribe()
    }

    /// The present period, if this monitor leads.
    pub fn period(&self) -> Option<LeadPeriod> {
        self.role.borrow().period()
    }

    /// Waits until this period has ended.
    pub async fn ended(&self, period: LeadPeriod) {
        drop(self.role().wait_for(|role| role.period() != Some(period)).await);
    }

    /// Which requests may be answered in this period.
    pub fn confirmed(&self, period: LeadPeriod) -> ConfirmedLead {
        let (present, confirmed) = *self.confirmed.borrow();
        if present == period { confirmed } else { ConfirmedLead::Never }
    }

    /// Requests a confirmation for a request, and waits for it; `false` if the period ends before.
    pub async fn confirm(&self, period: LeadPeriod, arrived: Instant) -> bool {
        self.wanted.send_if_modified(|wanted| {
            let is_newer = arrived > *wanted;
            *wanted = arrived.max(*wanted);
            is_newer
        });
        let mut changes = self.confirmed.subscribe();
        let known = changes
            .wait_for(|(present, confirmed)| *present != period || confirmed.covers(arrived));
        known.await.is_ok_and(|known| known.0 == period)
    }

    /// Waits until the next heartbeat is due: after its interval, or at once if a request needs one.
    pub(crate) async fn next_heartbeat(&self, last_sent: Instant) {
        self.next_request(last_sent, self.heartbeat_interval()).await;
    }

    /// Waits until a later request needs a confirmation, at most until `limit` after this time.
    pub(crate) async fn next_request(&self, after: Instant, limit: Duration) {
        let mut wanted = self.wanted.subscribe();
        let needed = async { drop(wanted.wait_for(|arrived| *arrived > after).await) };
        tokio::select! {
            () = needed => {}
            () = tokio::time::sleep_until(after + limit) => {}
        }
    }

    /// The silence after which a leader is replaced.
    pub fn peer_timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.load(Ordering::Relaxed))
    }

    pub(crate) fn heartbeat_interval(&self) -> Duration {
        self.peer_timeout() / 3
    }

    /// Derives the peer timeout from the shortest `node-timeout` of all formations.
    pub(crate) fn set_node_timeout(&self, ms: u64) {
        self.timeout_ms.store((ms / 10).clamp(TIMEOUT_MS.0, TIMEOUT_MS.1), Ordering::Relaxed);
    }

    /// The name of this monitor, if it is one of several.
    pub fn name(&self) -> Option<&str> {
        self.name.get().map(String::as_str)
    }

    pub(crate) fn set_name(&self, name: &str) {
        self.name.get_or_init(|| name.to_owned());
    }

    /// See [`shared::report::MonitorRank::members`].
    pub(crate) fn members_since(&self) -> u64 {
        self.members_since.load(Ordering::SeqCst)
    }

    pub(crate) fn set_members_since(&self, index: u64) {
        self.members_since.fetch_max(index, Ordering::SeqCst);
    }

    /// Begins a period, or continues the present one.
    pub(crate) fn lead(&self, confirmed: ConfirmedLead) {
        // Thousands of groups may be waiting for a change.
        self.confirmed
            .send_if_modified(|present| std::mem::replace(&mut present.1, confirmed) != confirmed);
        let period = self.confirmed.borrow().0;
        if self.change(LeaderRole::Leading(period))
            && let Some(name) = self.name()
        {
            tracing::info!("this monitor, {name}, is the leader");
        }
    }

    pub(crate) fn follow(&self, url: &str) {
        if self.change(LeaderRole::Following(url.to_owned())) {
            tracing::info!("the monitor at {url} is the leader");
        }
    }

    pub(crate) fn lose_leader(&self) {
        let had_leader = !matches!(*self.role.borrow(), LeaderRole::Leaderless(_));
        if had_leader {
            self.change(LeaderRole::Leaderless(Instant::now()));
            tracing::info!("waiting for a majority of the monitors to elect a leader");
        }
    }

    fn change(&self, role: LeaderRole) -> bool {
        if *self.role.borrow() == role {
            return false;
        }
        if let LeaderRole::Leading(ended) = self.role.send_replace(role) {
            self.confirmed.send_replace((LeadPeriod(ended.0 + 1), ConfirmedLead::Never));
        }
        true
    }
}
