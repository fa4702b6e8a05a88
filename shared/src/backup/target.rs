//! Where the replay of a restored backup stops.

use crate::Timestamp;
use crate::lsn::Lsn;
use chrono::DateTime;
use serde::{Deserialize, Serialize};
use std::fmt;

/// `MAXFNAMELEN` in PostgreSQL's `xlog_internal.h`, without the final zero.
const LONGEST_NAME: usize = 63;

/// The state to which a backup is restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum RestoreTarget {
    /// The end of the archived WAL.
    #[default]
    Latest,
    /// All commits up to this time.
    Time(Timestamp),
    /// All records that begin before this position.
    Lsn(Lsn),
    /// A restore point of `pg_create_restore_point`.
    Name(String),
}

/// Text that names no target.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTarget {
    /// The hosts may be in different time zones, so none is assumed.
    #[error("write a time with its offset from UTC, such as '2026-01-31 12:00:00+00'")]
    Time,
    /// It is no position.
    #[error("write a position like 0/3000060")]
    Lsn,
    /// PostgreSQL has no such names.
    #[error("the name of a restore point has 1 to {LONGEST_NAME} bytes")]
    Name,
}

impl RestoreTarget {
    /// Reads a time as PostgreSQL, its log or `date -Iseconds` print it.
    pub fn time(text: &str) -> Result<Self, InvalidTarget> {
        let text = text.trim().replace("UTC", "Z").replace("GMT", "Z").replace('T', " ");
        let formats = ["%Y-%m-%d %H:%M:%S%.f %#z", "%Y-%m-%d %H:%M %#z"];
        let time = formats.iter().find_map(|format| DateTime::parse_from_str(&text, format).ok());
        time.map(|time| Self::Time(time.to_utc())).ok_or(InvalidTarget::Time)
    }

    /// Reads a position.
    pub fn lsn(text: &str) -> Result<Self, InvalidTarget> {
        text.trim().parse().map(Self::Lsn).map_err(|_| InvalidTarget::Lsn)
    }

    /// Reads the name of a restore point.
    pub fn name(text: &str) -> Result<Self, InvalidTarget> {
        if text.is_empty() || text.len() > LONGEST_NAME || text.contains(char::is_control) {
            return Err(InvalidTarget::Name);
        }
        Ok(Self::Name(text.to_owned()))
    }
}

impl fmt::Display for RestoreTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("the end of the archive"),
            Self::Time(time) => time.format("%Y-%m-%d %H:%M:%S%.f+00").fmt(f),
            Self::Lsn(lsn) => lsn.fmt(f),
            Self::Name(name) => write!(f, "the restore point '{name}'"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_its_zone() {
        let read = |text| RestoreTarget::time(text).map(|target| target.to_string());
        for text in [
            "2026-01-31 12:00:00+00",
            "2026-01-31T12:00:00Z",
            "2026-01-31 12:00:00.000 UTC",
            "2026-01-31 17:30+05:30",
            "2026-01-31 07:00:00 -0500",
        ] {
            assert_eq!(read(text).as_deref(), Ok("2026-01-31 12:00:00+00"), "{text}");
        }
        for text in ["2026-01-31 12:00:00", "yesterday", "2026-01-31 12:00:00 CET", ""] {
            assert_eq!(read(text), Err(InvalidTarget::Time), "{text}");
        }
    }
}
