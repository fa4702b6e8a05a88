//! The formats of `applied.json`, and their migration.

use super::AppliedRecord;
use crate::setup::plan::facts::HostStage;
use serde::{Deserialize, Serialize};
use shared::api::{ClusterDeclaration, DeclaredNode};
use shared::stored::{FormatNumber, StoredFields, take_flag};
use std::collections::{BTreeMap, BTreeSet};

pub(super) type AppliedFormat = FormatNumber<1>;

/// What 0.4.0 has applied. Its hosts and values stay until the monitors have a declaration.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EarlierRecord {
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    hosts: BTreeSet<String>,
    /// A key is `setting KEY`, `parameter NAME` or `node NODE.KEY`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    values: BTreeMap<String, String>,
}

pub(super) fn open(text: &str) -> Result<AppliedRecord, serde_json::Error> {
    serde_json::from_value(AppliedFormat::migrate(serde_json::from_str(text)?, [one_stage])?)
}

/// Format 0, as 0.4.0 wrote it, has three flags in place of `stage`.
fn one_stage(fields: &mut StoredFields) {
    let stage = match ["is_undone", "is_tidied", "has_had_data"].map(|name| take_flag(fields, name))
    {
        [true, _, _] => HostStage::Undone,
        [false, true, true] => HostStage::Member,
        [false, true, false] => HostStage::Empty,
        [false, false, true] => HostStage::Adopting,
        [false, false, false] => return,
    };
    fields.insert("stage".to_owned(), serde_json::json!(stage));
}

impl EarlierRecord {
    /// What was applied. All that 0.4.0 has not recorded is taken from `wanted`.
    pub fn declaration(&self, wanted: &ClusterDeclaration) -> Option<ClusterDeclaration> {
        if self.hosts.is_empty() {
            return None;
        }
        let mut former = ClusterDeclaration {
            host_options: wanted.host_options.clone(),
            ..ClusterDeclaration::default()
        };
        for (number, host) in self.hosts.iter().enumerate() {
            let named = wanted.nodes.iter().find(|(_, node)| node.host == *host);
            let mut name = named.map(|(name, _)| name.clone());
            let is_removed = name.is_none() && !wanted.monitors.contains(host);
            if is_removed {
                name = format!("former-{number}").parse().ok();
            }
            if is_removed || wanted.monitors.contains(host) {
                former.monitors.insert(host.clone());
            }
            former.nodes.extend(name.map(|name| {
                (name, DeclaredNode { host: host.clone(), ..DeclaredNode::default() })
            }));
        }
        for (key, value) in &self.values {
            add_value(&mut former, wanted, key, value.clone());
        }
        Some(former)
    }
}

fn add_value(
    former: &mut ClusterDeclaration,
    wanted: &ClusterDeclaration,
    key: &str,
    value: String,
) -> Option<()> {
    match key.split_once(' ')? {
        ("parameter", name) => drop(former.parameters.insert(name.to_owned(), Some(value))),
        ("setting", name) => {
            let key = name.parse().ok()?;
            let all = if wanted.defaults.contains_key(&key) {
                &mut former.defaults
            } else {
                &mut former.settings
            };
            all.insert(key, value);
        }
        (_, place) => {
            let (node, key) = place.rsplit_once('.')?;
            former.nodes.get_mut(&node.parse().ok()?)?.settings.insert(key.parse().ok()?, value);
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::cluster_file::ClusterFile;

    #[test]
    fn the_record_of_the_release_declares_what_its_file_does() {
        let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../tests/released/54a57cda/setup");
        let wanted = ClusterFile::read(&dir.join("cluster.toml")).unwrap().declaration().unwrap();
        let mut text = std::fs::read_to_string(dir.join("applied.json")).unwrap();
        for _ in 0..2 {
            let record = open(&text).unwrap();
            assert_eq!(record.stage, HostStage::Member);
            assert_eq!(record.earlier.declaration(&wanted).as_ref(), Some(&wanted));
            text = serde_json::to_string(&record).unwrap();
        }
    }
}
