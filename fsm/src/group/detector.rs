//! The failure detector: derives the health of a node from reports and probes.
//!
//! A node is *dead* if all of these hold: its keeper has been silent for the node timeout and half a report interval
//! (or its host refuses connections to it), its PostgreSQL does not answer the monitor, and no peer can reach it. A
//! monitor that has not been watching for that long declares no node dead because of silence.
//!
//! *Overload.* A late login is no failure while the postmaster is not stopped, and at least eight of its children for
//! each processor compute or wait for one. The next primary would get the same load. Its port does not count as closed
//! either, and load balancers may miss it for ten times `node-timeout`. Its keeper may be silent for twice
//! `node-timeout`, or ten times if an overloaded primary was replaced within ten minutes. So may that of a primary
//! which answers no probe, but from which a standby has received new WAL. A standby that reports its stream may stall
//! twice as long before it leaves the sync set. HAProxy holds the clients of a new primary until its first barrier, for
//! at most `node-timeout`, so that the standbys log in first.

use super::view::{GroupView, NodeEvidence, ProbeResult};
use crate::Millis;
use shared::api::HealthLevel;
use shared::ids::NodeId;
use shared::settings::GroupTimers;
use shared::span::format_ms;

/// The health of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeHealth {
    /// Its keeper reports.
    Good,
    /// It has not reported since the monitor started, which was recently.
    Unknown,
    /// It may have failed and should be probed.
    Suspect,
    /// It has failed, for this reason.
    Dead(String),
}

impl NodeHealth {
    /// Whether the node is considered failed.
    pub fn is_dead(&self) -> bool {
        match self {
            Self::Dead(_) => true,
            Self::Good | Self::Unknown | Self::Suspect => false,
        }
    }

    /// What `status` shows.
    pub fn level(&self) -> HealthLevel {
        match self {
            Self::Good => HealthLevel::Ok,
            Self::Unknown | Self::Suspect => HealthLevel::Unknown,
            Self::Dead(_) => HealthLevel::Bad,
        }
    }
}

/// The health of a node.
pub fn health(view: &GroupView, id: NodeId, timers: &GroupTimers, now: Millis) -> NodeHealth {
    let nothing = NodeEvidence::default();
    let evidence = view.nodes.get(&id).unwrap_or(&nothing);
    // Silence counts only while the monitor was listening.
    let last = evidence.reported_at.max(view.watching_since);
    let silence = now.since(last);
    if !evidence.closed && evidence.report.is_some() && silence <= evidence.fresh_ms(timers) {
        return NodeHealth::Good;
    }
    // After a power failure of the whole site, nodes may start later than the monitor.
    let is_new = evidence.report.is_none() && !evidence.closed;
    if is_new && silence < timers.node_timeout_ms {
        return NodeHealth::Unknown;
    }
    let keeper = evidence.keeper.newer_than(last);
    let postgres = evidence.postgres.newer_than(last);
    let why = match (keeper, postgres) {
        (ProbeResult::Refused(_), ProbeResult::Refused(_)) => {
            let why = "its host refuses connections to its keeper and its PostgreSQL";
            return NodeHealth::Dead(why.to_owned());
        }
        (ProbeResult::Refused(_), ProbeResult::Silent(_)) => {
            "its keeper does not run and its PostgreSQL does not answer"
        }
        (ProbeResult::Unknown | ProbeResult::Silent(_), ProbeResult::Refused(_)) => {
            "its keeper does not answer and its PostgreSQL does not run"
        }
        (ProbeResult::Unknown | ProbeResult::Silent(_), ProbeResult::Silent(_)) => {
            "neither its keeper nor its PostgreSQL answers"
        }
        (ProbeResult::Answered(_), _) | (_, ProbeResult::Unknown | ProbeResult::Answered(_)) => {
            return NodeHealth::Suspect;
        }
    };
    let is_reached = evidence.peers.values().any(|probe| match probe.newer_than(last) {
        ProbeResult::Answered(_) => true,
        ProbeResult::Unknown | ProbeResult::Refused(_) | ProbeResult::Silent(_) => false,
    });
    let is_long_enough = silence >= longest_silence(view, id, timers, now)
        || matches!(keeper, ProbeResult::Refused(_));
    if is_long_enough && !is_reached {
        NodeHealth::Dead(format!("{why}; its last report came {} ago", format_ms(silence)))
    } else {
        NodeHealth::Suspect
    }
}

