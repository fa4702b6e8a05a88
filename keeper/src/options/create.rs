//! `--create-replica`: the methods to make a copy, as the operator lists them. All methods share one trait: each is a
//! program that fills a directory and reports its progress.
//!
//! The steps before and after are the same for every method, see `copies`. The checks of the result are in
//! `copies/check.rs`.

use crate::engine::ArchiveConfig;
use crate::failure::KeeperFailure;
use postgres::backup::{self, BackupOptions};
use postgres::instance::ServerInstance;
use postgres::transfer::{ProgressReader, TransferProgress, parse_progress};
use shared::api::ApiError;
use shared::backup::StoredBackup;
use std::fmt;
use std::time::Duration;
use tokio::process::Command;

/// A program without progress for this time hangs.
const TIMEOUT: Duration = Duration::from_mins(5);

#[derive(Clone, Debug)]
pub struct CopyRequest {
    /// The instance whose directory is to be filled.
    pub copy: ServerInstance,
    /// The connection string of the primary; `None` in a standby cluster of a site.
    pub source: Option<String>,
    /// The places for WAL and tablespaces, and the transfer limit.
    pub options: BackupOptions,
    /// The archive with the backups.
    pub archive: Option<ArchiveConfig>,
    /// What pgBackRest restores; without a label, its newest backup.
    pub backup: StoredBackup,
    /// Environment variables for a command.
    pub environment: Vec<(&'static str, String)>,
}

/// A method to make a copy.
pub trait MakesCopies {
    /// The name in messages.
    fn name(&self) -> String;

    /// Whether the copy is taken from the running primary, so that its log is a prefix of the primary's. Any other
    /// copy is older, and its log has to be verified.
    fn is_of_the_primary(&self) -> bool;

    /// The program, to be run as the owner of the cluster.
    fn command(&self, request: &CopyRequest) -> Option<Command>;

    /// Reads the progress from a line of its output.
    fn reader(&self) -> ProgressReader;

    /// Converts the reported progress to bytes done and bytes in total; `expected` is the estimated total.
    fn in_bytes(&self, state: TransferProgress, expected: u64) -> (u64, u64);
}

/// A method that an operator can name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyMethod {
    /// `pg_basebackup` from the primary.
    Basebackup,
    /// The newest backup of pgBackRest.
    PgBackRest,
    Command(String),
}

impl fmt::Display for CopyMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Basebackup => "basebackup",
            Self::PgBackRest => "pgbackrest",
            Self::Command(command) => command,
        })
    }
}

impl MakesCopies for CopyMethod {
    fn name(&self) -> String {
        match self {
            Self::Basebackup | Self::PgBackRest => self.to_string(),
            // The arguments may be long, so only the program is shown.
            Self::Command(command) => {
                command.split_whitespace().next().unwrap_or_default().to_owned()
            }
        }
    }

    fn is_of_the_primary(&self) -> bool {
        match self {
            Self::Basebackup => true,
            Self::PgBackRest | Self::Command(_) => false,
        }
    }

    fn command(&self, request: &CopyRequest) -> Option<Command> {
        let target = request.copy.data_dir.path();
        match self {
            Self::Basebackup => {
                let source = request.source.as_ref()?;
                Some(backup::command(&request.copy, source, &request.options))
            }
            Self::PgBackRest => {
                let call = request.archive.as_ref()?.restore(target, &request.backup);
                Some(call.command(&request.copy.owner))
            }
            Self::Command(text) => {
                let mut command = script(text, &request.copy);
                for (name, value) in &request.environment {
                    command.env(name, value);
                }
                Some(command)
            }
        }
    }

    fn reader(&self) -> ProgressReader {
        match self {
            Self::Basebackup => parse_progress,
            Self::PgBackRest => of_pgbackrest,
            Self::Command(_) => of_command,
        }
    }

    fn in_bytes(&self, state: TransferProgress, expected: u64) -> (u64, u64) {
        match self {
            Self::PgBackRest => (expected / PARTS * state.done, expected),
            Self::Basebackup | Self::Command(_) => (state.done, state.total),
        }
    }
}

/// An operator's command that fills the data directory of `copy`.
pub(crate) fn script(text: &str, copy: &ServerInstance) -> Command {
    let (mut command, target) = (copy.owner.session_command("/bin/sh"), copy.data_dir.path());
    command
        .args(["-c", &format!("{text} \"$1\""), "sh"])
        .arg(target)
        .env("PGTANDEM_TARGET_DIR", target);
    command
}

/// Reads `P01 DETAIL: restore file /pg/base/1/1247 (96KB, 27.41%) checksum ...`. The result is a fraction of the
/// whole, since the line gives only the size of a single file, and with a unit.
fn of_pgbackrest(line: &str) -> Option<TransferProgress> {
    let (_, rest) = line.split_once(" restore file ")?;
    let (_, rest) = rest.rsplit_once(" (")?;
    let (inside, _) = rest.split_once("%)")?;
    let (whole, part) = inside.rsplit_once(", ")?.1.split_once('.')?;
    let hundredths = whole.parse::<u64>().ok()?.checked_mul(100)?;
    let done = hundredths.checked_add(part.parse().ok()?)?;
    (done <= PARTS).then_some(TransferProgress { done, total: PARTS })
}

