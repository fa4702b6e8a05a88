//! `wal-push` and `wal-get`, which PostgreSQL calls for each file. They query the keeper, run the command from its
//! answer as their own child process, so that it ends with them, and report the result. They decide nothing, and use
//! no async runtime: PostgreSQL starts one process for every 16 MB of WAL.
//!
//! Exit code 0 means that the file was stored or delivered. After any other code of `wal-push`, PostgreSQL keeps the
//! file and retries. A code above 125 also ends the archiver, which is intended while the server is being stopped.
//! Exit code 1 of `wal-get` means that the file does not exist. Its other failures are below 126 too: a higher code
//! would stop the server, and a standby retries anyway.

use crate::archive::protocol::{
    ArchiveQuestion, ArchiveReply, ArchiveVerb, LINE_LIMIT, TIMEOUT, socket,
};
use crate::archive::store;
use crate::engine::call::{self, ArchiveOutcome};
use crate::failure::KeeperFailure;
use clap::Args;
use serde::Serialize;
use serde::de::DeserializeOwned;
use shared::api::ApiError;
use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The archive does not have the file.
const ABSENT: u8 = 1;

/// Store a file.
#[derive(Debug, Args)]
pub(crate) struct PushOptions {
    #[command(flatten)]
    gate: GateOptions,
    /// The file, %p of `archive_command`.
    path: PathBuf,
}

/// Fetch a file.
#[derive(Debug, Args)]
pub(crate) struct GetOptions {
    #[command(flatten)]
    gate: GateOptions,
    /// Its name, %f of `restore_command`.
    file: String,
    /// Where to, %p of `restore_command`.
    path: PathBuf,
}

/// The keeper.
#[derive(Debug, Args)]
struct GateOptions {
    /// The state directory of the node's keeper.
    #[arg(long, value_name = "DIR")]
    state_dir: PathBuf,
    /// The archive tool, for readers of the setting.
    #[arg(long, value_name = "NAME")]
    engine: Option<String>,
}

/// Stores a file if the keeper permits it.
pub(crate) fn push(options: &PushOptions) -> Result<ExitCode, ApiError> {
    let path = options.path.display();
    let unusable =
        |why: String| KeeperFailure::BadValue.error(format!("cannot archive {path}: {why}"));
    let file = options.path.file_name().and_then(|name| name.to_str());
    let file = file.ok_or_else(|| unusable("it has no file name".to_owned()))?.to_owned();
    let found = fs::metadata(&options.path).map_err(|error| unusable(error.to_string()))?;
    let question = ArchiveQuestion {
        verb: ArchiveVerb::Push,
        file,
        path: path.to_string(),
        bytes: found.len(),
    };
    let mut keeper = AskedKeeper::reach(&options.gate.state_dir)?;
    match keeper.ask(&question)? {
        ArchiveReply::Run { call, comparison, batch, .. } => {
            let alone = || store::store(&question, &call, comparison.as_ref());
            let outcome = batch.and_then(|batch| batch.store(&question)).unwrap_or_else(alone);
            keeper.tell(&outcome);
            match outcome.code {
                Some(0) => Ok(ExitCode::SUCCESS),
                Some(_) | None => Err(failed(&question, &outcome)),
            }
        }
        ArchiveReply::Done { .. } => Ok(ExitCode::SUCCESS),
        ArchiveReply::No { why } => {
            let text = format!("{} is not archived yet: {why}", question.file);
            Err(KeeperFailure::NotYet.error(text))
        }
        ArchiveReply::Leave => {
            let text = format!("{} is not archived: the server is stopping", question.file);
            Err(KeeperFailure::Stopping.error(text))
        }
    }
}

/// Fetches a file if the keeper permits it.
pub(crate) fn get(options: &GetOptions) -> Result<ExitCode, ApiError> {
    let question = ArchiveQuestion {
        verb: ArchiveVerb::Get,
        file: options.file.clone(),
        path: options.path.display().to_string(),
        bytes: 0,
    };
    let mut keeper = AskedKeeper::reach(&options.gate.state_dir)?;
    match keeper.ask(&question)? {
        ArchiveReply::Run { call, bytes, ahead, .. } => {
            let fetch = |call| {
                delivered(
                    call::run(call, call::limit(bytes.unwrap_or_default())),
                    &options.path,
                    bytes,
                )
            };
            let outcome = ahead
                .as_deref()
                .map(fetch)
                .filter(|it| it.code == Some(0))
                .unwrap_or_else(|| fetch(&call));
            keeper.tell(&outcome);
            match outcome.code {
                Some(0) => Ok(ExitCode::SUCCESS),
                // Recovery regularly requests the file after the last one, so this is not logged.
                Some(1) => Ok(ExitCode::from(ABSENT)),
                Some(_) | None => Err(failed(&question, &outcome)),
            }
        }
        ArchiveReply::No { why } => {
            tracing::debug!("cannot fetch {}: {why}", question.file);
            Ok(ExitCode::from(ABSENT))
        }
        ArchiveReply::Done { .. } | ArchiveReply::Leave => Ok(ExitCode::from(ABSENT)),
    }
}

