//! Which epoch owns which timeline, and whether one log is a prefix of another's history.
//!
//! PostgreSQL numbers timelines; pgtandem numbers epochs. The lineage maps each epoch to the timeline number that was
//! reserved for it and, once its primary has reported, to the location where the timeline begins.

mod forks;

pub use forks::EarlyFork;

use crate::ids::{Epoch, NodeId, TimelineId};
use crate::lsn::{LogPosition, Lsn};
use serde::{Deserialize, Serialize};

/// One timeline of a server's own history, from its `.history` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HistorySegment {
    /// Its number.
    pub timeline: TimelineId,
    /// Where the next timeline branches off.
    pub end: Lsn,
}

/// A server's own history: the timelines it went through, oldest first, and the one it is on.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ServerHistory {
    /// The ancestors, oldest first.
    pub ancestors: Vec<HistorySegment>,
    /// The present timeline.
    pub timeline: TimelineId,
}

/// A line of a history file that PostgreSQL would reject too.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line} of the history file of timeline {timeline} is invalid: '{text}'")]
pub struct InvalidHistory {
    /// The timeline of the file.
    pub timeline: TimelineId,
    /// The line, from 1.
    pub line: usize,
    /// The text of the line.
    pub text: String,
}

impl ServerHistory {
    /// Reads the content of the history file of `timeline` (`readTimeLineHistory` in PostgreSQL's
    /// timeline.c); empty for timeline 1, and for the placeholders of rule 8. The timelines must rise, up to this one.
    pub fn parse(timeline: TimelineId, content: &str) -> Result<Self, InvalidHistory> {
        let mut ancestors: Vec<HistorySegment> = Vec::new();
        for (index, text) in content.lines().enumerate() {
            let text = text.trim();
            if text.is_empty() || text.starts_with('#') {
                continue;
            }
            let last = ancestors.last().map(|segment| segment.timeline);
            let is_next = |number: &TimelineId| Some(*number) > last && *number < timeline;
            let mut words = text.split_whitespace();
            let number = words.next().and_then(|number| number.parse().ok()).map(TimelineId);
            let end = words.next().and_then(|location| location.parse().ok());
            let Some((number, end)) = number.filter(is_next).zip(end) else {
                return Err(InvalidHistory { timeline, line: index + 1, text: text.to_owned() });
            };
            ancestors.push(HistorySegment { timeline: number, end });
        }
        Ok(Self { ancestors, timeline })
    }

    /// The timeline that the last record before `lsn` belongs to: a location before the start of a
    /// timeline belongs to its parent.
    pub fn timeline_at(&self, lsn: Lsn) -> TimelineId {
        self.ancestors
            .iter()
            .find(|segment| lsn <= segment.end)
            .map_or(self.timeline, |segment| segment.timeline)
    }

    /// Where the present timeline begins; 0/0 for one without ancestors.
    pub fn start(&self) -> Lsn {
        self.ancestors.last().map_or(Lsn(0), |segment| segment.end)
    }
}

/// An epoch of the group and its timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, each named where it is used")]
pub struct LineageEntry {
    /// The epoch.
    pub epoch: Epoch,
    /// The timeline number reserved for it (rule 8).
    pub timeline: TimelineId,
    /// The epoch that it continues and where it begins, as its primary reported after the promotion. `None` before
    /// that, and permanently if it was never promoted.
    pub start: Option<EpochStart>,
    /// The timeline comes from a manual promotion of this node, and an operator has accepted it. Only this node's
    /// part of it belongs to the epoch: a manual promotion of another node may have taken the same number, and no
    /// file distinguishes the two. Assignments to this node have `None`, since its own WAL needs no proof.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted: Option<NodeId>,
    /// The elected node, if no number was left out before this one (rule 8). A manual promotion of any other node may
    /// take the same number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consecutive: Option<NodeId>,
    /// An operator has accepted that this epoch may lack acknowledged commits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accepts_loss: bool,
    /// The position that won its election. Its timeline must not begin before that (rule 7).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub elected_at: Option<LogPosition>,
    /// Its timeline did, so the monitor has rejected the promotion.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rejected: bool,
    /// The epoch was of another cluster, and this one has taken over without its last commits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cut_short: bool,
    /// Its start is known from the log of its node, whose promotion was interrupted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_interrupted: bool,
}

