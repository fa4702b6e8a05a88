//! Whether a primary can continue to serve (rule 12): it holds a lease that the monitor granted, or its standbys'
//! replies prove that it cannot have been replaced. All times are from this process's own clock.
//!
//! A reply counts from the keeper's observation before the one that showed it. A row in `pg_stat_replication` alone
//! proves nothing, since it outlives the connection. There is no such proof while the spec is being changed, nor from a
//! standby that has confirmed no waiting WAL for two report intervals.
//!
//! *New sessions.* `/primary` answers 200 only if the primary holds a lease from the monitor, or at least as many
//! standbys stream as commits wait for (`is_backed`), seen within the last half second. Standbys that have left may
//! have been sealed, and another node promoted, while their last replies still count as proof. Until that proof ends
//! PostgreSQL keeps running, but can acknowledge no commit.
//!
//! *A keeper that was paused* (SIGSTOP, CPU starvation, a suspended machine) while its lease ended has missed all
//! renewals. Under a synchronous spec it waits another quarter of a lease for the monitor or the standbys before it
//! stops PostgreSQL. If another node was elected meanwhile, the standbys are sealed, so nothing can be acknowledged in
//! that time.

use super::view::PersistedState;
use crate::Millis;
use crate::replaceable::Replaceability;
use shared::goal::AssignmentVersion;
use shared::ids::NodeId;
use shared::report::{Lease, ReportAnswer};
use shared::settings::GroupTimers;
use shared::spec::SyncSpec;
use std::collections::{BTreeMap, BTreeSet};

/// A lease divided by this number is enough time for an answer of the monitor or a standby.
const MOMENT: u64 = 4;
/// A lease divided by this number is enough time for an immediate shutdown of PostgreSQL.
const STOP: u64 = 20;

/// The lease of a primary, and the replies of its standbys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PrimaryLease {
    granted: Option<(AssignmentVersion, GrantedLease)>,
    replies: BTreeMap<NodeId, MonitorReply>,
    /// See [`super::word::MemberWords::lease_end`].
    by_words: Option<Millis>,
    /// See [`super::word::MemberWords::promised_until`].
    promised: Millis,
    /// When the lease last ended on an overloaded server.
    starved_at: Option<Millis>,
    /// It limits both: neither the monitor nor the standbys know whether another site has taken over (rule 24).
    turn: TurnRight,
    /// An operator has declared the monitor lost. See [`PersistedState::may_waive_lease`].
    is_waived: bool,
    /// When another member was found in a later epoch. That overrides everything but a lease requested afterwards.
    replaced_at: Option<Millis>,
}

/// Whether a primary may serve in the turn of its site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum TurnRight {
    /// The group has no other site, or the turn has no lease.
    #[default]
    Unlimited,
    /// Until the lease of the site ends.
    Until {
        /// When it ends.
        until: Millis,
        /// Its duration.
        lease_ms: u64,
    },
    /// The turn is over.
    Over,
}

impl TurnRight {
    fn until(self) -> Option<Millis> {
        match self {
            Self::Unlimited => None,
            Self::Until { until, .. } => Some(until),
            Self::Over => Some(Millis(0)),
        }
    }

    /// PostgreSQL needs a moment to stop.
    fn fence_at(self) -> Option<Millis> {
        match self {
            Self::Until { until, lease_ms } => Some(until.minus(lease_ms / STOP)),
            Self::Unlimited | Self::Over => self.until(),
        }
    }
}

/// The earlier of two times, either of which may be missing.
fn earlier(one: Option<Millis>, other: Option<Millis>) -> Option<Millis> {
    one.into_iter().chain(other).min()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum GrantedLease {
    Until(Millis),
    Unlimited,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct MonitorReply {
    /// `reply_time` of the walsender. It is from the standby's clock, which can be set back, so only a change counts:
    /// that takes a reply.
    stamp: i64,
    /// When this value was last seen, on the local clock.
    seen: Millis,
    /// The last reply was sent at this time or later, on the local clock: the previous value was still there then.
    advanced: Option<Millis>,
}

/// Whether an answer must be ignored: its assignment is older than the accepted one, so the monitor that sent it has
/// an older record. It grants no lease either (rule 15).
pub fn is_refused(accepted: Option<AssignmentVersion>, answer: &ReportAnswer) -> bool {
    accepted.is_some_and(|accepted| answer.assignment.order < accepted)
}

/// The conditions under which a primary can take writes now.
#[derive(Clone, Copy, Debug)]
pub struct WriteConditions<'a> {
    /// It holds a lease, or its standbys prove that it is the primary.
    pub holds_lease: bool,
    /// The monitor has answered this keeper process, or an operator or the promises of all members stand in for it.
    pub has_answer: bool,
    /// Its PostgreSQL runs.
    pub is_running: bool,
    /// The spec in its managed configuration file.
    pub written_spec: Option<&'a SyncSpec>,
}

impl WriteConditions<'_> {
    /// Whether the primary can take writes. Before the monitor has answered, a start needs a spec with standbys,
    /// under which no commit is acknowledged without one (rule 13).
    pub fn allow(&self) -> bool {
        self.holds_lease
            && (self.has_answer || self.is_running || needs_standbys(self.written_spec))
    }
}

