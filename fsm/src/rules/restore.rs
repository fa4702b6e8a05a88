//! A restore sets the group back (docs/internals/safety.md, "Restores"). Its copy is on a timeline of its own, which an
//! election accepts like that of a promotion by hand.
//!
//! The keeper promotes a copy beside its data, onto a number that no epoch has; a new epoch meanwhile ends the restore.
//! Then an election begins, the primary drains, and the node exchanges its data while it is sealed. The election waits
//! for that as long as the node lives. No other log changes before the decision, so without that node an ordinary
//! election follows, and loses nothing. The beats name the timeline, and nodes of the other site give up later WAL only
//! if all of theirs came from this site.
//!
//! For `--in-place`, a standby marks its data as lost before the copy is made, and is no witness meanwhile (rule 11).

use super::{RuleChange, RuleContext};
use crate::group::GroupSnapshot;
use crate::group::record::{
    ElectionKind, ElectionStage, ElectionState, GroupRecord, LossAccepted, OperationKind,
    TaskRecord,
};
use crate::group::transitions::begin;
use crate::operations::conflicts::WantedWork;
use crate::operations::permit::OperationPermit;
use crate::operations::restore::restore_of;
use serde_json::json;
use shared::api::OperationOutcome;
use shared::backup::{ArchiveTask, ArchivedMoment, PastRestore, TaskProgress};
use shared::event::EventKind;
use shared::ids::TimelineId;
use shared::size::format_bytes;

pub(super) fn prepared(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    let (task, onto) = restore_of(record).filter(|(task, _)| !task.is_ready)?;
    let TaskProgress::Done { text, history: Some(history) } = group.progress_of(task)? else {
        return None;
    };
    if group.ambiguity_of(&task.task).is_some() {
        return None;
    }
    let permit = group.permit(WantedWork::Restore).ok()?;
    if history.timeline != onto || record.lineage.strays(history).is_none() {
        let reason = "the restored data are not of this cluster's history; nothing was changed";
        let mut next = record.clone();
        next.end_task(task, OperationOutcome::Failed, reason, group.now);
        return Some(RuleChange { next, notes: vec![context.note(EventKind::Backup, reason)] });
    }
    let next = with_election(group, &permit, task, onto)?;
    let (fork, left) = (*history.ancestors.last()?, record.present_timeline()?.timeline);
    let end = group.ids().filter_map(|id| group.end_of_log(id)).max().map(|end| end.lsn);
    let bytes = end.map_or_default(|end| end.bytes_since(fork.end));
    let size = if bytes > 0 {
        format!(", at least {} of WAL", format_bytes(bytes))
    } else {
        String::new()
    };
    let reason = format!(
        "{text}; the cluster is set back to {} on timeline {}, and gives up all later commits up to now on timeline {left}{size}",
        fork.end, fork.timeline,
    );
    let mut note = context.phase_note(&next, reason).about(task.node).evidence(json!({
        "continues": { "timeline": fork.timeline, "lsn": fork.end },
        "given_up": { "timeline": left, "lsn": end, "bytes": bytes },
    }));
    (note.timeline, note.lsn) = (Some(onto), Some(fork.end));
    Some(RuleChange { next, notes: vec![note] })
}

/// The task continues as an operation. A running primary drains first, so that its standbys have all commits if the
/// copy cannot be used.
fn with_election(
    group: &GroupSnapshot<'_>,
    permit: &OperationPermit<'_>,
    task: &TaskRecord,
    onto: TimelineId,
) -> Option<GroupRecord> {
    let (record, kind) = (group.record, OperationKind::Restore);
    // Commits may wait for the standby that has made room.
    let runs = |id| {
        id != task.node
            && group.is_reporting(id)
            && group.report(id).is_some_and(|it| it.postgres.running)
    };
    let drains = group.is_writable() || record.primary.is_some_and(runs);
    let election = ElectionState {
        preferred: Some(task.node),
        stage: if drains { ElectionStage::Draining } else { ElectionStage::Sealing },
        kind: ElectionKind::OnTimeline(onto, LossAccepted { fenced: false }),
        ..ElectionState::because(kind.name())
    };
    let mut next = begin(&permit.continue_task(kind, task), election);
    // An election without the copy must not use its number.
    next.highest_timeline = next.highest_timeline.max(onto);
    next.nodes.get_mut(&task.node)?.orders.restore = task.id;
    let archive = next.archive.as_mut()?;
    let ready = archive.tasks.iter_mut().find(|it| it.id == task.id)?;
    ready.is_ready = true;
    if let ArchiveTask::Restore { in_place, .. } = &mut ready.task {
        // The next data of its node are the restored ones.
        *in_place = false;
    }
    let left = record.present_timeline()?.timeline;
    archive.add_restore(PastRestore {
        at: group.now.wall,
        left,
        onto,
        archived: archived_before(group, task),
    });
    Some(next)
}

/// A primary that installs the copy archives the rest of its WAL first.
fn archived_before(group: &GroupSnapshot<'_>, task: &TaskRecord) -> Option<ArchivedMoment> {
    let archives = group.record.primary == Some(task.node)
        && group.is_writable()
        && !group.fails_to_archive(task.node);
    match group.end_of_log(task.node) {
        Some(end) if archives => Some(ArchivedMoment { lsn: end.lsn, at: group.now.wall }),
        Some(_) | None => group.archived_moment(),
    }
}

/// The operator of the other site has set it back, so the nodes here give up their later WAL too.
pub(super) fn other_site_restored(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let cluster = record.standby_cluster()?;
    let beats = context.group.site_reports().filter_map(|report| report.other.as_ref());
    let is_new = |timeline: &&TimelineId| {
        record.lineage.0.iter().any(|entry| entry.timeline == **timeline && !entry.accepts_loss)
    };
    let timeline = *beats.flat_map(|other| &other.beat.restores).find(is_new)?;
    let mut next = record.clone();
    next.lineage.0.iter_mut().find(|entry| entry.timeline == timeline)?.accepts_loss = true;
    let reason = format!(
        "site {} was set back by a restore (timeline {timeline}): nodes with later WAL restore a backup",
        cluster.of
    );
    Some(RuleChange { next, notes: vec![context.note(EventKind::Site, reason)] })
}
