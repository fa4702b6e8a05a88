//! What a promotion or a start needs of the host, tried as the server's user. A running standby uses none of it for long
//! times, and ends with `FATAL` if one is missing.

use crate::limits::SQL_LIMIT;
use postgres::instance::ServerInstance;
use shared::report::{FailedCondition, ReadyCondition};

/// Most are empty on a standby, so cleaners remove them. The keeper creates none, since one may have had files.
const DIRECTORIES: [&str; 15] = [
    ".",
    "global",
    "pg_commit_ts",
    "pg_dynshmem",
    "pg_logical/mappings",
    "pg_logical/snapshots",
    "pg_notify",
    "pg_replslot",
    "pg_serial",
    "pg_snapshots",
    "pg_subtrans",
    "pg_tblspc",
    "pg_twophase",
    "pg_wal",
    "pg_xact",
];

/// Gets the data directory, a program or an empty word, and the directories. Prints what cannot be used.
const TRIAL: &str = r#"cd "$1" || exit
case $2 in
  '') ;;
  */*) [ -x "$2" ] || echo "$2" ;;
  *) command -v "$2" >/dev/null || echo "$2" ;;
esac
shift 2
for dir; do [ -d "$dir" ] && [ -w "$dir" ] || echo "$dir"; done"#;

pub(super) async fn check_promotion(
    instance: &ServerInstance,
    recovery_end_command: &str,
) -> Option<FailedCondition> {
    let program = program_of(recovery_end_command);
    let data_dir = instance.data_dir.path();
    let mut trial = instance.owner.command("/bin/sh");
    trial.args(["-c", TRIAL, "sh"]).arg(data_dir).arg(program).args(DIRECTORIES).kill_on_drop(true);
    // The health checks find a disk that hangs.
    let output = match tokio::time::timeout(SQL_LIMIT, trial.output()).await.ok()? {
        Ok(output) => String::from_utf8_lossy(&output.stdout).into_owned(),
        Err(error) => {
            return Some(ReadyCondition::Promotion.fails(format!(
                "its keeper cannot run a program: {error}; raise the limits of its unit, or restart it"
            )));
        }
    };
    let (programs, directories): (Vec<_>, Vec<_>) = output.lines().partition(|it| *it == program);
    let text = if let Some(program) = programs.first() {
        format!(
            "recovery_end_command runs {program}, which is missing, so PostgreSQL would end at its promotion: install that, or remove the setting"
        )
    } else if directories.is_empty() {
        return None;
    } else {
        format!(
            "PostgreSQL lacks these directories in {}, or cannot write to them: {}; give them to its user, create those that were empty, or replace the data with `pgtandem reinit`",
            data_dir.display(),
            directories.join(", ")
        )
    };
    Some(ReadyCondition::Promotion.fails(text))
}

/// The first word of a command, unless the shell would interpret it.
fn program_of(command: &str) -> &str {
    let word = command.split_whitespace().next().unwrap_or_default();
    let is_plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    if is_plain { word } else { "" }
}
