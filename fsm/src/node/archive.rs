//! Which WAL files can be stored in the archive, and which can be fetched from it
//! (docs/internals/safety.md, "The archive").
//!
//! Everything in the archive must belong to the group's history and to the log of every later primary, and a standby
//! must keep its own copy of a file until the file is stored. So only the confirmed primary stores files, under a
//! valid lease, and only WAL that the sync set in force has.
//!
//! *What may be stored,* once the keeper has verified the promotion and the monitor has recorded it:
//!
//! - A segment whose end is in the history of the epoch and has been flushed by `required` members of the spec in
//!   force. One of these takes part in every later election (rule 5), so every later primary has the segment: A1. A
//!   push that was allowed and ends after the lease, or after another promotion, therefore does no harm.
//! - Several such segments at the same time. One counts as stored only when PostgreSQL has requested it, and so in
//!   order.
//! - Under an asynchronous spec the right to serve is enough, since no other node is elected without that primary,
//!   except with accepted loss. While the spec is being changed, nothing is stored.
//! - History files and `.partial` files of the lineage. Nothing of a timeline that the history does not go through, and
//!   nothing after the LSN where the history left a timeline.
//! - Never an empty placeholder of rule 8. Instead, right after its promotion, the primary stores a history file under
//!   that number, with the timelines before it from its own history. PostgreSQL looks for the newest timeline by
//!   counting up, and would stop at a gap. A standby that has fetched only some of these files would wait for a
//!   timeline without WAL. So its keeper turns them into placeholders before a start, and restarts a standby that has
//!   such files and does not stream.
//!
//! *What may be fetched.* Files of confirmed timelines of the lineage, up to the LSN where the history leaves each.
//! Nothing for a sealed node, since its position is what it has (rule 4). A rewind may read what it lacks.

use super::view::PersistedState;
use serde::{Deserialize, Serialize};
use shared::backup::ArchiveTask;
use shared::goal::{Assignment, NodeGoal};
use shared::history::{Lineage, ServerHistory};
use shared::ids::{Epoch, NodeId, TimelineId};
use shared::lsn::Lsn;
use shared::report::{ArchiveView, ArchivedLog};
use shared::spec::SyncSpec;

/// How long files may wait before operators are notified. An archive that fails reports an error at once. This limit
/// is for a command that does not end, and for standbys, which wait for their primary.
const LATE_MS: u64 = 5 * 60 * 1000;

/// A file of `pg_wal`, by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalFile {
    /// A complete segment.
    Segment(SegmentRange),
    /// The last, incomplete segment of a timeline.
    Partial(SegmentRange),
    /// A backup history file.
    Backup(SegmentRange),
    /// A timeline history file.
    History(TimelineId),
}

/// The range of WAL that a segment contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentRange {
    /// Its timeline.
    pub timeline: TimelineId,
    /// The location of its first byte.
    pub start: Lsn,
    /// The location of the first byte of the next segment.
    pub end: Lsn,
}

impl WalFile {
    /// Parses a file name, for this segment size in bytes (`XLogFromFileName` in PostgreSQL's `xlog_internal.h`);
    /// `None` for any other file.
    pub fn parse(name: &str, segment_size: u64) -> Option<Self> {
        if let Some(timeline) = name.strip_suffix(".history") {
            return Some(Self::History(TimelineId(hex(timeline, 8)?)));
        }
        let (digits, rest) = name.split_at_checked(24)?;
        let range = SegmentRange::parse(digits, segment_size)?;
        match rest {
            "" => Some(Self::Segment(range)),
            ".partial" => Some(Self::Partial(range)),
            _ => {
                let offset = rest.strip_prefix('.')?.strip_suffix(".backup")?;
                hex(offset, 8).map(|_| Self::Backup(range))
            }
        }
    }
}

impl SegmentRange {
    fn parse(digits: &str, segment_size: u64) -> Option<Self> {
        let timeline = TimelineId(hex(digits.get(..8)?, 8)?);
        let (high, low) = (hex(digits.get(8..16)?, 8)?, hex(digits.get(16..)?, 8)?);
        let in_segment = u64::from(low).checked_mul(segment_size)?;
        // The lower half counts segments within 4 GB.
        let start = (u64::from(high) << 32).checked_add(in_segment)?;
        if segment_size == 0 {
            return None;
        }
        u32::try_from(in_segment).ok()?;
        let end = Lsn(start.checked_add(segment_size)?);
        Some(Self { timeline, start: Lsn(start), end })
    }
}

