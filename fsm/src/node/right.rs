//! Whether a primary may serve (rule 12): until when, by what, and what follows when that ends. The guard, the watchdog,
//! `/primary`, the virtual IP, the plan and the simulator all ask [`right`]. All times are from this process's own clock.
//!
//! *New sessions.* Standbys that have left may have been sealed, and another node promoted, while their last replies
//! still count. Until that proof ends PostgreSQL keeps running, but can acknowledge no commit, and gets no new clients.
//!
//! *A keeper that was paused* (SIGSTOP, CPU starvation, a suspended machine) while its right ended has missed all
//! renewals. Under a synchronous spec it waits another quarter of a lease for the monitor or the standbys before it
//! stops PostgreSQL. If another node was elected meanwhile, the standbys are sealed, so nothing can be acknowledged in
//! that time. The keeper of an only node waits too, for its own promise.

use super::lease::{PrimaryLease, TurnRight, needs_standbys};
use super::virtual_ip::longest_suspension_ms;
use crate::Millis;
use serde::{Deserialize, Serialize};
use shared::ids::NodeId;
use shared::settings::GroupTimers;
use shared::spec::SyncSpec;
use std::collections::BTreeSet;

/// A lease divided by this number is enough time for an answer of the monitor or a standby.
const MOMENT: u64 = 4;
/// A lease divided by this number is enough time for an immediate shutdown of PostgreSQL.
const STOP: u64 = 20;

/// What lets a primary serve. One is enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RightSource {
    /// A lease that the monitor has granted, or the one that the keeper has claimed (rule 13).
    Lease,
    /// An operator has declared the monitors lost.
    Waiver,
    /// As many standbys as commits wait for have replied. An election would have to seal one of them.
    Replies,
    /// No member is promoted, by the promise of each keeper. This counts if commits wait for no standby.
    Promises,
    /// The keepers of the members take part in no election.
    Words,
}

/// Why a right ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RightEnd {
    /// No source has renewed it.
    Expired,
    /// Another member is in a later epoch.
    Replaced,
    /// The lease of the site has not been renewed (rule 24).
    ArchiveSilent,
    /// The other site has declared a later turn (rule 22).
    OtherSite,
}

/// What a host allows at the end of a right.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FenceMethod {
    /// The server may wait for a renewal.
    #[default]
    Suspend,
    /// The stop has to come before the host gives up its virtual IP.
    SuspendBriefly,
    /// A watchdog or a hook relies on the stop.
    Stop,
}

/// What the keeper has observed of its server, and has been assigned.
#[derive(Clone, Copy, Debug, Default)]
pub struct RightFacts<'a> {
    /// The spec whose barrier has been passed. While the spec is being changed, replies of standbys prove nothing.
    pub in_force: Option<&'a SyncSpec>,
    /// `None` before the first assignment.
    pub timers: Option<&'a GroupTimers>,
    /// The group has a `max-data-loss`, so an election may rely on the end of the lease.
    pub is_replaced_after_lease: bool,
    /// The assignment has no other member.
    pub is_only_node: bool,
    /// Another program has changed `synchronous_standby_names`.
    pub is_overridden: bool,
    /// What only the guard observes.
    pub guard: GuardFacts,
}

/// The facts that decide what follows a right. They change neither its sources nor [`ServingRight::until`].
#[derive(Clone, Copy, Debug, Default)]
pub struct GuardFacts {
    /// What the options of the keeper allow.
    pub method: FenceMethod,
    /// When the keeper resumed after a pause during which the right had ended.
    pub woke: Option<Millis>,
    /// When the guard suspended the server, unless that was overloaded.
    pub suspended_at: Option<Millis>,
    /// The kernel would let the server continue if the keeper died.
    pub is_resumed_by_kernel: bool,
    /// The newest answer of the monitor has another goal than that of a primary.
    pub is_unwanted: bool,
}

