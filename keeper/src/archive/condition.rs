//! The state of a node's archive: which files are stored, which wait, and what fails.

use super::fetched::{AwaitedSegment, FetchedSegments};
use super::queue::ArchiveQueue;
use crate::clock;
use crate::state::file::{self, StateError};
use fsm::Millis;
use fsm::node::archive::is_late;
use fsm::node::owner::ArchiveOwner;
use fsm::node::sites::DeclaredTimeline;
use postgres::owner::SystemUser;
use serde::{Deserialize, Serialize};
use shared::Timestamp;
use shared::backup::{RestorePoint, StoredBackup, TaskProgress};
use shared::ids::{Epoch, TimelineId};
use shared::report::{ArchiveFailure, ArchiveView, ArchiveWork, ArchivedLog, ArchivedUpTo};
use shared::site::SiteTerms;
use shared::span::format_ms;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::{Mutex, watch};

/// The stored state of the archive, in the state directory.
const FILE: &str = "archive.json";

/// A listing that fails for so long is reported. It fails in a new archive until the primary has created its stanza.
const UNLISTED_MS: u64 = 60_000;

/// The part of the archive's state that survives a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveMemory {
    /// The log that the archive is known to have.
    pub archived: ArchivedLog,
    /// The newest epoch in which this node has stored a segment.
    pub stored_in: Epoch,
    /// The newest epoch with a backup.
    pub backed_up: Epoch,
    /// What the sites have declared. A later turn of the other site ends that of this one for good.
    pub terms: SiteTerms,
    /// How far a standby cluster follows the other site.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub declared_timeline: Option<DeclaredTimeline>,
    /// When the newest segment that this node has stored was last written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archived_at: Option<Timestamp>,
    /// The stanza of the last successful probe.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stanza: Option<String>,
    /// The last accepted gap after which this node has archived again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resumed: Option<Timestamp>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveCondition {
    pub known: ArchiveMemory,
    /// The last reading found no beat of the other site that had replaced an earlier one.
    pub lacks_beats: bool,
    /// This node has looked for the declarations, and then for the beat that names its timeline.
    pub has_read_beat: bool,
    /// The files that wait to be archived.
    pub queue: ArchiveQueue,
    /// Set if the last file could not be stored.
    pub push: Option<FailingWork>,
    /// Set if the last file could not be fetched.
    pub get: Option<FailingWork>,
    /// The archive has a history file for each timeline up to that of this epoch.
    pub histories_stored: Option<Epoch>,
    /// Set if the history file of a skipped timeline cannot be stored.
    pub history_files: Option<FailingWork>,
    /// Set if the backup after the promotion fails.
    pub backup: Option<FailingWork>,
    /// The parts of the work for the site that keep failing.
    pub sites: BTreeMap<&'static str, FailingWork>,
    /// WAL that can no longer reach the archive.
    pub gap: Option<String>,
    /// Set if the archive has later WAL than this node.
    pub awaited: Option<AwaitedSegment>,
    /// Set if it does not have the next.
    pub expired: Option<String>,
    /// The segments that were restored.
    pub fetched: FetchedSegments,
    /// The name of the last one.
    pub given: Option<String>,
    pub owner: ArchiveOwner,
    /// Set while the primary stores nothing because the archive is not known to be its group's.
    pub unowned: Option<FailingWork>,
    /// Why the last probe has failed.
    pub probe: Option<String>,
    /// The newest `pgtandem check` for which there was a probe.
    pub checked: Option<u64>,
    /// The backups, if this node lists them.
    pub catalog: Option<Vec<StoredBackup>>,
    /// The repositories of pgBackRest, likewise.
    pub repositories: Vec<u32>,
    /// Those that the last listing could not read.
    pub unlisted: Vec<u32>,
    /// When the last complete listing of their files began.
    pub listed_at: Option<Timestamp>,
    /// Set if their files cannot be listed.
    pub survey: Option<FailingWork>,
    /// The newest `pgtandem check` that need not wait for a listing.
    pub surveyed: Option<u64>,
    /// The repository and the end of each backup in which restores and tests have found damage.
    pub damaged: Vec<(u32, Timestamp)>,
    /// The last probe could not read the archive.
    pub is_unreadable: bool,
    /// The highest timeline in the archive, if that is of another server.
    pub highest_timeline: Option<TimelineId>,
    /// Timelines after that of this site's primary, which have no mark. The other site may have begun them.
    pub unmarked_timelines: BTreeSet<TimelineId>,
    /// The segments that were stored before PostgreSQL has requested that.
    pub stored_ahead: Vec<String>,
    /// The newest restore points in the segments that this process has stored.
    pub points: Vec<RestorePoint>,
    /// The time of the oldest commit of a primary that is not archived.
    pub unarchived_since: Option<Timestamp>,
    /// When the waiting files will have filled their disk, from now.
    pub full_in: Option<Duration>,
    /// The last segment that was discarded for an accepted gap.
    pub discarded: Option<String>,
    /// The assigned tasks, by id.
    pub tasks: BTreeMap<u64, TaskProgress>,
}

/// A failing operation that is retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailingWork {
    pub since: Millis,
    /// The last error.
    pub error: String,
}

