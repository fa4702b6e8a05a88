//! What a keeper has received that lets its primary serve, and the lease that it may claim (rules 12 and 13).
//! [`super::right`] decides what follows from that. All times are from this process's own clock.
//!
//! A reply counts from the keeper's observation before the one that showed it. A row in `pg_stat_replication` alone
//! proves nothing, since it outlives the connection. A standby that has confirmed no waiting WAL for two report intervals
//! proves nothing either.

use super::right::RightSource;
use super::view::PersistedState;
use crate::Millis;
use crate::replaceable::Replaceability;
use shared::goal::AssignmentVersion;
use shared::ids::NodeId;
use shared::report::{Lease, ReportAnswer};
use shared::spec::SyncSpec;
use std::collections::BTreeMap;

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

    /// Whether a claim counts from the end of the keeper's first observation. Until then no guard acts, as if the keeper
    /// had started later. With `max-data-loss`, the monitor counts the lease from its answer to the join.
    pub fn claims_after_first_observation(&self) -> bool {
        self.is_primary() && !self.is_replaced_after_lease()
    }

    /// Whether the assignment has no other member.
    pub fn is_only_node(&self) -> bool {
        self.assignment.members.len() == 1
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

    /// The right of the site.
    pub fn turn(&self) -> TurnRight {
        self.turn
    }

    pub(super) fn starved_at(&self) -> Option<Millis> {
        self.starved_at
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

    /// The end of each source. A later epoch has ended them all.
    pub(super) fn sources(
        &self,
        in_force: Option<&SyncSpec>,
        lease_ms: u64,
    ) -> [(RightSource, Millis); 5] {
        let granted = self.granted.map(|(_, granted)| match granted {
            GrantedLease::Until(until) => until,
            GrantedLease::Unlimited => Millis::NEVER,
        });
        let replied = in_force.and_then(|spec| self.last_quorum(spec));
        let sources = [
            (RightSource::Lease, granted),
            (RightSource::Waiver, self.is_waived.then_some(Millis::NEVER)),
            (RightSource::Replies, replied.map(|at| at.plus(lease_ms))),
            (RightSource::Promises, (!needs_standbys(in_force)).then_some(self.promised)),
            (RightSource::Words, self.by_words),
        ];
        sources.map(|(source, end)| {
            (source, if self.is_replaced() { Millis(0) } else { end.unwrap_or_default() })
        })
    }

    /// Since when `required` members have each replied.
    fn last_quorum(&self, spec: &SyncSpec) -> Option<Millis> {
        let mut times: Vec<_> =
            spec.standbys.iter().filter_map(|node| self.replies.get(node)?.advanced).collect();
        times.sort_unstable();
        times.into_iter().nth_back(spec.required.checked_sub(1)?)
    }
}

/// Whether a primary with this spec acknowledges no commit alone. An unknown spec may be asynchronous.
pub fn needs_standbys(spec: Option<&SyncSpec>) -> bool {
    spec.is_some_and(|spec| !spec.is_asynchronous())
}
