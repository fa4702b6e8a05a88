//! Finds the end of a log in the files of `pg_wal`, without a server and without replay (docs/internals/safety.md, rule 4).
//!
//! PostgreSQL flushes each segment before it begins the next one. So only the headers of the segments since the redo
//! position, or a later known one, are read, and the records of the last one.
//!
//! What must hold: the result is the position that replay reaches, and all WAL before it is on disk. Not here: whether
//! the log can still grow.

mod marks;
mod pages;
mod records;
mod torn;
mod unused;
mod writer;

pub use marks::WalMark;
pub use torn::TornRecord;
pub use unused::unlink_unused;
pub use writer::{ContinuedLog, WalWriter};

use crate::control::ControlData;
use crate::control_file::ControlFile;
use crate::datadir::DataDir;
use crate::durable;
use pages::WalPages;
use shared::history::ServerHistory;
use shared::lsn::Lsn;
use std::io;
use std::path::Path;

/// Where a log ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogExtent {
    /// The end of its last complete record.
    pub end: Lsn,
    /// The end of the pages that an incomplete record after it fills, or else `end`. A standby may have received them.
    pub written: Lsn,
}

/// The marks of the records that begin in the segment at `start`, with their positions. Blocks on the disk.
pub fn marks_in(
    dir: &Path,
    history: &ServerHistory,
    start: Lsn,
    segment_size: u64,
) -> io::Result<Vec<(Lsn, WalMark)>> {
    let (mut pages, mut marks) =
        (WalPages::of_segment(dir, history, start.0, segment_size)?, Vec::new());
    if let Some(first) = pages.record_from(start.0)? {
        records::marks(&mut pages, first, Lsn(start.0 + segment_size), &mut |at, mark| {
            marks.push((at, mark));
        })?;
    }
    Ok(marks)
}

/// The same if that segment may have a restore point, and otherwise nothing.
pub fn marks_if_restore_point(
    dir: &Path,
    history: &ServerHistory,
    start: Lsn,
    segment_size: u64,
) -> io::Result<Vec<(Lsn, WalMark)>> {
    let mut pages = WalPages::of_segment(dir, history, start.0, segment_size)?;
    if !records::has_restore_header(&mut pages, start.0, start.0 + segment_size)? {
        return Ok(Vec::new());
    }
    marks_in(dir, history, start, segment_size)
}

/// The WAL files of a data directory. All methods block on the disk.
#[derive(Clone, Copy, Debug)]
pub struct WalFiles<'a> {
    /// The data directory.
    pub dir: &'a DataDir,
    /// For the sizes of pages and segments; it may be outdated.
    pub control: &'a ControlData,
    /// The timelines of the log.
    pub history: &'a ServerHistory,
}

impl WalFiles<'_> {
    /// The end of the log, which is known to reach `known`. `None` if its last checkpoint cannot be read.
    pub fn extent(&self, known: Option<Lsn>) -> io::Result<Option<LogExtent>> {
        self.read(|pages, redo| self.find_end(pages, redo, known))
    }

    /// How far a running primary has written. Nothing is flushed, so this is no position of a witness.
    pub fn readable_end(&self, known: Option<Lsn>) -> io::Result<Option<Lsn>> {
        let redo = ControlFile::read(self.dir)?.redo;
        let found = self.find_end(&mut WalPages::new(*self), redo, known)?;
        let is_whole = ControlFile::read(self.dir)?.redo == redo;
        Ok(if is_whole { found.map(|found| found.end) } else { None })
    }

    /// Stores the last segment of a crashed standby again, whose log is written up to `written`. A failed flush may have
    /// caused the crash, and PostgreSQL does not stream a segment again that it can read to its end.
    pub fn secure_last_segment(&self, written: Lsn) -> io::Result<()> {
        let mut pages = WalPages::new(*self);
        let Some(last) = pages.last_segment(ControlFile::read(self.dir)?.redo)? else {
            return Ok(());
        };
        let path = pages.path(last.0)?;
        let length = written.bytes_since(last);
        durable::flush(&durable::write_again(&path, length)?, &path, length)
    }

    /// The end of the log if it is within two segments after `replayed`, whatever the later files contain. A damaged
    /// record ends a log for PostgreSQL.
    pub fn end_near(&self, replayed: Lsn) -> io::Result<Option<LogExtent>> {
        let limit = Lsn(replayed.0.saturating_add(2 * self.control.wal_segment_size));
        self.read(|pages, redo| {
            if pages.last_segment(redo)?.is_none() {
                return Ok(None);
            }
            let start = pages.complete_record_before(replayed, redo)?;
            records::read_to_end(pages, start, limit)
        })
    }

    /// Whether the log ends at `end`, and with the checkpoint of a clean shutdown.
    pub fn ends_with_shutdown(&self, end: Lsn) -> io::Result<bool> {
        let (mut pages, redo) = (WalPages::new(*self), ControlFile::read(self.dir)?.redo);
        pages.last_segment(redo)?;
        let start = pages.complete_record_before(end, redo)?;
        Ok(records::shutdown_end(&mut pages, start)? == Some(end))
    }

    /// The OIDs of the tablespaces that the recovery of a stopped server will drop. Reads all of its WAL.
    pub fn dropped_tablespaces(&self) -> io::Result<Vec<u32>> {
        let (mut pages, redo) = (WalPages::new(*self), ControlFile::read(self.dir)?.redo);
        pages.last_segment(redo)?;
        let mut dropped = Vec::new();
        records::marks(&mut pages, redo, Lsn(u64::MAX), &mut |_, mark| {
            if let WalMark::DropTablespace(oid) = mark {
                dropped.push(oid);
            }
        })?;
        Ok(dropped)
    }

    fn find_end(
        &self,
        pages: &mut WalPages<'_>,
        redo: Lsn,
        known: Option<Lsn>,
    ) -> io::Result<Option<LogExtent>> {
        let near = known.map(|known| Lsn(known.0.saturating_sub(self.control.wal_segment_size)));
        let mut from = |first: Lsn| {
            let Some(last) = pages.last_segment(first)? else { return Ok(None) };
            let start = pages.complete_record_before(last.max(known.unwrap_or(last)), redo)?;
            records::read_to_end(pages, start, Lsn(u64::MAX))
        };
        // The last records may be so long that they begin before `near`.
        let found = near.filter(|near| *near > redo).map(&mut from).transpose()?.flatten();
        found.map_or_else(|| from(redo), |found| Ok(Some(found)))
    }

    /// A restart point removes older segments after it has changed the control file. The log would seem to end there,
    /// so it is read again then.
    fn read(
        &self,
        find: impl Fn(&mut WalPages<'_>, Lsn) -> io::Result<Option<LogExtent>>,
    ) -> io::Result<Option<LogExtent>> {
        loop {
            let before = ControlFile::read(self.dir)?;
            let mut pages = WalPages::new(*self);
            let found = find(&mut pages, before.redo)?;
            if ControlFile::read(self.dir)?.redo != before.redo {
                continue;
            }
            found.iter().try_for_each(|found| pages.flush(found.end))?;
            return Ok(found.filter(|found| found.end > before.checkpoint));
        }
    }
}
