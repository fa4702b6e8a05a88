//! Judges a primary that is alive by what it is for: can clients reach it, and can it get a commit acknowledged? If
//! not, and the other nodes would do better, they take over (P8 of docs/internals/safety.md).
//!
//! No safety depends on this. A wrong answer begins an election, which proves its result like any other.
//!
//! The other nodes must report, flush within two report intervals, and cover the specs without it. The election leaves
//! the old primary out, like a dead one, unless the others cannot elect. If other nodes reach a primary that does not
//! report, the election waits for its lease, so that two nodes never answer 200 to `/primary`.
//!
//! | the primary | for so many `node-timeout` | evidence | the others do better if |
//! |---|---|---|---|
//! | has no keeper | 1.4 | its host answers and its keeper does not, while a load balancer checks the standbys or the spec is changing | enough standbys remain |
//! | is isolated | 1.4 | it does not report; and no standby streams, or only its keeper answers | always |
//! | gets no new connections | 1 | each standby begins a TCP connection once in that time; all fail, and they are at least two. With one synchronous standby, the monitor's probe is the second | a standby or that probe reaches a candidate |
//! | is not checked by load balancers | 1 | HAProxy asks a standby and not the primary; or no check comes from another host, and no standby reaches its keeper | a candidate is checked |
//! | has no link for the virtual IP | 1 | its keeper reports that | a candidate has one |
//! | has a full disk | 1 | less than 1 MB, or no inode | a candidate has space, and enough standbys remain |
//! | gets no WAL confirmed | 2 | no standby advances, and at least two are healthy | this primary or the one before it has committed |
//! | has an unsteady link | 1 | its reports are late repeatedly, and none of them shows commits | the same holds, and enough standbys remain |
//! | comes and goes | an eighth of the last 20 | neither the monitor nor a peer has reached it, at least three times, and it is away again | a candidate was never away in that time, and enough standbys remain |

use super::detector::NodeHealth;
use super::eligibility::{NodeJob, disk_full, has_data};
use super::record::{GroupPhase, GroupRecord};
use super::snapshot::GroupSnapshot;
use super::view::{GroupView, ProbeResult, ServiceFault};
use crate::{Millis, Now};
use shared::ids::NodeId;
use shared::report::{BalancerKind, DiskSpace, NodePort};
use shared::settings::GroupTimers;
use shared::span::format_ms;

impl ServiceFault {
    const ALL: [Self; 9] = [
        Self::NoKeeper,
        Self::Isolated,
        Self::Unreachable,
        Self::Unchecked,
        Self::Unplugged,
        Self::DiskFull,
        Self::Unconfirmed,
        Self::Unsteady,
        Self::Flapping,
    ];

    /// For how long it has to be observed without a break.
    fn patience_ms(self, timers: &GroupTimers) -> u64 {
        match self {
            Self::Flapping => 0,
            // These begin after a silence of `node-timeout`.
            Self::NoKeeper | Self::Isolated => timers.fresh_report_ms(),
            // The check that has found it has taken the rest of `node-timeout`.
            Self::Unreachable => timers.node_timeout_ms.saturating_sub(timers.fresh_report_ms()),
            Self::Unchecked | Self::Unplugged | Self::DiskFull | Self::Unsteady => {
                timers.node_timeout_ms
            }
            // TCP may take twice as long as an interruption to continue, and a new connection may help.
            Self::Unconfirmed => timers.node_timeout_ms.saturating_mul(2),
        }
    }
}

impl GroupView {
    /// Updates since when each fault of the primary has been observed. To be called before each evaluation.
    pub fn track_service(&mut self, record: &GroupRecord, now: Now) {
        self.track_silences(record, now);
        let group = GroupSnapshot::new(record, self, now);
        let began = |fault| Some((fault, group.start_of(fault)?));
        self.faults = ServiceFault::ALL.into_iter().filter_map(began).collect();
    }
}

