//! The monitor that an operator has set for this node: `attach` names another one, `detach` names none. It is a small
//! file in the state directory. Only these commands write it, and the keeper reads it at its start and after each
//! change.
//!
//! Not here: what the keeper does without a monitor (`agent`), and how it calls the monitor (`link`).

use super::file::{StateError, load_json, save_json};
use crate::disk::disk_in_task;
use postgres::owner::SystemUser;
use postgres::process;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use serde::{Deserialize, Serialize};
use shared::Timestamp;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;

/// In the state directory.
const FILE: &str = "monitor.json";
/// Without inotify, whose instances other programs of the host can use up.
const POLL: Duration = Duration::from_secs(1);

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MonitorAttachment {
    /// The monitor to call instead of the one in the keeper's options; empty for the latter.
    pub monitors: Vec<String>,
    /// The join token for this monitor.
    pub token: Option<String>,
    /// When the node was detached; no monitor is called since then.
    pub detached: Option<Timestamp>,
    /// When `--fenced` was last given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fenced: Option<Timestamp>,
    /// The monitor in the keeper's options, if that one is called. Not in the file.
    #[serde(skip)]
    pub given: Vec<String>,
}

/// The last content of the file that the keeper has applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachedMonitor {
    /// The monitor that the operator has set.
    pub to: Vec<String>,
    /// The value of `--monitor` at that time. If `--monitor` changes later, it takes precedence again.
    pub instead_of: Vec<String>,
}

impl MonitorAttachment {
    /// Reads the file in a state directory.
    pub fn load(dir: &Path) -> Result<Self, StateError> {
        load_json(&dir.join(FILE))
    }

    /// Writes the file and syncs it to disk.
    pub fn save(&self, dir: &Path, owner: &SystemUser) -> Result<(), StateError> {
        save_json(&dir.join(FILE), self, owner)
    }

    /// Adds the monitor from the keeper's options (`given`), unless an operator has set another one.
    #[must_use]
    pub fn beside(self, given: &[String], taken: Option<&AttachedMonitor>) -> Self {
        let named = self.in_place_of(given, taken).is_some();
        Self { given: if named { Vec::new() } else { given.to_vec() }, ..self }
    }

    /// The monitor to call: the one that the operator has set, unless `--monitor` (`given`) has changed since.
    pub fn in_place_of(
        &self,
        given: &[String],
        taken: Option<&AttachedMonitor>,
    ) -> Option<Vec<String>> {
        let changed =
            taken.is_some_and(|taken| taken.to == self.monitors && taken.instead_of != given);
        (!self.monitors.is_empty() && !changed).then(|| self.monitors.clone())
    }
}

/// Follows changes of the file as long as there is a receiver.
pub async fn follow(dir: PathBuf, known: watch::Sender<MonitorAttachment>) {
    if let Err(error) = watch(&dir, &known).await {
        tracing::info!("cannot watch {} ({error}): polling it instead", dir.display());
        while !known.is_closed() {
            take(&dir, &known).await;
            tokio::time::sleep(POLL).await;
        }
    }
}

async fn watch(dir: &Path, known: &watch::Sender<MonitorAttachment>) -> io::Result<()> {
    let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
    // The file is always replaced by a rename.
    inotify::add_watch(&events, dir, WatchFlags::MOVED_TO)?;
    let events = process::watch(events)?;
    loop {
        take(dir, known).await;
        let mut ready = tokio::select! {
            ready = events.readable() => ready?,
            () = known.closed() => return Ok(()),
        };
        // The events are discarded; the file is read after any of them.
        while rustix::io::read(events.get_ref(), &mut [0; 4096]).is_ok() {}
        ready.clear_ready();
    }
}

