//! The monitors as operators see them, with their problems.

use super::{MemberView, MonitorFacts, PeersView};
use shared::api::{MonitorList, MonitorRole, MonitorState, MonitorStatus};
use shared::version::{FORMER_RELEASE, is_before_former_release};

impl PeersView {
    pub(crate) fn list(&self) -> MonitorList {
        let rank = |member: &&MemberView| (member.role == MonitorRole::Leader, member.applied);
        let newest = self.members.iter().max_by_key(rank).and_then(|member| member.applied);
        let mut monitors: Vec<_> = self.members.iter().filter_map(|it| it.status(newest)).collect();
        monitors.sort_by(|one, other| one.name.cmp(&other.name));
        let voters = || monitors.iter().filter(|monitor| monitor.role != MonitorRole::Learner);
        let connected = voters().filter(|monitor| monitor.state == MonitorState::Ok).count();
        let leader = voters().find(|monitor| monitor.role == MonitorRole::Leader);
        let mut list = MonitorList {
            leader: leader.map(|leader| leader.name.clone()),
            term: self.term,
            voters: voters().count(),
            connected,
            tolerates: if self.is_changing { 0 } else { connected.saturating_sub(self.needed) },
            monitors,
            warnings: Vec::new(),
        };
        list.warnings = self.warnings(&list);
        list
    }

    fn warnings(&self, list: &MonitorList) -> Vec<String> {
        let differs =
            |monitor: &MonitorStatus| self.other_history.contains(&monitor.name.to_string());
        let mut failing: Vec<_> = list
            .monitors
            .iter()
            .filter(|it| it.state != MonitorState::Ok && !differs(it))
            .map(|it| {
                // Only a leader can remove a monitor.
                let said = it.state.description();
                let without_advice = said.split_once(':').map_or(said, |(state, _)| state);
                let needs_leader =
                    matches!(it.state, MonitorState::Unreachable | MonitorState::WentBack);
                let is_possible = list.leader.is_some() || !needs_leader;
                format!("monitor {} {}", it.name, if is_possible { said } else { without_advice })
            })
            .collect();
        let mut warnings = Vec::new();
        if !self.other_history.is_empty() {
            let others = self.other_history.join(" and ");
            let minority = if self.other_history.len() < self.needed {
                others.clone()
            } else {
                format!("each monitor other than {others}")
            };
            warnings.push(format!(
                "the data of {others} differ from this monitor's, since a majority was restored from snapshots. That majority continues, and lacks all changes made after its snapshots: revoke again what was revoked since, then stop and replace {minority}"
            ));
        } else if list.leader.is_none() {
            failing.push(format!(
                "a leader needs {} of the {} monitors with a vote: start them; if they have moved, give each --peers with all new URLs; if they are lost for good, use 'pgtandem-monitor rescue'",
                self.needed, list.voters
            ));
            failing =
                vec![format!("no monitor leads, so there is no failover: {}", failing.join("; "))];
        }
        warnings.extend(failing);
        warnings.extend(self.room_warnings());
        for member in &self.members {
            if let Some(facts) = &member.facts
                && is_before_former_release(&facts.version)
            {
                warnings.push(format!(
                    "monitor {} runs pgtandem {}, which cannot run beside this release: upgrade all monitors and keepers to {FORMER_RELEASE} first",
                    member.address.name, facts.version
                ));
            }
            if member.facts.as_ref().is_some_and(|facts| facts.cannot_call_leader) {
                warnings.push(format!(
                    "monitor {} gets the leader's heartbeats, but no answer to a large request: check the MTU and the firewalls between them",
                    member.address.name
                ));
            }
        }
        if list.voters == 1 && list.monitors.len() == 2 {
            let warning =
                "with two monitors, the loss of the leader still stops failover: add a third";
            warnings.push(warning.to_owned());
        }
        if let Some(pair) = self.differing(|facts| &facts.hooks) {
            warnings.push(format!(
                "{pair} have different --hook options, and only those of the leader run: give all monitors the same"
            ));
        }
        if let Some(pair) = self.differing(|facts| &facts.needs_tokens) {
            warnings.push(format!(
                "only one of {pair} advertises an https:// URL, so the need for tokens changes with the leader: give all monitors the same scheme"
            ));
        }
        warnings
    }

    pub(crate) fn room_warnings(&self) -> Vec<String> {
        let warning = |member: &MemberView| {
            Some(format!(
                "the disk of monitor {} is nearly full, and then it stores no decision: {}",
                member.address.name,
                member.facts.as_ref()?.shortage.as_ref()?
            ))
        };
        self.members.iter().filter_map(warning).collect()
    }

    /// The names of two connected monitors that differ in this.
    fn differing<T: PartialEq>(&self, value: fn(&MonitorFacts) -> &T) -> Option<String> {
        let mut known = self
            .members
            .iter()
            .filter_map(|it| Some((&it.address.name, value(it.facts.as_ref()?))));
        let (first, expected) = known.next()?;
        let (other, _) = known.find(|(_, found)| *found != expected)?;
        Some(format!("monitors {} and {}", first.min(other), first.max(other)))
    }
}

impl MemberView {
    fn status(&self, newest: Option<u64>) -> Option<MonitorStatus> {
        let facts = self.facts.as_ref();
        Some(MonitorStatus {
            name: self.address.name.parse().ok()?,
            url: self.address.urls.first().cloned(),
            role: self.role,
            state: self.state,
            applied: self.applied,
            behind: newest
                .zip(self.applied)
                .map(|(newest, applied)| newest.saturating_sub(applied)),
            keepers: facts.map(|facts| facts.keepers),
            nodes: facts.map(|facts| facts.nodes),
            version: facts.map(|facts| facts.version.clone()),
            zone: facts.and_then(|facts| facts.zone.clone()),
            machine: facts.and_then(|facts| facts.machine.clone()),
        })
    }
}