/// The right of a primary at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServingRight {
    /// The end of the right; `None` if it has none.
    pub until: Option<Millis>,
    /// When the guard has to act, so that PostgreSQL has stopped by the end.
    pub fence_at: Option<Millis>,
    /// Until when the server may then be suspended, and continue after a renewal. `None`: it is stopped at once.
    pub suspend_until: Option<Millis>,
    /// A suspended server may run again for a clean shutdown, since a commit that is under way still needs a standby.
    pub may_end_cleanly: bool,
    /// Why the right has ended, or would.
    pub end: RightEnd,
    sources: [(RightSource, Millis); 5],
    /// A primary may start until then: `fence_at`, without the moment for a keeper that was paused.
    start_before: Option<Millis>,
    now: Millis,
}

/// A right as the keeper's `/node` and `status` show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RightStatus {
    /// The first of the sources that let the primary serve.
    By(RightSource),
    /// It may not serve.
    Ended(RightEnd),
}

/// The right of the primary with this lease.
pub fn right(lease: &PrimaryLease, facts: &RightFacts<'_>, now: Millis) -> ServingRight {
    let lease_ms = facts.timers.map_or(0, |timers| timers.lease_ms);
    let sources = lease.sources(facts.in_force, lease_ms);
    let of_group = sources.iter().map(|(_, end)| *end).max().filter(|end| *end != Millis::NEVER);
    let (turn_end, turn_fence_at) = match lease.turn() {
        TurnRight::Unlimited => (None, None),
        TurnRight::Until { until, lease_ms } => (Some(until), Some(until.minus(lease_ms / STOP))),
        TurnRight::Over => (Some(Millis(0)), Some(Millis(0))),
    };
    let is_turn_over = turn_fence_at.is_some_and(|at| now >= at);
    let waits_for_standbys = needs_standbys(facts.in_force) && !lease.is_replaced();
    let in_time = of_group.map(|end| end.minus(lease_ms / STOP));
    let has_no_successor = facts.is_only_node && !lease.is_replaced();
    let woke = facts.guard.woke.filter(|_| waits_for_standbys || has_no_successor);
    let moment = woke.map_or(Millis(0), |woke| woke.plus(lease_ms / MOMENT));
    let suspend_until = of_group.and_then(|end| suspension_end(lease, facts, end));
    ServingRight {
        until: earlier(of_group, turn_end),
        fence_at: earlier(in_time.map(|at| at.max(moment)), turn_fence_at),
        suspend_until: suspend_until.and_then(|end| earlier(Some(end), turn_fence_at)),
        may_end_cleanly: waits_for_standbys
            && !is_turn_over
            && !facts.is_overridden
            && !facts.guard.is_unwanted,
        end: match lease.turn() {
            _ if lease.is_replaced() => RightEnd::Replaced,
            TurnRight::Until { .. } if is_turn_over => RightEnd::ArchiveSilent,
            TurnRight::Over => RightEnd::OtherSite,
            TurnRight::Unlimited | TurnRight::Until { .. } => RightEnd::Expired,
        },
        sources: sources.map(|(source, end)| (source, turn_end.map_or(end, |turn| turn.min(end)))),
        start_before: earlier(in_time, turn_fence_at),
        now,
    }
}

/// A suspension spares a short interruption the crash recovery. Clients wait meanwhile, also if another node has taken over.
fn suspension_end(lease: &PrimaryLease, facts: &RightFacts<'_>, end: Millis) -> Option<Millis> {
    let guard = facts.guard;
    let timers = facts.timers?;
    let commits_alone = !needs_standbys(facts.in_force);
    // A new keeper judges by the managed file whether it may resume a server.
    let may_be_resumed = facts.is_overridden || guard.is_resumed_by_kernel;
    if lease.is_replaced()
        || guard.is_unwanted
        || guard.method == FenceMethod::Stop
        || commits_alone && may_be_resumed
    {
        return None;
    }
    // That failover would wait for the end of the streams. An overloaded server is suspended all the same: that gives its
    // keeper the processors, and the monitor waits longer.
    let delays_failover = commits_alone && facts.is_replaced_after_lease;
    let from = (!delays_failover).then_some(end).max(lease.starved_at())?;
    let since = if guard.method == FenceMethod::SuspendBriefly { guard.suspended_at } else { None };
    let brief = since.map(|at| at.plus(longest_suspension_ms(timers.lease_ms)));
    earlier(Some(from.plus(timers.node_timeout_ms)), brief)
}