async fn take(dir: &Path, known: &watch::Sender<MonitorAttachment>) {
    let dir = dir.to_owned();
    let found = match disk_in_task(move || MonitorAttachment::load(&dir)).await {
        Ok(found) => found,
        Err(error) => return tracing::warn!("{error}"),
    };
    known.send_if_modified(|known| {
        let changed = *known != found;
        if changed {
            tracing::info!("{}", words(&found));
            *known = found;
        }
        changed
    });
}

fn words(found: &MonitorAttachment) -> String {
    match found.detached {
        Some(_) => "detached: this node reports to no monitor".to_owned(),
        None => {
            format!("attached: this node reports to the monitor at {}", found.monitors.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn changes_of_the_file_are_applied() {
        let temp = tempfile::tempdir().unwrap();
        let owner = SystemUser::current();
        let (known, mut taken) = watch::channel(MonitorAttachment::default());
        let following = tokio::spawn(follow(temp.path().to_owned(), known));
        for url in ["one", "two"] {
            let wanted = MonitorAttachment { monitors: urls(url), ..MonitorAttachment::default() };
            wanted.save(temp.path(), &owner).unwrap();
            // Other files in the directory change too.
            std::fs::write(temp.path().join("other"), url).unwrap();
            let limit = Duration::from_secs(10);
            let seen = taken.wait_for(|known| *known == wanted);
            assert!(tokio::time::timeout(limit, seen).await.unwrap().is_ok());
        }
        drop(taken);
        following.await.unwrap();
    }

    /// The link ends with this channel.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_directory_that_cannot_be_watched_is_polled() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("later");
        let before = MonitorAttachment { monitors: urls("one"), ..MonitorAttachment::default() };
        let (known, mut taken) = watch::channel(before);
        tokio::spawn(follow(dir, known));
        taken.wait_for(|known| known.monitors.is_empty()).await.unwrap();
    }

    /// A keeper ends while one of its tasks waits for the disk. The task must not go on and report that it cannot.
    #[test]
    fn a_task_that_waits_for_the_disk_ends_with_the_keeper() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join(FILE);
        rustix::fs::mkfifoat(rustix::fs::CWD, &path, rustix::fs::Mode::RWXU).unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        let (outcome, ended) = std::sync::mpsc::channel();
        let dir = temp.path().to_owned();
        runtime.spawn(async move {
            let (known, _receiver) = watch::channel(MonitorAttachment::default());
            drop(outcome.send(watch(&dir, &known).await));
        });
        // It can be opened as soon as the task reads it.
        let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
        runtime.shutdown_timeout(Duration::from_millis(100));
        drop(file);
        assert!(ended.recv().is_err());
    }

    #[test]
    fn damaged_files_are_rejected_or_round_trip() {
        damage::check_json::<MonitorAttachment>(FILE);
    }

    fn urls(text: &str) -> Vec<String> {
        vec![text.to_owned()]
    }

    #[test]
    fn a_changed_option_takes_precedence_again() {
        let attachment =
            MonitorAttachment { monitors: urls("new"), ..MonitorAttachment::default() };
        assert_eq!(attachment.in_place_of(&urls("old"), None), Some(urls("new")));
        let taken = AttachedMonitor { to: urls("new"), instead_of: urls("old") };
        assert_eq!(attachment.in_place_of(&urls("old"), Some(&taken)), Some(urls("new")));
        assert_eq!(attachment.in_place_of(&urls("newest"), Some(&taken)), None);
        // A newer setting of the operator, not applied yet.
        let again = MonitorAttachment { monitors: urls("third"), ..attachment };
        assert_eq!(again.in_place_of(&urls("newest"), Some(&taken)), Some(urls("third")));
        assert_eq!(MonitorAttachment::default().in_place_of(&urls("old"), None), None);
    }

    #[test]
    fn the_option_counts_if_no_other_monitor_is_set() {
        let named = MonitorAttachment { monitors: urls("new"), ..MonitorAttachment::default() };
        assert!(named.beside(&urls("old"), None).given.is_empty());
        assert_eq!(MonitorAttachment::default().beside(&urls("old"), None).given, urls("old"));
    }
}
