//! Which backups count for a group, and with which of them a restore begins. An archive may also have backups of data
//! that were given up, and of copies of the cluster.

use shared::backup::{RestoreTarget, StoredBackup};
use shared::history::{Lineage, ServerHistory};
use shared::ids::TimelineId;
use shared::lsn::LogPosition;

/// Each attempt transfers a whole backup.
const MOST_TRIED: usize = 4;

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
        let Some(end) = backup.end else { return true };
        let epochs = self.lineage.epoch_of(end.timeline).zip(self.lineage.epoch_of(self.timeline));
        epochs.is_some_and(|(epoch, last)| {
            self.lineage.is_prefix(LogPosition { epoch, lsn: end.lsn }, last)
        })
    }
}

/// The backups to try, in order, or why there is none. The newest may be damaged, or of another history if that is unknown
/// as for a new group. So the next ones differ from it in their full backup or their timeline. Only a replay shows where a
/// restore point is, so the oldest backup comes last for it.
pub fn starting_points<'a>(
    catalog: &'a [StoredBackup],
    history: Option<GroupHistory<'_>>,
    target: &RestoreTarget,
) -> Result<Vec<&'a StoredBackup>, String> {
    let own = catalog.iter().filter(|backup| history.is_none_or(|history| history.has(backup)));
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
        let position = oldest.end.map(|end| format!(" ({})", end.lsn)).unwrap_or_default();
        let earliest = RestoreTarget::Time(oldest.finished_at);
        return Err(format!(
            "no backup ends before {target}: the oldest ends at {earliest}{position}"
        ));
    }
    backups.dedup_by_key(|backup| {
        let full = backup.label.as_deref().and_then(|label| label.split('_').next());
        (full, if history.is_none() { backup.end.map(|end| end.timeline) } else { None })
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
