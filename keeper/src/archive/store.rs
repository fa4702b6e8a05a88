//! Stores a file, but never replaces a different one with the same name. For segments, the engine ensures this. For
//! all other files, pgBackRest replaces the existing file or rejects a partial segment forever, so these are compared
//! first.

use super::protocol::{ArchiveQuestion, PushBatch, StoreComparison};
use crate::engine::ArchiveCall;
use crate::engine::call::{self, ArchiveOutcome};
use fsm::node::archive::OnConflict;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;

/// Pushes a file unless the archive has a different one with its name.
pub(crate) fn store(
    question: &ArchiveQuestion,
    push: &ArchiveCall,
    comparison: Option<&StoreComparison>,
) -> ArchiveOutcome {
    let conflict = comparison.and_then(|comparison| comparison.conflict(question));
    // The same contents are pushed again: one of several repositories may lack them.
    conflict.unwrap_or_else(|| call::run(push, call::limit(question.bytes)))
}

impl PushBatch {
    /// `None` unless the requested segment was stored. A push of that one alone then names the cause.
    pub(crate) fn store(&self, question: &ArchiveQuestion) -> Option<ArchiveOutcome> {
        self.link(Path::new(&question.path)).ok()?;
        let ended = call::run(&self.call, call::limit(question.bytes));
        let is_stored = |name: &&String| self.results.join(format!("{name}.ok")).exists();
        let also_stored: Vec<_> = self.files.iter().take_while(is_stored).cloned().collect();
        if also_stored.is_empty() {
            tracing::warn!("cannot push several segments together: {}", ended.message);
        }
        // The next batch begins with that too.
        drop(fs::remove_dir_all(&self.dir));
        (!also_stored.is_empty()).then(|| ArchiveOutcome {
            code: Some(0),
            also_stored,
            ..ArchiveOutcome::default()
        })
    }

    fn link(&self, first: &Path) -> io::Result<()> {
        let marks = self.dir.join("archive_status");
        postgres::durable::remove_tree(&self.dir)?;
        fs::create_dir_all(&marks)?;
        fs::create_dir_all(&self.results)?;
        self.files.iter().try_for_each(|name| {
            fs::hard_link(first.with_file_name(name), self.dir.join(name))?;
            fs::write(marks.join(format!("{name}.ready")), "")
        })
    }
}

impl StoreComparison {
    /// The result if the file must not be pushed.
    fn conflict(&self, question: &ArchiveQuestion) -> Option<ArchiveOutcome> {
        let fetched = call::run(&self.get, call::limit(question.bytes));
        match fetched.code {
            Some(0) => {}
            Some(1) => return None,
            Some(_) | None => return Some(fetched),
        }
        let same = is_same(Path::new(&question.path), &self.path);
        // The next comparison writes to the same path.
        drop(fs::remove_file(&self.path));
        match same {
            Ok(true) => None,
            Ok(false) => Some(self.differs()),
            Err(error) => {
                let message = format!("cannot compare it with the copy in the archive: {error}");
                Some(ArchiveOutcome { message, ..ArchiveOutcome::default() })
            }
        }
    }

    fn differs(&self) -> ArchiveOutcome {
        let message = "the archive has a file with this name and different contents".to_owned();
        match self.on_conflict {
            OnConflict::LeaveOut => ArchiveOutcome {
                code: Some(0),
                message,
                left_out: true,
                ..ArchiveOutcome::default()
            },
            OnConflict::Report => ArchiveOutcome { message, ..ArchiveOutcome::default() },
        }
    }
}

/// Whether two files have the same contents. The files may be large.
fn is_same(one: &Path, other: &Path) -> io::Result<bool> {
    let (mut one, mut other) =
        (BufReader::new(File::open(one)?), BufReader::new(File::open(other)?));
    loop {
        let (left, right) = (one.fill_buf()?, other.fill_buf()?);
        let count = left.len().min(right.len());
        if count == 0 {
            return Ok(left.is_empty() && right.is_empty());
        }
        if left.get(..count) != right.get(..count) {
            return Ok(false);
        }
        one.consume(count);
        other.consume(count);
    }
}

#[cfg(test)]
mod tests {
    use super::super::protocol::ArchiveVerb;
    use super::*;
    use std::path::PathBuf;

    /// A test archive that replaces existing files, as pgBackRest does.
    struct ReplacingStore(tempfile::TempDir);

    impl ReplacingStore {
        fn new() -> Self {
            Self(tempfile::tempdir().unwrap())
        }

        fn at(&self, name: &str) -> PathBuf {
            self.0.path().join(name)
        }

        fn call(&self, text: &str) -> ArchiveCall {
            let text = format!("cd {} && {text}", self.0.path().display());
            let arguments = vec!["-c".to_owned(), text];
            ArchiveCall { program: "/bin/sh".to_owned(), arguments, environment: Vec::new() }
        }

        /// Pushes these contents; returns the result and the archive's contents afterwards.
        fn push(
            &self,
            contents: &str,
            get: &str,
            on_conflict: OnConflict,
        ) -> (ArchiveOutcome, String) {
            fs::write(self.at("ours"), contents).unwrap();
            let question = ArchiveQuestion {
                verb: ArchiveVerb::Push,
                file: "00000003.history".to_owned(),
                path: self.at("ours").display().to_string(),
                bytes: 1,
            };
            let path = self.at("found");
            let comparison = StoreComparison { get: self.call(get), path, on_conflict };
            let outcome = store(&question, &self.call("cp ours stored"), Some(&comparison));
            assert!(!self.at("found").exists());
            (outcome, fs::read_to_string(self.at("stored")).unwrap_or_default())
        }
    }

    #[test]
    fn files_in_the_archive_are_never_replaced() {
        let archive = ReplacingStore::new();
        let get = "{ [ -e stored ] || exit 1; } && cp stored found";
        for _ in 0..2 {
            let (outcome, stored) = archive.push("one", get, OnConflict::Report);
            assert_eq!((outcome.code, outcome.left_out, &*stored), (Some(0), false, "one"));
        }
        for other in ["two", "one and more", "on", ""] {
            let (outcome, stored) = archive.push(other, get, OnConflict::Report);
            assert!(
                outcome.code.is_none() && outcome.message.contains("different contents"),
                "{other}"
            );
            assert_eq!(stored, "one");
            let (outcome, stored) = archive.push(other, get, OnConflict::LeaveOut);
            assert_eq!((outcome.code, outcome.left_out, &*stored), (Some(0), true, "one"));
        }
    }

    #[test]
    fn nothing_is_pushed_if_the_archive_cannot_be_read() {
        let archive = ReplacingStore::new();
        for get in ["exit 103", "echo 'WARN: repo1: [FileOpenError] denied' >&2; exit 1"] {
            let (outcome, stored) = archive.push("one", get, OnConflict::LeaveOut);
            assert!(outcome.code != Some(0) && stored.is_empty(), "{get}: {outcome:?}");
        }
    }
}
