//! One type per identifier, so that a node id cannot be passed as a ticket.

use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;
use std::str::FromStr;

/// The highest counters that are read from files and messages. No group reaches them: a higher one is damaged. They
/// leave room to count on, and they fit into the columns of the monitor's database.
const HIGHEST: u64 = 1 << 62;
const HIGHEST_TIMELINE: u32 = 1 << 30;

/// Reads a number that is only counted up, and rejects one that cannot be.
pub fn counter<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    at_most(HIGHEST, u64::deserialize(deserializer)?)
}

fn timeline_number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    at_most(HIGHEST_TIMELINE, u32::deserialize(deserializer)?)
}

fn at_most<T, E>(highest: T, read: T) -> Result<T, E>
where
    T: Copy + PartialOrd + fmt::Display,
    E: serde::de::Error,
{
    if read <= highest {
        Ok(read)
    } else {
        Err(E::custom(format!("{read} is too high to be counted")))
    }
}

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[cfg_attr(test, derive(schemars::JsonSchema))]
        #[serde(transparent)]
        pub struct $name(#[serde(deserialize_with = "counter")] pub u64);

        impl $name {
            /// The number that follows.
            #[must_use]
            pub fn next(self) -> Self {
                self.plus(1)
            }

            /// A later number, which can be read back.
            #[must_use]
            pub fn plus(self, count: u64) -> Self {
                Self(self.0.saturating_add(count).min(HIGHEST))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl FromStr for $name {
            type Err = std::num::ParseIntError;
            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.parse().map(Self)
            }
        }
    };
}

number!(
    /// A node's number within its formation; not reused after a drop.
    NodeId
);
number!(
    /// Orders elections and assignments (docs/internals/safety.md, rule 2): an election term. Stored durably before the
    /// monitor sends a message with it.
    Ticket
);
number!(
    /// Numbers the primaries of a group: each promotion has its own.
    Epoch
);
number!(
    /// Numbers the synchronous-replication specs of a group; never repeats (rule 1).
    Gen
);
number!(
    /// Numbers the turns of two sites that share an archive, over both sites.
    SiteTerm
);
number!(
    /// Counts the changes of a group's durable record.
    Revision
);

/// A group's number within its formation.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct GroupId(pub u32);

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A timeline number, as PostgreSQL counts them. Equal numbers alone do not mean the same history.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct TimelineId(#[serde(deserialize_with = "timeline_number")] pub u32);

impl fmt::Display for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// `Database system identifier` of `pg_controldata`. A string in JSON, since it does not fit into a double.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(with = "String"))]
pub struct SystemIdentifier(pub u64);

impl fmt::Display for SystemIdentifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Serialize for SystemIdentifier {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for SystemIdentifier {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map(Self).map_err(serde::de::Error::custom)
    }
}

/// Text that is not a valid name of a formation or node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "'{0}' is not a valid name: use 1 to 63 of the characters a-z, A-Z, 0-9, '.', '_' and '-', starting with a letter or digit"
)]
pub struct InvalidName(pub String);

fn check_name(text: &str) -> Result<String, InvalidName> {
    let fine = (1..=63).contains(&text.len())
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if fine { Ok(text.to_owned()) } else { Err(InvalidName(text.to_owned())) }
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[cfg_attr(test, derive(schemars::JsonSchema))]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(String);

        impl $name {
            /// The name as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = InvalidName;
            fn from_str(text: &str) -> Result<Self, InvalidName> {
                check_name(text).map(Self)
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidName;
            fn try_from(text: String) -> Result<Self, InvalidName> {
                check_name(&text).map(Self)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

name!(
    /// The name of a formation: a managed service with its groups.
    FormationId
);
name!(
    /// The name that the operator gave a node or a monitor; may change, the [`NodeId`] may not.
    NodeName
);

impl NodeId {
    /// The `application_name` under which a node's walreceiver connects, hence its name in
    /// `synchronous_standby_names`.
    pub fn application_name(self) -> String {
        format!("pgtandem_{self}")
    }

    /// The node whose `application_name` this is.
    pub fn from_application_name(text: &str) -> Option<Self> {
        let node: Self = text.strip_prefix("pgtandem_")?.parse().ok()?;
        // PostgreSQL compares names as text, so `pgtandem_07` is not node 7.
        (node.application_name() == text).then_some(node)
    }

    /// The slot that a node streams from. Its name has the ticket of the node's admission; without the slot
    /// PostgreSQL itself refuses to stream (rule 10).
    pub fn admission_slot(self, admission: Ticket) -> String {
        format!("pgtandem_{self}_{admission}")
    }

    /// The slot with which the other nodes retain WAL for this one.
    pub fn retention_slot(self) -> String {
        format!("pgtandem_{self}_keep")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn damaged_names_are_rejected_or_round_trip(
            text in damage::near(&["default", "node-1", "a.b_c", "1"]),
        ) {
            if let Ok(name) = text.parse::<NodeName>() {
                let json = serde_json::to_string(&name).unwrap();
                prop_assert_eq!(json, format!("\"{text}\""));
            }
        }

        #[test]
        fn damaged_counters_are_rejected_or_counted_on(
            text in damage::near(&["7", "4611686018427387904", "9223372036854775807"]),
        ) {
            if let Ok(read) = serde_json::from_str::<Epoch>(&text) {
                let next = serde_json::to_string(&read.next()).unwrap();
                prop_assert_eq!(serde_json::from_str(&next).ok(), Some(read.next()));
                prop_assert!(i64::try_from(read.0).is_ok(), "this is the type in the database");
            }
        }

        /// PostgreSQL compares names as text, so `pgtandem_07` is not the standby `pgtandem_7`.
        #[test]
        fn damaged_application_names_belong_to_no_node(
            text in damage::near(&["pgtandem_7", "pgtandem_18446744073709551615"]),
        ) {
            if let Some(node) = NodeId::from_application_name(&text) {
                prop_assert_eq!(node.application_name(), text);
            }
        }
    }

    #[test]
    fn a_standby_has_one_application_name() {
        assert_eq!(NodeId::from_application_name("pgtandem_7"), Some(NodeId(7)));
        for text in ["pgtandem_07", "pgtandem_+7", "pgtandem_", "7"] {
            assert_eq!(NodeId::from_application_name(text), None, "{text}");
        }
    }
}