fn hex(text: &str, digits: usize) -> Option<u32> {
    let sane = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    sane.then(|| u32::from_str_radix(text, 16).ok()).flatten()
}

/// The state of the node when PostgreSQL runs an archive command.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, as in a view")]
pub struct ArchiveContext<'a> {
    /// The state that this node's keeper has saved.
    pub persisted: &'a PersistedState,
    /// The node serves as the primary, under a lease that is valid now (rule 12).
    pub serves: bool,
    /// The spec in force on that primary.
    pub in_force: Option<&'a SyncSpec>,
    /// The location up to which each member of the spec has flushed WAL.
    pub flushed: &'a [(NodeId, Lsn)],
    /// The history of the running primary.
    pub history: Option<&'a ServerHistory>,
    /// The WAL known to be stored.
    pub archived: ArchivedLog,
    /// A rewind or a copy is running.
    pub rebuilding: bool,
    /// The server is being stopped, or is about to be.
    pub stopping: bool,
    /// The file is empty: a placeholder of rule 8.
    pub empty: bool,
}

/// What to do with a file that is ready to be archived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchivePush {
    /// Store it.
    Store,
    /// Do not store it: it is stored already, or does not belong in the archive. PostgreSQL may remove it.
    Forget(&'static str),
    /// Do not store it yet: PostgreSQL keeps it and tries again.
    Keep(&'static str),
    /// Do not store it, and do not delay the shutdown of the server. PostgreSQL keeps the file.
    Leave,
}

/// What to do if the archive has a file of the same name with different contents. The file in the archive is never
/// replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnConflict {
    /// Skip the local file: no restore needs it, and the files after it must be stored.
    LeaveOut,
    /// Report the conflict and keep the local file: without it a restore would stop there or follow another timeline.
    Report,
}

/// What to do about a file that PostgreSQL requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchiveGet {
    /// Fetch it.
    Fetch,
    /// Report that the archive has no such file for this node.
    Absent(&'static str),
}

const BEYOND: &str = "it is not of the cluster's history";
const STORED: &str = "it is in the archive";
const PLACEHOLDER: &str = "it only keeps a timeline number from being used";

/// Whether a file can be stored now.
pub fn may_push(context: &ArchiveContext<'_>, file: WalFile) -> ArchivePush {
    if context.stopping {
        return ArchivePush::Leave;
    }
    if context.empty && matches!(file, WalFile::History(_)) {
        return ArchivePush::Forget(PLACEHOLDER);
    }
    if !is_confirmed_primary(context.persisted) {
        return of_standby(context, file);
    }
    if is_undeclared(context.persisted) {
        return ArchivePush::Keep("the turn of this site is not declared in the archive");
    }
    if !context.serves {
        return ArchivePush::Keep("this primary has no right to serve");
    }
    match file {
        WalFile::Segment(range) => match standing(context, range.timeline, range.end) {
            SegmentStanding::Ours => store_if_held(context, range.end),
            SegmentStanding::Before => older(context, range.timeline, Some(range.end)),
            SegmentStanding::Beyond | SegmentStanding::Unknown => ArchivePush::Forget(BEYOND),
        },
        WalFile::Partial(range) => match end_of(context, range.timeline) {
            Some(end) if range.start < end && end <= range.end => store_if_held(context, end),
            Some(_) | None => ArchivePush::Forget(BEYOND),
        },
        WalFile::Backup(range) => match standing(context, range.timeline, range.start) {
            SegmentStanding::Ours => ArchivePush::Store,
            SegmentStanding::Before | SegmentStanding::Beyond | SegmentStanding::Unknown => {
                ArchivePush::Forget(BEYOND)
            }
        },
        WalFile::History(timeline) if Some(timeline) < context.archived.all_histories => {
            ArchivePush::Forget(STORED)
        }
        WalFile::History(timeline) => match standing(context, timeline, Lsn(0)) {
            SegmentStanding::Ours => ArchivePush::Store,
            SegmentStanding::Before => older(context, timeline, None),
            SegmentStanding::Beyond | SegmentStanding::Unknown => ArchivePush::Forget(BEYOND),
        },
    }
}