/// A primary that may be in crash recovery. Its standbys can confirm it only afterwards. Until then it accepts no
/// session, so its claim is not used up (rule 13).
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, each named where it is used")]
pub struct RecoveryConditions<'a> {
    /// The spec in its file.
    pub written_spec: Option<&'a SyncSpec>,
    /// It has claimed a lease that is not confirmed yet.
    pub has_claimed: bool,
    /// Its server has just crashed.
    pub has_crashed: bool,
    /// Its server is starting, and accepts no session.
    pub is_starting: bool,
    /// Its lease has not ended.
    pub holds_lease: bool,
    /// Its lease is about to end.
    pub needs_proof: bool,
}

/// The lease that a primary takes for its recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryClaim {
    /// Its one claim, which is stored first.
    First,
    /// That claim counts from now.
    Prolonged,
}

impl RecoveryConditions<'_> {
    /// Only a primary whose commits wait for standbys claims anything.
    pub fn claim(&self, persisted: &PersistedState) -> Option<RecoveryClaim> {
        if self.written_spec?.is_asynchronous() || !persisted.is_primary() {
            return None;
        }
        let prolongs = self.is_starting && self.holds_lease;
        if self.has_claimed {
            return prolongs.then_some(RecoveryClaim::Prolonged);
        }
        (self.has_crashed || prolongs && self.needs_proof).then_some(RecoveryClaim::First)
    }
}

impl PersistedState {
    /// Whether this node can claim a lease. A primary that was running, or that can start without the monitor (rule
    /// 13), has one lease to prove its role. It gets no second one before it has done so or the monitor has granted
    /// another.
    pub fn may_claim_lease(&self, has_claimed: bool) -> bool {
        self.is_primary() && !has_claimed
    }

    /// Whether `detach` lets this node serve without a lease, under the spec in its file. A primary that seals can
    /// replace has the replies of its standbys instead.
    pub fn may_waive_lease(&self, written_spec: Option<&SyncSpec>) -> bool {
        let spec = self.spec_when_detached(written_spec);
        self.is_primary() && !Replaceability::of_assignment(&self.assignment, spec).by_seals
    }

    /// The spec in the file. An asynchronous primary has none there while it only serves reads, so the assigned one counts.
    pub(super) fn spec_when_detached<'a>(
        &'a self,
        written_spec: Option<&'a SyncSpec>,
    ) -> Option<&'a SyncSpec> {
        written_spec.or(self.assignment.goal.spec().filter(|spec| spec.is_asynchronous()))
    }
}

impl PrimaryLease {
    /// The lease that a primary claims.
    pub fn claim(&mut self, persisted: &PersistedState, now: Millis) {
        if self.is_replaced() {
            return;
        }
        let ms = persisted.assignment.timers.lease_ms;
        self.grant(Some(Lease::For { ms }), persisted.assignment.order, now);
    }

    /// Stores the lease that came with an assignment of this version, in the answer to the report sent at `sent`.
    /// `None` withdraws nothing: the old lease expires.
    pub fn grant(&mut self, lease: Option<Lease>, order: AssignmentVersion, sent: Millis) {
        let Some(lease) = lease else { return };
        if self.replaced_at.is_some_and(|at| sent <= at) {
            return;
        }
        self.replaced_at = None;
        let granted = match (lease, self.granted) {
            (Lease::Unlimited, _) => GrantedLease::Unlimited,
            (Lease::For { ms }, Some((_, GrantedLease::Until(before)))) => {
                GrantedLease::Until(before.max(sent.plus(ms)))
            }
            (Lease::For { ms }, Some((_, GrantedLease::Unlimited)) | None) => {
                GrantedLease::Until(sent.plus(ms))
            }
        };
        self.granted = Some((order, granted));
    }

