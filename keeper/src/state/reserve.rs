//! Space in the state directory that is given up when its file system is full, so that an election can still end. All
//! functions block on the disk.

use postgres::owner::SystemUser;
use postgres::storage;
use std::io::Write as _;
use std::path::Path;
use std::{fs, io};

pub const FILE: &str = "reserve";
/// Many times the size of the state.
const SIZE: u64 = 256 << 10;

/// Fails if no file can be written and flushed without the reserve. Creates the reserve if there is ample space.
pub fn probe(dir: &Path, owner: &SystemUser) -> io::Result<()> {
    storage::probe_new_file(dir)?;
    let (space, path) = (storage::free_space_in(dir.to_owned())?, dir.join(FILE));
    if space.lacks_inodes || space.free < 2 * SIZE {
        return Err(io::ErrorKind::StorageFull.into());
    }
    if !fs::metadata(&path).is_ok_and(|file| file.len() == SIZE) {
        // Zeros take no space on a file system that compresses.
        fs::write(
            &path,
            (0..SIZE / 16).flat_map(|_| rand::random::<u128>().to_le_bytes()).collect::<Vec<_>>(),
        )?;
        owner.chown(&path).map_err(io::Error::other)?;
    }
    let mut file = fs::OpenOptions::new().write(true).open(&path)?;
    file.write_all(&[0])?;
    file.sync_data()
}

/// Returns whether there was a reserve.
pub(super) fn release(dir: &Path) -> bool {
    fs::remove_file(dir.join(FILE)).is_ok()
}