impl LineageEntry {
    /// An epoch that has been decided, on the timeline reserved for it.
    pub fn reserved(epoch: Epoch, timeline: TimelineId) -> Self {
        Self {
            epoch,
            timeline,
            start: None,
            accepted: None,
            consecutive: None,
            accepts_loss: false,
            elected_at: None,
            is_rejected: false,
            is_cut_short: false,
            is_interrupted: false,
        }
    }
}

/// Where an epoch continues another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct EpochStart {
    /// The epoch that it continues; `None` for the first.
    pub parent: Option<Epoch>,
    /// Where the parent's WAL ends and this epoch begins.
    pub lsn: Lsn,
}

/// All epochs of a group, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct Lineage(pub Vec<LineageEntry>);

impl Lineage {
    /// The entry of an epoch.
    pub fn entry(&self, epoch: Epoch) -> Option<&LineageEntry> {
        self.0.iter().find(|entry| entry.epoch == epoch)
    }

    /// The epoch that a timeline number was reserved for; `None` for a timeline that belongs to no epoch, such as one
    /// from a manual `pg_promote`.
    pub fn epoch_of(&self, timeline: TimelineId) -> Option<Epoch> {
        self.0.iter().find(|entry| entry.timeline == timeline).map(|entry| entry.epoch)
    }

    /// Records whether a takeover gives up the last commits on the other cluster's timeline.
    pub fn take_over(&mut self, timeline: TimelineId, with_loss: bool) {
        for entry in self.0.iter_mut().filter(|entry| entry.timeline >= timeline) {
            entry.is_cut_short = with_loss;
        }
    }

    /// The position of a log that ends at `lsn` on this history; `None` if the last record is on a timeline that
    /// belongs to no epoch.
    pub fn position(&self, history: &ServerHistory, lsn: Lsn) -> Option<LogPosition> {
        if self.has_strayed(history, lsn) || self.is_doubtful(history, lsn) {
            return None;
        }
        let epoch = self.epoch_of(history.timeline_at(lsn))?;
        // The number alone does not identify a timeline: if both sides have its start, the starts must be equal.
        let entry = self.entry(epoch)?;
        let own =
            history.ancestors.iter().position(|s| Some(s.timeline) == self.timeline_of(epoch));
        let before = match own {
            Some(0) => None,
            Some(index) => history.ancestors.get(index - 1),
            None => history.ancestors.last(),
        };
        // A standby cluster may have learnt its first timeline from a backup, which has no history file.
        let start = entry.start.filter(|start| start.lsn > Lsn(0));
        let begins_elsewhere = start.zip(before).is_some_and(|(start, before)| {
            let parent = if entry.consecutive.is_some() { start.parent } else { None };
            start.lsn != before.end
                || parent.is_some_and(|parent| self.timeline_of(parent) != Some(before.timeline))
        });
        (!begins_elsewhere).then_some(LogPosition { epoch, lsn })
    }

    /// Whether the log up to `lsn` contains a timeline that belongs to no epoch, begun since the group exists: a
    /// manual promotion. Such a log is not part of the group's history, even if the number is reserved later.
    pub fn has_strayed(&self, history: &ServerHistory, lsn: Lsn) -> bool {
        let first = self.first_in(history);
        history
            .ancestors
            .iter()
            .filter(|segment| segment.end < lsn && Some(segment.timeline) > first)
            .any(|segment| self.epoch_of(segment.timeline).is_none())
    }

