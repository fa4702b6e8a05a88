//! The pages of a log, from the files that PostgreSQL's recovery would read (`XLogFileReadAnyTLI` in
//! `xlogrecovery.c`). Their header, `XLogPageHeaderData` in `xlog_internal.h`, is the same in all supported versions.

use super::WalFiles;
use crate::{durable, segment};
use shared::history::ServerHistory;
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// A log may have more segments than a process may have open files.
const MOST_OPEN: usize = 64;
/// `SizeOfXLogShortPHD`, and `SizeOfXLogLongPHD` for the first page of a segment.
const SHORT_HEADER: u64 = 24;
const LONG_HEADER: u64 = 40;
/// The offset of `xlp_xlog_blcksz`.
const PAGE_SIZE_AT: u64 = 36;
/// `XLP_FIRST_IS_CONTRECORD`.
const CONTINUES: u16 = 1;
/// `XLP_FIRST_IS_OVERWRITE_CONTRECORD`.
const OVERWRITES: u16 = 8;
/// `MAXALIGN`.
pub(super) const ALIGNMENT: u64 = 8;

/// A page whose header has its own address. A recycled segment has the addresses of its former life.
#[derive(Debug)]
pub(super) struct WalPage {
    pub(super) start: u64,
    bytes: Vec<u8>,
    header: u64,
    /// On which it was begun.
    timeline: TimelineId,
    /// How much is left of a record that began on an earlier page.
    pub(super) continued: Option<u32>,
    /// The record that began on an earlier page was given up after a crash.
    pub(super) overwrites: bool,
}

impl WalPage {
    fn parse(start: u64, bytes: Vec<u8>, header: u64) -> Option<Self> {
        let flags = u16::from_ne_bytes(field(&bytes, 2)?);
        let timeline = TimelineId(u32::from_ne_bytes(field(&bytes, 4)?));
        let address = u64::from_ne_bytes(field(&bytes, 8)?);
        let left = u32::from_ne_bytes(field(&bytes, 16)?);
        let continued = (flags & CONTINUES != 0).then_some(left);
        let overwrites = flags & OVERWRITES != 0;
        (address == start).then_some(Self { start, bytes, header, timeline, continued, overwrites })
    }

    /// The first position after the header.
    pub(super) fn first(&self) -> u64 {
        self.start + self.header
    }

    /// At or after its end if an earlier record fills it.
    fn first_record(&self) -> u64 {
        self.first() + u64::from(self.continued.unwrap_or(0)).next_multiple_of(ALIGNMENT)
    }

    pub(super) fn end(&self) -> u64 {
        self.start + length(&self.bytes)
    }

    /// The rest of the page.
    pub(super) fn from(&self, at: u64) -> &[u8] {
        let offset = at.checked_sub(self.start).and_then(|offset| usize::try_from(offset).ok());
        offset.and_then(|offset| self.bytes.get(offset..)).unwrap_or_default()
    }
}

pub(super) fn length(bytes: &[u8]) -> u64 {
    u64::try_from(bytes.len()).unwrap_or(u64::MAX)
}

/// A number in the byte order of this machine.
pub(super) fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

#[derive(Debug)]
pub(super) struct WalPages<'a> {
    dir: PathBuf,
    history: &'a ServerHistory,
    segment_size: u64,
    page_size: u64,
    /// The timeline of each segment, by its start.
    timelines: BTreeMap<u64, TimelineId>,
    /// The segments whose records were read.
    open: BTreeMap<u64, File>,
}

impl<'a> WalPages<'a> {
    pub(super) fn new(files: WalFiles<'a>) -> Self {
        let WalFiles { dir, control, history } = files;
        Self {
            dir: dir.wal_dir(),
            history,
            segment_size: control.wal_segment_size,
            page_size: control.wal_block_size,
            timelines: BTreeMap::new(),
            open: BTreeMap::new(),
        }
    }

    /// One segment in any directory, and the next one for the end of its last record.
    pub(super) fn of_segment(
        dir: &Path,
        history: &'a ServerHistory,
        start: u64,
        segment_size: u64,
    ) -> io::Result<Self> {
        let timeline_of = |start: u64| history.timeline_at(Lsn(start + segment_size));
        let file =
            File::open(dir.join(segment::name(timeline_of(start), Lsn(start), segment_size)))?;
        let mut bytes = [0; 4];
        file.read_exact_at(&mut bytes, PAGE_SIZE_AT)?;
        let page_size = u64::from(u32::from_ne_bytes(bytes));
        if !page_size.is_power_of_two() || !(LONG_HEADER..segment_size).contains(&page_size) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let timelines = [start, start + segment_size].map(|it| (it, timeline_of(it))).into();
        Ok(Self {
            dir: dir.to_owned(),
            history,
            segment_size,
            page_size,
            timelines,
            open: [(start, file)].into(),
        })
    }

    /// The first record that begins on this page or a later one.
    pub(super) fn record_from(&mut self, mut start: u64) -> io::Result<Option<Lsn>> {
        while let Some(page) = self.page(start)? {
            if page.first_record() < page.end() {
                return Ok(Some(Lsn(page.first_record())));
            }
            start = page.end();
        }
        Ok(None)
    }

    pub(super) fn segment_size(&self) -> u64 {
        self.segment_size
    }

