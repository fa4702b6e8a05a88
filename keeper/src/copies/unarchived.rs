//! WAL that a new copy needs for the archive: older WAL of the primary that is not archived yet. When this node is
//! the primary, it may be the only node that still has it (docs/internals/safety.md, A2).
//!
//! The files are read from the primary's `pg_wal` and marked as ready to archive. They are removed when the archive
//! is known to have them. Not here: which files are needed (`fsm::node::archive`).

use fsm::node::archive::{WalFile, is_wanting};
use postgres::control::ControlData;
use postgres::instance::ServerInstance;
use postgres::session::retention::WaitingFile;
use postgres::session::{PostgresSession, SessionError, SessionTarget};
use shared::history::ServerHistory;
use std::path::Path;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;

/// For one part of a file, over a slow network.
const PART_LIMIT: Duration = Duration::from_secs(30);
/// The server builds each part in memory, as hexadecimal digits.
const PART: u64 = 1 << 20;
/// A file that was archived and removed while it was read is not needed. Any other failure repeats after these
/// attempts.
const ATTEMPTS: u32 = 3;

#[derive(Debug, thiserror::Error)]
pub enum UnarchivedError {
    /// The primary did not answer.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// A file cannot be written.
    #[error("cannot write {file}, which is not archived yet: {source}")]
    Write { file: String, source: std::io::Error },
    /// The primary lists a file that it does not have.
    #[error("{0} is waiting to be archived on the primary, and is missing there")]
    Gone(String),
}

/// Fetches all files and returns their number.
pub(super) async fn bring(
    copy: &ServerInstance,
    control: &ControlData,
    history: &ServerHistory,
    primary: &SessionTarget,
) -> Result<usize, UnarchivedError> {
    let session = PostgresSession::connect(primary, PART_LIMIT).await?;
    let (mut brought, mut gone) = (0, None);
    for _ in 0..ATTEMPTS {
        gone = None;
        for WaitingFile { file, bytes } in session.unarchived().await? {
            let parsed = WalFile::parse(&file, control.wal_segment_size);
            let wanting = parsed.is_some_and(|it| is_wanting(it, history, control.redo));
            // An empty history file is a placeholder of rule 8.
            if !wanting || bytes == 0 {
                continue;
            }
            if copy.data_dir.wal_dir().join(&file).exists() {
                mark(copy, &file).await?;
            } else if fetch(copy, &session, &file).await? {
                mark(copy, &file).await?;
                brought += 1;
            } else {
                gone = Some(file);
            }
        }
        if gone.is_none() {
            break;
        }
    }
    gone.map_or(Ok(brought), |file| Err(UnarchivedError::Gone(file)))
}

/// Fetches one file; returns `false` if it was removed meanwhile. PostgreSQL removes only archived files and does not
/// reuse a name, so a file that was read to its end is complete.
async fn fetch(
    copy: &ServerInstance,
    session: &PostgresSession,
    file: &str,
) -> Result<bool, UnarchivedError> {
    let failed = |source| UnarchivedError::Write { file: file.to_owned(), source };
    let path = copy.data_dir.wal_dir().join(file);
    let mut to = tokio::fs::File::create(&path).await.map_err(failed)?;
    let mut read = 0;
    loop {
        let Some(part) = session.wal_bytes(file, read, PART).await? else {
            tokio::fs::remove_file(&path).await.map_err(failed)?;
            return Ok(false);
        };
        to.write_all(&part).await.map_err(failed)?;
        let bytes = u64::try_from(part.len()).unwrap_or(u64::MAX);
        read = read.saturating_add(bytes);
        if bytes < PART {
            break;
        }
    }
    to.flush().await.map_err(failed)?;
    give(copy, &path).map_err(failed)?;
    Ok(true)
}

/// Marks the file as ready to archive on this node.
async fn mark(copy: &ServerInstance, file: &str) -> Result<(), UnarchivedError> {
    let failed = |source| UnarchivedError::Write { file: file.to_owned(), source };
    let mark = copy.data_dir.wal_dir().join("archive_status").join(format!("{file}.ready"));
    tokio::fs::write(&mark, b"").await.map_err(failed)?;
    give(copy, &mark).map_err(failed)
}

/// Sets the owner and mode that PostgreSQL gives its files.
fn give(copy: &ServerInstance, path: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    copy.owner.chown(path).map_err(std::io::Error::other)
}