    /// The timeline from which on a log must consist of epochs. A standby cluster knows no earlier one of its version.
    pub fn first_in(&self, history: &ServerHistory) -> Option<TimelineId> {
        let has = |timeline| {
            history.timeline == timeline
                || history.ancestors.iter().any(|it| it.timeline == timeline)
        };
        let is_root =
            |entry: &&LineageEntry| entry.start == Some(EpochStart { parent: None, lsn: Lsn(0) });
        let root = self.0.iter().filter(is_root).rfind(|entry| has(entry.timeline));
        root.or(self.0.first()).map(|entry| entry.timeline)
    }

    /// Whether the log up to `lsn` may be on another timeline than the accepted one with the same number. This is so
    /// if it ends there, or continues on a timeline that belongs to no epoch. A timeline of a later epoch after it is
    /// sufficient proof, since that number was assigned only once (rule 8).
    pub fn is_doubtful(&self, history: &ServerHistory, lsn: Lsn) -> bool {
        let is_accepted = |timeline| {
            self.0.iter().any(|entry| entry.timeline == timeline && entry.accepted.is_some())
        };
        let last = history.timeline_at(lsn);
        let mut passed = history.ancestors.iter().filter(|segment| segment.end < lsn);
        is_accepted(last)
            || self.epoch_of(last).is_none() && passed.any(|segment| is_accepted(segment.timeline))
    }

    /// The timelines of a log that belong to no epoch, oldest first, each with its parent and its start; `None` if
    /// they do not continue the group's history. Whether the earlier timelines really are the group's is decided by
    /// where they begin.
    pub fn strays(&self, history: &ServerHistory) -> Option<Vec<(HistorySegment, TimelineId)>> {
        let timelines = history.ancestors.iter().skip(1).map(|segment| segment.timeline);
        let mut strays = Vec::new();
        for (before, timeline) in history.ancestors.iter().zip(timelines.chain([history.timeline]))
        {
            match self.0.iter().find(|entry| entry.timeline == timeline) {
                None if Some(timeline) > self.first_in(history) => {
                    strays.push((*before, timeline));
                }
                None => {}
                // A reserved number after a foreign timeline, or with a different start: the number was used twice.
                Some(entry) => {
                    let elsewhere =
                        entry.start.is_some_and(|s| s.parent.is_some() && s.lsn != before.end);
                    if !strays.is_empty() || elsewhere {
                        return None;
                    }
                }
            }
        }
        let (first, _) = strays.first()?;
        self.epoch_of(first.timeline).map(|_| strays)
    }

    /// Adds the missing starts of epochs from a primary's history: their promotions were interrupted before they were
    /// reported.
    pub fn learn(&mut self, ancestors: &[HistorySegment]) {
        for pair in ancestors.windows(2) {
            let [before, segment] = pair else { continue };
            let parent = self.epoch_of(before.timeline);
            let unknown = |entry: &&mut LineageEntry| {
                entry.timeline == segment.timeline && entry.start.is_none()
            };
            if let Some(entry) = self.0.iter_mut().find(unknown) {
                entry.start = Some(EpochStart { parent, lsn: before.end });
            }
        }
    }

    /// Adds the missing starts from the history of a log that no primary has continued. Returns whether there were any.
    pub fn learn_interrupted(&mut self, history: &ServerHistory) -> bool {
        let before = self.clone();
        let last = HistorySegment { timeline: history.timeline, end: Lsn(u64::MAX) };
        self.learn(&[&history.ancestors[..], &[last]].concat());
        for (entry, was) in self.0.iter_mut().zip(&before.0) {
            entry.is_interrupted |= entry.start != was.start;
        }
        *self != before
    }

    /// Whether no keeper is known to have completed the promotion to this timeline, so that the next one has to.
    pub fn is_unfinished(&self, timeline: TimelineId) -> bool {
        self.0.iter().any(|it| it.timeline == timeline && (it.start.is_none() || it.is_interrupted))
    }

