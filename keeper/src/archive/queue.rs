//! The files in `pg_wal` that wait to be archived. PostgreSQL keeps a `.ready` file for each, and renames it to
//! `.done` when `archive_command` has exited with 0.

use postgres::datadir::DataDir;
use postgres::durable;
use postgres::owner::SystemUser;
use shared::ids::TimelineId;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// The suffixes of PostgreSQL's status files.
pub(super) const READY: &str = "ready";
pub(super) const DONE: &str = "done";

/// The content of the status file of [`leave_out`]. All others are empty.
const LEFT_OUT: &[u8] = b"the last segment before a promotion\n";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArchiveQueue {
    /// The number of files.
    pub waiting: u64,
    /// The age of the oldest file, by the wall clock; only for display.
    pub oldest: Option<Duration>,
}

/// Blocks on the disk.
pub fn observe(dir: &DataDir) -> io::Result<ArchiveQueue> {
    let mut queue = ArchiveQueue::default();
    for entry in fs::read_dir(status_dir(dir))? {
        let entry = entry?;
        if !has_mark(&entry.path(), READY) {
            continue;
        }
        queue.waiting += 1;
        // The file may have been archived meanwhile.
        let since = entry.metadata().and_then(|found| found.modified());
        let age = since.ok().and_then(|since| since.elapsed().ok());
        queue.oldest = queue.oldest.max(age);
    }
    Ok(queue)
}

/// The names of the waiting files: history files first, then segments in order. Blocks on the disk.
pub fn waiting(dir: &DataDir) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(status_dir(dir))? {
        let path = entry?.path();
        let name = path.file_stem().and_then(|name| name.to_str());
        if let Some(name) = name
            && has_mark(&path, READY)
        {
            names.push(name.to_owned());
        }
    }
    names.sort_by_key(|name| (!name.ends_with(".history"), name.clone()));
    Ok(names)
}

/// Removes a file with its status. Blocks on the disk.
pub fn remove(dir: &DataDir, file: &str) -> io::Result<()> {
    fs::remove_file(dir.wal_dir().join(file))?;
    for mark in [READY, DONE] {
        // At most one exists.
        drop(fs::remove_file(status_dir(dir).join(format!("{file}.{mark}"))));
    }
    Ok(())
}

/// Whether a file has been archived or does not need to be. Reads one directory entry.
pub fn is_done(dir: &DataDir, file: &str) -> bool {
    status_dir(dir).join(format!("{file}.{DONE}")).exists()
}

/// Whether a file waits. Reads one directory entry.
pub fn is_waiting(dir: &DataDir, file: &str) -> bool {
    status_dir(dir).join(format!("{file}.{READY}")).exists()
}

/// Marks a file as ready to archive if it exists and has no status file. Blocks on the disk.
pub fn ask_about(dir: &DataDir, file: &str, owner: &SystemUser) -> io::Result<()> {
    mark_once(dir, file, READY, owner)
}

/// The same, also if the file counts as archived, as each one that a standby has received does. Blocks on the disk.
pub fn ask_anew(dir: &DataDir, file: &str, owner: &SystemUser) -> io::Result<()> {
    if is_done(dir, file) {
        fs::rename(mark_path(dir, file, DONE), mark_path(dir, file, READY))
    } else {
        ask_about(dir, file, owner)
    }
}

/// Marks the last segment before a promotion as needing no archive, unless it has a status file. Blocks on the disk.
pub fn leave_out(dir: &DataDir, file: &str, owner: &SystemUser) -> io::Result<()> {
    mark_once(dir, file, DONE, owner)
}

/// Undoes [`leave_out`] if the log is still on that timeline, where the segment may grow. Blocks on the disk.
pub fn take_back_left_out(dir: &DataDir, timeline: TimelineId) -> io::Result<()> {
    let prefix = format!("{:08X}", timeline.0);
    for (file, mark) in marks(dir)? {
        let path = mark_path(dir, &file, &mark);
        if mark == DONE && file.starts_with(&prefix) && fs::metadata(&path)?.len() > 0 {
            durable::remove(&path).map_err(io::Error::other)?;
        }
    }
    Ok(())
}

fn mark_once(dir: &DataDir, file: &str, mark: &str, owner: &SystemUser) -> io::Result<()> {
    if !dir.wal_dir().join(file).exists() || is_done(dir, file) || is_waiting(dir, file) {
        return Ok(());
    }
    let text: &[u8] = if mark == DONE { LEFT_OUT } else { b"" };
    durable::write(&mark_path(dir, file, mark), text, 0o600, owner).map_err(io::Error::other)?;
    Ok(())
}

/// Marks a waiting file as archived. Blocks on the disk.
pub fn skip(dir: &DataDir, file: &str) -> io::Result<()> {
    let mark = |mark| status_dir(dir).join(format!("{file}.{mark}"));
    fs::rename(mark(READY), mark(DONE))
}