/// Whether a primary that stops cleanly, and has no successor, stores its last segments afterwards. Its standbys may lack
/// their end. Another site needs the commits in them nevertheless.
pub fn stores_after_stop(persisted: &PersistedState) -> bool {
    let assignment = &persisted.assignment;
    let is_alone = assignment.goal.spec().is_some_and(SyncSpec::is_asynchronous);
    is_confirmed_primary(persisted) && (is_alone || assignment.site.is_some())
}

/// Whether the archive is that of another cluster, from which this node has its WAL.
fn follows_archive(context: &ArchiveContext<'_>) -> bool {
    matches!(context.persisted.assignment.goal, NodeGoal::FollowArchive { .. })
}

/// What a conflict of this file with the archive means. A history file includes those of all earlier timelines, so a
/// restore reads only that of the current one. For an earlier timeline, the archive may have the file of another
/// primary whose data was given up.
pub fn on_conflict(persisted: &PersistedState, file: WalFile) -> OnConflict {
    let assignment = &persisted.assignment;
    let present = assignment.lineage.entry(assignment.epoch).map(|entry| entry.timeline);
    match file {
        WalFile::Segment(_) => OnConflict::Report,
        WalFile::History(timeline) if present.is_none_or(|present| timeline >= present) => {
            OnConflict::Report
        }
        // The WAL of a partial segment is also in the first segment of the next timeline.
        WalFile::History(_) | WalFile::Partial(_) | WalFile::Backup(_) => OnConflict::LeaveOut,
    }
}

/// Decides about files of a timeline that is older than the group. If the server has not answered recently, its
/// history is unknown, and the file is kept.
fn older(context: &ArchiveContext<'_>, timeline: TimelineId, end: Option<Lsn>) -> ArchivePush {
    let Some(history) = context.history else {
        return ArchivePush::Keep("the history of the server is unknown");
    };
    let passed = history.ancestors.iter().find(|segment| segment.timeline == timeline);
    match (passed, end) {
        (Some(segment), Some(end)) if end > segment.end => ArchivePush::Forget(BEYOND),
        (Some(_), Some(end)) => store_if_held(context, end),
        (Some(_), None) => ArchivePush::Store,
        (None, _) => ArchivePush::Forget(BEYOND),
    }
}

/// A standby stores nothing. It keeps its files until they are known to be stored: if the primary fails before that, the
/// next one, which may be this node, still has them. The same holds for a standby cluster, which may also stream from the
/// other site.
fn of_standby(context: &ArchiveContext<'_>, file: WalFile) -> ArchivePush {
    let lineage = &context.persisted.assignment.lineage;
    let (timeline, end) = match file {
        _ if context.persisted.assignment.follows_outside() => return ArchivePush::Forget(BEYOND),
        WalFile::Segment(range) => (range.timeline, range.end),
        // After a promotion, the keeper stores these without being asked.
        WalFile::History(_) if follows_archive(context) => return ArchivePush::Forget(STORED),
        WalFile::History(timeline) => (timeline, Lsn(0)),
        // These files were made by a backup on this node, or when it was the primary. The log is complete without
        // them.
        WalFile::Partial(_) | WalFile::Backup(_) => return ArchivePush::Forget(BEYOND),
    };
    let stored = match file {
        WalFile::History(_) => is_history_stored(lineage, context.archived, timeline),
        WalFile::Segment(_) | WalFile::Partial(_) | WalFile::Backup(_) => {
            is_stored(lineage, context.archived, timeline, end)
        }
    };
    if stored {
        return ArchivePush::Forget(STORED);
    }
    match standing(context, timeline, end) {
        SegmentStanding::Beyond => ArchivePush::Forget(BEYOND),
        SegmentStanding::Ours | SegmentStanding::Before | SegmentStanding::Unknown => {
            ArchivePush::Keep("the primary has not archived it yet")
        }
    }
}