    /// See [`PersistedState::may_waive_lease`].
    pub fn waive(&mut self, is_waived: bool) {
        self.is_waived = is_waived;
    }

    /// Replaces the lease that the other keepers give (rule 33).
    pub fn set_by_words(&mut self, until: Option<Millis>) {
        self.by_words = until;
    }

    /// Adds the promises of all members (rule 33).
    pub fn add_promises(&mut self, until: Option<Millis>) {
        self.promised = self.promised.max(until.unwrap_or_default());
    }

    /// Whether those exclude a promotion now.
    pub fn is_promised(&self, now: Millis) -> bool {
        now < self.promised && self.is_in_turn(now) && !self.is_replaced()
    }

    /// The lease has ended while the sessions left the keeper no time to renew it.
    pub fn record_overload(&mut self, now: Millis) {
        self.starved_at = Some(now);
    }

    /// Whether the primary needs no lease.
    pub fn is_waived(&self) -> bool {
        self.is_waived && !self.is_replaced()
    }

    /// Another member has accepted a later epoch, so this primary stops in any mode (rule 32).
    pub fn saw_later_epoch(&mut self, now: Millis) {
        self.replaced_at = Some(now);
        self.granted = None;
    }

    /// Whether that still holds.
    pub fn is_replaced(&self) -> bool {
        self.replaced_at.is_some()
    }

    /// Sets the right of the site.
    pub fn set_turn(&mut self, turn: TurnRight) {
        self.turn = turn;
    }

    /// Until when the site may serve, whatever the monitor and the standbys say.
    pub fn turn_until(&self) -> Option<Millis> {
        self.turn.until()
    }

    /// Whether the lease of the site ends because the archive has not answered.
    pub fn awaits_archive(&self, now: Millis) -> bool {
        let has_lease = matches!(self.turn, TurnRight::Until { .. });
        has_lease && self.turn.fence_at().is_some_and(|at| now >= at)
    }

    /// When a primary must be stopped because of its site.
    pub fn turn_fence_at(&self) -> Option<Millis> {
        self.turn.fence_at()
    }

    /// The node has accepted an assignment of this version in which it is not the primary. Leases granted until then
    /// no longer count; a lease that came with a later, not yet accepted assignment does.
    pub fn end(&mut self, accepted: AssignmentVersion) {
        self.granted = self.granted.filter(|(order, _)| *order > accepted);
        self.replies.clear();
        self.promised = Millis(0);
        self.replaced_at = None;
    }

    /// Stores the reply time of a standby's walsender. The first observation proves nothing, since the row can
    /// outlive the connection. A changed value proves that the standby has replied since the previous observation,
    /// which may be long ago if this process was paused.
    pub fn saw_reply(&mut self, node: NodeId, stamp: i64, now: Millis) {
        match self.replies.get_mut(&node) {
            Some(reply) if stamp != reply.stamp => {
                *reply = MonitorReply { stamp, seen: now, advanced: Some(reply.seen) };
            }
            Some(reply) => reply.seen = now,
            None => {
                self.replies.insert(node, MonitorReply { stamp, seen: now, advanced: None });
            }
        }
    }

    /// Until when a primary can serve; `None` means without a limit. `in_force` is the spec whose barrier has been
    /// passed. While the spec is being changed, replies of standbys prove nothing.
    pub fn until(&self, in_force: Option<&SyncSpec>, lease_ms: u64) -> Option<Millis> {
        earlier(self.group_until(in_force, lease_ms), self.turn.until())
    }

    fn group_until(&self, in_force: Option<&SyncSpec>, lease_ms: u64) -> Option<Millis> {
        if self.is_waived() {
            return None;
        }
        let granted = match self.granted {
            Some((_, GrantedLease::Unlimited)) => return None,
            Some((_, GrantedLease::Until(until))) => until,
            None => Millis(0),
        };
        let by_words = if self.is_replaced() { None } else { self.by_words };
        Some(granted.max(self.proof_until(in_force, lease_ms))).max(by_words)
    }