/// Takes a waiting file out of the queue, until [`ask_about`] adds it again. Blocks on the disk.
pub fn withdraw(dir: &DataDir, file: &str) -> io::Result<()> {
    fs::remove_file(status_dir(dir).join(format!("{file}.{READY}")))
}

/// Marks all files of a new copy as ready to archive. The copy has marked them as done without archiving them. Marked
/// again, they are kept until the archive is known to have them, as if they had been streamed. Blocks on the disk.
pub fn ask_again(dir: &DataDir) -> io::Result<()> {
    for entry in fs::read_dir(status_dir(dir))? {
        let path = entry?.path();
        if has_mark(&path, DONE) {
            fs::rename(&path, path.with_extension(READY))?;
        }
    }
    fs::File::open(status_dir(dir))?.sync_all()
}

/// Marks segments that have no status file because they were not received completely. If the records of one do reach its
/// end, or a switch to the next segment, a standby continues with the next one. PostgreSQL would then archive this one
/// only when it wants to remove it, long after later ones. `before`: only segments with a lower number. Blocks on the disk.
pub fn ask_about_unmarked(dir: &DataDir, before: &str, owner: &SystemUser) -> io::Result<()> {
    for entry in fs::read_dir(dir.wal_dir())? {
        let name = entry?.file_name();
        let segment = name
            .to_str()
            .filter(|name| name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit()));
        if let Some(segment) = segment.filter(|segment| segment.get(8..) < Some(before)) {
            ask_about(dir, segment, owner)?;
        }
    }
    Ok(())
}

/// The name and the suffix of each status file, in order. Blocks on the disk.
pub(super) fn marks(dir: &DataDir) -> io::Result<Vec<(String, String)>> {
    let mut marks = Vec::new();
    for entry in fs::read_dir(status_dir(dir))? {
        let name = entry?.file_name();
        let parts = name.to_str().and_then(|name| name.rsplit_once('.'));
        marks.extend(parts.map(|(file, mark)| (file.to_owned(), mark.to_owned())));
    }
    marks.sort();
    Ok(marks)
}

pub(super) fn mark_path(dir: &DataDir, file: &str, mark: &str) -> PathBuf {
    status_dir(dir).join(format!("{file}.{mark}"))
}

pub(super) fn status_dir(dir: &DataDir) -> PathBuf {
    dir.wal_dir().join("archive_status")
}

fn has_mark(path: &std::path::Path, mark: &str) -> bool {
    path.extension().is_some_and(|extension| extension == mark)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_left_out_only_if_its_promotion_has_happened() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = DataDir::new(scratch.path());
        let owner = SystemUser::current();
        fs::create_dir_all(status_dir(&dir)).unwrap();
        let [whole, last] = ["000000010000000000000001", "000000010000000000000002"];
        fs::write(mark_path(&dir, whole, DONE), "").unwrap();
        fs::write(dir.wal_dir().join(last), "").unwrap();
        leave_out(&dir, last, &owner).unwrap();
        take_back_left_out(&dir, TimelineId(3)).unwrap();
        assert!(is_done(&dir, last));
        take_back_left_out(&dir, TimelineId(1)).unwrap();
        assert!(is_done(&dir, whole) && !is_done(&dir, last));
    }

    #[test]
    fn ready_files_are_counted() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = DataDir::new(scratch.path());
        let status = status_dir(&dir);
        assert!(observe(&dir).is_err());
        fs::create_dir_all(&status).unwrap();
        assert_eq!(observe(&dir).unwrap(), ArchiveQueue::default());
        for name in ["000000010000000000000001.done", "00000002.history.ready"] {
            fs::write(status.join(name), "").unwrap();
        }
        assert_eq!(waiting(&dir).unwrap(), ["00000002.history"]);
        let queue = observe(&dir).unwrap();
        assert!(is_done(&dir, "000000010000000000000001") && !is_done(&dir, "00000002.history"));
        assert!(queue.waiting == 1 && queue.oldest.is_some(), "{queue:?}");
        ask_again(&dir).unwrap();
        assert_eq!(observe(&dir).unwrap().waiting, 2);
        assert!(status.join("000000010000000000000001.ready").exists());
        for name in ["000000010000000000000001", "000000010000000000000002", "00000003.history"] {
            fs::write(dir.wal_dir().join(name), "").unwrap();
        }
        ask_about_unmarked(&dir, "0000000000000002", &SystemUser::current()).unwrap();
        assert_eq!(observe(&dir).unwrap().waiting, 2);
        ask_about_unmarked(&dir, "0000000000000003", &SystemUser::current()).unwrap();
        assert_eq!(observe(&dir).unwrap().waiting, 3);
        assert!(status.join("000000010000000000000002.ready").exists());
        for (name, waiting) in [("00000003.history", 4), ("00000003.history", 4), ("missing", 4)] {
            ask_about(&dir, name, &SystemUser::current()).unwrap();
            assert_eq!(observe(&dir).unwrap().waiting, waiting, "{name}");
        }
    }
}