    /// The position of a log that ends at `lsn`, by its newest timeline; `None` if that belongs to no epoch.
    pub fn position_on(&self, timeline: TimelineId, lsn: Lsn) -> Option<LogPosition> {
        let mut epoch = self.epoch_of(timeline)?;
        // A location before the start of a timeline belongs to its parent. Parents are older, so the walk ends.
        while let Some(EpochStart { parent: Some(parent), lsn: start }) = self.entry(epoch)?.start {
            if lsn > start || parent >= epoch {
                break;
            }
            epoch = parent;
        }
        Some(LogPosition { epoch, lsn })
    }

    /// The part of a log up to `position` that the newest promoted epoch continues, as the position where that part
    /// ends.
    pub fn shared_part(&self, position: LogPosition) -> LogPosition {
        let promoted = self.0.iter().rev().find(|entry| entry.start.is_some());
        let Some(newest) = promoted.map(|entry| entry.epoch) else { return position };
        let mut end = position;
        while !self.is_prefix(end, newest) {
            if let Some(left) = self.left_at(end.epoch, newest) {
                return LogPosition { lsn: end.lsn.min(left), ..end };
            }
            match self.entry(end.epoch).and_then(|entry| entry.start) {
                Some(EpochStart { parent: Some(parent), lsn }) if parent < end.epoch => {
                    end = LogPosition { epoch: parent, lsn };
                }
                Some(_) | None => return position,
            }
        }
        end
    }

    /// Whether the newest epoch lacks a part of the log up to `position`, and no operator has accepted a loss when that
    /// part was left behind. A later acceptance is about other commits.
    pub fn has_lost(&self, position: LogPosition) -> bool {
        let leaves = |it: &LineageEntry| it.start.is_some() && !self.is_prefix(position, it.epoch);
        let mut later = self.0.iter().filter(|it| it.epoch > position.epoch);
        self.shared_part(position) != position
            && later.find(|it| it.accepts_loss || leaves(it)).is_some_and(|it| !it.accepts_loss)
    }

    /// The part of a log up to `position` that the primary of `epoch` had. `None` if the log does not lead through
    /// that epoch or towards it, as with an epoch that was never promoted.
    pub fn part_of(&self, epoch: Epoch, position: LogPosition) -> Option<LogPosition> {
        let mut end = position;
        // Parents are older, so the walk ends.
        while end.epoch > epoch {
            let start = self.entry(end.epoch)?.start?;
            end = LogPosition {
                epoch: start.parent.filter(|parent| *parent < end.epoch)?,
                lsn: start.lsn,
            };
        }
        self.is_prefix(end, epoch).then_some(end)
    }

    /// The timelines in the history of an epoch, newest first, each with the location where the history leaves it.
    pub fn way(&self, epoch: Epoch) -> Vec<(TimelineId, Option<Lsn>)> {
        let mut way = Vec::new();
        let (mut next, mut limit) = (self.entry(epoch), None::<Lsn>);
        while let Some(entry) = next {
            way.push((entry.timeline, limit));
            let Some(start) = entry.start else { break };
            limit = Some(limit.map_or(start.lsn, |limit| limit.min(start.lsn)));
            // A parent is always older, so the loop ends.
            next =
                start.parent.filter(|parent| *parent < entry.epoch).and_then(|it| self.entry(it));
        }
        way
    }

    /// The first timeline in the history of an epoch. A major upgrade begins a history of its own.
    pub fn first_timeline_of(&self, epoch: Epoch) -> Option<TimelineId> {
        let mut entry = self.entry(epoch);
        // Parents are older, so the walk ends.
        while let Some(LineageEntry { epoch, timeline, start: Some(start), .. }) = entry {
            let Some(parent) = start.parent else { return Some(*timeline) };
            entry = if parent < *epoch { self.entry(parent) } else { None };
        }
        self.0.first().map(|first| first.timeline)
    }

