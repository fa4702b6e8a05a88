//! Silences from which a node has recovered. Many of them are a fault (P8), and the longest shows whether `node-timeout`
//! suits the platform.

use super::detector::{NodeHealth, time_left};
use super::record::GroupRecord;
use super::snapshot::GroupSnapshot;
use super::view::{GroupView, ProbeResult};
use crate::{Millis, Now};
use serde::{Deserialize, Serialize};
use shared::ids::NodeId;
use shared::report::NodeReport;
use shared::settings::{GroupSettings, GroupTimers};
use shared::span::format_ms;
use std::collections::BTreeMap;

/// A minute, by default.
const WINDOW_TIMEOUTS: u64 = 20;
/// A node flaps if it was away for the window divided by this number, in at least so many pieces.
const FLAPPING_SHARE: u64 = 8;
const FLAPPING_PIECES: usize = 3;
/// A longer silence is an outage, for which no `node-timeout` should wait.
const LONGEST_HICCUP_MS: u64 = 30_000;
const HOUR_MS: u64 = 3_600_000;
const KEPT_HOURS: u64 = 24;

/// The silences of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeSilences {
    /// The start and the end of each recent time in which neither the monitor nor a peer reached it.
    absences: BTreeMap<Millis, Millis>,
    /// The longest one of each hour, in milliseconds.
    longest: BTreeMap<u64, u64>,
}

/// The failures of the primary that would have begun an election without `pgtandem pause`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WithheldFailovers {
    /// While this monitor process has led.
    pub count: u64,
    /// The last one has not ended.
    is_open: bool,
}

impl GroupView {
    /// Notes the silence of a keeper, or of its PostgreSQL or its storage, that this report ends.
    pub(super) fn end_silence(
        &mut self,
        id: NodeId,
        report: &NodeReport,
        timers: &GroupTimers,
        now: Millis,
    ) {
        let Some(evidence) = self.nodes.get_mut(&id) else { return };
        let Some(last) = evidence.report.as_ref().filter(|last| last.keeper == report.keeper)
        else {
            return;
        };
        let gap_ms = now.since(evidence.reported_at.max(self.watching_since));
        // If most nodes were silent, the monitor was cut off.
        let is_late = gap_ms > evidence.fresh_ms(timers) && !self.lost.contains(&id);
        let local_ms = if report.silent_ms < last.silent_ms { last.silent_ms } else { 0 };
        let ms = if is_late { gap_ms.max(local_ms) } else { local_ms };
        if ms > timers.fresh_report_ms() && ms <= LONGEST_HICCUP_MS.max(timers.node_timeout_ms) {
            let hour = now.0 / HOUR_MS;
            let longest = &mut evidence.silences.longest;
            longest.retain(|known, _| known + KEPT_HOURS >= hour);
            longest.entry(hour).and_modify(|known| *known = ms.max(*known)).or_insert(ms);
        }
    }

    pub(super) fn track_silences(&mut self, record: &GroupRecord, now: Now) {
        let group = GroupSnapshot::new(record, self, now);
        let away: Vec<_> = group.ids().filter(|id| group.is_away(*id)).collect();
        let window_ms = group.window_ms();
        let is_withheld = group.withholds_failover();
        let has_recovered = self.withheld.is_open && !is_withheld && group.is_writable();
        self.withheld.count += u64::from(is_withheld && !self.withheld.is_open);
        self.withheld.is_open = (self.withheld.is_open || is_withheld) && !has_recovered;
        for (id, evidence) in &mut self.nodes {
            let absences = &mut evidence.silences.absences;
            absences.retain(|_, end| now.mono.since(*end) < window_ms);
            if away.contains(id) {
                absences.insert(evidence.reported_at, now.mono);
            }
        }
    }
}