    /// When a serving primary must be stopped; `None` means never. This is shortly before [`Self::until`], so that
    /// PostgreSQL has stopped by then. The exception is a keeper that was itself paused when its lease ended and
    /// resumed at `woke`: if no commit is acknowledged without a standby, it gets a little more time to hear from the
    /// monitor or a standby, since the primary may not have been replaced (rule 12).
    pub fn fence_at(
        &self,
        in_force: Option<&SyncSpec>,
        lease_ms: u64,
        woke: Option<Millis>,
    ) -> Option<Millis> {
        let by_group = self.group_until(in_force, lease_ms).map(|until| {
            let needs_standbys =
                in_force.is_some_and(|spec| spec.required > 0) && !self.is_replaced();
            let moment =
                if needs_standbys { woke.map(|woke| woke.plus(lease_ms / MOMENT)) } else { None };
            let in_time = until.minus(lease_ms / STOP);
            in_time.max(moment.unwrap_or(in_time))
        });
        earlier(by_group, self.turn.fence_at())
    }

    /// Until when a primary whose lease has ended may be suspended instead of stopped, so that a short interruption costs
    /// no crash recovery. Its clients wait meanwhile, also if another node has taken over. `None`: it has to be stopped.
    ///
    /// The failover of a primary that [`PersistedState::is_replaced_after_lease`] would wait for the end of its streams.
    /// An overloaded one is suspended all the same: that gives its keeper the processors, and the monitor waits longer.
    pub fn suspend_until(
        &self,
        in_force: Option<&SyncSpec>,
        timers: &GroupTimers,
        is_replaced_after_lease: bool,
    ) -> Option<Millis> {
        if self.is_replaced() {
            return None;
        }
        let end = self.group_until(in_force, timers.lease_ms)?;
        let may_wait = needs_standbys(in_force) || !is_replaced_after_lease;
        let until = may_wait.then_some(end).max(self.starved_at)?;
        earlier(Some(until.plus(timers.node_timeout_ms)), self.turn.fence_at())
    }

    /// Whether a suspended primary may run again for a clean shutdown: a commit that is under way then still needs a standby.
    pub fn may_end_cleanly(&self, in_force: Option<&SyncSpec>, now: Millis) -> bool {
        needs_standbys(in_force)
            && !self.is_replaced()
            && self.turn.fence_at().is_none_or(|at| now < at)
    }

    /// Whether the standbys prove now that no other node can have been elected.
    pub fn is_proven(&self, in_force: Option<&SyncSpec>, lease_ms: u64, now: Millis) -> bool {
        self.is_in_turn(now) && now < self.proof_until(in_force, lease_ms)
    }

    /// Whether clients can be sent to a primary with these standbys streaming now. A lease from the monitor is
    /// enough. Without one, the last reply of a standby that has disconnected would count for the rest of a lease,
    /// and in that time the standby can be sealed and another node promoted.
    pub fn is_backed(
        &self,
        in_force: Option<&SyncSpec>,
        streaming: &BTreeSet<NodeId>,
        now: Millis,
    ) -> bool {
        if !self.is_in_turn(now) {
            return false;
        }
        self.is_granted(now)
            || self.is_waived()
            || in_force
                .is_some_and(|spec| spec.standbys.intersection(streaming).count() >= spec.required)
    }

    fn is_in_turn(&self, now: Millis) -> bool {
        self.turn.until().is_none_or(|until| now < until)
    }

    /// Whether the monitor's lease is enough, whatever the standbys do.
    pub fn is_granted(&self, now: Millis) -> bool {
        match self.granted {
            _ if !self.is_in_turn(now) => false,
            Some((_, GrantedLease::Unlimited)) => true,
            Some((_, GrantedLease::Until(until))) => now < until,
            None => false,
        }
    }

    /// `required` members have replied within the last lease. To elect another node, one of them would have to be
    /// sealed. Without such members, only promises count.
    fn proof_until(&self, in_force: Option<&SyncSpec>, lease_ms: u64) -> Millis {
        if self.is_replaced() {
            return Millis(0);
        }
        let Some(spec) = in_force.filter(|spec| spec.required > 0) else { return self.promised };
        let mut times: Vec<_> =
            spec.standbys.iter().filter_map(|node| self.replies.get(node)?.advanced).collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        times.get(spec.required - 1).map_or(Millis(0), |at| at.plus(lease_ms))
    }
}

/// Whether a primary with this spec acknowledges no commit alone. An unknown spec may be asynchronous.
pub fn needs_standbys(spec: Option<&SyncSpec>) -> bool {
    spec.is_some_and(|spec| !spec.is_asynchronous())
}

#[cfg(test)]
mod tests {
    use super::*;
    use shared::ids::{Epoch, Gen, Ticket};

