//! The few kinds of WAL records whose contents matter here. Their layout, described in `xlogrecord.h`, is the same in
//! all supported versions.

use super::pages::field;
use shared::Timestamp;

/// PostgreSQL counts microseconds from the year 2000.
const EPOCH_MICROS: i64 = 946_684_800_000_000;
/// `GLOBALTABLESPACE_OID`. Of the tables there, only `pg_database` is changed in place.
const GLOBAL: u32 = 1664;

/// What a record does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalMark {
    /// A transaction commits at this time.
    Commit(Timestamp),
    /// `pg_create_restore_point`, with its time and name.
    RestorePoint(Timestamp, String),
    /// A row of `pg_database` changes outside any transaction, as at the start of `DROP DATABASE`. With its `ctid`.
    DatabaseRow(u32, u16),
    /// The directory of the tablespace with this OID is removed.
    DropTablespace(u32),
}

/// Reads what follows the header of a record.
pub(super) type MarkDecoder = fn(&[u8]) -> Option<WalMark>;

/// By `xl_rmid` and `xl_info`.
pub(super) fn decoder(manager: u8, info: u8) -> Option<MarkDecoder> {
    match (manager, info & 0xF0) {
        // `XLOG_RESTORE_POINT`
        (0, 0x70) => Some(restore_point),
        // `XLOG_XACT_COMMIT` and `XLOG_XACT_COMMIT_PREPARED`, with or without `XLOG_XACT_HAS_INFO`
        (1, 0x00 | 0x30 | 0x80 | 0xB0) => Some(|data| time(main_data(data)?).map(WalMark::Commit)),
        // `XLOG_TBLSPC_DROP`
        (5, 0x10) => {
            Some(|data| Some(WalMark::DropTablespace(u32::from_ne_bytes(*data.last_chunk()?))))
        }
        // `XLOG_HEAP_INPLACE`
        (10, 0x70) => Some(database_row),
        _ => None,
    }
}

fn restore_point(data: &[u8]) -> Option<WalMark> {
    let main = main_data(data)?;
    let name = main.get(8..)?.split(|byte| *byte == 0).next()?;
    Some(WalMark::RestorePoint(time(main)?, String::from_utf8_lossy(name).into_owned()))
}

fn database_row(data: &[u8]) -> Option<WalMark> {
    // `BKPBLOCK_HAS_IMAGE`; then `BKPIMAGE_HAS_HOLE` together with any compression.
    let (flags, image) = (*data.get(1)?, *data.get(8)?);
    let relation = if flags & 0x10 == 0 {
        4
    } else if image & 0x01 != 0 && image & 0x1C != 0 {
        11
    } else {
        9
    };
    let number = |at| field(data, relation + at).map(u32::from_ne_bytes);
    let row = u16::from_ne_bytes(field(main_data(data.get(relation + 16..)?)?, 0)?);
    (number(0)? == GLOBAL).then_some(WalMark::DatabaseRow(number(12)?, row))
}

/// The main data end a record. `data` begins after the headers of its blocks.
fn main_data(data: &[u8]) -> Option<&[u8]> {
    let length = match *data.first()? {
        // `XLR_BLOCK_ID_DATA_SHORT`, `_DATA_LONG`, `_ORIGIN` and `_TOPLEVEL_XID`
        255 => usize::from(*data.get(1)?),
        254 => usize::try_from(u32::from_ne_bytes(field(data, 1)?)).ok()?,
        253 => return main_data(data.get(3..)?),
        252 => return main_data(data.get(5..)?),
        _ => return None,
    };
    data.get(data.len().checked_sub(length)?..)
}

fn time(data: &[u8]) -> Option<Timestamp> {
    Timestamp::from_timestamp_micros(i64::from_ne_bytes(field(data, 0)?).checked_add(EPOCH_MICROS)?)
}
