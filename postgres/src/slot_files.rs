//! The replication slots of a server that may be down, from `pg_replslot`.

use crate::datadir::DataDir;
use shared::lsn::Lsn;
use std::{fs, io};

/// `SLOT_MAGIC`, and the place of `restart_lsn` in `ReplicationSlotOnDisk` (slot.c).
const MAGIC: u32 = 0x0105_1CA1;
const RESTART_LSN: usize = 96;

/// The oldest WAL that a slot retains. The files may be behind a running server. Blocks on the disk.
pub fn oldest_retained(dir: &DataDir) -> io::Result<Option<Lsn>> {
    let mut positions = Vec::new();
    for slot in fs::read_dir(dir.join("pg_replslot"))? {
        let path = slot?.path();
        // PostgreSQL removes a half-made `NAME.tmp` at its start.
        if path.extension().is_none() {
            let state = fs::read(path.join("state"))?;
            positions.push(restart_lsn(&state).ok_or(io::ErrorKind::InvalidData)?);
        }
    }
    Ok(positions.into_iter().filter(|lsn| *lsn != Lsn(0)).min())
}

fn restart_lsn(state: &[u8]) -> Option<Lsn> {
    let lsn = Lsn(u64::from_ne_bytes(*state.get(RESTART_LSN..)?.first_chunk()?));
    state.starts_with(&MAGIC.to_ne_bytes()).then_some(lsn)
}
