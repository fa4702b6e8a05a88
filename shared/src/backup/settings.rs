//! When a formation takes backups, and how many it keeps.

use super::BackupKind;
use crate::Timestamp;
use crate::settings::FormationKey;
use croner::Cron;
use serde::{Deserialize, Serialize};
use std::str::FromStr;

const LONGEST_SCHEDULE: usize = 200;
const MOST_KEPT: u32 = 9999;

/// The settings of a formation for its backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BackupSettings {
    /// The times of full backups.
    pub full: Option<BackupSchedule>,
    /// The times of incremental backups.
    pub incremental: Option<BackupSchedule>,
    /// How many full backups are kept; `None`: as pgBackRest is configured.
    pub retention: Option<u32>,
    /// The times of `backup verify`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify: Option<BackupSchedule>,
}

/// Times in the syntax of cron, in UTC.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct BackupSchedule(String);

/// A value that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBackupSetting {
    /// It is no schedule, or one without any time.
    #[error(
        "'{0}' is not a schedule; write it as for cron, such as '15 2 * * 0' or @daily, or none"
    )]
    Schedule(String),
    /// It is no number of backups.
    #[error("'{0}' is not a number of full backups from 1 to {MOST_KEPT}, or none")]
    Retention(String),
}

impl BackupSchedule {
    /// The first of its times after this one.
    pub fn next_after(&self, time: Timestamp) -> Option<Timestamp> {
        let second = Timestamp::from_timestamp(time.timestamp(), 0)?;
        self.0.parse::<Cron>().ok()?.find_next_occurrence(&second, false).ok()
    }
}

impl FromStr for BackupSchedule {
    type Err = InvalidBackupSetting;
    fn from_str(text: &str) -> Result<Self, InvalidBackupSetting> {
        let fields: Vec<_> = text.split_whitespace().collect();
        let schedule = Self(fields.join(" "));
        // Some programs put seconds first, and others a year last.
        let is_plain = matches!(fields.len(), 1 | 5) && text.len() <= LONGEST_SCHEDULE;
        if is_plain && schedule.next_after(Timestamp::default()).is_some() {
            return Ok(schedule);
        }
        Err(InvalidBackupSetting::Schedule(text.chars().take(LONGEST_SCHEDULE).collect()))
    }
}

impl BackupSettings {
    /// The keys of these settings.
    pub const KEYS: [FormationKey; 4] = [
        FormationKey::BackupFull,
        FormationKey::BackupIncremental,
        FormationKey::BackupRetention,
        FormationKey::BackupVerify,
    ];

    /// Whether none is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The schedules that are set, that of full backups first.
    pub fn schedules(&self) -> impl Iterator<Item = (BackupKind, &BackupSchedule)> {
        let all = [(BackupKind::Full, &self.full), (BackupKind::Incremental, &self.incremental)];
        all.into_iter().filter_map(|(kind, schedule)| Some((kind, schedule.as_ref()?)))
    }

    /// A value as text; `None` for the key of another setting.
    pub fn get(&self, key: FormationKey) -> Option<String> {
        let text = |schedule: &Option<BackupSchedule>| Some(schedule.as_ref()?.0.clone());
        let retention = self.retention.map(|count| count.to_string());
        let values = [text(&self.full), text(&self.incremental), retention, text(&self.verify)];
        let (_, value) = Self::KEYS.into_iter().zip(values).find(|(known, _)| *known == key)?;
        Some(value.unwrap_or_else(|| "none".to_owned()))
    }

    /// Sets one of [`Self::KEYS`].
    pub fn set(&mut self, key: FormationKey, text: &str) -> Result<(), InvalidBackupSetting> {
        let value = Some(text.trim()).filter(|text| !["none", "default"].contains(text));
        if key == FormationKey::BackupFull {
            self.full = value.map(str::parse).transpose()?;
        } else if key == FormationKey::BackupIncremental {
            self.incremental = value.map(str::parse).transpose()?;
        } else if key == FormationKey::BackupVerify {
            self.verify = value.map(str::parse).transpose()?;
        } else {
            let count = |text: &str| {
                let count = text.parse().ok().filter(|count| (1..=MOST_KEPT).contains(count));
                count.ok_or_else(|| InvalidBackupSetting::Retention(text.to_owned()))
            };
            self.retention = value.map(count).transpose()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_are_those_of_cron() {
        let saturday = "2026-01-31T12:00:00.5Z".parse().unwrap();
        let next = |text: &str| text.parse::<BackupSchedule>().ok()?.next_after(saturday);
        assert_eq!(next(" 15  2 * * sun"), "2026-02-01T02:15:00Z".parse().ok());
        assert_eq!(next("@hourly"), "2026-01-31T13:00:00Z".parse().ok());
        for wrong in ["", "daily", "0 0 30 2 *", "0 0 2 * * *", "61 * * * *", "*/0 * * * *"] {
            assert_eq!(next(wrong), None, "{wrong}");
        }
    }
}