    /// Finds the segments that follow each other from `first` on, and returns the start of the last one. No other
    /// segment is read afterwards.
    pub(super) fn last_segment(&mut self, first: Lsn) -> io::Result<Option<Lsn>> {
        self.timelines.clear();
        self.open.clear();
        let mut start = first.0 - first.0 % self.segment_size();
        while let Some((timeline, file)) = self.newest_file(start)? {
            // A new timeline recycles the later segments of its parent (`RemoveNonParentXlogFiles`). One that keeps its
            // number has the right addresses.
            let reached = self.timelines.last_key_value().map(|(_, timeline)| *timeline);
            if self.read(&file, start)?.is_none_or(|page| Some(page.timeline) < reached) {
                break;
            }
            self.timelines.insert(start, timeline);
            start += self.segment_size();
        }
        Ok(self.timelines.last_key_value().map(|(start, _)| Lsn(*start)))
    }

    /// The first segment of a timeline begins with a copy of its parent's. Later files of the parent do not count.
    fn newest_file(&self, start: u64) -> io::Result<Option<(TimelineId, File)>> {
        let history = self.history;
        let oldest = self.timelines.last_key_value().map(|(_, timeline)| *timeline);
        let newest = history.timeline_at(Lsn(start + self.segment_size()));
        let all = history.ancestors.iter().map(|it| it.timeline).chain([history.timeline]);
        for timeline in all.rev().filter(|it| *it <= newest && Some(*it) >= oldest) {
            if let Some(file) = self.file(timeline, start)? {
                return Ok(Some((timeline, file)));
            }
        }
        Ok(None)
    }

    fn file(&self, timeline: TimelineId, start: u64) -> io::Result<Option<File>> {
        let name = segment::name(timeline, Lsn(start), self.segment_size());
        match File::open(self.dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some),
        }
    }

    fn read(&self, file: &File, start: u64) -> io::Result<Option<WalPage>> {
        let size = usize::try_from(self.page_size).map_err(io::Error::other)?;
        let (mut bytes, offset) = (vec![0; size], start % self.segment_size());
        match file.read_exact_at(&mut bytes, offset) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        Ok(WalPage::parse(start, bytes, if offset == 0 { LONG_HEADER } else { SHORT_HEADER }))
    }

    /// The page that contains a position, if it was written.
    pub(super) fn page(&mut self, at: u64) -> io::Result<Option<WalPage>> {
        let segment = at - at % self.segment_size();
        if !self.open.contains_key(&segment)
            && let Some(timeline) = self.timelines.get(&segment)
            && let Some(file) = self.file(*timeline, segment)?
        {
            if self.open.len() >= MOST_OPEN
                && let Some((start, oldest)) = self.open.pop_first()
            {
                self.flush_segment(start, &oldest, Lsn(segment))?;
            }
            self.open.insert(segment, file);
        }
        let Some(file) = self.open.get(&segment) else { return Ok(None) };
        self.read(file, at - at % self.page_size)
    }

    /// A record is complete if another one begins after it.
    pub(super) fn complete_record_before(&mut self, written: Lsn, redo: Lsn) -> io::Result<Lsn> {
        let later = self.record_before(written, redo)?;
        self.record_before(later, redo)
    }

    /// The start of a record before `written`, up to which the log is known to be written. Later bytes may be remains
    /// of a recycled segment, which only their link to the record before them shows.
    fn record_before(&mut self, written: Lsn, redo: Lsn) -> io::Result<Lsn> {
        let size = self.page_size;
        let mut start = written.0.saturating_sub(1) / size * size;
        while start > redo.0 {
            if let Some(page) = self.page(start)? {
                let record = page.first_record();
                // No record follows a switch that ends on this page.
                let is_padding = field(page.from(record), 0) == Some([0; 4]);
                if record < page.end().min(written.0) && !is_padding {
                    return Ok(Lsn(record));
                }
            }
            start -= size;
        }
        Ok(redo)
    }

    /// A process that was killed may have written records without flushing them.
    pub(super) fn flush(&self, end: Lsn) -> io::Result<()> {
        self.open.iter().try_for_each(|(start, file)| self.flush_segment(*start, file, end))
    }

    fn flush_segment(&self, start: u64, file: &File, end: Lsn) -> io::Result<()> {
        durable::flush(file, &self.path(start)?, end.bytes_since(Lsn(start)))
    }

    /// The file of a segment that was found.
    pub(super) fn path(&self, start: u64) -> io::Result<PathBuf> {
        let timeline = self.timelines.get(&start).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.dir.join(segment::name(*timeline, Lsn(start), self.segment_size)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recycled_segment_of_the_parent_does_not_continue_the_log() {
        const SIZE: u64 = 1 << 24;
        let dir = tempfile::tempdir().unwrap();
        for (number, begun_on) in [(7, 1_u32), (8, 3), (9, 1)] {
            let mut page = [0; 8192];
            page[4..8].copy_from_slice(&begun_on.to_ne_bytes());
            page[8..16].copy_from_slice(&(number * SIZE).to_ne_bytes());
            page[36..40].copy_from_slice(&8192_u32.to_ne_bytes());
            std::fs::write(
                dir.path().join(segment::name(TimelineId(3), Lsn(number * SIZE), SIZE)),
                page,
            )
            .unwrap();
        }
        let history = ServerHistory::parse(TimelineId(3), "1 0/701E6B0").unwrap();
        let mut pages = WalPages::of_segment(dir.path(), &history, 7 * SIZE, SIZE).unwrap();
        assert_eq!(pages.last_segment(Lsn(7 * SIZE)).unwrap(), Some(Lsn(8 * SIZE)));
    }
}