/// Checks a file that an engine has delivered. An empty file is a placeholder of rule 8 or was not written
/// completely. PostgreSQL stops if a segment is too long, and requests it repeatedly if it is too short.
fn delivered(outcome: ArchiveOutcome, path: &Path, expected: Option<u64>) -> ArchiveOutcome {
    if outcome.code != Some(0) {
        return outcome;
    }
    let found = fs::metadata(path).map_or_default(|found| found.len());
    if found > 0 && expected.is_none_or(|expected| found == expected) {
        return outcome;
    }
    // The file may not exist.
    drop(fs::remove_file(path));
    let whole = expected.map_or_default(|bytes| format!(" instead of {bytes}"));
    let message = format!("the archive delivered {found} bytes{whole} and reported success");
    ArchiveOutcome { message, ..ArchiveOutcome::default() }
}

fn failed(question: &ArchiveQuestion, outcome: &ArchiveOutcome) -> ApiError {
    KeeperFailure::ArchiveFailed.error(outcome.problem(question))
}

/// The connection to the keeper of this node.
struct AskedKeeper {
    stream: BufReader<UnixStream>,
    state_dir: PathBuf,
}

impl AskedKeeper {
    /// Accepts only a socket that belongs to the current user or to root, since the commands in its answers are
    /// executed.
    fn reach(state_dir: &Path) -> Result<Self, ApiError> {
        let path = socket(state_dir);
        let unreachable = |why: String| Self::unreachable(state_dir, &why);
        let found = fs::symlink_metadata(&path).map_err(|error| unreachable(error.to_string()))?;
        let own = rustix::process::geteuid().as_raw();
        let trusted = found.file_type().is_socket() && [own, 0].contains(&found.uid());
        if !trusted || found.mode() & 0o077 != 0 {
            let why = format!("{} is not the keeper's own socket", path.display());
            return Err(unreachable(why));
        }
        let connected = UnixStream::connect(&path).and_then(|stream| {
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.set_write_timeout(Some(TIMEOUT))?;
            Ok(stream)
        });
        let stream = connected.map_err(|error| unreachable(error.to_string()))?;
        Ok(Self { stream: BufReader::new(stream), state_dir: state_dir.to_owned() })
    }

    fn unreachable(state_dir: &Path, why: &str) -> ApiError {
        let text = format!(
            "the keeper of {} does not respond ({why}): start it, and PostgreSQL retries",
            state_dir.display()
        );
        KeeperFailure::KeeperUnreachable.error(text)
    }

    fn ask(&mut self, question: &ArchiveQuestion) -> Result<ArchiveReply, ApiError> {
        let answered = self.say(question).and_then(|()| self.hear());
        answered.map_err(|error| Self::unreachable(&self.state_dir, &error.to_string()))
    }

    fn say(&mut self, what: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(what)?;
        line.push(b'\n');
        self.stream.get_mut().write_all(&line)
    }

    fn hear<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut line = String::new();
        self.stream.by_ref().take(LINE_LIMIT).read_line(&mut line)?;
        Ok(serde_json::from_str(&line)?)
    }

    /// Reports the result. If the keeper has ended meanwhile, the next file updates its state.
    fn tell(&mut self, outcome: &ArchiveOutcome) {
        drop(self.say(outcome));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_file_is_not_delivered() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("RECOVERYXLOG");
        let ended = |code| ArchiveOutcome { code: Some(code), ..ArchiveOutcome::default() };
        let of = |content: &str, expected| {
            fs::write(&path, content).unwrap();
            (delivered(ended(0), &path, expected).code, path.exists())
        };
        assert_eq!(of("1234", Some(4)), (Some(0), true));
        assert_eq!(of("1234", None), (Some(0), true));
        for (content, expected) in [("", None), ("", Some(4)), ("123", Some(4)), ("12345", Some(4))]
        {
            assert_eq!(of(content, expected), (None, false), "{content}");
        }
        assert_eq!(delivered(ended(0), &path, None).code, None, "nothing is there");
        assert_eq!(delivered(ended(1), &path, None).code, Some(1));
    }
}