/// Whether a file can be fetched. A sealed node gets files only for a rewind, since its position as a witness must
/// not change.
pub fn may_get(context: &ArchiveContext<'_>, file: WalFile) -> ArchiveGet {
    // The field `sealed` is unsuitable: a follower keeps it until the next ticket.
    let goal = &context.persisted.assignment.goal;
    if matches!(goal, NodeGoal::Seal { .. } | NodeGoal::FastForward { .. }) && !context.rebuilding {
        return ArchiveGet::Absent("this node is sealed");
    }
    let (timeline, end) = match file {
        WalFile::Segment(range) => (range.timeline, range.end),
        WalFile::History(timeline) => (timeline, Lsn(0)),
        WalFile::Partial(_) | WalFile::Backup(_) => {
            return ArchiveGet::Absent("a standby needs no such file");
        }
    };
    if follows_archive(context) {
        return ArchiveGet::Fetch;
    }
    let lineage = &context.persisted.assignment.lineage;
    let Some(epoch) = newest_confirmed(lineage, context.persisted.assignment.epoch) else {
        return ArchiveGet::Absent("the cluster has no primary yet");
    };
    match standing_in(lineage, epoch, timeline, end) {
        SegmentStanding::Ours | SegmentStanding::Before => ArchiveGet::Fetch,
        // A rewind reads the WAL that it undoes.
        SegmentStanding::Beyond if context.rebuilding => ArchiveGet::Fetch,
        SegmentStanding::Beyond | SegmentStanding::Unknown => ArchiveGet::Absent(BEYOND),
    }
}

/// Whether a fresh copy needs this file, which its primary keeps because it is not stored yet. If the primary fails
/// before that, the node with the copy may have to store it. From `redo` on, where its own log begins, the copy has
/// everything or will stream it. `history` is the primary's.
pub fn is_wanting(file: WalFile, history: &ServerHistory, redo: Lsn) -> bool {
    match file {
        WalFile::Segment(it) => it.end <= redo && history.timeline_at(it.end) == it.timeline,
        WalFile::History(timeline) => {
            history.timeline == timeline
                || history.ancestors.iter().any(|passed| passed.timeline == timeline)
        }
        WalFile::Partial(_) | WalFile::Backup(_) => false,
    }
}

/// Whether a file belongs to the history of the assigned epoch, and a restore can need it.
pub fn is_of_history(assignment: &Assignment, file: WalFile) -> bool {
    let (timeline, end) = match file {
        WalFile::Segment(range) => (range.timeline, range.end),
        WalFile::History(timeline) => (timeline, Lsn(0)),
        WalFile::Partial(_) | WalFile::Backup(_) => return false,
    };
    match standing_in(&assignment.lineage, assignment.epoch, timeline, end) {
        SegmentStanding::Ours | SegmentStanding::Before => true,
        SegmentStanding::Beyond | SegmentStanding::Unknown => false,
    }
}

/// The timeline of this former primary, if a restore gives it up. Its last WAL lets another restore undo that.
pub fn left_by_restore(persisted: &PersistedState) -> Option<TimelineId> {
    let assignment = &persisted.assignment;
    let restore = assignment.archive.as_ref()?.restores.last()?;
    let proceeds = persisted.is_promoted() || assignment.lineage.epoch_of(restore.onto).is_some();
    (proceeds && persisted.promoted.as_ref()?.timeline == restore.left).then_some(restore.left)
}

/// Whether this node has to make room for the copy of a restore.
pub fn restores_in_place(assignment: &Assignment) -> bool {
    let mut tasks = assignment.archive.iter().flat_map(|archive| &archive.tasks);
    tasks.any(|(_, task)| matches!(task, ArchiveTask::Restore { in_place: true, .. }))
}

/// Whether this node is to install the copy of a restore that is still under way.
pub(super) fn has_restored(assignment: &Assignment) -> bool {
    let mut tasks = assignment.archive.iter().flat_map(|archive| &archive.tasks);
    tasks.any(|(id, _)| *id == assignment.orders.restore)
}

/// Whether the archive may be that of another active site.
pub fn is_undeclared(persisted: &PersistedState) -> bool {
    persisted.assignment.site.as_ref().is_some_and(|site| site.is_undeclared)
}

/// Whether this node is the primary and the monitor has recorded its promotion.
pub fn is_confirmed_primary(persisted: &PersistedState) -> bool {
    let assignment = &persisted.assignment;
    persisted.is_primary() && is_confirmed(&assignment.lineage, assignment.epoch)
}

fn is_confirmed(lineage: &Lineage, epoch: Epoch) -> bool {
    lineage.entry(epoch).is_some_and(|entry| entry.start.is_some())
}

fn newest_confirmed(lineage: &Lineage, most: Epoch) -> Option<Epoch> {
    let epochs = lineage.0.iter().filter(|entry| entry.start.is_some()).map(|entry| entry.epoch);
    epochs.filter(|epoch| *epoch <= most).max()
}

