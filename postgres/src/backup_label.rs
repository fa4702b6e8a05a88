//! `backup_label`, which a copy or a rewind leaves. Until the server has begun its replay, this file says where that
//! begins, and not the control file (`read_backup_label` in `xlogrecovery.c`).

use crate::datadir::DataDir;
use shared::lsn::Lsn;

/// The name of the file.
pub const FILE: &str = "backup_label";

/// The checkpoint at which the replay begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupLabel {
    /// The first record to replay.
    pub redo: Lsn,
    /// The record of the checkpoint.
    pub checkpoint: Lsn,
}

/// `None` without a valid file. Blocks on the disk.
pub fn read(dir: &DataDir) -> Option<BackupLabel> {
    parse(&std::fs::read_to_string(dir.join(FILE)).ok()?)
}

fn parse(text: &str) -> Option<BackupLabel> {
    let position = |key| {
        let value = text.lines().find_map(|line| line.strip_prefix(key))?;
        value.split(' ').next()?.parse().ok()
    };
    let (redo, checkpoint) =
        (position("START WAL LOCATION: ")?, position("CHECKPOINT LOCATION: ")?);
    Some(BackupLabel { redo, checkpoint })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_labels_are_ignored_or_have_a_position() {
        let label = parse("START WAL LOCATION: 0/1 (file 1)\nCHECKPOINT LOCATION: 0/2\n");
        assert_eq!(label, Some(BackupLabel { redo: Lsn(1), checkpoint: Lsn(2) }));
        damage::check_text(FILE, |text| parse(text).is_some());
    }
}
