//! The declarations that were applied. A file has no version, so an older copy is recognised by its content: it is at least
//! as similar to an earlier declaration as to the present one, whatever else was edited in it.

use serde::{Deserialize, Serialize};
use shared::api::ClusterDeclaration;
use shared::ids::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// How many changes are remembered. A copy that is still older also resembles the oldest of them most.
const MOST_CHANGES: usize = 32;

/// The values of a declaration by their descriptions; `None`: it lacks one.
type DeclaredEntries = BTreeMap<String, Option<String>>;

/// What the monitors remember of declarations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct DeclarationRecord {
    /// The newest one.
    pub present: ClusterDeclaration,
    /// For each change, the entries as they were before it; newest first.
    replaced: Vec<DeclaredEntries>,
    /// The members that were declared, and are no longer.
    pub former_nodes: BTreeSet<NodeId>,
    /// The same for the hosts of monitors.
    pub former_monitors: BTreeSet<String>,
    /// The host that may restart or remove a monitor now.
    pub monitor_turn: Option<String>,
}

impl DeclarationRecord {
    pub(crate) fn first(present: ClusterDeclaration) -> Self {
        Self { present, ..Self::default() }
    }

    /// The changes that `wanted` takes back if it derives from an earlier declaration; otherwise none.
    pub(crate) fn taken_back_by(&self, wanted: &ClusterDeclaration) -> Vec<String> {
        let wanted = entries(wanted);
        let mut earlier = entries(&self.present);
        let from_present = differing(&earlier, &wanted);
        let mut taken_back = BTreeSet::new();
        for change in &self.replaced {
            earlier.extend(change.clone());
            let from_earlier = differing(&earlier, &wanted);
            if from_earlier.len() <= from_present.len() {
                taken_back
                    .extend(from_present.keys().filter(|key| !from_earlier.contains_key(*key)));
            }
        }
        taken_back.into_iter().cloned().collect()
    }

    pub(crate) fn replace(&mut self, wanted: &ClusterDeclaration) {
        let change = differing(&entries(&self.present), &entries(wanted));
        if !change.is_empty() {
            self.replaced.insert(0, change);
            self.replaced.truncate(MOST_CHANGES);
        }
        self.former_monitors = &(&self.former_monitors | &self.present.monitors) - &wanted.monitors;
        // A host that was removed may never return its turn.
        self.monitor_turn.take_if(|host| !wanted.monitors.contains(host));
        self.present.clone_from(wanted);
    }
}

/// The entries of `one` that `other` has differently.
fn differing(one: &DeclaredEntries, other: &DeclaredEntries) -> DeclaredEntries {
    let value = |entries: &DeclaredEntries, key: &String| entries.get(key).cloned().flatten();
    let keys = one.keys().chain(other.keys()).filter(|key| value(one, key) != value(other, key));
    keys.map(|key| (key.clone(), value(one, key))).collect()
}

fn entries(declaration: &ClusterDeclaration) -> DeclaredEntries {
    let mut all = DeclaredEntries::new();
    let mut add = |key: String, value: Option<&str>| all.insert(key, value.map(str::to_owned));
    for (key, value) in declaration.defaults.iter().chain(&declaration.settings) {
        add(key.to_string(), Some(value));
    }
    for (name, value) in &declaration.parameters {
        add(name.clone(), value.as_deref());
    }
    for (node, declared) in &declaration.nodes {
        add(format!("the node {node}"), Some(&declared.host));
        for (key, value) in &declared.settings {
            add(format!("{key} of {node}"), Some(value));
        }
        for (name, value) in &declared.parameters {
            add(format!("{name} of {node}"), value.as_deref());
        }
    }
    for host in &declaration.monitors {
        add(format!("the monitor on {host}"), Some(""));
    }
    // The order of the rules counts too.
    let mut previous = "";
    for rule in &declaration.access_rules {
        add(format!("the rule '{rule}'"), Some(previous));
        previous = rule;
    }
    for (key, hash) in &declaration.host_options {
        add(format!("the option {key}"), Some(hash));
    }
    all
}
