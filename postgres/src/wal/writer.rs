//! Appends received WAL to `pg_wal` of a standby, in the files that its own walreceiver would write
//! (docs/internals/postgres-facts.md, section 19). All methods block on the disk.
//!
//! What must hold: no walreceiver runs meanwhile. A segment is on disk before the next one exists, so that the end of the
//! log is found as usual. A timeline gets its history file only after its first segment, and only when the log reaches it.

use crate::datadir::DataDir;
use crate::durable::{self, TEMPORARY};
use crate::owner::SystemUser;
use crate::{segment, timelines};
use shared::history::ServerHistory;
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::PathBuf;

/// The log of a standby, and that of its upstream, which continues it.
#[derive(Clone, Debug)]
pub struct ContinuedLog {
    /// The standby's data directory.
    pub dir: DataDir,
    /// The owner of its files.
    pub owner: SystemUser,
    /// In bytes.
    pub segment_size: u64,
    /// `archive_mode` is `always`, so the standby offers complete files to its archiver.
    pub archives: bool,
    /// The standby's newest timeline. It begins at `end` or before.
    pub timeline: TimelineId,
    /// The end of the standby's last record, which is on disk.
    pub end: Lsn,
    /// The history of the upstream.
    pub history: ServerHistory,
    /// The same as its file.
    pub history_text: String,
}

/// The open end of a log.
#[derive(Debug)]
pub struct WalWriter {
    log: ContinuedLog,
    /// The segment that was last written, while it is not complete.
    file: Option<File>,
}

impl WalWriter {
    /// Changes nothing yet.
    pub fn new(log: ContinuedLog) -> Self {
        Self { log, file: None }
    }

    /// Stores the last segment of the log again. That it can be read proves nothing, since the flush of its last writer
    /// may have failed. A segment with a fork needs no such write: the next timeline begins with a copy of it.
    pub fn secure_last_segment(&self) -> io::Result<()> {
        let ContinuedLog { timeline, end, segment_size, ref history, .. } = self.log;
        let last_timeline = history.timeline_at(Lsn(end.0.next_multiple_of(segment_size)));
        if last_timeline > timeline {
            return Ok(());
        }
        let (path, length) = self.last_file(last_timeline);
        let file = match durable::write_again(&path, length) {
            // A restart point has removed the complete segment.
            Err(error) if error.kind() == io::ErrorKind::NotFound && length == segment_size => {
                return Ok(());
            }
            written => written?,
        };
        durable::flush(&file, &path, length)?;
        durable::sync_dir(&self.log.dir.wal_dir()).map_err(io::Error::other)
    }

    /// Writes WAL that begins at the end of the log.
    pub fn append(&mut self, at: Lsn, mut bytes: &[u8]) -> io::Result<()> {
        if at != self.log.end {
            return Err(io::Error::other(format!("WAL at {at} does not follow {}", self.log.end)));
        }
        while !bytes.is_empty() {
            let ContinuedLog { end, segment_size, ref history, .. } = self.log;
            let fork = history.ancestors.iter().find(|it| it.end > end);
            let timeline = fork.map_or(history.timeline, |it| it.timeline);
            let offset = end.0 % segment_size;
            let room = fork.map_or(u64::MAX, |it| it.end.0 - end.0).min(segment_size - offset);
            let (part, rest) =
                bytes.split_at(bytes.len().min(room.try_into().unwrap_or(usize::MAX)));
            if timeline != self.log.timeline {
                self.enter(timeline)?;
            }
            let file = self.file.take().map_or_else(|| self.open(), Ok)?;
            self.file.insert(file).write_all_at(part, offset)?;
            (self.log.end, bytes) = (Lsn(end.0 + super::pages::length(part)), rest);
            if self.log.end.0.is_multiple_of(segment_size) {
                self.close(&self.name(timeline, end))?;
            }
        }
        Ok(())
    }

    /// Returns the end of the log, which is on disk now. Fails if the server is no standby any more.
    pub fn flush(&mut self) -> io::Result<Lsn> {
        self.flush_file()?;
        if !self.log.dir.is_standby() {
            return Err(io::Error::other("the data directory is no longer that of a standby"));
        }
        Ok(self.log.end)
    }

    fn flush_file(&self) -> io::Result<()> {
        let (path, length) = self.last_file(self.log.timeline);
        self.file.iter().try_for_each(|file| durable::flush(file, &path, length))
    }

    /// The file with the last byte of the log, and how much of it is written.
    fn last_file(&self, timeline: TimelineId) -> (PathBuf, u64) {
        let last = Lsn(self.log.end.0.saturating_sub(1));
        (self.path(&self.name(timeline, last)), last.0 % self.log.segment_size + 1)
    }

    /// The first segment of a timeline begins with a copy of its parent's last one.
    fn enter(&mut self, timeline: TimelineId) -> io::Result<()> {
        let (old, end) = (self.log.timeline, self.log.end);
        let (last, offset) = (self.name(old, end), end.0 % self.log.segment_size);
        let mut shared: Box<dyn io::Read> = Box::new(io::empty());
        if offset > 0 {
            self.close(&last)?;
            shared = Box::new(File::open(self.path(&last))?.take(offset));
        }
        self.file = Some(self.create(&self.name(timeline, end), &mut shared)?);
        self.log.timeline = timeline;
        // In this order, since PostgreSQL stops its search at a missing number.
        (old.0 + 1..=timeline.0).try_for_each(|number| self.write_history(TimelineId(number)))
    }

