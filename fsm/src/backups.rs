//! Which backups count for a group, and with which of them a restore begins. An archive may also have backups of data
//! that were given up, and of copies of the cluster.

pub mod gaps;
pub mod retention;

use shared::Timestamp;
use shared::backup::{BackupDefect, BackupKind, PastRestore, RestoreTarget, StoredBackup};
use shared::history::{HistorySegment, Lineage, ServerHistory};
use shared::ids::TimelineId;
use shared::lsn::LogPosition;
use shared::site::LogEnd;

/// Each attempt transfers a whole backup.
const MOST_TRIED: usize = 6;

/// The history of a group up to one of its timelines.
#[derive(Clone, Copy, Debug)]
pub struct GroupHistory<'a> {
    /// All epochs.
    pub lineage: &'a Lineage,
    /// The last timeline of the history.
    pub timeline: TimelineId,
}

impl<'a> GroupHistory<'a> {
    /// Up to the newest timeline that has begun.
    pub fn present(lineage: &'a Lineage) -> Option<Self> {
        let newest = lineage.0.iter().rfind(|entry| entry.start.is_some())?;
        Some(Self { lineage, timeline: newest.timeline })
    }

    /// Whether the history continues the backup. PostgreSQL checks that for one whose position is unknown.
    pub fn has(&self, backup: &StoredBackup) -> bool {
        backup.defect != Some(BackupDefect::OtherCluster)
            && backup.end.is_none_or(|end| self.passes(end))
    }

    /// The same, or it is from before the timeline on which the group was adopted. Only a restore reads the history file
    /// of that timeline, and shows whether the archive has the WAL in between.
    pub fn may_have(&self, backup: &StoredBackup) -> bool {
        let is_earlier = self
            .beginning()
            .zip(backup.end)
            .is_some_and(|(first, end)| end.timeline < first.timeline && end.lsn <= first.lsn);
        self.has(backup) || is_earlier && backup.defect != Some(BackupDefect::OtherCluster)
    }

    /// The first timeline of the group, and where it begins. No epoch can continue an earlier position.
    pub fn beginning(&self) -> Option<LogEnd> {
        let timeline = self.lineage.first_timeline_of(self.lineage.epoch_of(self.timeline)?)?;
        Some(LogEnd {
            timeline,
            lsn: self.lineage.entry(self.lineage.epoch_of(timeline)?)?.start?.lsn,
        })
    }

    /// Whether the backup and all later WAL of the history are in its repository, by the last listing.
    pub fn restores_from(&self, backup: &StoredBackup) -> bool {
        self.has(backup) && backup.defect.is_none() && self.gap_after(backup).is_none()
    }

    /// Why a backup of this history does not lead to its end.
    pub(crate) fn loss_of(&self, backup: &StoredBackup) -> Option<String> {
        let (label, repository) = (backup.label.as_ref()?, backup.repository?);
        if !self.has(backup) {
            return None;
        } else if backup.defect == Some(BackupDefect::FailedTest) {
            return Some(format!(
                "repo{repository} of the archive has failed its test, so backup {label} does not count"
            ));
        } else if backup.defect == Some(BackupDefect::LostFiles) {
            return Some(format!(
                "repo{repository} of the archive has lost files that backup {label} needs"
            ));
        }
        let LogEnd { timeline, lsn } = self.gap_after(backup)?;
        Some(format!(
            "repo{repository} of the archive has a gap after backup {label}: it lacks the segment that ends at {lsn} on timeline {timeline}"
        ))
    }

    fn gap_after(&self, backup: &StoredBackup) -> Option<LogEnd> {
        backup
            .lacks
            .iter()
            .copied()
            .find(|end| self.timelines().timeline_at(end.lsn) == end.timeline)
    }

    /// Whether the history has the WAL up to this position.
    pub fn passes(&self, end: LogEnd) -> bool {
        let epochs = self.lineage.epoch_of(end.timeline).zip(self.lineage.epoch_of(self.timeline));
        epochs.is_some_and(|(epoch, last)| {
            self.lineage.is_prefix(LogPosition { epoch, lsn: end.lsn }, last)
        })
    }