    fn spec(required: usize) -> SyncSpec {
        SyncSpec {
            generation: Gen(1),
            epoch: Epoch(1),
            primary: NodeId(1),
            required,
            standbys: [NodeId(2), NodeId(3)].into(),
        }
    }

    fn order(ticket: u64) -> AssignmentVersion {
        AssignmentVersion { ticket: Ticket(ticket), generation: Gen(1) }
    }

    /// The answer that makes a node the primary contains the lease, which arrives before the node has accepted the
    /// role.
    #[test]
    fn a_new_primary_keeps_the_lease_that_came_with_its_role() {
        let mut lease = PrimaryLease::default();
        lease.grant(Some(Lease::For { ms: 2000 }), order(5), Millis(100));
        lease.end(order(4));
        assert_eq!(lease.until(None, 2000), Some(Millis(2100)));
        lease.end(order(5));
        assert_eq!(lease.until(None, 2000), Some(Millis(0)));
    }

    #[test]
    fn counts_from_the_sending_of_the_report() {
        let mut lease = PrimaryLease::default();
        lease.grant(Some(Lease::For { ms: 2000 }), order(1), Millis(100));
        assert_eq!(lease.until(None, 2000), Some(Millis(2100)));
        lease.grant(None, order(1), Millis(1000));
        assert_eq!(
            lease.until(None, 2000),
            Some(Millis(2100)),
            "an answer without one is no reason"
        );
    }

    #[test]
    fn a_walsender_that_does_not_hear_its_standby_is_no_proof() {
        let mut lease = PrimaryLease::default();
        for now in 1..50 {
            lease.saw_reply(NodeId(2), 7, Millis(now));
        }
        assert_eq!(lease.until(Some(&spec(1)), 2000), Some(Millis(0)));
        lease.saw_reply(NodeId(2), 8, Millis(60));
        assert_eq!(lease.until(Some(&spec(1)), 2000), Some(Millis(2049)));
        // The standby's clock was set back.
        lease.saw_reply(NodeId(2), 5, Millis(90));
        assert_eq!(lease.until(Some(&spec(1)), 2000), Some(Millis(2060)));
    }

    #[test]
    fn as_many_as_required_must_reply() {
        let mut lease = PrimaryLease::default();
        for node in [NodeId(2), NodeId(3)] {
            lease.saw_reply(node, 1, Millis(1));
        }
        for now in [100, 500] {
            lease.saw_reply(NodeId(2), 1, Millis(now));
        }
        lease.saw_reply(NodeId(2), 2, Millis(600));
        assert_eq!(lease.until(Some(&spec(2)), 2000), Some(Millis(0)));
        lease.saw_reply(NodeId(3), 1, Millis(100));
        lease.saw_reply(NodeId(3), 2, Millis(200));
        assert_eq!(lease.until(Some(&spec(2)), 2000), Some(Millis(2100)), "the older of the two");
    }

    /// The standby may have replied right after the last observation, and have been sealed since.
    #[test]
    fn replies_from_before_a_pause_prove_nothing() {
        let mut lease = PrimaryLease::default();
        lease.saw_reply(NodeId(2), 1, Millis(1000));
        lease.saw_reply(NodeId(2), 2, Millis(60_000));
        assert_eq!(lease.until(Some(&spec(1)), 2000), Some(Millis(3000)));
        lease.saw_reply(NodeId(2), 3, Millis(60_100));
        assert_eq!(lease.until(Some(&spec(1)), 2000), Some(Millis(62_000)));
    }

    #[test]
    fn a_paused_keeper_waits_for_an_answer_before_it_stops_postgres() {
        let mut lease = PrimaryLease::default();
        lease.grant(Some(Lease::For { ms: 2000 }), order(1), Millis(1000));
        let woke = Some(Millis(60_000));
        assert_eq!(lease.fence_at(Some(&spec(1)), 2000, None), Some(Millis(2900)));
        assert_eq!(lease.fence_at(Some(&spec(1)), 2000, woke), Some(Millis(60_500)));
        // With asynchronous commits, these could be lost meanwhile.
        let asynchronous = SyncSpec { required: 0, standbys: [].into(), ..spec(1) };
        assert_eq!(lease.fence_at(Some(&asynchronous), 2000, woke), Some(Millis(2900)));
        assert_eq!(lease.fence_at(None, 2000, woke), Some(Millis(2900)));
        lease.grant(Some(Lease::Unlimited), order(1), Millis(1000));
        assert_eq!(lease.fence_at(Some(&spec(1)), 2000, woke), None);
    }

