//! The protocol between `wal-push` or `wal-get` and the keeper: one line of JSON in each direction over a Unix socket
//! in the state directory, and the result if a command was run.

use crate::engine::ArchiveCall;
use crate::engine::call::ArchiveOutcome;
use fsm::node::archive::OnConflict;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The name of the socket in the state directory.
const SOCKET: &str = "archive.sock";

/// How long the keeper holds a request that it cannot permit yet. A standby's file is usually stored shortly after it
/// was ready, so waiting is normal. Each rejection costs PostgreSQL one second, and the third in a row one minute.
/// This is longer than a failover, so that the request still waits when the new primary may permit it. It is limited,
/// so that PostgreSQL logs a failure that lasts.
pub(crate) const HOLD: Duration = Duration::from_secs(30);

/// The client's limit for an answer: the hold time and a margin.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(40);

/// The longest line: names, paths, and an operator's command.
pub(crate) const LINE_LIMIT: u64 = 64 << 10;

/// The socket of the keeper.
pub(crate) fn socket(state_dir: &Path) -> PathBuf {
    state_dir.join(SOCKET)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ArchiveVerb {
    Push,
    Get,
}

impl ArchiveVerb {
    /// The verb for messages.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Push => "archiving",
            Self::Get => "fetching",
        }
    }
}

/// A request of `wal-push` or `wal-get`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ArchiveQuestion {
    pub(crate) verb: ArchiveVerb,
    pub(crate) file: String,
    /// The source or the target path, as given by PostgreSQL.
    pub(crate) path: String,
    /// The size of a file to be pushed.
    pub(crate) bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub(crate) enum ArchiveReply {
    /// Run this command and report its result.
    Run {
        call: ArchiveCall,
        /// The required size of a fetched file, if it is known.
        bytes: Option<u64>,
        /// The comparison that is needed before a push.
        #[serde(default)]
        comparison: Option<StoreComparison>,
        /// A faster push that is tried first.
        #[serde(default)]
        batch: Option<Box<PushBatch>>,
        /// A faster get that is tried first.
        #[serde(default)]
        ahead: Option<Box<ArchiveCall>>,
    },
    /// Nothing has to be done, and the request succeeds.
    Done { why: String },
    /// The file may not be stored yet, or it does not exist.
    No { why: String },
    /// The server is being stopped: exit immediately.
    Leave,
}

impl ArchiveOutcome {
    /// The failure as a sentence.
    pub(crate) fn problem(&self, question: &ArchiveQuestion) -> String {
        let how = self.code.map_or_default(|code| format!(" (exit code {code})"));
        let (what, file) = (question.verb.word(), &question.file);
        let text = format!("{what} {file} failed{how}: {}", self.message);
        text.trim_end_matches([':', ' ']).to_owned()
    }
}

/// How to compare a file with the one in the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreComparison {
    /// Fetches the file from the archive.
    pub(crate) get: ArchiveCall,
    /// The target of the fetch.
    pub(crate) path: PathBuf,
    /// What to do if the contents differ.
    pub(crate) on_conflict: OnConflict,
}

/// Segments that are pushed together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PushBatch {
    /// The requested one, and the next ones that may be stored too.
    pub(crate) files: Vec<String>,
    /// Gets links to them, so that the engine sees no other file.
    pub(crate) dir: PathBuf,
    pub(crate) call: ArchiveCall,
    /// Where the engine confirms each file.
    pub(crate) results: PathBuf,
}