impl GroupSnapshot<'_> {
    /// Whether a commit would be acknowledged now. Decisions use [`Self::is_writable`], which needs the primary's report.
    pub(crate) fn takes_writes(&self) -> bool {
        self.is_writable()
            || self.commits_during_change()
            || self.record.primary.is_some_and(|id| self.serves_without_reports(id))
    }

    /// Whether an application could commit now. Each view of a group shows this. `None` while the monitor has not heard
    /// from a primary that may serve, as after its own start or pause.
    pub fn accepts_commits(&self) -> Option<bool> {
        if self.takes_writes() {
            return Some(!self.lacks_transaction_ids());
        }
        let is_unheard = |id| matches!(self.health(id), NodeHealth::Unknown | NodeHealth::Suspect);
        let is_open =
            self.record.phase == GroupPhase::Serving && self.record.primary.is_some_and(is_unheard);
        (!is_open).then_some(false)
    }

    /// No other node would do better, so this is only shown.
    pub(crate) fn lacks_transaction_ids(&self) -> bool {
        self.record
            .primary
            .and_then(|id| self.readiness(id))
            .is_some_and(|it| it.lacks_transaction_ids)
    }

    /// `None` without a virtual IP.
    pub(crate) fn has_address_link(&self, id: NodeId) -> Option<bool> {
        self.report(id)?.service.as_ref()?.has_address_link
    }

    /// The fault to show. A shorter one may only be the order in which reports have arrived.
    pub(crate) fn service_fault(&self) -> Option<ServiceFault> {
        let mut lasting = self.faults().filter(|(_, ms)| *ms >= self.timers.fresh_report_ms());
        lasting.next().map(|(fault, _)| fault)
    }

    /// The fault for which the primary will be replaced first if it lasts, and the time until then.
    pub(crate) fn coming_replacement(&self) -> Option<(ServiceFault, u64)> {
        let curable = self.faults().filter(|(fault, _)| self.would_others_do_better(*fault));
        let patience_ms = |fault: ServiceFault| {
            fault.patience_ms(&self.timers).saturating_add(self.excused_ms(fault))
        };
        curable
            .map(|(fault, ms)| (fault, patience_ms(fault).saturating_sub(ms)))
            .min_by_key(|(_, left_ms)| *left_ms)
    }

    /// Whether anything suggests that the primary could not complete a planned stop.
    pub(crate) fn is_primary_in_doubt(&self) -> bool {
        let is_sound = |id| self.is_reporting(id) && self.blocking_condition(id).is_none();
        !self.record.primary.is_some_and(is_sound) || self.faults().next().is_some()
    }

    /// The nodes that could be sealed at once, if they are enough to elect without the primary.
    pub(crate) fn prompt_successors(&self) -> Option<Vec<NodeId>> {
        let mut successors = self.successors();
        successors.retain(|id, _| {
            self.is_reporting(*id)
                && self.flushes_promptly(*id)
                && self.blocking_condition(*id).is_none()
        });
        self.suffice(&successors).then(|| successors.into_keys().collect())
    }

    /// A clause about the primary.
    pub(crate) fn describe_fault(&self, fault: ServiceFault) -> String {
        let Some(node) = self.record.primary.and_then(|id| self.node(id)) else {
            return String::new();
        };
        match fault {
            ServiceFault::NoKeeper if self.has_balancer() => {
                "its keeper does not answer, so load balancers send it no clients".to_owned()
            }
            ServiceFault::NoKeeper => {
                "its keeper does not answer, and has not completed a change of the sync set"
                    .to_owned()
            }
            ServiceFault::Isolated => {
                "it does not report, and no standby streams from it".to_owned()
            }
            ServiceFault::Unreachable => {
                format!("its PostgreSQL is not reachable at {}:{}", node.host, node.port)
            }
            ServiceFault::Unchecked => {
                format!("load balancers check the standbys, but not its keeper at {}", node.rest)
            }
            ServiceFault::Unplugged => "its interface for the virtual IP has no link".to_owned(),
            ServiceFault::DiskFull => self
                .exhausted_disk()
                .map_or_default(|disk| format!("{} is full: {disk}", disk.path)),
            ServiceFault::Unsteady => {
                "its reports are late again and again, and it commits nothing in between: check its link for lost packets".to_owned()
            }
            ServiceFault::Flapping => {
                self.record.primary.and_then(|id| self.flapping(id)).unwrap_or_default()
            }
            ServiceFault::Unconfirmed => {
                "its standbys are healthy, but none confirms its WAL: check its link for lost packets".to_owned()
            }
        }
    }

    /// Its server has answered lately, and enough standbys still stream from it.
    fn serves_without_reports(&self, primary: NodeId) -> bool {
        let (Some(evidence), Some(spec)) =
            (self.view.nodes.get(&primary), self.record.newest_spec())
        else {
            return false;
        };
        let since = evidence.reported_at.max(self.now.mono.minus(self.timers.node_timeout_ms));
        let has_answered =
            |probe: &ProbeResult| matches!(probe.newer_than(since), ProbeResult::Answered(_));
        let is_reached = has_answered(&evidence.postgres)
            || matches!(evidence.keeper, ProbeResult::Silent(_))
                && evidence.peers.values().any(has_answered);
        let streams =
            |id: &&NodeId| self.runs(**id) && self.report(**id).is_some_and(|it| it.streaming);
        self.is_serving_primary(primary)
            && self.silence(primary).is_some()
            && is_reached
            && self.record.is_sync_settled()
            && spec.standbys.iter().filter(streams).count() >= spec.required.max(1)
            && !ServiceFault::ALL.into_iter().any(|fault| self.has_fault(fault))
    }

    /// The present faults, each with its duration.
    fn faults(&self) -> impl Iterator<Item = (ServiceFault, u64)> {
        let observed_since = self.view.watching_since.max(self.view.phase_since);
        let present = self.view.faults.iter().filter(|(fault, _)| self.has_fault(**fault));
        present.map(move |(fault, since)| (*fault, self.now.mono.since(observed_since.max(*since))))
    }

    /// How much longer than usual a fault has to last, since the load of the primary may be its cause.
    fn excused_ms(&self, fault: ServiceFault) -> u64 {
        let primary = self.record.primary.filter(|_| fault == ServiceFault::Unchecked);
        primary.map_or(0, |id| self.excused_check_gap_ms(id))
    }

    /// Since when the time of a fault counts; `None` if it has ended.
    fn start_of(&self, fault: ServiceFault) -> Option<Millis> {
        let (known, now) = (self.view.faults.get(&fault).copied(), self.now.mono);
        let since = known.unwrap_or(now);
        if fault == ServiceFault::Unsteady {
            // A link that loses packets shows each of the other faults for a moment. Only commits end this one.
            let primary = self.record.primary.filter(|id| self.is_serving_primary(*id))?;
            let lasts = (known.is_some() || self.is_late(primary))
                && (!self.takes_writes() || self.runs(primary) && self.is_unconfirmed())
                && self.would_others_do_better(fault);
            return lasts.then_some(since);
        }
        if !self.has_fault(fault) {
            // In so long a time, some report of an overloaded primary is late.
            let is_late = self.record.primary.is_some_and(|id| self.is_late(id));
            return known.filter(|_| is_late && self.excused_ms(fault) > 0);
        }
        // If all nodes get space or a link again, the primary may be the last to report it.
        if [ServiceFault::DiskFull, ServiceFault::Unplugged].contains(&fault)
            && !self.would_others_do_better(fault)
        {
            return Some(since.max(now.minus(self.timers.fresh_report_ms())));
        }
        Some(since)
    }

    /// A longer silence has rules of its own.
    fn is_late(&self, id: NodeId) -> bool {
        self.health(id) == NodeHealth::Suspect && self.silence(id).is_none()
    }

    fn has_fault(&self, fault: ServiceFault) -> bool {
        let Some(primary) = self.record.primary.filter(|id| self.is_serving_primary(*id)) else {
            return false;
        };
        let is_silent = || self.silence(primary).is_some() && !self.is_dead(primary);
        match fault {
            ServiceFault::NoKeeper => {
                is_silent()
                    && self.lacks_keeper(primary)
                    && (self.has_balancer() || !self.record.is_sync_settled())
            }
            ServiceFault::Isolated => {
                is_silent() && (self.has_lost_streams() || self.is_fenced(primary))
            }
            ServiceFault::Unreachable => {
                self.runs(primary) && self.is_closed(primary, NodePort::Postgres)
            }
            ServiceFault::Unchecked => self.is_reporting(primary) && self.is_unchecked(primary),
            ServiceFault::Unplugged => {
                self.runs(primary) && self.has_address_link(primary) == Some(false)
            }
            ServiceFault::DiskFull => self.runs(primary) && self.exhausted_disk().is_some(),
            ServiceFault::Flapping => self.is_away(primary) && self.flapping(primary).is_some(),
            ServiceFault::Unconfirmed => self.runs(primary) && self.is_unconfirmed(),
            ServiceFault::Unsteady => {
                let seen = self.view.faults.get(&fault).zip(self.view.nodes.get(&primary));
                seen.is_some_and(|(first, evidence)| evidence.reported_at > *first)
                    && self.is_late(primary)
            }
        }
    }

    fn would_others_do_better(&self, fault: ServiceFault) -> bool {
        let Some(successors) = self.prompt_successors() else { return false };
        let are_enough = successors.len() > self.record.number_sync_standbys();
        let is_better = |id: NodeId| match fault {
            // The former primary cannot become a standby.
            ServiceFault::NoKeeper => are_enough,
            ServiceFault::DiskFull => are_enough && disk_full(self, id).is_none(),
            ServiceFault::Isolated => true,
            ServiceFault::Flapping => are_enough && !self.has_been_away(id),
            ServiceFault::Unsteady => are_enough && self.is_worth_an_attempt(),
            ServiceFault::Unreachable => self.is_open(id, NodePort::Postgres),
            ServiceFault::Unchecked => self.balancer(id).is_some(),
            ServiceFault::Unplugged => self.has_address_link(id) == Some(true),
            ServiceFault::Unconfirmed => {
                !self.has_fault(ServiceFault::Unreachable) && self.is_worth_an_attempt()
            }
        };
        self.could_replace_primary()
            && successors
                .iter()
                .any(|id| self.is_eligible(*id, NodeJob::Candidate) && is_better(*id))
    }

    /// Nothing shows where the cause is, so the attempts end when two primaries in a row have committed nothing. The
    /// standbys of a new primary may need long before they connect.
    fn is_worth_an_attempt(&self) -> bool {
        let record = self.record;
        let is_first =
            record.confirmed_spec().is_some_and(|spec| spec.epoch.next() == record.epoch);
        let has_streams = self.ids().any(|id| self.replica(id).is_some());
        (record.has_taken_writes() || is_first && has_streams)
            && !record.primary.is_some_and(|id| self.is_overloaded(id))
    }

    fn runs(&self, id: NodeId) -> bool {
        self.is_reporting(id)
            && self.report(id).is_some_and(|it| it.postgres.running && has_data(it))
    }

    fn running_standbys(&self) -> impl Iterator<Item = NodeId> {
        let in_service = self.record.nodes.iter().filter(|(_, node)| node.is_in_service());
        in_service
            .map(|(id, _)| *id)
            .filter(|id| self.record.primary != Some(*id) && self.runs(*id))
    }

    fn direct_standbys(&self) -> impl Iterator<Item = NodeId> {
        let is_direct =
            |id: &NodeId| self.node(*id).is_some_and(|it| it.cascade.upstream.is_none());
        self.running_standbys().filter(is_direct)
    }

    /// The monitor reaches the host, so the silence is not that of the link between them.
    pub(crate) fn lacks_keeper(&self, id: NodeId) -> bool {
        self.view.nodes.get(&id).is_some_and(|evidence| {
            let postgres = evidence.postgres.newer_than(evidence.reported_at);
            match evidence.keeper.newer_than(evidence.reported_at) {
                ProbeResult::Refused(_) => true,
                ProbeResult::Silent(_) => matches!(postgres, ProbeResult::Answered(_)),
                ProbeResult::Unknown | ProbeResult::Answered(_) => false,
            }
        })
    }

    /// Only its keeper answers. The standbys of a suspended server notice that much later.
    fn is_fenced(&self, id: NodeId) -> bool {
        self.view.nodes.get(&id).is_some_and(|evidence| {
            let probes = [&evidence.keeper, &evidence.postgres]
                .map(|it| it.newer_than(evidence.reported_at));
            matches!(probes, [ProbeResult::Answered(_), ProbeResult::Silent(_)])
        })
    }

    fn has_lost_streams(&self) -> bool {
        let streams = |id| self.report(id).is_some_and(|report| report.streaming);
        self.direct_standbys().next().is_some() && !self.direct_standbys().any(streams)
    }

    fn balancer(&self, id: NodeId) -> Option<BalancerKind> {
        self.report(id)?.service.as_ref()?.balancer
    }

    fn has_balancer(&self) -> bool {
        self.running_standbys().any(|id| self.balancer(id).is_some())
    }

    /// A balancer on the primary's own host proves nothing for the others, so the standbys try its port too.
    fn is_unchecked(&self, primary: NodeId) -> bool {
        let has_haproxy = |id| self.balancer(id) == Some(BalancerKind::Haproxy);
        let is_left_out = self.report(primary).is_some_and(|report| report.service.is_some())
            && !has_haproxy(primary)
            && self.running_standbys().any(has_haproxy);
        let service = self.report(primary).and_then(|report| report.service.as_ref());
        is_left_out
            || service.is_some_and(|it| !it.has_remote_balancer) && self.has_closed_keeper(primary)
    }

    fn exhausted_disk(&self) -> Option<&DiskSpace> {
        self.primary_report()?.room.iter().find(|disk| disk.is_exhausted())
    }

    /// A warning about a standby whose stream stands still, although neither of its ends shows a reason.
    pub(crate) fn stalled_stream(&self, id: NodeId) -> Option<String> {
        // Until the first reply on a new connection, the time includes the absence of the standby.
        let stalled_ms = self.replica(id).filter(|row| row.flushed.is_some())?.stalled_ms;
        let primary = self.record.primary?;
        let is_sound = |id| {
            self.runs(id)
                && self.flushes_promptly(id)
                && !self.is_overloaded(id)
                && disk_full(self, id).is_none()
        };
        let is_unexplained = is_sound(primary) && is_sound(id) && self.replay_ms(id) == 0;
        (stalled_ms >= self.timers.fresh_report_ms() && is_unexplained).then(|| {
            format!(
                "it has confirmed no WAL for {}: check its disk, and its link to {} for lost packets",
                format_ms(stalled_ms),
                self.record.name_of(primary)
            )
        })
    }

    /// A standby that advances at all is slow, which is no fault. A single one may itself be the cause.
    fn is_unconfirmed(&self) -> bool {
        let rows = self.primary_report().map_or_default(|it| it.replicas.as_slice());
        let is_healthy = |id: &NodeId| self.flushes_promptly(*id) && self.replay_ms(*id) == 0;
        rows.iter().all(|row| row.stalled_ms >= self.timers.fresh_report_ms())
            && self.record.newest_spec().is_some_and(|spec| !spec.is_asynchronous())
            && self.direct_standbys().filter(is_healthy).count() >= 2
    }
}
