//! The times that can be restored. A time means the data that the group had then, so restores and upgrades divide
//! the past into eras with different histories.
//!
//! What must hold: a span has only times for which the last listing found a backup and all WAL.

use crate::backups::GroupHistory;
use crate::group::GroupSnapshot;
use crate::group::record::{ArchiveRecord, GroupRecord};
use shared::Timestamp;
use shared::backup::{ArchivedMoment, PastRestore, TimeSpan};
use shared::site::LogEnd;
use std::collections::BTreeSet;

/// The time between two of them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryEra<'a> {
    pub(crate) history: GroupHistory<'a>,
    span: TimeSpan,
    /// `None` if nothing is archived, or a restore of 0.3.0 has ended the era.
    pub(crate) archived: Option<ArchivedMoment>,
}

impl<'a> GroupSnapshot<'a> {
    pub(crate) fn era_at(&self, time: Timestamp) -> Option<HistoryEra<'a>> {
        self.eras().into_iter().find(|era| era.span.contains(time))
    }

    /// How far the present history is archived.
    pub(crate) fn archived_moment(&self) -> Option<ArchivedMoment> {
        let history = GroupHistory::present(&self.record.lineage)?;
        let reported = self.ids().filter_map(|id| {
            let last = self.report(id)?.archive.as_ref()?.archived.segment?;
            let at = self.backup_report(id)?.archived_at?;
            let is_own = history.passes(LogEnd { timeline: last.timeline, lsn: last.end });
            is_own.then_some(ArchivedMoment { lsn: last.end, at })
        });
        let backups = self.record.archive.as_ref()?.catalog.iter().filter(|it| history.has(it));
        let backups = backups.map(|it| ArchivedMoment {
            lsn: it.end.map_or_default(|end| end.lsn),
            at: it.finished_at,
        });
        reported.chain(backups).max_by_key(|it| it.at)
    }

    /// What each repository that can restore anything has, oldest first.
    pub(crate) fn restorable(&self) -> Vec<TimeSpan> {
        let catalog = self.record.archive.iter().flat_map(|archive| &archive.catalog);
        let repositories: BTreeSet<_> = catalog.map(|it| it.repository).collect();
        let all = repositories.into_iter().map(|it| self.restorable_in(it));
        all.filter(|it| !it.is_empty())
            .reduce(|one, other| common(&one, &other))
            .unwrap_or_default()
    }

    pub(crate) fn restorable_in(&self, repository: Option<u32>) -> Vec<TimeSpan> {
        let Some(archive) = &self.record.archive else { return Vec::new() };
        let reports =
            self.ids().filter(|id| self.is_reporting(*id)).filter_map(|id| self.backup_report(id));
        let listing = self.record.archiver().and_then(|id| self.backup_report(id));
        let is_unlisted =
            listing.zip(repository).is_some_and(|(it, own)| it.unlisted.contains(&own));
        if is_unlisted || reports.map(|it| it.is_unreadable).min() == Some(true) {
            return Vec::new();
        }
        let mut spans: Vec<TimeSpan> = Vec::new();
        for span in self.eras().iter().filter_map(|era| era.restorable(archive, repository)) {
            match spans.last_mut() {
                Some(last) if last.until >= span.from => last.until = span.until,
                Some(_) | None => spans.push(span),
            }
        }
        spans
    }

    /// Records in `next` that the present history ends now, for that of another major version.
    pub(crate) fn end_era(&self, next: &mut GroupRecord) {
        if let Some(archive) = &mut next.archive
            && let Some(GroupHistory { timeline, .. }) = GroupHistory::present(&self.record.lineage)
        {
            let (at, archived) = (self.now.wall, self.archived_moment());
            archive.version_changes.push(PastRestore {
                at,
                left: timeline,
                onto: timeline,
                archived,
            });
        }
    }

    /// Oldest first, without those of another major version.
    fn eras(&self) -> Vec<HistoryEra<'a>> {
        let lineage = &self.record.lineage;
        let known_from = self.record.archive.as_deref().and_then(ArchiveRecord::known_from);
        let mut from = known_from.unwrap_or(Timestamp::MIN_UTC);
        let restores = self.record.archive.iter().flat_map(|archive| archive.history_ends());
        let left = restores
            .filter_map(|it| Some((GroupHistory::left_by(lineage, &it)?, it.at, it.archived)));
        let present = GroupHistory::present(lineage)
            .map(|it| (it, Timestamp::MAX_UTC, self.archived_moment()));
        let mut eras = Vec::new();
        for (history, until, archived) in left.chain(present) {
            if !lineage.is_of_other_version(history.timeline, self.record.epoch) {
                eras.push(HistoryEra { history, span: TimeSpan { from, until }, archived });
            }
            from = from.max(until);
        }
        eras
    }
}

impl HistoryEra<'_> {
    fn restorable(&self, archive: &ArchiveRecord, repository: Option<u32>) -> Option<TimeSpan> {
        let until = self.archived.map_or(self.span.until, |it| it.at.min(self.span.until));
        let gap = archive.gap.filter(|gap| gap.at < until).map(|gap| gap.at);
        let own = archive.catalog.iter().filter(|it| it.repository == repository);
        let ends = own.filter(|it| self.history.restores_from(it)).map(|it| it.finished_at);
        let from = ends.filter(|end| Some(*end) > gap).min()?.max(self.span.from);
        (from <= until).then_some(TimeSpan { from, until })
    }
}

fn common(one: &[TimeSpan], other: &[TimeSpan]) -> Vec<TimeSpan> {
    let pairs = one.iter().flat_map(|one| other.iter().map(move |other| (one, other)));
    pairs
        .map(|(one, other)| TimeSpan {
            from: one.from.max(other.from),
            until: one.until.min(other.until),
        })
        .filter(|span| span.from <= span.until)
        .collect()
}
