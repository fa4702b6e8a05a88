//! The history files of skipped timelines (rule 8) for an `archive_command` of the operator. A restore finds the newest
//! timeline by counting up, and would end at the first missing file. pgtandem's own archive has `archive::history_files`.

use crate::archive::queue;
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use postgres::timelines;
use shared::history::{Lineage, ServerHistory};
use shared::ids::TimelineId;

/// Fills the placeholders of a promotion, and marks them to be archived. No standby has fetched them yet, so all
/// nodes get the same contents.
pub(super) async fn archive_skipped(
    local: &LocalMember,
    server: &mut LocalServer,
    history: &ServerHistory,
) -> Result<(), StepError> {
    if local.config().archive.is_some()
        || server.session().await?.current_setting("archive_mode").await? == "off"
    {
        return Ok(());
    }
    let (dir, owner) = (&server.instance().data_dir, &server.instance().owner);
    let lineage = &local.assignment()?.lineage;
    let promotions = std::iter::successors(Some(history.clone()), |it| interrupted(it, lineage));
    disk(|| {
        for promotion in promotions {
            let mut due = timelines::fill_placeholders(dir, &promotion, owner)?;
            // The files of an interrupted one may come from another node, or a power cut may have lost their marks.
            let is_earlier = promotion != *history;
            due.extend(is_earlier.then_some(promotion.timeline));
            let ask = if is_earlier { queue::ask_anew } else { queue::ask_about };
            for timeline in due {
                let name = timelines::history_file(timeline);
                ask(dir, &name, owner).map_err(|error| {
                    StepError::NotSo(format!("cannot mark {name} to be archived: {error}"))
                })?;
            }
        }
        Ok(())
    })
}

/// The history of the parent, if its promotion was never reported. Its placeholders may still be empty.
pub fn interrupted(history: &ServerHistory, lineage: &Lineage) -> Option<ServerHistory> {
    parent(history).filter(|parent| lineage.is_unfinished(parent.timeline))
}

pub fn parent(history: &ServerHistory) -> Option<ServerHistory> {
    let (parent, ancestors) = history.ancestors.split_last()?;
    Some(ServerHistory { timeline: parent.timeline, ancestors: ancestors.to_vec() })
}

/// A server that was promoted by hand has archived a file under the skipped number. That one closes the gap too,
/// and a command that refuses to replace it would hold up all WAL. So a rejected file is skipped, but only if the
/// archive works: it has taken the history file of the present timeline. PostgreSQL tries lower numbers first, so until
/// then a rejected file steps back. Returns whether the queue has changed.
pub async fn maintain_skipped_timelines(local: &LocalMember, server: &mut LocalServer) -> bool {
    let primary = local.persisted().filter(|known| known.is_primary());
    let Some(promoted) = primary.and_then(|known| known.promoted.clone()) else { return false };
    let Some(first) = promoted.ancestors.first() else { return false };
    let (dir, owner) = (server.instance().data_dir.clone(), server.instance().owner.clone());
    let is_due = |file: &String| {
        !queue::is_done(&dir, file)
            && dir.wal_dir().join(file).metadata().is_ok_and(|it| it.len() > 0)
    };
    // Also those of earlier promotions, which `own_command::inherit` has queued again.
    let earlier = (first.timeline.0 + 1..promoted.timeline.0).map(TimelineId);
    let due: Vec<_> = disk(|| earlier.map(timelines::history_file).filter(is_due).collect());
    if due.is_empty() {
        return false;
    }
    let Ok(rejected) = async { server.session().await?.archiver_fails_at().await }.await else {
        return false;
    };
    let works = disk(|| queue::is_done(&dir, &timelines::history_file(promoted.timeline)));
    let rejected = rejected.filter(|file| due.contains(file));
    let mut has_changed = false;
    // The next check repeats what fails here.
    for file in &due {
        if works && disk(|| !queue::is_waiting(&dir, file)) {
            has_changed |= disk(|| queue::ask_about(&dir, file, &owner).is_ok());
        } else if !works && rejected.is_some() {
            has_changed |= disk(|| queue::withdraw(&dir, file).is_ok());
        }
    }
    if let Some(file) = rejected
        && works
        && disk(|| queue::skip(&dir, &file).is_ok())
    {
        local.notices().repaired(format!(
            "archive_command rejects {file}, so the keeper has skipped it: if the archive has no file of that name, copy it there from pg_wal, or a restore ends before timeline {}",
            promoted.timeline
        ));
        return true;
    }
    has_changed
}