    #[test]
    fn a_primary_is_suspended_unless_a_failover_would_wait_for_that() {
        let timers = shared::settings::GroupSettings::default().timers();
        let asynchronous = SyncSpec { required: 0, standbys: [].into(), ..spec(1) };
        let mut lease = PrimaryLease::default();
        lease.grant(Some(Lease::For { ms: 2000 }), order(1), Millis(1000));
        let end = Some(Millis(3000).plus(timers.node_timeout_ms));
        for (in_force, with_loss_limit) in
            [(Some(&spec(1)), end), (Some(&asynchronous), None), (None, None)]
        {
            assert_eq!(lease.suspend_until(in_force, &timers, false), end);
            assert_eq!(lease.suspend_until(in_force, &timers, true), with_loss_limit);
        }
        lease.record_overload(Millis(3000));
        assert_eq!(lease.suspend_until(None, &timers, true), end);
        lease.saw_later_epoch(Millis(3100));
        assert_eq!(lease.suspend_until(None, &timers, false), None);
    }

    #[test]
    fn no_client_is_sent_to_a_primary_without_its_standbys() {
        let mut lease = PrimaryLease::default();
        let backed = |lease: &PrimaryLease, standbys: &[u64], now| {
            let streaming = standbys.iter().map(|id| NodeId(*id)).collect();
            lease.is_backed(Some(&spec(1)), &streaming, Millis(now))
        };
        for stamp in 1..3 {
            lease.saw_reply(NodeId(2), stamp, Millis(1000));
        }
        assert_eq!(lease.until(Some(&spec(1)), 2000), Some(Millis(3000)));
        assert!(backed(&lease, &[2], 1001) && backed(&lease, &[3], 1001));
        assert!(!backed(&lease, &[], 1001) && !backed(&lease, &[4], 1001));
        lease.grant(Some(Lease::For { ms: 500 }), order(1), Millis(1000));
        assert!(backed(&lease, &[], 1499) && !backed(&lease, &[], 1500));
        lease.grant(Some(Lease::Unlimited), order(1), Millis(1000));
        assert!(backed(&lease, &[], 9000));
    }

    #[test]
    fn the_turn_of_the_site_limits_everything_else() {
        let mut lease = PrimaryLease::default();
        lease.grant(Some(Lease::Unlimited), order(1), Millis(1000));
        lease.set_turn(TurnRight::Until { until: Millis(9000), lease_ms: 2000 });
        assert_eq!(lease.until(None, 2000), Some(Millis(9000)));
        assert_eq!(lease.fence_at(Some(&spec(1)), 2000, Some(Millis(60_000))), Some(Millis(8900)));
        assert!(lease.is_granted(Millis(8999)) && !lease.is_granted(Millis(9000)));
        lease.set_turn(TurnRight::Over);
        assert_eq!(lease.fence_at(None, 2000, None), Some(Millis(0)));
        lease.set_turn(TurnRight::Unlimited);
        assert_eq!(lease.fence_at(None, 2000, None), None);
    }

    #[test]
    fn a_later_epoch_ends_each_kind_of_right() {
        let mut lease = PrimaryLease::default();
        lease.waive(true);
        lease.grant(Some(Lease::Unlimited), order(1), Millis(1000));
        lease.saw_later_epoch(Millis(1100));
        (1..3).for_each(|stamp| lease.saw_reply(NodeId(2), stamp, Millis(1200)));
        lease.grant(Some(Lease::Unlimited), order(1), Millis(1050));
        assert_eq!(lease.fence_at(Some(&spec(1)), 2000, Some(Millis(1200))), Some(Millis(0)));
        // An operator has given up the other history.
        lease.grant(Some(Lease::For { ms: 2000 }), order(2), Millis(1300));
        assert!(lease.is_granted(Millis(1400)));
    }

    #[test]
    fn an_asynchronous_primary_has_no_proof_but_the_lease() {
        let mut lease = PrimaryLease::default();
        lease.saw_reply(NodeId(2), 1, Millis(1));
        lease.saw_reply(NodeId(2), 2, Millis(2));
        let spec = SyncSpec { required: 0, standbys: [].into(), ..spec(1) };
        assert_eq!(lease.until(Some(&spec), 2000), Some(Millis(0)));
    }
}