/// Hundredths of a percent.
const PARTS: u64 = 10_000;

/// Reads `progress DONE TOTAL`, in bytes.
fn of_command(line: &str) -> Option<TransferProgress> {
    let mut words = line.split_whitespace();
    if words.next() != Some("progress") {
        return None;
    }
    let progress =
        TransferProgress { done: words.next()?.parse().ok()?, total: words.next()?.parse().ok()? };
    words.next().is_none().then_some(progress)
}

/// The configured methods in their order, without a default added: if only a backup is configured, the data may be
/// too large for a copy over the network.
pub(crate) fn ways(
    named: &[String],
    archive: Option<&ArchiveConfig>,
) -> Result<Vec<CopyMethod>, ApiError> {
    let mut ways = Vec::new();
    for text in named.iter().map(|text| text.trim()).filter(|text| !text.is_empty()) {
        let way = match text {
            "basebackup" => CopyMethod::Basebackup,
            "pgbackrest" => {
                if !archive.is_some_and(ArchiveConfig::is_pgbackrest) {
                    let why = "--create-replica pgbackrest needs --pgbackrest-stanza";
                    return Err(KeeperFailure::BadCreateReplica.error(why));
                }
                CopyMethod::PgBackRest
            }
            command if command.starts_with('/') => CopyMethod::Command(command.to_owned()),
            other => {
                let why = format!(
                    "--create-replica: '{other}' is neither basebackup nor pgbackrest, nor a command, which begins with '/'"
                );
                return Err(KeeperFailure::BadValue.error(why));
            }
        };
        ways.push(way);
    }
    if ways.is_empty() {
        ways.push(CopyMethod::Basebackup);
    }
    Ok(ways)
}

pub(crate) fn max_wait(seconds: Option<u64>) -> Result<Duration, ApiError> {
    match seconds {
        Some(0) => {
            Err(KeeperFailure::BadValue
                .error("--create-replica-timeout must be at least one second"))
        }
        Some(seconds) => Ok(Duration::from_secs(seconds)),
        None => Ok(TIMEOUT),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::ArchiveEngine;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn damaged_progress_stays_within_the_whole(
            line in damage::near(&["P01 DETAIL: restore file /pg/base/1/1247 (96KB, 27.41%) x"]),
            expected: u64,
        ) {
            if let Some(progress) = of_pgbackrest(&line) {
                let (done, total) = CopyMethod::PgBackRest.in_bytes(progress, expected);
                prop_assert!(done <= total, "{done} of {total}");
            }
        }
    }

    #[test]
    fn methods_keep_their_order() {
        let named = |text: &str| text.split(';').map(str::to_owned).collect::<Vec<_>>();
        let engine = ArchiveEngine::PgBackRest { stanza: "main".to_owned(), config: None };
        let archive = ArchiveConfig { engine, gate: "/keeper".into() };
        let all = ways(&named("pgbackrest; /bin/copy --fast ;basebackup"), Some(&archive)).unwrap();
        let command = CopyMethod::Command("/bin/copy --fast".to_owned());
        assert_eq!(all, [CopyMethod::PgBackRest, command.clone(), CopyMethod::Basebackup]);
        assert_eq!(command.name(), "/bin/copy");
        assert_eq!(ways(&[], None).unwrap(), [CopyMethod::Basebackup]);
        assert_eq!(ways(&named("pgbackrest"), None).unwrap_err().code, 2);
        assert_eq!(ways(&named("pgbackrst"), Some(&archive)).unwrap_err().code, 1);
    }

    #[test]
    fn progress_is_read() {
        let line = "2026-11-26 15:00:00.000 P01 DETAIL: restore file /pg/base/1/1247 (96KB, 27.41%) checksum 0a";
        assert_eq!(of_pgbackrest(line), Some(TransferProgress { done: 2741, total: 10_000 }));
        assert_eq!(of_pgbackrest("P00   INFO: restore size = 29.6MB, file total = 1264"), None);
        assert_eq!(of_pgbackrest(&line.replace("27.41", "255.41")), None);
        assert_eq!(of_command("progress 5 20"), Some(TransferProgress { done: 5, total: 20 }));
        for text in ["progress", "progress 5", "progress 5 20 s", "in progress 5 20"] {
            assert_eq!(of_command(text), None, "{text}");
        }
    }

    #[test]
    fn a_copy_without_progress_is_cancelled() {
        assert_eq!(max_wait(None).unwrap(), TIMEOUT);
        assert_eq!(max_wait(Some(7)).unwrap(), Duration::from_secs(7));
        assert_eq!(max_wait(Some(0)).unwrap_err().code, 1);
    }
}
