//! Missing or damaged data of a node, as its keeper has observed it.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Missing files, and pages that cannot be read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DataDamage {
    /// Tablespaces whose files are missing, one sentence each, without a recommendation.
    pub missing: Vec<String>,
    /// Checksum failures that PostgreSQL has counted, by database; databases without failures are omitted. Shared
    /// objects are under an empty name.
    pub checksum_failures: BTreeMap<String, u64>,
}

impl DataDamage {
    /// Whether there is no known damage.
    pub fn is_none(&self) -> bool {
        self.is_complete() && self.is_sound()
    }

    /// Whether no files are missing.
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// Whether no pages are known to be damaged.
    pub fn is_sound(&self) -> bool {
        self.checksum_failures.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use crate::report::NodeReport;

    #[test]
    fn an_older_keeper_reports_no_damage() {
        let report = serde_json::to_value(NodeReport::of_new_node("k")).unwrap();
        assert_eq!(report.get("damage"), None);
        let report: NodeReport = serde_json::from_value(report).unwrap();
        assert!(report.damage.is_none());
    }
}
