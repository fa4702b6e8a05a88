//! Which of the operator's PostgreSQL settings a node writes into its managed configuration file now.
//!
//! Most values are written at once. Five settings must be at least as high on a standby as on its primary. For these,
//! a primary gets a higher value only after its standbys have it, and a standby gets a lower value only after its
//! primary has it and its own log allows it. So every node can be started at any time, whichever node is the primary.

use crate::pgsettings::NO_LIMIT;
use shared::pgsettings::{NodeSettings, REQUIRED, SettingValues};
use std::collections::BTreeMap;

/// The values of one of these five settings on the local node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalValue {
    /// The value that the running server uses.
    pub running: Option<u64>,
    /// The value in its control file: on a standby the minimum for replaying the log, on a primary the value it last
    /// ran with.
    pub control: Option<u64>,
    /// The value that the server would use without the managed file.
    pub beneath: Option<u64>,
    /// The value in the managed file.
    pub file: Option<u64>,
}

/// The role of a node, as far as the five settings depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicationSide {
    /// Its goal is to be the primary.
    Primary,
    /// It has any other goal.
    Standby,
}

/// The operator's settings for the managed file.
pub fn values(
    assigned: &NodeSettings,
    side: ReplicationSide,
    local: &BTreeMap<&str, LocalValue>,
) -> SettingValues {
    let mut values = assigned.values.clone();
    for name in REQUIRED {
        let local = local.get(name).copied().unwrap_or_default();
        let wanted = values.remove(name).and_then(|value| value.parse().ok());
        let limit = assigned.limits.get(name);
        if limit.is_none() && local.file.is_none() {
            // This setting was never configured.
            continue;
        }
        if let Some(value) = required(side, wanted, limit.copied().flatten(), local) {
            values.insert(name.to_owned(), value.to_string());
        }
    }
    values
}

/// The value of one of the five settings for the managed file; `None` if the file should not contain it.
fn required(
    side: ReplicationSide,
    wanted: Option<u64>,
    limit: Option<u64>,
    local: LocalValue,
) -> Option<u64> {
    let LocalValue { running, control, beneath, file } = local;
    // If the setting was removed, the value changes step by step to the one without the managed file, as for any
    // other change.
    let target = wanted.or(beneath).or(file);
    let value = match side {
        ReplicationSide::Primary => {
            let present = running.or(control).or(file);
            match (target, present) {
                (Some(target), Some(present)) if target > present => {
                    target.min(present.max(limit.unwrap_or(0)))
                }
                (Some(target), Some(_)) => target,
                (Some(target), None) => target.min(limit.unwrap_or(target)),
                (None, present) => present?,
            }
        }
        ReplicationSide::Standby => {
            // A primary that has just ended still gets the limit of its standbys.
            let primary = limit.filter(|limit| *limit != NO_LIMIT).or(running.max(file));
            [target, primary, control].into_iter().flatten().max()?
        }
    };
    let released = wanted.is_none() && Some(value) == beneath;
    (!released).then_some(value)
}

/// The values that a standby has only because its log needs them, as `name=value`. As a primary it would give them up.
pub fn raised_for_log(assigned: &NodeSettings, local: &BTreeMap<&str, LocalValue>) -> Vec<String> {
    let raised = |(name, local): (&&str, &LocalValue)| {
        let wanted = assigned.values.get(*name).and_then(|it| it.parse().ok()).or(local.beneath)?;
        let needed = local.file.min(local.control).filter(|it| *it > wanted)?;
        Some(format!("{name}={needed}"))
    };
    local.iter().filter_map(raised).collect()
}

/// Detects a standby whose value is lower than the log of its primary requires. It does not replay WAL until it is
/// restarted. This happens, for example, if a node that was already restarted with a higher value is elected. A value
/// that pgtandem manages has to be in the file first; any other is raised for that start. Returns the setting and both
/// values.
pub fn cannot_replay(
    assigned: &NodeSettings,
    local: &BTreeMap<&str, LocalValue>,
) -> Option<(&'static str, u64, u64)> {
    REQUIRED.into_iter().find_map(|name| {
        let LocalValue { running, control, file, beneath } = local.get(name).copied()?;
        let (running, control) = (running?, control?);
        let is_ready = !assigned.limits.contains_key(name) || file.or(beneath)? >= control;
        (running < control && is_ready).then_some((name, running, control))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(running: u64, control: u64, file: Option<u64>) -> LocalValue {
        LocalValue { running: Some(running), control: Some(control), beneath: Some(100), file }
    }

    #[test]
    fn only_configured_settings_are_written() {
        for side in [ReplicationSide::Primary, ReplicationSide::Standby] {
            let local = [("max_connections", local(100, 300, None))].into();
            assert!(values(&NodeSettings::default(), side, &local).is_empty());
        }
        // Configured once, and removed before this node received it.
        let given =
            |control| required(ReplicationSide::Standby, None, None, local(100, control, None));
        assert_eq!((given(100), given(300)), (None, Some(300)));
    }

    #[test]
    fn a_primary_is_raised_as_far_as_its_standbys_are() {
        let primary = local(100, 100, Some(100));
        let given = |limit| required(ReplicationSide::Primary, Some(300), limit, primary);
        assert_eq!([given(None), given(Some(50))], [Some(100); 2]);
        assert_eq!([given(Some(200)), given(Some(400))], [Some(200), Some(300)]);
        assert_eq!(required(ReplicationSide::Primary, Some(80), None, primary), Some(80));
    }

    #[test]
    fn a_standby_is_lowered_after_its_primary_and_its_log() {
        let given = |limit, control| {
            required(ReplicationSide::Standby, Some(100), limit, local(300, control, Some(300)))
        };
        assert_eq!(given(None, 100), Some(300));
        assert_eq!(given(Some(300), 100), Some(300));
        assert_eq!(given(Some(NO_LIMIT), 100), Some(300));
        assert_eq!(given(Some(100), 300), Some(300));
        assert_eq!(given(Some(100), 100), Some(100));
        let raised = required(ReplicationSide::Standby, Some(300), None, local(100, 100, None));
        assert_eq!(raised, Some(300));
    }

    #[test]
    fn a_removed_setting_changes_in_the_same_steps() {
        let standby =
            |limit| required(ReplicationSide::Standby, None, limit, local(300, 100, Some(300)));
        assert_eq!([standby(None), standby(Some(300))], [Some(300); 2]);
        assert_eq!(standby(Some(100)), None);
        let primary = |running| {
            required(
                ReplicationSide::Primary,
                None,
                Some(50),
                local(running, running, Some(running)),
            )
        };
        assert_eq!((primary(300), primary(50)), (None, Some(50)));
        let unknown = LocalValue { beneath: None, ..local(300, 300, Some(300)) };
        assert_eq!(required(ReplicationSide::Primary, None, Some(50), unknown), Some(300));
    }

    #[test]
    fn a_standby_that_is_stuck_is_noticed_once_a_restart_would_help() {
        let limits = [("max_connections".to_owned(), Some(300))].into();
        let assigned = NodeSettings { limits, ..NodeSettings::default() };
        let of = |local| cannot_replay(&assigned, &[("max_connections", local)].into());
        assert_eq!(of(local(100, 300, Some(300))), Some(("max_connections", 100, 300)));
        assert_eq!(of(local(100, 300, Some(100))), None);
        assert_eq!(of(local(300, 300, Some(300))), None);
        assert_eq!(cannot_replay(&NodeSettings::default(), &[].into()), None);
    }
}