    /// Without the timelines from before the group.
    pub fn timelines(&self) -> ServerHistory {
        let way = self.lineage.epoch_of(self.timeline).map(|epoch| self.lineage.way(epoch));
        let ended = |(timeline, end): (_, Option<_>)| Some(HistorySegment { timeline, end: end? });
        let ancestors = way.into_iter().flatten().rev().filter_map(ended).collect();
        ServerHistory { ancestors, timeline: self.timeline }
    }

    /// The history that a restore has given up; `None` if its copy was not elected.
    pub fn left_by(lineage: &'a Lineage, restore: &PastRestore) -> Option<Self> {
        lineage.epoch_of(restore.onto).map(|_| Self { lineage, timeline: restore.left })
    }
}

/// The last timeline of the history that had the target time, if one of `ends`, oldest first, has given it up since.
pub fn timeline_left_after(
    ends: impl IntoIterator<Item = PastRestore>,
    target: &RestoreTarget,
) -> Option<TimelineId> {
    let RestoreTarget::Time(time) = target else { return None };
    ends.into_iter().find(|it| *time <= it.at).map(|it| it.left)
}

/// Marks the backups of a repository, oldest first, up to the first full one after a damaged one.
pub fn mark_untrusted(backups: &mut [StoredBackup], damaged_at: Timestamp) {
    let is_older =
        |it: &&mut StoredBackup| it.kind != Some(BackupKind::Full) || it.finished_at <= damaged_at;
    for backup in backups.iter_mut().take_while(is_older) {
        backup.defect.get_or_insert(BackupDefect::FailedTest);
    }
}

/// The backups to try, in order, or why there is none. The newest may be damaged, or of another history if that is unknown
/// as for a new group. So the next ones are full backups, or differ from it in their full backup or their timeline. Only a replay shows where a
/// restore point is, so the oldest backup comes last for it.
pub fn starting_points<'a>(
    catalog: &'a [StoredBackup],
    history: Option<GroupHistory<'_>>,
    target: &RestoreTarget,
) -> Result<Vec<&'a StoredBackup>, String> {
    let own =
        catalog.iter().filter(|backup| history.is_none_or(|history| history.may_have(backup)));
    let own = own.filter(|backup| backup.defect != Some(BackupDefect::LostFiles));
    let Some(oldest) = own.clone().next() else {
        return Err("the archive has no backup of this history".to_owned());
    };
    let is_before = |backup: &&StoredBackup| match target {
        RestoreTarget::Time(time) => backup.finished_at <= *time,
        RestoreTarget::Lsn(lsn) => backup.end.is_none_or(|end| end.lsn <= *lsn),
        RestoreTarget::Latest | RestoreTarget::Name(_) => true,
    };
    let mut backups: Vec<_> = own.rev().filter(is_before).collect();
    if backups.is_empty() {
        let position = oldest.end.map_or_default(|end| format!(" ({})", end.lsn));
        let earliest = RestoreTarget::Time(oldest.finished_at);
        return Err(format!(
            "no backup ends before {target}: the oldest ends at {earliest}{position}"
        ));
    }
    backups.dedup_by_key(|backup| {
        let full = backup.label.as_deref().and_then(|label| label.split('_').next());
        (
            full,
            backup.kind == Some(BackupKind::Full),
            if history.is_none() { backup.end.map(|end| end.timeline) } else { None },
        )
    });
    backups.truncate(MOST_TRIED);
    if matches!(target, RestoreTarget::Name(_)) && !backups.contains(&oldest) {
        backups.push(oldest);
    }
    Ok(backups)
}

/// The true history of a server that was promoted at its recovery target. PostgreSQL names the target timeline as the
/// parent, also if the replay has stopped on an earlier one (`StartupXLOG` in xlog.c).
pub fn up_to_fork(written: &ServerHistory) -> ServerHistory {
    let (fork, mut history) = (written.start(), written.clone());
    let passed = history.ancestors.iter().take_while(|segment| segment.end < fork).count();
    history.ancestors.truncate(passed + 1);
    if let Some(parent) = history.ancestors.last_mut() {
        parent.end = fork;
    }
    history
}