/// The earlier of two times, either of which may be missing.
fn earlier(one: Option<Millis>, other: Option<Millis>) -> Option<Millis> {
    one.into_iter().chain(other).min()
}

impl ServingRight {
    /// Whether the primary may serve now.
    pub fn holds(&self) -> bool {
        self.until.is_none_or(|until| self.now < until)
    }

    /// Whether the right lasts long enough for a primary to start.
    pub fn lasts(&self) -> bool {
        self.start_before.is_none_or(|at| self.now < at)
    }

    /// Whether this source alone lets the primary serve now.
    pub fn is_by(&self, source: RightSource) -> bool {
        self.sources.iter().any(|(own, end)| *own == source && self.now < *end)
    }

    /// By what the primary serves, or why it does not.
    pub fn status(&self) -> RightStatus {
        let source = self.sources.iter().find(|(_, end)| self.now < *end);
        source.map_or(RightStatus::Ended(self.end), |(source, _)| RightStatus::By(*source))
    }

    /// Whether the other nodes show that none of them was elected. That confirms a claimed lease.
    pub fn is_proven(&self) -> bool {
        self.is_by(RightSource::Replies) || self.is_by(RightSource::Promises)
    }

    /// Whether the primary may serve whatever its standbys do.
    pub fn needs_no_streams(&self) -> bool {
        [RightSource::Lease, RightSource::Waiver, RightSource::Promises]
            .into_iter()
            .any(|source| self.is_by(source))
    }

    /// Whether clients may be sent to the primary while these standbys stream. A lease that is only claimed admits none,
    /// since another node may have replaced the primary.
    pub fn admits_clients(
        &self,
        in_force: Option<&SyncSpec>,
        streaming: &BTreeSet<NodeId>,
        has_claimed: bool,
    ) -> bool {
        let is_confirmed = !has_claimed || self.is_proven() || self.is_by(RightSource::Waiver);
        let has_streams = in_force
            .is_some_and(|spec| spec.standbys.intersection(streaming).count() >= spec.required);
        let is_backed =
            has_streams || self.is_by(RightSource::Lease) || self.is_by(RightSource::Waiver);
        is_confirmed && is_backed
    }

    /// Whether the guard has to suspend or stop a server that takes writes.
    pub fn is_to_fence(&self) -> bool {
        self.fence_at.is_some_and(|at| self.now >= at)
    }

    /// Whether a server without a right may still wait for one.
    pub fn may_stay_suspended(&self) -> bool {
        self.suspend_until.is_some_and(|until| self.now < until)
    }
}

impl RightStatus {
    /// A sentence for the operator; `None` for the usual lease.
    pub fn text(self) -> Option<&'static str> {
        Some(match self {
            Self::By(RightSource::Lease) => return None,
            Self::By(RightSource::Waiver) => {
                "lease suspended: this primary serves without one until a monitor answers"
            }
            Self::By(RightSource::Replies) => {
                "no monitor renews the lease: this primary serves because its standbys reply"
            }
            Self::By(RightSource::Promises | RightSource::Words) => {
                "no monitor renews the lease: this primary serves because the other keepers rule out an election"
            }
            Self::Ended(end) => end.text(),
        })
    }
}

impl RightEnd {
    /// The cause, for the log.
    pub fn text(self) -> &'static str {
        match self {
            Self::Expired => "the lease has expired and no standby confirms this primary",
            Self::Replaced => "the lease has expired and another node was elected",
            Self::ArchiveSilent => "the archive has not answered within the lease of this site",
            Self::OtherSite => "another site has taken over",
        }
    }
}

#[cfg(test)]
mod tests;
