//! Backups that the keeper takes unasked do not shorten the span that the operator's retention gives.

/// A full backup in a repository.
#[derive(Clone, Copy, Debug)]
pub struct FullBackup {
    /// Changes with each upgrade and each rollback, after which the keeper takes a full backup.
    pub cluster: u32,
    /// It has lost files, so the keeper has taken another one.
    pub is_damaged: bool,
}

/// How many of the newest backups must stay, so that `wanted` of them count. The list begins with the oldest.
pub fn to_keep(backups: &[FullBackup], wanted: u32) -> u32 {
    let (mut counted, mut further) = (0, 0);
    for pair in backups.windows(2).rev() {
        let [before, backup] = pair else { continue };
        if counted == wanted {
            break;
        } else if backup.is_damaged || backup.cluster != before.cluster {
            further += 1;
        } else {
            counted += 1;
        }
    }
    wanted.saturating_add(further)
}
