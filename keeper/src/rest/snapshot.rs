//! The state of this node at one moment, and its meaning for clients.
//!
//! What must hold: whether the node is the primary depends on the present lease, a running server and the monitor's
//! newest assignment, and ends with any of them. All other answers need a recent observation. Data from the monitor is used
//! only as long as it is fresh.

use crate::certificate::NodeCertificate;
use crate::limits::QUERY_LIMIT;
use crate::link::state::LinkState;
use crate::roles::KnownPasswords;
use crate::state::attachment::MonitorAttachment;
use fsm::Millis;
use fsm::node::balancer::BalancerChecks;
use fsm::node::readers::ReadService;
use fsm::node::right::RightStatus;
use fsm::node::virtual_ip::AddressRole;
use fsm::node::word::OwnWord;
use shared::goal::{Assignment, NodeGoal};
use shared::ids::{Epoch, NodeId};
use shared::lsn::Lsn;
use shared::report::NodeReport;
use shared::report::OutsideState;
use shared::settings::GroupTimers;
use shared::spec::SyncSpec;
use shared::state::NodeState;
use std::sync::Arc;

/// The agent's loop counts as stuck if it has not started an observation for this long, in addition to the limit of the
/// running step. An observation takes at most a second, and a separate task reports a PostgreSQL or a disk that does not
/// answer within the node timeout. So this detects only a keeper that cannot recover by itself. Restarting it has a
/// cost in a container, where PostgreSQL is restarted with it.
const STUCK_MS: u64 = 30_000;

/// Standbys that streamed within this time cannot have been sealed and one of them promoted since: a seal, an
/// election and a promotion together take longer. The agent observes ten times per second in this case.
const PROOF_MS: u64 = 500;

#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct NodeSnapshot {
    pub(super) id: NodeId,
    pub(super) name: String,
    pub(super) key: String,
    /// Load balancers may send reads to it as a standby.
    pub(super) serves_reads: bool,
    /// The epoch in which this node is the primary, if its lease is valid and its server accepts sessions.
    pub(super) primary_epoch: Option<Epoch>,
    /// The lease does not depend on standbys: the monitor or all members have granted it, or an operator has suspended it.
    pub(super) granted: bool,
    /// PostgreSQL runs as a primary, with or without a lease.
    pub(super) is_writable: bool,
    /// `None`: the lease has no end.
    pub(super) lease_end: Option<Millis>,
    /// `None` unless PostgreSQL runs as a primary.
    pub(super) right: Option<RightStatus>,
    pub(super) in_force: Option<SyncSpec>,
    /// The postmaster is running and is not being stopped.
    pub(super) has_server: bool,
    /// PostgreSQL or its storage has not answered for longer than the node timeout.
    pub(super) is_unhealthy: bool,
    /// The cause is not the storage. With faulty storage a primary keeps its clients until another node takes over,
    /// since there may be no better one.
    pub(super) hangs: bool,
    /// PostgreSQL is overloaded, or the guard has suspended it.
    pub(super) is_stalled: bool,
    pub(super) report: Option<NodeReport>,
    pub(super) link_state: LinkState,
    pub(super) attachment: MonitorAttachment,
    pub(super) passwords: KnownPasswords,
    pub(super) certificate: Option<Arc<NodeCertificate>>,
    /// The time limit of the running step.
    pub(super) step_limit_ms: Option<u64>,
    /// When the agent started its last observation.
    pub(super) observed_at: Millis,
    pub(super) now: Millis,
    /// PostgreSQL is about to stop or rejects applications, or a new primary lets its standbys in first.
    pub(super) defers_connections: bool,
    pub(super) word: tokio::sync::watch::Sender<OwnWord>,
    pub(super) reads: ReadService,
    pub(super) balancer_checks: tokio::sync::watch::Sender<BalancerChecks>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LagOrigin {
    /// The replay position, which determines what queries on the standby see.
    #[default]
    Apply,
    /// The flush position.
    Write,
}

impl NodeSnapshot {
    /// The last assignment from the monitor.
    pub(super) fn assignment(&self) -> Option<&Assignment> {
        self.link_state.answer.as_ref().map(|answer| &*answer.assignment)
    }

    pub(super) fn timers(&self) -> GroupTimers {
        self.link_state.timers()
    }

    pub(super) fn look_age_ms(&self) -> u64 {
        self.now.since(self.observed_at)
    }

    /// Whether the agent's loop is running.
    pub(super) fn is_alive(&self) -> bool {
        let limit = STUCK_MS.saturating_add(self.step_limit_ms.unwrap_or_default());
        self.look_age_ms() <= limit
    }

    /// The newest report, unless it is outdated. The agent observes about once in each report interval, and an observation
    /// waits a second for PostgreSQL. After twice that time, the loop is busy with something else or stuck.
    fn fresh(&self) -> Option<&NodeReport> {
        let query_limit = u64::try_from(QUERY_LIMIT.as_millis()).unwrap_or(u64::MAX);
        let limit = query_limit.saturating_mul(2).saturating_add(self.timers().report_interval_ms);
        if self.look_age_ms() <= limit { self.report.as_ref() } else { None }
    }

    /// The epoch of this primary, or of the last assignment.
    pub(super) fn epoch(&self) -> Option<Epoch> {
        let accepted = self.report.as_ref().and_then(|report| report.accepted);
        let link_state = self.assignment().map(|assigned| assigned.epoch);
        link_state.or(accepted.map(|accepted| accepted.epoch))
    }

    pub(super) fn is_up(&self) -> bool {
        self.has_server
            && !self.is_unhealthy
            && self.fresh().is_some_and(|report| report.postgres.running)
    }