impl FailingWork {
    /// Adds a failure; the time of the first one is kept.
    pub(super) fn again(before: Option<&Self>, error: String) -> Self {
        Self { since: before.map_or_else(clock::now, |before| before.since), error }
    }
}

impl ArchiveCondition {
    fn failures(&self) -> [(ArchiveWork, Option<&FailingWork>); 5] {
        [
            (ArchiveWork::Push, self.unowned.as_ref().or(self.push.as_ref())),
            (ArchiveWork::Push, self.history_files.as_ref()),
            (ArchiveWork::Get, self.get.as_ref()),
            // They usually have one cause.
            (ArchiveWork::Get, self.sites.values().next()),
            (ArchiveWork::Backup, self.backup.as_ref()),
        ]
    }

    /// The state for the report.
    pub fn view(&self) -> ArchiveView {
        let now = clock::now();
        let oldest_ms = self.queue.oldest.map(|age| age.as_millis());
        let failing = self.failures().into_iter().filter_map(|(work, failure)| {
            let FailingWork { since, error } = failure?;
            Some(ArchiveFailure { work, ms: now.since(*since), error: error.clone() })
        });
        ArchiveView {
            archived: self.known.archived,
            waiting: self.queue.waiting,
            oldest_ms: oldest_ms.and_then(|ms| u64::try_from(ms).ok()),
            backed_up: self.known.backed_up,
            failing: failing.collect(),
            backups: None,
        }
    }

    /// The warnings for the operator, one sentence each.
    pub fn warnings(&self) -> Vec<String> {
        let view = self.view();
        let late = is_late(&view).then(|| {
            format!(
                "{} WAL files are waiting to be archived, the oldest for {} s",
                view.waiting,
                view.oldest_ms.unwrap_or_default() / 1000
            )
        });
        let unlisted = self
            .survey
            .as_ref()
            .filter(|it| clock::now().since(it.since) >= UNLISTED_MS)
            .map(|it| it.error.clone());
        let is_stuck = late.is_some() || self.push.is_some() || self.unowned.is_some();
        let full = if is_stuck { self.full_in } else { None }.map(|time| format!("at the present rate, WAL that waits for the archive fills the disk in about {}: repair the archive, or run `pgtandem accept gap`", format_ms(time.as_secs().saturating_mul(1000))));
        let failures = self.failures().into_iter().filter_map(|(_, failure)| failure);
        // The result of the probe is reported as a failed condition.
        let is_new =
            |error: &String| self.probe.as_ref().is_none_or(|known| !error.contains(known));
        let failures = failures.map(|failure| failure.error.clone()).filter(is_new);
        failures
            .chain(self.gap.clone())
            .chain(self.expired.clone())
            .chain(late)
            .chain(full)
            .chain(unlisted)
            .collect()
    }
}

/// Loads the state that the last keeper has stored.
pub fn load(state_dir: &Path) -> Result<ArchiveMemory, StateError> {
    file::load_json(&state_dir.join(FILE))
}

/// The stored state. Several tasks change it.
#[derive(Debug)]
pub struct MemoryFile {
    pub state_dir: PathBuf,
    pub owner: SystemUser,
    /// Held while the file is written.
    pub writing: Mutex<()>,
}

impl MemoryFile {
    /// Stores the present state. What a call that ends later stores is not older.
    pub(super) async fn save(&self, condition: &watch::Sender<ArchiveCondition>) {
        let _writing = self.writing.lock().await;
        let known = condition.borrow().known.clone();
        let (path, owner) = (self.state_dir.join(FILE), self.owner.clone());
        let save = move || file::save_json(&path, &known, &owner);
        match tokio::task::spawn_blocking(save).await {
            Ok(Ok(())) => {}
            // The next change stores it again.
            Ok(Err(error)) => tracing::warn!("{error}"),
            Err(error) => tracing::warn!("cannot store the state of the archive: {error}"),
        }
    }
}

/// Combines the newer timeline and the newer position. The timelines of a group only increase.
pub(super) fn newest(one: ArchivedLog, other: ArchivedLog) -> ArchivedLog {
    let place = |it: &ArchivedUpTo| (it.timeline, it.end);
    let both = [one.segment, other.segment];
    ArchivedLog {
        segment: both.into_iter().flatten().max_by_key(place),
        history: one.history.max(other.history),
        all_histories: one.all_histories.max(other.all_histories),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_newest_state_is_stored() {
        let dir = tempfile::tempdir().unwrap();
        let (state_dir, owner) = (dir.path().to_owned(), SystemUser::current());
        let file = MemoryFile { state_dir, owner, writing: Mutex::default() };
        let condition = watch::Sender::new(ArchiveCondition::default());
        let change = async |epoch| {
            condition.send_modify(|condition| condition.known.backed_up = Epoch(epoch));
            file.save(&condition).await;
        };
        for round in 0..20 {
            let first = 4 * round;
            tokio::join!(change(first), change(first + 1), change(first + 2), change(first + 3));
            assert_eq!(load(dir.path()).unwrap().backed_up, Epoch(first + 3));
        }
    }

    #[test]
    fn damaged_states_are_rejected_or_round_trip() {
        damage::check_json::<ArchiveMemory>(FILE);
    }
}
