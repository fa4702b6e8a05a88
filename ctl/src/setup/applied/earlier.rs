//! The fields that 0.4.0 has written.

use super::AppliedRecord;
use crate::setup::plan::facts::HostStage;
use serde::{Deserialize, Serialize};
use shared::api::{ClusterDeclaration, DeclaredNode};
use std::collections::{BTreeMap, BTreeSet};

/// Its hosts and values stay until the monitors have a declaration.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EarlierRecord {
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    hosts: BTreeSet<String>,
    /// A key is `setting KEY`, `parameter NAME` or `node NODE.KEY`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    values: BTreeMap<String, String>,
    #[serde(skip_serializing)]
    has_had_data: bool,
    #[serde(skip_serializing)]
    is_tidied: bool,
    #[serde(skip_serializing)]
    is_undone: bool,
}

impl AppliedRecord {
    pub(super) fn with_stage(self) -> Self {
        let stage = match self.earlier {
            EarlierRecord { is_undone: true, .. } => HostStage::Undone,
            EarlierRecord { is_tidied: true, has_had_data: true, .. } => HostStage::Member,
            EarlierRecord { is_tidied: true, .. } => HostStage::Empty,
            EarlierRecord { has_had_data: true, .. } => HostStage::Adopting,
            EarlierRecord { .. } => self.stage,
        };
        Self { stage, ..self }
    }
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
            let record = serde_json::from_str::<AppliedRecord>(&text).unwrap().with_stage();
            assert_eq!(record.stage, HostStage::Member);
            assert_eq!(record.earlier.declaration(&wanted).as_ref(), Some(&wanted));
            text = serde_json::to_string(&record).unwrap();
        }
    }
}
