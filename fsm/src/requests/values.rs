//! The parsers and checks of settings that need no running cluster. Commands, declarations and files share them.

use crate::group::join::check_zone;
use shared::api::{ApiError, ErrorReason};
use shared::ids::NodeName;
use shared::settings::{FormationKey, GroupSettings, NodeKey, NodePreferences, parse_duration};

/// Changes one setting of a formation; `default` resets it. Its relations to others are not checked.
pub fn set_setting(
    settings: &mut GroupSettings,
    key: FormationKey,
    value: &str,
) -> Result<(), ApiError> {
    if settings.text(key).is_some() {
        return settings.set_text(key, value).map_err(bad);
    }
    let value = Some(value).filter(|value| value.trim() != "default");
    if key == FormationKey::NumberSyncStandbys {
        let number = value.map(|value| parse(value, "a number from 0 upwards"));
        settings.number_sync_standbys = number.transpose()?;
    } else {
        settings.set_timer(key, value.map(parse_duration).transpose().map_err(bad)?);
    }
    Ok(())
}

/// Changes one plain setting of a node. Other keys change nothing.
pub fn set_preference(
    preferences: &mut NodePreferences,
    key: NodeKey,
    value: &str,
) -> Result<(), ApiError> {
    match key {
        NodeKey::CandidatePriority => {
            let priority = value.trim().parse().ok().filter(|priority| *priority <= 100);
            preferences.candidate_priority =
                priority.ok_or_else(|| bad(format!("'{value}' is not a number from 0 to 100")))?;
        }
        NodeKey::ReplicationQuorum => {
            preferences.replication_quorum = parse(value, "true or false")?;
        }
        NodeKey::ReplayDelay => preferences.replay_delay_ms = Some(parse_delay(value)?),
        NodeKey::WarmCache => preferences.keeps_own_cache = !parse::<bool>(value, "true or false")?,
        NodeKey::Zone => {
            check_zone(value)?;
            preferences.zone = (!value.is_empty()).then(|| value.to_owned());
        }
        NodeKey::ReplicateFrom | NodeKey::Name | NodeKey::Host | NodeKey::Port => {}
    }
    Ok(())
}

/// What a setting returns to once it is no longer declared; `None` if it cannot be declared.
pub fn default_of(key: NodeKey) -> Option<&'static str> {
    match key {
        NodeKey::CandidatePriority => Some("50"),
        NodeKey::ReplicationQuorum | NodeKey::WarmCache => Some("true"),
        NodeKey::ReplicateFrom => Some("none"),
        NodeKey::ReplayDelay => Some("0"),
        NodeKey::Zone => Some(""),
        NodeKey::Name | NodeKey::Host | NodeKey::Port => None,
    }
}

pub(super) fn check_delay(name: &NodeName, preferences: &NodePreferences) -> Result<(), ApiError> {
    if preferences.replay_delay_ms <= Some(0) || preferences.is_spare() {
        return Ok(());
    }
    let message = format!(
        "a failover cannot wait for a delayed standby: {name} needs either replay-delay 0, or candidate-priority 0 and replication-quorum false"
    );
    Err(ApiError::about(ErrorReason::BadValue, message, &[name]))
}

/// The number that the operator has set, or 0.
pub(super) fn wanted_standbys(settings: &GroupSettings) -> usize {
    usize::try_from(settings.number_sync_standbys.unwrap_or(0)).unwrap_or(usize::MAX)
}

pub(super) fn check_standbys(number: usize, standbys: usize) -> Result<(), ApiError> {
    if number <= standbys {
        return Ok(());
    }
    let message = format!(
        "number-sync-standbys {number} needs as many standbys with replication-quorum that are not in maintenance and do not replicate from another standby, and there are {standbys}"
    );
    Err(ApiError::about(ErrorReason::TooFewStandbys, message, &[]))
}

/// A name that the certificates of the nodes would lose.
pub(super) fn lost_name<'a>(
    before: &'a GroupSettings,
    after: &GroupSettings,
) -> Option<&'a String> {
    before.shared_names().find(|former| after.shared_names().all(|name| name != *former))
}

pub(super) fn bad(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(ErrorReason::BadValue, why.to_string())
}

pub(super) fn parse<T: std::str::FromStr>(value: &str, wanted: &str) -> Result<T, ApiError> {
    value
        .trim()
        .parse()
        .map_err(|_| ApiError::new(ErrorReason::BadValue, format!("'{value}' is not {wanted}")))
}

/// PostgreSQL's parameter is an `int` of milliseconds.
fn parse_delay(value: &str) -> Result<u64, ApiError> {
    if ["0", "none", "off", "default"].contains(&value.trim()) {
        return Ok(0);
    }
    parse_duration(value).ok().filter(|ms| i32::try_from(*ms).is_ok()).ok_or_else(|| {
        let message = format!("'{value}' is not 0 or a time of at most 24d, such as 30min");
        ApiError::new(ErrorReason::BadValue, message)
    })
}