impl GroupSnapshot<'_> {
    /// Of the last day; 0 if no report was late.
    pub fn longest_silence_ms(&self, id: NodeId) -> u64 {
        let first_hour = (self.now.mono.0 / HOUR_MS).saturating_sub(KEPT_HOURS);
        let Some(evidence) = self.view.nodes.get(&id) else { return 0 };
        evidence.silences.longest.range(first_hour..).map(|(_, ms)| *ms).max().unwrap_or(0)
    }

    /// A longer `node-timeout`, if a silence has come close to the present one.
    pub(crate) fn timeout_advice(&self) -> Option<String> {
        let (ms, id) = self.ids().map(|id| (self.longest_silence_ms(id), id)).max()?;
        (ms >= self.timers.node_timeout_ms / 3 * 2).then(|| {
            format!(
                "{} has recovered from a silence of {}, and node-timeout is {}: if that is usual here, run `pgtandem set formation node-timeout {}s`",
                self.record.name_of(id),
                format_ms(ms),
                format_ms(self.timers.node_timeout_ms),
                (2 * ms).div_ceil(1000)
            )
        })
    }

    /// A shorter `node-timeout`, after a day without a silence near it. Shorter ones than a late report are not recorded.
    pub(crate) fn shorter_timeout_advice(&self) -> Option<String> {
        let longest = self.ids().map(|id| self.longest_silence_ms(id)).max()?;
        let longest = longest.max(self.timers.fresh_report_ms());
        let seconds = (2 * longest).max(GroupSettings::default().node_timeout_ms).div_ceil(1000);
        let has_watched = self.now.mono.since(self.view.watching_since) >= KEPT_HOURS * HOUR_MS;
        (has_watched && seconds * 1000 <= self.timers.node_timeout_ms / 4 * 3).then(|| {
            format!(
                "no node has recovered from a silence of more than {} in the last day: for a quicker failover, lower node-timeout from {} to {seconds}s",
                format_ms(longest),
                format_ms(self.timers.node_timeout_ms)
            )
        })
    }

    /// A clause about a node that comes and goes.
    pub(crate) fn flapping(&self, id: NodeId) -> Option<String> {
        let absences = &self.view.nodes.get(&id)?.silences.absences;
        let ms: u64 = absences.iter().map(|(start, end)| end.since(*start)).sum();
        (absences.len() >= FLAPPING_PIECES && ms >= self.window_ms() / FLAPPING_SHARE).then(|| {
            format!(
                "it was away {} times, for {} of the last {}: check its link and its host",
                absences.len(),
                format_ms(ms),
                format_ms(self.window_ms())
            )
        })
    }

    pub(super) fn has_been_away(&self, id: NodeId) -> bool {
        self.view.nodes.get(&id).is_none_or(|evidence| !evidence.silences.absences.is_empty())
    }

    /// A peer has tried too, so clients are likely to wait.
    pub(super) fn is_away(&self, id: NodeId) -> bool {
        let has_witness = self.view.nodes.get(&id).is_some_and(|evidence| {
            let mut probes = evidence.peers.values().map(|it| it.newer_than(evidence.reported_at));
            evidence.reported_at >= self.view.watching_since
                && probes.any(|probe| matches!(probe, ProbeResult::Silent(_)))
        });
        has_witness
            && self.health(id) == NodeHealth::Suspect
            && !self.is_overloaded(id)
            && time_left(self.view, id, &self.timers, self.now.mono).is_some()
    }

    fn window_ms(&self) -> u64 {
        self.timers.node_timeout_ms.saturating_mul(WINDOW_TIMEOUTS)
    }

    fn withholds_failover(&self) -> bool {
        let has_failed = |id| {
            self.is_dead(id)
                || self.report(id).is_some_and(|report| report.failed.is_some())
                || matches!(self.coming_replacement(), Some((_, 0)))
        };
        self.record.paused.is_some()
            && self.record.primary.is_some_and(|id| self.is_serving_primary(id) && has_failed(id))
            && self.could_replace_primary()
    }
}