/// How long the keeper of a node has been silent, if that is longer than allowed.
pub(super) fn silence(
    view: &GroupView,
    id: NodeId,
    timers: &GroupTimers,
    now: Millis,
) -> Option<u64> {
    let last = view.nodes.get(&id)?.reported_at.max(view.watching_since);
    Some(now.since(last)).filter(|silence| *silence >= longest_silence(view, id, timers, now))
}

/// The time until a silent node is dead; `None` if it has answered a probe.
pub(crate) fn time_left(
    view: &GroupView,
    id: NodeId,
    timers: &GroupTimers,
    now: Millis,
) -> Option<u64> {
    let evidence = view.nodes.get(&id)?;
    let last = evidence.reported_at.max(view.watching_since);
    let mut probes =
        [&evidence.keeper, &evidence.postgres].into_iter().chain(evidence.peers.values());
    if probes.any(|probe| matches!(probe.newer_than(last), ProbeResult::Answered(_))) {
        return None;
    }
    Some(longest_silence(view, id, timers, now).saturating_sub(now.since(last)).max(1))
}

/// How long a node may be silent. An interruption slightly shorter than the node timeout must not make a node dead.
/// But the last report before the interruption may be a whole interval old, and the first one after it takes time to
/// arrive. Half an interval is the average of both.
fn longest_silence(view: &GroupView, id: NodeId, timers: &GroupTimers, now: Millis) -> u64 {
    let timeout_ms = timers.node_timeout_ms.saturating_mul(view.silent_timeouts(id, now));
    timeout_ms.saturating_add(timers.report_interval_ms / 2)
}

impl GroupView {
    /// Detects that most nodes have fallen silent at once. It is more likely that the monitor was cut off than that
    /// all of them failed, so failure detection restarts. It restarts again when one of these nodes reports, however
    /// long that took, since the reports of the others may be on their way. To be called before each evaluation.
    pub fn detect_isolation(&mut self, timers: &GroupTimers, now: Millis) {
        self.note_outlived_leases(timers);
        // A node that has been silent for long was not lost together with the others.
        let recent = timers.node_timeout_ms.saturating_mul(2);
        let known = self.nodes.iter().filter(|(_, it)| now.since(it.reported_at) < recent);
        let (silent, heard): (Vec<_>, Vec<_>) =
            known.partition(|(_, evidence)| is_silent(evidence, timers, now));
        let majority_silent = silent.len() > heard.len();
        let begins = majority_silent && !self.majority_silent;
        let silent: Vec<_> = silent.into_iter().map(|(id, _)| *id).collect();
        self.majority_silent = majority_silent;
        if majority_silent {
            self.lost.extend(silent);
        }
        let before = self.lost.len();
        let nodes = &self.nodes;
        self.lost.retain(|id| nodes.get(id).is_some_and(|it| is_silent(it, timers, now)));
        if begins || self.lost.len() < before {
            self.woke(now);
        }
    }
}

/// Whether a node has sent nothing for a while and its host has not refused a connection either.
fn is_silent(evidence: &NodeEvidence, timers: &GroupTimers, now: Millis) -> bool {
    let late = now.since(evidence.reported_at) > evidence.fresh_ms(timers);
    match evidence.keeper.newer_than(evidence.reported_at) {
        ProbeResult::Answered(_) | ProbeResult::Refused(_) => false,
        ProbeResult::Unknown | ProbeResult::Silent(_) => late,
    }
}

