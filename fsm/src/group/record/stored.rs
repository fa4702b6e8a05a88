//! The formats of a record, in the monitor's tables and in its log, and their migration.
//!
//! Monitors of two releases share one log during an upgrade. So a format that the former release cannot read needs a new
//! schema version too.

use super::GroupRecord;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::Value;
use shared::stored::{FormatNumber, StoredFields};

pub type RecordFormat = FormatNumber<1>;

impl<'de> Deserialize<'de> for GroupRecord {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let fields = StoredFields::deserialize(deserializer)?;
        let present = RecordFormat::migrate(fields, [demand_by_count]);
        present.and_then(Self::deserialize).map_err(de::Error::custom)
    }
}

impl Serialize for GroupRecord {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

/// Format 0 may lack `demands_standby`. The release that wrote such a record demanded a standby from three nodes on.
fn demand_by_count(fields: &mut StoredFields) {
    let nodes = fields.get("nodes").and_then(Value::as_object).into_iter().flatten();
    let is_in_quorum = |node: &&Value| node.get("replication_quorum") == Some(&true.into());
    let in_quorum = nodes.map(|(_, node)| node).filter(is_in_quorum).count();
    let demands = fields.entry("demands_standby").or_insert(Value::Null);
    if demands.is_null() {
        *demands = (in_quorum > 2).into();
    }
}