    /// Whether the history of `epoch` does not lead through this timeline, since an upgrade or its rollback is between them.
    pub fn is_of_other_version(&self, timeline: TimelineId, epoch: Epoch) -> bool {
        let has_begun = |epoch: &Epoch| self.entry(*epoch).is_some_and(|it| it.start.is_some());
        let other = self.epoch_of(timeline).filter(has_begun);
        has_begun(&epoch)
            && other.is_some_and(|it| self.first_timeline_of(it) != self.first_timeline_of(epoch))
    }

    /// Whether no known history of the version of `epoch` has this timeline.
    pub fn is_unrelated(&self, timeline: TimelineId, epoch: Epoch) -> bool {
        self.epoch_of(timeline).is_none() || self.is_of_other_version(timeline, epoch)
    }

    /// Where the history of `newest` leaves the log of `epoch`; `None` if `epoch` is not part of that history.
    fn left_at(&self, epoch: Epoch, newest: Epoch) -> Option<Lsn> {
        let mut current = newest;
        while current > epoch {
            let start = self.entry(current)?.start?;
            let parent = start.parent.filter(|parent| *parent < current)?;
            if parent == epoch {
                return Some(start.lsn);
            }
            current = parent;
        }
        None
    }

    fn timeline_of(&self, epoch: Epoch) -> Option<TimelineId> {
        self.entry(epoch).map(|entry| entry.timeline)
    }