    /// Whether this is the writable primary of the newest epoch in its assignments. With a lease, the age of the observation
    /// does not matter: the lease ends by itself, and new assignments arrive meanwhile. If only standbys prove the
    /// lease, they must have been streaming in a very recent observation.
    pub(super) fn is_primary(&self) -> bool {
        let is_wanted = self.assignment().is_none_or(|assigned| {
            // The agent ends the epoch after the checkpoint with which a primary begins to drain.
            let drains = assigned.goal == NodeGoal::Seal { drain: true };
            (is_primary(&assigned.goal) || drains) && self.primary_epoch == Some(assigned.epoch)
        });
        let is_proved = self.granted || self.look_age_ms() <= PROOF_MS;
        self.primary_epoch.is_some() && is_proved && self.has_server && !self.hangs && is_wanted
    }

    /// Whether this is a complete standby that streams and continues to do so: not sealed, in maintenance, changing
    /// its role, stopping, or being copied.
    pub(super) fn is_replica(&self) -> bool {
        let Some(report) = self.fresh() else { return false };
        let goal_state = self.assignment().map_or(report.state, |assigned| assigned.goal_state);
        self.is_up()
            && (report.streaming || self.follows_archive())
            && report
                .readiness
                .iter()
                .flat_map(|it| &it.outside)
                .all(|it| it.state != OutsideState::Stuck)
            && report.postgres.in_recovery == Some(true)
            && !report.leaving
            && report.damage.is_complete()
            && goal_state == NodeState::Secondary
    }

    /// Whether this is a complete standby that answers queries, with or without a stream.
    pub(super) fn serves_stale_reads(&self) -> bool {
        let is_fit = |report: &NodeReport| !report.leaving && report.damage.is_complete();
        self.reads.takes_stale_reads && self.is_up() && self.fresh().is_some_and(is_fit)
    }

    /// Whether the sessions of a primary may stay although its lease is renewed late. If it is not renewed at all, the guard
    /// ends them.
    pub(super) fn keeps_writers(&self) -> bool {
        let is_wanted = self.assignment().is_none_or(|assigned| is_primary(&assigned.goal));
        let is_recent =
            self.lease_end.is_none_or(|end| self.now.since(end) < self.timers().lease_ms);
        let may_continue = is_recent || self.is_stalled;
        self.is_writable && self.has_server && !self.hangs && is_wanted && may_continue
    }

    pub(super) fn address_role(&self) -> AddressRole {
        let primary = self.assignment().and_then(|assigned| assigned.goal.primary());
        let is_standby =
            self.fresh().is_some_and(|report| report.postgres.in_recovery == Some(true));
        if self.is_primary() {
            AddressRole::Primary
        } else if self.keeps_writers() && self.lease_end.is_none_or(|end| self.now < end) {
            AddressRole::LatePrimary
        } else if is_standby || primary.is_some_and(|id| id != self.id) {
            AddressRole::Other
        } else if self.is_writable && self.has_server && self.is_stalled {
            AddressRole::StalledPrimary
        } else {
            AddressRole::Unknown
        }
    }

    pub(super) fn keeps_readers(&self) -> bool {
        self.serves_reads && self.has_server && self.reads.keeps_sessions(self.now)
    }

    /// Whether this is the leader of a standby cluster: it replays the archive, and the other nodes stream from it.
    pub(super) fn is_standby_leader(&self) -> bool {
        let leads = |report: &NodeReport| report.state == NodeState::StandbyLeader;
        self.is_up() && self.follows_archive() && self.fresh().is_some_and(leads)
    }

    /// Whether the node belongs to a standby cluster. Its WAL may come from the archive at any time, so it need not
    /// stream.
    fn follows_archive(&self) -> bool {
        self.assignment()
            .is_some_and(|assigned| matches!(assigned.goal, NodeGoal::FollowArchive { .. }))
    }

    /// The lag of a standby in bytes; `None` if it is unknown. The end of the primary's log is the higher of two
    /// positions: the one from the stream, and the one from the monitor. The latter is valid for one node timeout.
    pub(super) fn lag(&self, behind: LagOrigin) -> Option<u64> {
        let postgres = &self.fresh()?.postgres;
        let replayed = postgres.replayed?;
        let own = match behind {
            LagOrigin::Apply => replayed,
            LagOrigin::Write => {
                postgres.received.map_or(replayed, |received| received.max(replayed))
            }
        };
        let end = postgres.upstream_end.max(self.announced_end())?;
        Some(end.max(postgres.received.unwrap_or(end)).bytes_since(own))
    }

    /// The end of the primary's log according to the monitor.
    fn announced_end(&self) -> Option<Lsn> {
        let age = self.now.since(self.link_state.at?);
        if age > self.timers().node_timeout_ms {
            return None;
        }
        let answer = self.link_state.answer.as_ref()?;
        let primary = answer.assignment.goal.primary()?;
        answer.flushed.iter().find(|(id, _)| *id == primary).map(|(_, end)| *end)
    }

    /// Whether commits may wait for this node: it is in the sync set in force according to the last answer.
    pub(super) fn is_member(&self) -> bool {
        self.link_state.answer.as_ref().is_some_and(|answer| answer.sync_members.contains(&self.id))
    }
}

fn is_primary(goal: &NodeGoal) -> bool {
    match goal {
        NodeGoal::Primary { .. } => true,
        NodeGoal::Wait
        | NodeGoal::Follow { .. }
        | NodeGoal::Seal { .. }
        | NodeGoal::FastForward { .. }
        | NodeGoal::FollowArchive { .. }
        | NodeGoal::Maintenance
        | NodeGoal::Dropped => false,
    }
}