/// Whether a node should be probed, by the monitor and by its peers. A node that has not reported yet may report to
/// another monitor; that must be known before a decision is made without it.
pub fn wants_probe(view: &GroupView, id: NodeId, timers: &GroupTimers, now: Millis) -> bool {
    health(view, id, timers, now) != NodeHealth::Good
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::record::OtherMonitor;
    use crate::group::view::MonitorContact;
    use shared::ids::Epoch;
    use shared::report::NodeReport;
    use shared::settings::GroupSettings;

    fn health_of(evidence: NodeEvidence, now: u64) -> NodeHealth {
        let mut view = GroupView::starting(Millis(0), 0);
        view.nodes.insert(NodeId(1), evidence);
        health(&view, NodeId(1), &GroupSettings::default().timers(), Millis(now))
    }

    fn silent_since(ms: u64, keeper: ProbeResult, postgres: ProbeResult) -> NodeEvidence {
        NodeEvidence {
            reported_at: Millis(ms),
            closed: true,
            keeper,
            postgres,
            ..NodeEvidence::default()
        }
    }

    #[test]
    fn refused_by_both_is_dead_at_once() {
        let at = Millis(1001);
        let dead =
            health_of(silent_since(1000, ProbeResult::Refused(at), ProbeResult::Refused(at)), 1002);
        assert!(dead.is_dead(), "{dead:?}");
    }

    #[test]
    fn a_postgres_that_answers_is_never_dead() {
        let at = Millis(90_000);
        for keeper in [ProbeResult::Refused(at), ProbeResult::Silent(at), ProbeResult::Unknown] {
            assert_eq!(
                health_of(silent_since(1000, keeper, ProbeResult::Answered(at)), 90_001),
                NodeHealth::Suspect
            );
        }
    }

    #[test]
    fn silence_takes_the_node_timeout() {
        let silent = |at| {
            silent_since(1000, ProbeResult::Silent(Millis(at)), ProbeResult::Silent(Millis(at)))
        };
        assert_eq!(health_of(silent(4200), 4249), NodeHealth::Suspect);
        assert!(health_of(silent(4200), 4250).is_dead());
    }

    #[test]
    fn an_overloaded_node_may_be_silent_longer_and_its_successor_much_longer() {
        let service = shared::report::ServiceReport { is_overloaded: true, ..Default::default() };
        let report = Some(NodeReport { service: Some(service), ..NodeReport::of_new_node("k") });
        let silent = ProbeResult::Silent(Millis(2000));
        let mut view = GroupView::starting(Millis(0), 0);
        view.nodes.insert(NodeId(1), NodeEvidence { report, ..silent_since(0, silent, silent) });
        let timers = GroupSettings::default().timers();
        for (former, limit) in [(None, 6250), (Some(1), 6250), (Some(2), 30_250)] {
            view.replaced_in_overload = former.map(|id| (NodeId(id), Millis(0)));
            let is_dead = |ms| health(&view, NodeId(1), &timers, Millis(ms)).is_dead();
            assert!(!is_dead(limit - 1) && is_dead(limit), "{former:?}");
        }
    }

    /// The probe begins later, and still ends in time.
    #[test]
    fn a_stretched_node_is_dead_after_the_same_silence() {
        let report = Some(NodeReport { stretched: true, ..NodeReport::of_new_node("k") });
        let probed = |probe| NodeEvidence {
            report: report.clone(),
            closed: false,
            ..silent_since(1000, probe, probe)
        };
        assert_eq!(health_of(probed(ProbeResult::Unknown), 3250), NodeHealth::Good);
        assert_eq!(health_of(probed(ProbeResult::Unknown), 3251), NodeHealth::Suspect);
        assert!(health_of(probed(ProbeResult::Silent(Millis(3251))), 4251).is_dead());
    }

    #[test]
    fn a_node_that_a_peer_reaches_is_not_dead() {
        let mut evidence = silent_since(
            1000,
            ProbeResult::Silent(Millis(3900)),
            ProbeResult::Silent(Millis(3900)),
        );
        evidence.peers.insert(NodeId(2), ProbeResult::Answered(Millis(3900)));
        assert_eq!(health_of(evidence, 10_000), NodeHealth::Suspect);
    }

    #[test]
    fn a_paused_monitor_declares_no_silent_node_dead() {
        let mut view = GroupView::starting(Millis(0), 0);
        view.nodes.insert(
            NodeId(1),
            silent_since(
                1000,
                ProbeResult::Silent(Millis(50_100)),
                ProbeResult::Silent(Millis(50_100)),
            ),
        );
        view.woke(Millis(50_000));
        let timers = GroupSettings::default().timers();
        assert_eq!(health(&view, NodeId(1), &timers, Millis(51_000)), NodeHealth::Suspect);
        assert!(health(&view, NodeId(1), &timers, Millis(53_250)).is_dead());
    }

    /// A node that last reported here at 10,000, and whose keeper says that a report sent at `answered_at` was
    /// answered.
    fn reports_elsewhere(watching_since: u64, answered_at: u64) -> bool {
        let mut view = GroupView::starting(Millis(watching_since), 0);
        let evidence = NodeEvidence { reported_at: Millis(10_000), ..NodeEvidence::default() };
        view.nodes.insert(NodeId(1), evidence);
        let monitor = OtherMonitor { urls: Vec::new(), attached: false, epoch: Epoch(1) };
        let answered_at = Millis(answered_at);
        view.take_contact(NodeId(1), MonitorContact { answered_at, monitor });
        view.other_monitor(NodeId(1), &GroupSettings::default().timers()).is_some()
    }

    #[test]
    fn an_answer_to_a_node_that_does_not_report_here_shows_another_monitor() {
        assert!(reports_elsewhere(0, 10_600));
        // This monitor answered it last; the node is cut off, dead, or moving to another monitor.
        assert!(!reports_elsewhere(0, 9_900));
        // The clocks of the two hosts run at different rates.
        assert!(!reports_elsewhere(0, 10_300));
        // The previous monitor process answered it, at whatever URL.
        assert!(!reports_elsewhere(20_000, 19_000));
    }

    #[test]
    fn a_newer_report_overrides_an_earlier_contact() {
        let monitor = OtherMonitor { urls: Vec::new(), attached: true, epoch: Epoch(1) };
        let contact = Some(MonitorContact { answered_at: Millis(10_000), monitor });
        let report = Some(NodeReport::of_new_node("k"));
        let at = |ms| NodeEvidence {
            reported_at: Millis(ms),
            contact: contact.clone(),
            report: report.clone(),
            ..NodeEvidence::default()
        };
        assert!(!at(9_000).reports_here());
        assert!(at(10_001).reports_here());
    }

    #[test]
    fn a_node_without_a_report_is_probed_and_not_dead() {
        let mut view = GroupView::starting(Millis(1000), 0);
        let refused = ProbeResult::Refused(Millis(1100));
        let evidence =
            NodeEvidence { keeper: refused, postgres: refused, ..NodeEvidence::default() };
        view.nodes.insert(NodeId(1), evidence);
        let timers = GroupSettings::default().timers();
        assert_eq!(health(&view, NodeId(1), &timers, Millis(3999)), NodeHealth::Unknown);
        assert!(wants_probe(&view, NodeId(1), &timers, Millis(1000)));
        assert!(health(&view, NodeId(1), &timers, Millis(4000)).is_dead());
    }

    /// Three nodes: `silent` of them last reported at 10,000, the others at 11,000.
    fn three(silent: u64) -> GroupView {
        let mut view = GroupView::starting(Millis(0), 0);
        for id in 1..=3 {
            let at = if id <= silent { 10_000 } else { 11_000 };
            let evidence = NodeEvidence { reported_at: Millis(at), ..NodeEvidence::default() };
            view.nodes.insert(NodeId(id), evidence);
        }
        view
    }

    #[test]
    fn losing_most_nodes_at_once_restarts_failure_detection() {
        let timers = GroupSettings::default().timers();
        let mut view = three(1);
        view.detect_isolation(&timers, Millis(11_500));
        assert_eq!(view.watching_since, Millis(0), "one of three is a loss like any other");
        let mut view = three(2);
        view.detect_isolation(&timers, Millis(11_000));
        assert_eq!(view.watching_since, Millis(0), "not silent for long enough");
        view.detect_isolation(&timers, Millis(11_100));
        assert_eq!(view.watching_since, Millis(11_100));
        view.detect_isolation(&timers, Millis(12_000));
        assert_eq!(view.watching_since, Millis(11_100), "once");
    }

    /// The monitor's network recovers after ten node timeouts, and the first report comes from a standby.
    #[test]
    fn the_first_report_after_a_long_silence_makes_no_other_node_dead() {
        let timers = GroupSettings::default().timers();
        let mut view = three(2);
        for at in [11_100, 14_500, 41_000] {
            view.detect_isolation(&timers, Millis(at));
        }
        view.nodes.get_mut(&NodeId(1)).unwrap().reported_at = Millis(41_010);
        view.detect_isolation(&timers, Millis(41_010));
        assert!(!health(&view, NodeId(2), &timers, Millis(41_020)).is_dead());
        let refused = ProbeResult::Silent(Millis(44_200));
        let evidence = view.nodes.get_mut(&NodeId(2)).unwrap();
        (evidence.keeper, evidence.postgres) = (refused, refused);
        assert!(health(&view, NodeId(2), &timers, Millis(44_300)).is_dead(), "nor for ever");
    }

    #[test]
    fn a_node_that_has_been_gone_for_long_is_not_lost_with_others() {
        let timers = GroupSettings::default().timers();
        let mut view = three(1);
        for (id, at) in [(2, 60_000), (3, 61_000)] {
            view.nodes.get_mut(&NodeId(id)).unwrap().reported_at = Millis(at);
        }
        view.detect_isolation(&timers, Millis(61_500));
        assert_eq!(view.watching_since, Millis(0));
    }
}
