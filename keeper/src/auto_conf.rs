//! Settings in `postgresql.auto.conf` that would override replication: from `ALTER SYSTEM`, a manual recovery, or the
//! server that was copied.

use postgres::datadir::DataDir;
use postgres::durable::{DurableError, WriteResult};
use postgres::owner::SystemUser;
use std::fs;

pub(crate) const FILE: &str = "postgresql.auto.conf";

/// Written by `pg_basebackup -R`, other tools and operators. Only pgtandem sets the upstream and the sync set.
const OF_REPLICATION: [&str; 4] =
    ["primary_conninfo", "primary_slot_name", "promote_trigger_file", "synchronous_standby_names"];
/// Written by backup tools, or by an operator for a manual recovery.
const OF_RECOVERY: [&str; 3] =
    ["restore_command", "recovery_end_command", "archive_cleanup_command"];

/// Removes settings from `postgresql.auto.conf`. A running server has to reload its configuration afterwards. Blocks
/// on the disk.
pub(crate) fn forget(
    dir: &DataDir,
    owner: &SystemUser,
    is_past: fn(&str) -> bool,
) -> Result<WriteResult, DurableError> {
    let path = dir.join(FILE);
    let Ok(present) = fs::read_to_string(&path) else { return Ok(WriteResult::Unchanged) };
    let kept = without(&present, is_past);
    if kept.lines().eq(present.lines()) {
        Ok(WriteResult::Unchanged)
    } else {
        dir.replace(&path, present.as_bytes(), kept.as_bytes(), owner)
    }
}

/// Whether a setting belongs to a manual recovery or to the upstream of a copied server.
pub(crate) fn is_of_recovery(name: &str) -> bool {
    OF_RECOVERY.contains(&name) || is_of_standby(name)
}

/// Whether a setting names the upstream or the sync set.
pub(crate) fn is_of_replication(name: &str) -> bool {
    OF_REPLICATION.contains(&name)
}

/// The same, or a recovery target. Backup tools leave these behind, and a standby would stop at an old target again.
pub(crate) fn is_of_standby(name: &str) -> bool {
    is_of_replication(name) || name.starts_with("recovery_target")
}

/// The same, and the source of WAL that would take the place of the seal's mark.
pub(crate) fn is_against_seal(name: &str) -> bool {
    is_of_standby(name) || name == "restore_command"
}

/// Handles lines as `ALTER SYSTEM` writes them: `name = 'value'`.
fn without(text: &str, is_past: fn(&str) -> bool) -> String {
    let is_kept = |line: &&str| {
        let name = line.split('=').next().unwrap_or_default().trim().to_ascii_lowercase();
        !is_past(&name)
    };
    text.lines().filter(is_kept).flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_left_by_tools_are_removed() {
        let text = "# Do not edit\nwork_mem = '8MB'\nrestore_command = 'x'\nrecovery_target_time='y'\nprimary_conninfo = 'host=z'\n";
        assert_eq!(without(text, is_of_recovery), "# Do not edit\nwork_mem = '8MB'\n");
        let kept = "# Do not edit\nwork_mem = '8MB'\nrestore_command = 'x'\n";
        assert_eq!(without(text, is_of_standby), kept);
    }
}