    /// Whether a log that ends at `position` is a prefix of the history of `epoch`, up to the epoch's own records:
    /// the history contains the position's epoch and leaves it no earlier. An epoch without a known start is a prefix
    /// only of itself, and has no other prefix.
    pub fn is_prefix(&self, position: LogPosition, epoch: Epoch) -> bool {
        let mut current = epoch;
        // Parents are older, so the walk ends.
        while current > position.epoch {
            let Some(start) = self.entry(current).and_then(|entry| entry.start) else {
                return false;
            };
            match start.parent {
                Some(parent) if parent == position.epoch => return position.lsn <= start.lsn,
                Some(parent) if parent < current => current = parent,
                _ => return false,
            }
        }
        current == position.epoch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(epoch: u64, timeline: u32, start: Option<(u64, u64)>) -> LineageEntry {
        let start =
            start.map(|(parent, lsn)| EpochStart { parent: Some(Epoch(parent)), lsn: Lsn(lsn) });
        LineageEntry { start, ..LineageEntry::reserved(Epoch(epoch), TimelineId(timeline)) }
    }

    fn at(epoch: u64, lsn: u64) -> LogPosition {
        LogPosition { epoch: Epoch(epoch), lsn: Lsn(lsn) }
    }

    /// Epoch 2 was never promoted; 3 continues 1 at 100, 4 continues 3 at 200.
    fn lineage() -> Lineage {
        let first = LineageEntry {
            start: Some(EpochStart { parent: None, lsn: Lsn(0) }),
            ..entry(1, 1, None)
        };
        Lineage(vec![
            first,
            entry(2, 3, None),
            entry(3, 5, Some((1, 100))),
            entry(4, 7, Some((3, 200))),
        ])
    }

    /// `readTimeLineHistory` in PostgreSQL's timeline.c requires rising timelines, below the one of the file.
    #[test]
    fn an_accepted_loss_covers_no_earlier_one() {
        let mut lineage = lineage();
        assert!(!lineage.has_lost(at(1, 100)) && lineage.has_lost(at(3, 201)));
        lineage.0[3].accepts_loss = true;
        assert!(lineage.has_lost(at(1, 101)) && !lineage.has_lost(at(3, 201)));
        lineage.0[1].accepts_loss = true;
        assert!(!lineage.has_lost(at(1, 101)));
    }

    #[test]
    fn damaged_history_files_are_rejected_as_postgres_does() {
        damage::check_text("history", |content| {
            let Ok(history) = ServerHistory::parse(TimelineId(9), content) else { return false };
            let before = history.ancestors.iter().map(|segment| segment.timeline);
            let timelines: Vec<_> = before.chain([history.timeline]).collect();
            assert!(timelines.is_sorted_by(|one, next| one < next), "{timelines:?}");
            true
        });
    }

    #[test]
    fn history_files() {
        let history = ServerHistory::parse(
            TimelineId(5),
            "1\t0/64\tno recovery target specified\n\n# x\n3\t0/C8\treason\n",
        )
        .unwrap();
        assert_eq!(history.timeline_at(Lsn(100)), TimelineId(1));
        assert_eq!(history.timeline_at(Lsn(101)), TimelineId(3));
        assert_eq!(history.timeline_at(Lsn(201)), TimelineId(5));
        assert_eq!(history.start(), Lsn(200));
        assert_eq!(
            ServerHistory::parse(TimelineId(2), "").unwrap().timeline_at(Lsn(1)),
            TimelineId(2)
        );
        assert!(ServerHistory::parse(TimelineId(2), "one 0/0").is_err());
    }

    #[test]
    fn positions_belong_to_the_segment_that_contains_them() {
        let history = ServerHistory::parse(TimelineId(5), "1\t0/64\tx\n").unwrap();
        assert_eq!(lineage().position(&history, Lsn(100)), Some(at(1, 100)));
        assert_eq!(lineage().position(&history, Lsn(101)), Some(at(3, 101)));
        // A timeline with the right number and a different start is foreign.
        let forked = ServerHistory::parse(TimelineId(5), "1\t0/50\tx\n").unwrap();
        assert_eq!(lineage().position(&forked, Lsn(101)), None);
        // So is one that belongs to no epoch.
        let foreign = ServerHistory::parse(TimelineId(4), "1\t0/50\tx\n").unwrap();
        assert_eq!(lineage().position(&foreign, Lsn(101)), None);
        assert_eq!(lineage().position(&foreign, Lsn(70)), Some(at(1, 70)));
    }

    /// Timeline 6 was begun by a manual promotion at 150 of timeline 5, and accepted; 8 continues it at 170.
    fn with_an_accepted_one() -> Lineage {
        let mut lineage = lineage();
        lineage.0.truncate(3);
        let accepted = Some(NodeId(2));
        lineage.0.push(LineageEntry { accepted, ..entry(4, 6, Some((3, 150))) });
        lineage.0.push(entry(5, 8, Some((4, 170))));
        lineage
    }

    #[test]
    fn a_log_on_an_accepted_timeline_is_doubtful_until_a_later_epoch() {
        let lineage = with_an_accepted_one();
        let on = |text: &str, timeline| ServerHistory::parse(TimelineId(timeline), text).unwrap();
        let to_six = on("1\t0/64\tx\n5\t0/96\tx\n", 6);
        assert!(!lineage.is_doubtful(&to_six, Lsn(0x96)), "before the fork");
        assert!(lineage.is_doubtful(&to_six, Lsn(0x97)));
        assert_eq!(lineage.position(&to_six, Lsn(0x97)), None);
        let to_eight = on("1\t0/64\tx\n5\t0/96\tx\n6\t0/AA\tx\n", 8);
        assert!(lineage.is_doubtful(&to_eight, Lsn(0xA0)));
        assert!(!lineage.is_doubtful(&to_eight, Lsn(0xAB)), "its own promotion, or streamed");
        assert_eq!(lineage.position(&to_eight, Lsn(0xAB)), Some(at(5, 0xAB)));
        let to_seven = on("1\t0/64\tx\n5\t0/96\tx\n6\t0/AA\tx\n", 7);
        assert!(lineage.is_doubtful(&to_seven, Lsn(0xAB)), "promoted by hand once more");
        // Assignments to the node itself omit it.
        let mut own = lineage;
        own.0[3].accepted = None;
        assert_eq!(own.position(&to_six, Lsn(0x97)), Some(at(4, 0x97)));
    }

    #[test]
    fn strays_leave_the_history_and_do_not_come_back() {
        let lineage = lineage();
        let on = |text: &str, timeline| ServerHistory::parse(TimelineId(timeline), text).unwrap();
        let strays = |history: &ServerHistory| {
            let strays = lineage.strays(history)?;
            Some(strays.iter().map(|(s, t)| (s.timeline.0, s.end.0, t.0)).collect::<Vec<_>>())
        };
        assert_eq!(strays(&on("1\t0/64\tx\n", 5)), None, "ours");
        assert_eq!(strays(&on("1\t0/64\tx\n5\t0/96\tx\n", 6)), Some(vec![(5, 0x96, 6)]));
        let twice = on("1\t0/64\tx\n5\t0/96\tx\n6\t0/A0\tx\n", 8);
        assert_eq!(strays(&twice), Some(vec![(5, 0x96, 6), (6, 0xA0, 8)]));
        // A reserved number that was reached by a manual promotion, or that begins elsewhere.
        assert_eq!(strays(&on("1\t0/64\tx\n5\t0/96\tx\n6\t0/A0\tx\n", 7)), None);
        assert_eq!(strays(&on("1\t0/50\tx\n5\t0/96\tx\n", 6)), None);
        // Without a history file, its origin is unknown.
        assert_eq!(strays(&on("", 9)), None);
    }

    #[test]
    fn prefixes_follow_ancestry_not_numbers() {
        let lineage = lineage();
        assert!(lineage.is_prefix(at(1, 100), Epoch(4)));
        assert!(!lineage.is_prefix(at(1, 101), Epoch(4)), "the tail of the old primary");
        assert!(lineage.is_prefix(at(3, 200), Epoch(4)));
        assert!(!lineage.is_prefix(at(2, 50), Epoch(4)), "never promoted, not an ancestor");
        assert!(lineage.is_prefix(at(4, 900), Epoch(4)));
        assert!(!lineage.is_prefix(at(4, 1), Epoch(3)), "newer than its upstream");
        assert!(!lineage.is_prefix(at(1, 1), Epoch(2)), "an unreported start");
    }

    #[test]
    fn a_primary_had_only_what_its_own_epoch_continues() {
        let lineage = lineage();
        assert_eq!(lineage.part_of(Epoch(3), at(4, 900)), Some(at(3, 200)));
        assert_eq!(lineage.part_of(Epoch(3), at(1, 80)), Some(at(1, 80)));
        assert_eq!(lineage.part_of(Epoch(2), at(4, 900)), None);
        assert_eq!(lineage.part_of(Epoch(2), at(1, 80)), None);
    }

    #[test]
    fn what_an_election_has_left_is_not_shared() {
        let lineage = lineage();
        // 3 continued 1 at 100, and 4 continued 3 at 200.
        assert_eq!(lineage.shared_part(at(1, 80)), at(1, 80));
        assert_eq!(lineage.shared_part(at(1, 170)), at(1, 100));
        assert_eq!(lineage.shared_part(at(3, 260)), at(3, 200));
        assert_eq!(lineage.shared_part(at(4, 900)), at(4, 900));
        let aside = LineageEntry {
            start: Some(EpochStart { parent: Some(Epoch(1)), lsn: Lsn(90) }),
            ..LineageEntry::reserved(Epoch(2), TimelineId(3))
        };
        let entries =
            lineage.0.iter().map(|entry| if entry.epoch == Epoch(2) { aside } else { *entry });
        let lineage = Lineage(entries.collect());
        assert_eq!(lineage.shared_part(at(2, 500)), at(1, 90), "no timeline continues it");
    }

    #[test]
    fn positions_on_a_timeline() {
        let lineage = lineage();
        assert_eq!(lineage.position_on(TimelineId(5), Lsn(150)), Some(at(3, 150)));
        assert_eq!(lineage.position_on(TimelineId(5), Lsn(100)), Some(at(1, 100)));
        assert_eq!(lineage.position_on(TimelineId(9), Lsn(100)), None);
    }
}