    fn write_history(&self, timeline: TimelineId) -> io::Result<()> {
        let ContinuedLog { dir, owner, history, history_text, .. } = &self.log;
        let name = timelines::history_file(timeline);
        if fs::metadata(self.path(&name)).is_ok_and(|found| found.len() > 0) {
            return Ok(());
        }
        let text = if timeline == history.timeline {
            history_text.clone()
        } else if history.ancestors.iter().any(|it| it.timeline == timeline) {
            timelines::history_before(history_text, timeline)
        } else {
            String::new()
        };
        dir.write(self.path(&name), text.as_bytes(), owner).map_err(io::Error::other)?;
        // No archive may get a placeholder.
        self.mark(&name, self.log.archives && !text.is_empty())
    }

    /// PostgreSQL may have prepared the segment by recycling an old one.
    fn open(&self) -> io::Result<File> {
        let ContinuedLog { timeline, end, segment_size, .. } = self.log;
        let name = self.name(timeline, end);
        match OpenOptions::new().write(true).open(self.path(&name)) {
            Err(error)
                if error.kind() == io::ErrorKind::NotFound
                    && end.0.is_multiple_of(segment_size) =>
            {
                self.create(&name, &mut io::empty())
            }
            opened => opened,
        }
    }

    fn create(&self, name: &str, start: &mut dyn io::Read) -> io::Result<File> {
        let temporary = self.path(&format!("segment{TEMPORARY}"));
        let mut file = self.create_empty(&temporary)?;
        io::copy(start, &mut file)?;
        file.set_len(self.log.segment_size)?;
        file.sync_all()?;
        fs::rename(&temporary, self.path(name))?;
        durable::sync_dir(&self.log.dir.wal_dir()).map_err(io::Error::other)?;
        Ok(file)
    }

    /// PostgreSQL's user owns the directory, so a link in the place of the file is not followed.
    fn create_empty(&self, path: &std::path::Path) -> io::Result<File> {
        drop(fs::remove_file(path));
        let file = File::create_new(path)?;
        file.set_permissions(fs::Permissions::from_mode(self.log.dir.file_mode()))?;
        self.log.owner.chown(path).map_err(io::Error::other)?;
        Ok(file)
    }

    fn close(&mut self, name: &str) -> io::Result<()> {
        self.flush_file()?;
        self.file = None;
        self.mark(name, self.log.archives)
    }

    /// Without a status file, this node would archive the file again after its promotion.
    fn mark(&self, name: &str, is_to_archive: bool) -> io::Result<()> {
        let [ready, done] =
            ["ready", "done"].map(|status| self.path(&format!("archive_status/{name}.{status}")));
        if ready.exists() || done.exists() {
            return Ok(());
        }
        self.create_empty(if is_to_archive { &ready } else { &done }).map(drop)
    }

    fn name(&self, timeline: TimelineId, at: Lsn) -> String {
        segment::name(timeline, at, self.log.segment_size)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.log.dir.wal_dir().join(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Segments have 16 bytes. Timeline 1 ends at 20, and timeline 3 at 32.
    const HISTORY: &str = "1\t0/14\tx\n\n3\t0/20\tx\n";

    fn standby(dir: &tempfile::TempDir) -> WalWriter {
        let dir = DataDir::new(dir.path());
        fs::create_dir_all(dir.wal_dir().join("archive_status")).unwrap();
        fs::write(dir.join("standby.signal"), "").unwrap();
        fs::write(dir.wal_dir().join("000000010000000000000001"), "ab..............").unwrap();
        WalWriter::new(ContinuedLog {
            dir,
            owner: SystemUser::current(),
            segment_size: 16,
            archives: true,
            timeline: TimelineId(1),
            end: Lsn(18),
            history: ServerHistory::parse(TimelineId(5), HISTORY).unwrap(),
            history_text: HISTORY.to_owned(),
        })
    }

    #[test]
    fn each_byte_goes_into_the_file_of_its_timeline() {
        let dir = tempfile::tempdir().unwrap();
        let read = |name: &str| fs::read_to_string(dir.path().join("pg_wal").join(name)).ok();
        let mut writer = standby(&dir);
        writer.append(Lsn(18), b"cd").unwrap();
        assert_eq!(read("00000003.history"), None, "the log has not reached it");
        writer.append(Lsn(20), b"efghijklmnopqr").unwrap();
        assert_eq!(writer.flush().unwrap(), Lsn(34));
        for (name, content) in [
            ("000000010000000000000001", "abcd............"),
            ("000000030000000000000001", "abcdefghijklmnop"),
            ("000000050000000000000002", &format!("qr{}", "\0".repeat(14))),
            ("00000002.history", ""),
            ("00000003.history", "1\t0/14\tx\n"),
            ("00000005.history", HISTORY),
            ("archive_status/000000030000000000000001.ready", ""),
            ("archive_status/00000004.history.done", ""),
        ] {
            assert_eq!(read(name).as_deref(), Some(content), "{name}");
        }
        assert_eq!(read("archive_status/000000050000000000000002.ready"), None);
    }

    #[test]
    fn the_last_segment_is_written_again_unless_a_fork_copies_it() {
        for (history, is_written) in [(HISTORY, false), ("1\t0/20\tx\n", true)] {
            let dir = tempfile::tempdir().unwrap();
            let mut writer = standby(&dir);
            writer.log.history = ServerHistory::parse(TimelineId(5), history).unwrap();
            let path = writer.path("000000010000000000000001");
            File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
            writer.secure_last_segment().unwrap();
            assert_eq!(
                fs::metadata(&path).unwrap().modified().unwrap() > std::time::UNIX_EPOCH,
                is_written
            );
            assert_eq!(fs::read_to_string(&path).unwrap(), "ab..............");
        }
    }

    #[test]
    fn nothing_is_confirmed_after_a_gap_or_a_promotion() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = standby(&dir);
        assert!(writer.append(Lsn(19), b"d").is_err());
        fs::remove_file(dir.path().join("standby.signal")).unwrap();
        assert!(writer.flush().is_err());
    }
}