/// A segment can be stored once `required` members of the spec in force have it. Every election includes one of them,
/// so every later primary has it too, even if this node is no longer the primary when the archive command ends.
fn store_if_held(context: &ArchiveContext<'_>, end: Lsn) -> ArchivePush {
    let epoch = context.persisted.assignment.epoch;
    let Some(spec) = context.in_force.filter(|spec| spec.epoch == epoch) else {
        return ArchivePush::Keep("the sync set is being changed");
    };
    let holds = |id: &&NodeId| context.flushed.iter().any(|(of, lsn)| of == *id && *lsn >= end);
    if spec.standbys.iter().filter(holds).count() >= spec.required {
        ArchivePush::Store
    } else {
        ArchivePush::Keep("too few standbys of the sync set have it on disk")
    }
}

/// The relation of a WAL location to the group's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SegmentStanding {
    /// Part of the history.
    Ours,
    /// On a timeline older than the group.
    Before,
    /// On one of the group's timelines, but after the location where the history left it; or on an abandoned
    /// timeline.
    Beyond,
    /// On an unknown timeline, or the history is not known yet.
    Unknown,
}

fn standing(context: &ArchiveContext<'_>, timeline: TimelineId, end: Lsn) -> SegmentStanding {
    let assignment = &context.persisted.assignment;
    if !is_confirmed(&assignment.lineage, assignment.epoch) {
        return SegmentStanding::Unknown;
    }
    standing_in(&assignment.lineage, assignment.epoch, timeline, end)
}

/// The relation to the history of this epoch, whose start is known.
fn standing_in(lineage: &Lineage, epoch: Epoch, timeline: TimelineId, end: Lsn) -> SegmentStanding {
    match lineage.way(epoch).into_iter().find(|(passed, _)| *passed == timeline) {
        Some((_, Some(limit))) if end > limit => SegmentStanding::Beyond,
        Some(_) => SegmentStanding::Ours,
        None if lineage.0.first().is_some_and(|first| timeline < first.timeline) => {
            SegmentStanding::Before
        }
        None if lineage.epoch_of(timeline).is_some() => SegmentStanding::Beyond,
        None => SegmentStanding::Unknown,
    }
}

/// The location where the group's history leaves a timeline.
fn end_of(context: &ArchiveContext<'_>, timeline: TimelineId) -> Option<Lsn> {
    let assignment = &context.persisted.assignment;
    let way = assignment.lineage.way(assignment.epoch);
    way.into_iter().find(|(passed, _)| *passed == timeline)?.1
}

/// Whether a segment is stored. PostgreSQL archives segments in order.
fn is_stored(lineage: &Lineage, archived: ArchivedLog, timeline: TimelineId, end: Lsn) -> bool {
    let Some(last) = archived.segment else { return false };
    if timeline == last.timeline {
        return end <= last.end;
    }
    let Some(epoch) = lineage.epoch_of(last.timeline) else { return false };
    match standing_in(lineage, epoch, timeline, end) {
        SegmentStanding::Ours | SegmentStanding::Before => true,
        SegmentStanding::Beyond | SegmentStanding::Unknown => false,
    }
}

/// Whether this segment directly follows the stored ones, or is one of them.
pub fn is_after(lineage: &Lineage, archived: ArchivedLog, segment: SegmentRange) -> bool {
    let Some(last) = archived.segment else { return true };
    // The first segment of a timeline also contains the end of the previous one.
    segment.start <= last.end
        || is_stored(lineage, archived, segment.timeline, segment.end)
        || lineage
            .epoch_of(segment.timeline)
            .is_some_and(|own| lineage.is_of_other_version(last.timeline, own))
}

/// Whether files have waited so long that operators should be notified.
pub fn is_late(view: &ArchiveView) -> bool {
    view.oldest_ms.is_some_and(|ms| ms >= LATE_MS)
}

fn is_history_stored(lineage: &Lineage, archived: ArchivedLog, timeline: TimelineId) -> bool {
    if Some(timeline) <= archived.all_histories {
        return true;
    }
    let Some(newest) = archived.history else { return false };
    let passes = |epoch| lineage.way(epoch).iter().any(|(passed, _)| *passed == timeline);
    timeline <= newest
        && lineage.epoch_of(newest).is_some_and(|epoch| {
            passes(epoch) || lineage.0.first().is_some_and(|first| timeline < first.timeline)
        })
}
