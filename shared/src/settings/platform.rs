//! The settings for platforms that replace machines, and place them in zones.

use super::{FormationKey, parse_duration};
use crate::host::is_certifiable;
use crate::line::check_label;
use serde::{Deserialize, Serialize};

/// A certificate is sent with each handshake.
const MOST_NAMES: usize = 20;

/// The shortest `forget-after`. It has no effect before a node is dead.
const SHORTEST_MS: u64 = 1000;

/// By default no member is forgotten, and zones have no effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PlatformSettings {
    /// How long a member may be dead before it is dropped, in milliseconds.
    pub forget_after_ms: Option<u64>,
    /// How many nodes the platform runs.
    pub node_count: Option<usize>,
    /// How many nodes must have joined before an empty cluster is created. A missing one may have the data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_nodes: Option<usize>,
    /// Commits wait for standbys outside the primary's zone.
    pub cross_zone_sync: bool,
    /// The zone that elections prefer.
    pub primary_zone: Option<String>,
    /// Further names for the certificates of the nodes.
    pub certificate_names: Vec<String>,
}

impl PlatformSettings {
    /// Whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The value of one of these settings.
    pub(super) fn get(&self, key: FormationKey) -> Option<String> {
        let names = Some(self.certificate_names.join(",")).filter(|names| !names.is_empty());
        let values = [
            (FormationKey::ForgetAfter, self.forget_after_ms.map(in_largest_unit), "never"),
            (FormationKey::NodeCount, self.node_count.map(|count| count.to_string()), "none"),
            (FormationKey::FirstNodes, self.first_nodes.map(|count| count.to_string()), "1"),
            (FormationKey::CrossZoneSync, Some(self.cross_zone_sync.to_string()), "false"),
            (FormationKey::PrimaryZone, self.primary_zone.clone(), "none"),
            (FormationKey::CertificateNames, names, "none"),
        ];
        let (_, value, unset) = values.into_iter().find(|(known, ..)| *known == key)?;
        Some(value.unwrap_or_else(|| unset.to_owned()))
    }

    /// Sets one of these settings; `None` resets it.
    pub(super) fn set(&mut self, key: FormationKey, text: Option<&str>) -> Result<(), String> {
        if key == FormationKey::ForgetAfter {
            let time = text.filter(|text| *text != "never");
            self.forget_after_ms = time.map(parse_absence).transpose()?;
        } else if key == FormationKey::NodeCount {
            self.node_count = text.map(parse_count).transpose()?;
        } else if key == FormationKey::FirstNodes {
            self.first_nodes = text.map(parse_count).transpose()?.filter(|count| *count > 1);
        } else if key == FormationKey::CrossZoneSync {
            let text = text.unwrap_or("false");
            self.cross_zone_sync =
                text.parse().map_err(|_| format!("'{text}' is not true or false"))?;
        } else if key == FormationKey::PrimaryZone {
            text.map_or(Ok(()), |zone| check_label("a zone", zone))?;
            self.primary_zone = text.filter(|zone| !zone.is_empty()).map(ToOwned::to_owned);
        } else if key == FormationKey::CertificateNames {
            self.certificate_names = parse_names(text.unwrap_or_default())?;
        }
        Ok(())
    }
}

/// The time as [`parse_duration`] reads it.
fn in_largest_unit(ms: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1000, "s")];
    let (size, unit) = units.into_iter().find(|it| ms.is_multiple_of(it.0)).unwrap_or((1, "ms"));
    format!("{}{unit}", ms / size)
}

fn parse_absence(text: &str) -> Result<u64, String> {
    let ms = parse_duration(text).map_err(|error| format!("{error}, or never"))?;
    if ms < SHORTEST_MS {
        return Err(format!("forget-after must be at least 1s, or never, and is {text}"));
    }
    Ok(ms)
}

fn parse_count(text: &str) -> Result<usize, String> {
    let count = text.parse().ok().filter(|count| *count > 0);
    count.ok_or_else(|| format!("'{text}' is not a number from 1 upwards, or none"))
}

fn parse_names(text: &str) -> Result<Vec<String>, String> {
    let names = text.split(',').map(|name| name.trim().trim_end_matches('.'));
    let names: Vec<_> = names.filter(|name| !name.is_empty()).map(ToOwned::to_owned).collect();
    if let Some(name) = names.iter().find(|name| !is_certifiable(name)) {
        return Err(format!("'{}' is neither a host name nor an address", name.escape_debug()));
    }
    if names.len() > MOST_NAMES {
        return Err(format!("certificate-names takes at most {MOST_NAMES} names"));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use crate::settings::{FormationKey, GroupSettings};

    #[test]
    fn each_value_is_shown_as_it_is_set_and_can_be_reset() {
        for (key, good, bad) in [
            (FormationKey::ForgetAfter, "90min", "0s"),
            (FormationKey::NodeCount, "3", "0"),
            (FormationKey::FirstNodes, "3", "0"),
            (FormationKey::MaxDataLoss, "16MB", "0"),
            (FormationKey::KeeperReceiver, "false", "none"),
            (FormationKey::HoldCommits, "false", "off"),
            (FormationKey::CrossZoneSync, "true", "a"),
            (FormationKey::PrimaryZone, "eu-west-1a", "a\nb"),
            (FormationKey::CertificateNames, "db-rw,10.0.0.1", "db:5432"),
        ] {
            let mut settings = GroupSettings::default();
            let unset = settings.text(key).unwrap();
            assert!(settings.set_text(key, bad).is_err(), "{key}");
            for reset in ["default", &unset] {
                settings.set_text(key, good).unwrap();
                assert!(settings.is_set(key));
                assert_eq!(settings.text(key).unwrap(), good);
                settings.set_text(key, reset).unwrap();
                assert_eq!(settings, GroupSettings::default());
            }
        }
    }
}
