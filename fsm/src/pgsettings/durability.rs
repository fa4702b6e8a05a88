//! Values with which PostgreSQL breaks the guarantees of pgtandem: acknowledged commits can be lost, or damage stays
//! undetected until every node has it.
//!
//! A value must be recognized in any spelling, since it may come from a file, a catalogue or an operator.
//! `wal_sync_method` is not included: on Linux each of its values flushes to disk.

use super::value::{bool_of, unquoted};
use shared::goal::{Assignment, NodeGoal};
use shared::ids::TimelineId;

/// A setting, its unsafe values with the effect of each, and the alternative to setting it for the whole cluster.
struct UnsafeSetting {
    name: &'static str,
    values: &'static [(&'static str, &'static str)],
    instead: &'static str,
}

const HAZARDS: &[UnsafeSetting] = &[
    UnsafeSetting {
        name: "synchronous_commit",
        values: &[
            ("off", "commits are acknowledged before they are on any disk"),
            ("local", "commits do not wait for standbys, and a failover can lose them"),
            ("remote_write", "commits do not wait for the disks of standbys"),
        ],
        instead: "set it for the session or the role that can lose commits: `ALTER ROLE name SET synchronous_commit = ...`",
    },
    UnsafeSetting {
        name: "fsync",
        values: &[("off", "a power failure loses acknowledged commits and damages data")],
        instead: "",
    },
    UnsafeSetting {
        name: "full_page_writes",
        values: &[("off", "a power failure damages pages that no crash recovery repairs")],
        instead: "",
    },
    UnsafeSetting {
        name: "data_sync_retry",
        values: &[("on", "after a failed fsync PostgreSQL continues without the lost data")],
        instead: "leave it off: PostgreSQL then recovers from its WAL",
    },
    UnsafeSetting {
        name: "zero_damaged_pages",
        values: &[("on", "PostgreSQL replaces damaged pages with empty ones")],
        instead: "set it in the session that repairs the table",
    },
    UnsafeSetting {
        name: "ignore_checksum_failure",
        values: &[("on", "PostgreSQL uses damaged pages as if they were intact")],
        instead: "set it in the session that repairs the table",
    },
    UnsafeSetting {
        name: "ignore_invalid_pages",
        values: &[("on", "recovery skips changes of pages that are missing")],
        instead: "keep it off, and make a new copy of the damaged node: `pgtandem reinit`",
    },
];

/// The settings that have unsafe values.
pub fn names() -> impl Iterator<Item = &'static str> {
    HAZARDS.iter().map(|hazard| hazard.name)
}

/// The effect of an unsafe value, as a clause; `None` if the value is safe.
pub fn harm(name: &str, value: &str) -> Option<&'static str> {
    find(name, value).map(|(_, harm)| harm)
}

/// Whether a value has no effect on a standby until it is promoted.
pub fn counts_on_primary_only(name: &str) -> bool {
    ["synchronous_commit", "full_page_writes"].contains(&name)
}

/// Whether this node has to give each subscription a safe `synchronous_commit`. That includes a time without a standby,
/// so that the value is in force when one returns.
pub fn protects_subscriptions(assignment: &Assignment) -> bool {
    matches!(assignment.goal, NodeGoal::Primary { .. })
        && assignment.members.len() > 1
        && !is_asynchronous(assignment)
}

/// Whether a promotion from this timeline gives up commits. A publisher does not send their rows again, so each
/// subscription would continue behind a gap. Under `max-data-loss`, the operator has chosen that for each failover.
pub fn ends_subscriptions(assignment: &Assignment, from: TimelineId) -> bool {
    let Some(parent) = assignment.lineage.epoch_of(from) else { return false };
    assignment.lineage.0.iter().any(|entry| {
        entry.epoch == parent && entry.is_cut_short
            || entry.epoch > parent && entry.accepts_loss && !is_asynchronous(assignment)
    })
}

/// Whether the formation has `max-data-loss`.
pub fn is_asynchronous(assignment: &Assignment) -> bool {
    assignment.backup.as_ref().is_some_and(|it| it.settings.max_data_loss.is_some())
}

/// Why an unsafe value is refused for a whole cluster, and what to do instead.
pub(super) fn refusal(name: &str, value: &str) -> Option<String> {
    let (hazard, harm) = find(name, value)?;
    Some(format!("'{value}' is refused: {harm}; {}", hazard.instead))
}

fn find(name: &str, value: &str) -> Option<(&'static UnsafeSetting, &'static str)> {
    let hazard = HAZARDS.iter().find(|hazard| hazard.name.eq_ignore_ascii_case(name))?;
    let value = unquoted(value);
    let value = match bool_of(value) {
        Some(true) => "on",
        Some(false) => "off",
        None => value,
    };
    let found = hazard.values.iter().find(|(known, _)| known.eq_ignore_ascii_case(value))?;
    Some((hazard, found.1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pgsettings::managed::why_refused;

    #[test]
    fn a_value_is_recognized_in_any_spelling() {
        for value in ["off", "OFF", " Off ", "0", "false", "f", "no", "'off'", "of"] {
            assert!(harm("fsync", value).is_some(), "{value}");
            assert!(harm("Synchronous_Commit", value).is_some(), "{value}");
            assert_eq!(harm("zero_damaged_pages", value), None, "{value}");
        }
        for value in [" Local", "'remote_write'"] {
            assert!(harm("synchronous_commit", value).is_some(), "{value}");
        }
        for value in ["on", "1", "remote_apply", "", "o", "'"] {
            assert_eq!(harm("synchronous_commit", value), None, "{value}");
        }
        assert_eq!(harm("work_mem", "off"), None);
    }

    #[test]
    fn each_unsafe_value_has_an_alternative() {
        for hazard in HAZARDS {
            assert_eq!(hazard.instead.is_empty(), why_refused(hazard.name).is_some());
        }
    }
}
