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
            // A power cut may have lost PostgreSQL's mark of an interrupted one.
            due.extend((promotion != *history).then_some(promotion.timeline));
            for timeline in due {
                let name = timelines::history_file(timeline);
                queue::ask_about(dir, &name, owner).map_err(|error| {
                    StepError::NotSo(format!("cannot mark {name} to be archived: {error}"))
                })?;
            }
        }
        Ok(())
    })
}

/// The history of the parent, if its promotion was never reported. Its placeholders may still be empty.
fn interrupted(history: &ServerHistory, lineage: &Lineage) -> Option<ServerHistory> {
    let (parent, ancestors) = history.ancestors.split_last()?;
    let entry = lineage.entry(lineage.epoch_of(parent.timeline)?)?;
    let parent = || ServerHistory { timeline: parent.timeline, ancestors: ancestors.to_vec() };
    entry.start.is_none().then(parent)
}

/// A server that was promoted by hand has archived a file under the skipped number. That one closes the gap too,
/// and a command that refuses to replace it would hold up all WAL. So a rejected file is skipped, but only if the
/// archive works: it has taken the history file of the present timeline. PostgreSQL tries lower numbers first, so until
/// then a rejected file steps back.
pub async fn maintain_skipped_timelines(local: &LocalMember, server: &mut LocalServer) {
    let primary =
        local.persisted().filter(|known| known.is_primary() && local.config().archive.is_none());
    let Some(promoted) = primary.and_then(|known| known.promoted.clone()) else { return };
    let Some(first) = promoted.ancestors.first() else { return };
    let Ok(rejected) = async { server.session().await?.archiver_fails_at().await }.await else {
        return;
    };
    // Also those before the parent, whose promotion may have been interrupted.
    let skipped: Vec<_> = (first.timeline.0 + 1..promoted.timeline.0)
        .map(TimelineId)
        .filter(|timeline| promoted.ancestors.iter().all(|it| it.timeline != *timeline))
        .map(timelines::history_file)
        .collect();
    let (dir, owner) = (&server.instance().data_dir, &server.instance().owner);
    let works = disk(|| queue::is_done(dir, &timelines::history_file(promoted.timeline)));
    let rejected = rejected.filter(|file| skipped.contains(file));
    // The next check repeats what fails here.
    for file in &skipped {
        if works && disk(|| dir.wal_dir().join(file).metadata().is_ok_and(|it| it.len() > 0)) {
            drop(disk(|| queue::ask_about(dir, file, owner)));
        } else if rejected.is_some() {
            drop(disk(|| queue::withdraw(dir, file)));
        }
    }
    if let Some(file) = rejected
        && works
        && disk(|| queue::skip(dir, &file).is_ok())
    {
        local.notices().repaired(format!(
            "archive_command rejects {file}, so the keeper has skipped it: if the archive has no file of that name, copy it there from pg_wal, or a restore ends before timeline {}",
            promoted.timeline
        ));
    }
}
