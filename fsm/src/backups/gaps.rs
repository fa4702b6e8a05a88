//! Compares the WAL that a repository has with the WAL that its backups need.

use super::GroupHistory;
use shared::backup::{PastRestore, StoredBackup};
use shared::history::Lineage;
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use shared::site::LogEnd;
use std::collections::BTreeSet;

/// Stands for the history file of a timeline. Only a history that ends on that timeline has it at this position.
pub const HISTORY_FILE: Lsn = Lsn(u64::MAX);

/// The WAL files of one cluster in one repository.
#[derive(Clone, Debug, Default)]
pub struct StoredWal {
    /// The timeline and the end of each segment.
    pub segments: BTreeSet<(TimelineId, Lsn)>,
    /// The timelines with a history file.
    pub histories: BTreeSet<TimelineId>,
}

/// What was archived before the repository was listed.
#[derive(Clone, Copy, Debug)]
pub struct ExpectedWal<'a> {
    /// All epochs.
    pub lineage: &'a Lineage,
    /// The histories that were given up.
    pub restores: &'a [PastRestore],
    /// The end of the last segment.
    pub archived: Option<LogEnd>,
    /// In bytes.
    pub segment_size: u64,
}

impl ExpectedWal<'_> {
    /// Sets [`StoredBackup::lacks`] in the backups of the repository.
    pub fn mark_gaps(&self, stored: &StoredWal, backups: &mut [StoredBackup]) {
        let Some(present) = GroupHistory::present(self.lineage) else { return };
        let archived = self.archived.filter(|end| present.passes(*end)).map(|end| end.lsn);
        let left = self.restores.iter().filter_map(|restore| {
            Some((GroupHistory::left_by(self.lineage, restore)?, restore.archived.map(|it| it.lsn)))
        });
        for (history, archived) in left.chain([(present, archived)]) {
            let own: Vec<_> = backups.iter_mut().filter(|it| history.has(it)).collect();
            let end = own.iter().filter_map(|it| Some(it.end?.lsn)).chain(archived).max();
            let gap = end.and_then(|end| self.last_gap(stored, history, end));
            // That of the present timeline is stored again.
            let timeline = history.timeline;
            let lacks_file = timeline != present.timeline && !stored.histories.contains(&timeline);
            for backup in own {
                backup.lacks.extend(gap.filter(|gap| Some(gap.lsn) > backup.start));
                if lacks_file && backup.end.is_some_and(|end| end.timeline != timeline) {
                    backup.lacks.push(LogEnd { timeline, lsn: HISTORY_FILE });
                }
                backup.lacks.dedup();
            }
        }
    }

    fn last_gap(&self, stored: &StoredWal, history: GroupHistory<'_>, end: Lsn) -> Option<LogEnd> {
        let timelines = history.timelines();
        let numbers = (1..=end.0.div_ceil(self.segment_size)).rev();
        let ends = numbers.map(|number| Lsn(number.saturating_mul(self.segment_size)));
        ends.map(|lsn| LogEnd { timeline: timelines.timeline_at(lsn), lsn })
            .find(|it| !stored.segments.contains(&(it.timeline, it.lsn)))
    }
}
