//! The server's log on its standard error. The server keeps the file open, so it can be truncated but not replaced.

use crate::datadir::DataDir;
use crate::owner::SystemUser;
use crate::storage;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags};
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The size above which the log is moved.
const LIMIT: u64 = 64 << 20;

/// Opens the log for a server, and returns its length.
pub(crate) fn open(path: &Path, owner: &SystemUser) -> io::Result<(File, u64)> {
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    // The owner must be able to read and rotate the file.
    owner.chown(path).map_err(io::Error::other)?;
    let length = file.metadata()?.len();
    Ok((file, length))
}

/// Moves the content to `NAME.old` beside the log if the log is too large. Blocks on the disk.
pub fn bound(path: &Path, owner: &SystemUser) -> io::Result<()> {
    bound_at(LIMIT, path, owner)
}

/// Returns when the disks of this log and of those of `logging_collector` respond. PostgreSQL ignores their errors, but
/// each process that logs waits for them.
pub fn await_disks(path: &Path, data_dir: &DataDir) {
    let current = fs::read_to_string(data_dir.join("current_logfiles")).unwrap_or_default();
    let collected = current.lines().filter_map(|line| Some(data_dir.join(line.split_once(' ')?.1)));
    for log in collected.chain([path.to_owned()]) {
        if let Some(dir) = log.parent()
            && !storage::are_on_one_disk(dir, data_dir.path())
        {
            drop(storage::probe_new_file(dir));
        }
    }
}

/// Fails if the server logs to a pipe that stays full for this time.
pub fn await_reader(postmaster: i32, limit: Duration) -> io::Result<()> {
    let path = format!("/proc/{postmaster}/fd/2");
    if !fs::read_link(&path).is_ok_and(|target| target.to_string_lossy().starts_with("pipe:")) {
        return Ok(());
    }
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let Ok(pipe) = rustix::fs::open(path, flags, Mode::empty()) else { return Ok(()) };
    let limit = Timespec::try_from(limit).ok();
    if poll(&mut [PollFd::new(&pipe, PollFlags::OUT)], limit.as_ref()) == Ok(0) {
        return Err(io::Error::other("the logger of PostgreSQL reads no messages"));
    }
    Ok(())
}

fn bound_at(limit: u64, path: &Path, owner: &SystemUser) -> io::Result<()> {
    match fs::metadata(path) {
        Ok(found) if found.len() >= limit => {}
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        Ok(_) | Err(_) => return Ok(()),
    }
    let old = old(path);
    let mut log = OpenOptions::new().read(true).write(true).open(path)?;
    let mut copy =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&old)?;
    owner.chown(&old).map_err(io::Error::other)?;
    // Copies up to the end, even if the file grows meanwhile.
    match io::copy(&mut log, &mut copy) {
        Ok(_) => log.set_len(0),
        Err(error) => fs::remove_file(&old).and(Err(error)),
    }
}

fn old(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".old");
    path.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    #[test]
    fn a_server_continues_to_write() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("postgres.log");
        let owner = SystemUser::current();
        bound_at(8, &path, &owner).unwrap();
        assert!(!path.exists());
        let (mut server, length) = open(&path, &owner).unwrap();
        assert_eq!(length, 0);
        server.write_all(b"short").unwrap();
        bound_at(8, &path, &owner).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"short");
        server.write_all(b", not any more").unwrap();
        bound_at(8, &path, &owner).unwrap();
        server.write_all(b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read(old(&path)).unwrap(), b"short, not any more");
    }
}
