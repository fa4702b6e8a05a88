//! Follows the records of a log by their lengths, links and checksums, like `XLogDecodeNextRecord` in `xlogreader.c`.
//! Their header, `XLogRecord` in `xlogrecord.h`, is the same in all supported versions. `marks` decodes a few kinds further.

use super::LogExtent;
use super::marks::{MarkDecoder, WalMark, decoder};
use super::pages::{ALIGNMENT, WalPage, WalPages, field, length};
use shared::lsn::Lsn;
use std::io;
use std::ops::RangeInclusive;

/// `SizeOfXLogRecord`, and the offsets of `xl_prev`, `xl_info`, `xl_rmid` and `xl_crc`.
const HEADER: usize = 24;
const PREVIOUS: usize = 8;
const INFO: usize = 16;
const MANAGER: usize = 17;
const CHECKSUM: usize = 20;
/// `RM_XLOG_ID` and `XLOG_SWITCH`: the rest of the segment belongs to this record.
const SWITCH: (u8, u8) = (0, 0x40);
/// `RM_XLOG_ID` and `XLOG_CHECKPOINT_SHUTDOWN`.
const SHUTDOWN: (u8, u8) = (0, 0x00);
/// The `xl_info` and `xl_rmid` of a restore point, and its `xl_tot_len` without and with the optional blocks.
const RESTORE_POINT: [u8; 2] = [0x70, 0];
const RESTORE_POINT_LENGTHS: RangeInclusive<u32> = 98..=106;

/// Reads from the record at `start` to the end of the log. `None` if there is no record, or the log reaches `limit`.
pub(super) fn read_to_end(
    pages: &mut WalPages<'_>,
    start: Lsn,
    limit: Lsn,
) -> io::Result<Option<LogExtent>> {
    RecordReader::new(pages).read_to_end(start, limit)
}

/// The end of the log from the record at `start` on, if its last record is a shutdown checkpoint.
pub(super) fn shutdown_end(pages: &mut WalPages<'_>, start: Lsn) -> io::Result<Option<Lsn>> {
    let mut reader = RecordReader::new(pages);
    let extent = reader.read_to_end(start, Lsn(u64::MAX))?;
    Ok(if reader.is_shut_down { extent.map(|it| it.written) } else { None })
}

/// The marks of the records from `start` on that begin before `limit`, each with the start of its record.
pub(super) fn marks(
    pages: &mut WalPages<'_>,
    start: Lsn,
    limit: Lsn,
    each: &mut dyn FnMut(Lsn, WalMark),
) -> io::Result<()> {
    RecordReader { each: Some(each), ..RecordReader::new(pages) }
        .read_to_end(start, limit)
        .map(drop)
}

/// Whether anything looks like the header of a restore point, from `start` up to the page at `last`. Several times
/// faster than following the records.
pub(super) fn has_restore_header(
    pages: &mut WalPages<'_>,
    mut start: u64,
    last: u64,
) -> io::Result<bool> {
    // A header has its length two aligned words before its kind.
    let mut lengths = (0, 0);
    while start <= last
        && let Some(page) = pages.page(start)?
    {
        for &[a, b, c, d, ..] in page.from(page.first()).as_chunks::<8>().0 {
            if [a, b] == RESTORE_POINT && RESTORE_POINT_LENGTHS.contains(&lengths.0) {
                return Ok(true);
            }
            lengths = (lengths.1, u32::from_ne_bytes([a, b, c, d]));
        }
        start = page.end();
    }
    Ok(false)
}

enum NextRecord {
    EndsAt(u64),
    /// The log continues on this page.
    GivenUp {
        page: u64,
    },
    /// The pages that it fills end here.
    Invalid {
        written: u64,
    },
}

struct RecordReader<'a, 'b> {
    pages: &'a mut WalPages<'b>,
    page: Option<WalPage>,
    /// The start of the last valid record.
    previous: Option<u64>,
    /// That record is a shutdown checkpoint.
    is_shut_down: bool,
    each: Option<&'a mut dyn FnMut(Lsn, WalMark)>,
}

impl<'a, 'b> RecordReader<'a, 'b> {
    fn new(pages: &'a mut WalPages<'b>) -> Self {
        Self { pages, page: None, previous: None, is_shut_down: false, each: None }
    }

    fn read_to_end(&mut self, start: Lsn, limit: Lsn) -> io::Result<Option<LogExtent>> {
        let (mut at, mut end) = (start.0, None);
        while at < limit.0 {
            match self.read(at)? {
                NextRecord::EndsAt(next) => (at, end) = (next, Some(Lsn(next))),
                NextRecord::GivenUp { page } => at = page,
                NextRecord::Invalid { written } => {
                    return Ok(end.map(|end| LogExtent { end, written: end.max(Lsn(written)) }));
                }
            }
        }
        Ok(None)
    }

    fn page(&mut self, at: u64) -> io::Result<Option<&WalPage>> {
        if self.page.as_ref().is_none_or(|page| !(page.start..page.end()).contains(&at)) {
            self.page = self.pages.page(at)?;
        }
        Ok(self.page.as_ref())
    }

    fn read(&mut self, after: u64) -> io::Result<NextRecord> {
        let nothing = NextRecord::Invalid { written: after };
        let Some(page) = self.page(after)? else { return Ok(nothing) };
        if after <= page.first() && page.continued.is_some() {
            return Ok(nothing);
        }
        let start = after.max(page.first());
        let length = field(page.from(start), 0).map_or(0, u32::from_ne_bytes);
        let mut record = PartialRecord::new(length);
        if record.left < HEADER {
            return Ok(nothing);
        }
        let mut at = start + record.take(page.from(start));
        while record.left > 0 {
            match self.page(at)? {
                Some(page) if page.overwrites => return Ok(NextRecord::GivenUp { page: at }),
                Some(page) if page.continued == u32::try_from(record.left).ok() => {
                    at = page.first() + record.take(page.from(page.first()));
                }
                Some(_) | None => return Ok(NextRecord::Invalid { written: at }),
            }
        }
        if !record.is_valid(self.previous) {
            return Ok(nothing);
        }
        (self.previous, self.is_shut_down) = (Some(start), record.is(SHUTDOWN));
        if let Some(each) = &mut self.each
            && let Some(mark) = record.decoder().and_then(|decode| decode(&record.data))
        {
            each(Lsn(start), mark);
        }
        let unit = if record.is(SWITCH) { self.pages.segment_size() } else { ALIGNMENT };
        Ok(NextRecord::EndsAt(at.next_multiple_of(unit)))
    }
}

/// A record of which some pages have been read. A record can have a gigabyte, so only its header is kept.
struct PartialRecord {
    header: Vec<u8>,
    /// Empty unless it may be a mark.
    data: Vec<u8>,
    /// Of the bytes after the header.
    checksum: u32,
    left: usize,
}

impl PartialRecord {
    fn new(length: u32) -> Self {
        Self {
            header: Vec::with_capacity(HEADER),
            data: Vec::new(),
            checksum: 0,
            left: usize::try_from(length).unwrap_or_default(),
        }
    }

    /// Takes its part of these bytes, and returns the length of that part.
    fn take(&mut self, bytes: &[u8]) -> u64 {
        let (own, _) = bytes.split_at(self.left.min(bytes.len()));
        let (header, data) = own.split_at((HEADER - self.header.len()).min(own.len()));
        self.header.extend_from_slice(header);
        if self.decoder().is_some() {
            self.data.extend_from_slice(data);
        }
        self.checksum = crc32c::crc32c_append(self.checksum, data);
        self.left -= own.len();
        length(own)
    }

    fn is_valid(&self, previous: Option<u64>) -> bool {
        let link = field(&self.header, PREVIOUS).map(u64::from_ne_bytes);
        let covered = self.header.get(..CHECKSUM).unwrap_or_default();
        let checksum = crc32c::crc32c_append(self.checksum, covered);
        (previous.is_none() || link == previous)
            && field(&self.header, CHECKSUM).map(u32::from_ne_bytes) == Some(checksum)
    }

    fn decoder(&self) -> Option<MarkDecoder> {
        decoder(*self.header.get(MANAGER)?, *self.header.get(INFO)?)
    }

    fn is(&self, wanted: (u8, u8)) -> bool {
        let kind = self.header.get(MANAGER).zip(self.header.get(INFO));
        kind.is_some_and(|(manager, info)| (*manager, info & 0xF0) == wanted)
    }
}
