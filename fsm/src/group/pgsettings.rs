//! The operator's PostgreSQL settings: which values each node is assigned, and whether it has applied them. All of it
//! is derived from the record and from reports. Limits may be outdated when they arrive, since they come from
//! reports: a node checks its own log before it starts with them.
//!
//! Which settings can be changed is in `crate::pgsettings`, and how a node applies them in `crate::node::pgsettings`.

use super::record::{GroupRecord, NodeRecord};
use super::snapshot::GroupSnapshot;
use crate::pgsettings::NO_LIMIT;
use crate::pgsettings::durability::harm;
use shared::ids::NodeId;
use shared::pgsettings::{
    NodeConfig, NodeSettings, PostgresConfig, REQUIRED, RequiredValue, SettingsReport, is_required,
};
use shared::report::ReadyCondition;

impl GroupRecord {
    /// Removes the settings of a node that has left.
    pub(crate) fn forget_settings_of(&mut self, id: NodeId) {
        if let Some(values) = self.postgres.nodes.remove(&id) {
            let names = values.into_keys().filter(|name| is_required(name));
            self.postgres.released.extend(names);
        }
    }
}

impl GroupSnapshot<'_> {
    /// The settings that a node is assigned.
    pub fn settings_of(&self, id: NodeId) -> NodeSettings {
        let settings = &self.record.postgres;
        let is_primary = self.record.primary == Some(id);
        let limit = |name: &str| if is_primary { self.ceiling(id, name) } else { self.floor(name) };
        // The log of another cluster may need higher values than the restored configuration has.
        let limited = match self.record.standby_cluster() {
            Some(_) => REQUIRED.into_iter().collect(),
            None => settings.in_play(),
        };
        let limits = limited.into_iter().map(|name| (name.to_owned(), limit(name)));
        NodeSettings {
            revision: settings.revision,
            values: settings.of(id),
            limits: limits.collect(),
            hba: settings.hba.clone(),
        }
    }

    /// The largest value that every standby of the primary has, both now and after a restart.
    fn ceiling(&self, primary: NodeId, name: &str) -> Option<u64> {
        let mut least = NO_LIMIT;
        for (id, _) in self.followers_of(primary) {
            let RequiredValue { running, next } = self.required(id, name)?;
            least = least.min(running).min(next?);
        }
        Some(least)
    }

    /// The larger of the primary's current value and its value after a restart.
    fn floor(&self, name: &str) -> Option<u64> {
        let RequiredValue { running, next } = self.required(self.record.primary?, name)?;
        Some(running.max(next?))
    }

    /// The standbys that need a value before the primary can have it.
    fn followers_of(&self, primary: NodeId) -> impl Iterator<Item = (NodeId, &NodeRecord)> {
        let others = self.record.nodes.iter().filter(move |(id, _)| **id != primary);
        others.filter(|(_, node)| node.is_in_service()).map(|(id, node)| (*id, node))
    }

    fn required(&self, id: NodeId, name: &str) -> Option<RequiredValue> {
        self.report(id)?.settings.required.get(name).copied()
    }

    /// Whether all nodes have applied the settings.
    pub fn postgres_config(&self) -> PostgresConfig {
        let record = self.record;
        let nodes = record.nodes.iter().map(|(id, node)| self.node_config(*id, node));
        PostgresConfig {
            formation: record.formation.clone(),
            revision: record.postgres.revision,
            values: record.postgres.formation.clone(),
            hba: record.postgres.hba.clone(),
            nodes: nodes.collect(),
        }
    }

    fn node_config(&self, id: NodeId, node: &NodeRecord) -> NodeConfig {
        let report = self.report(id);
        let running = report.is_some_and(|report| report.postgres.running);
        let reported = report.map_or_default(|report| report.settings.clone());
        let refused = self.newest_refused(&reported).map(str::to_owned);
        NodeConfig {
            name: node.name.clone(),
            values: self.record.postgres.nodes.get(&id).cloned().unwrap_or_default(),
            reachable: running && !self.is_dead(id) && !node.maintenance,
            applied: reported.revision >= self.record.postgres.revision,
            in_force: reported.in_force,
            pending_restart: reported.pending_restart,
            refused,
            waits: self.waiting_settings(id).into_iter().chain(self.file_errors(id)).collect(),
        }
    }

    /// Why PostgreSQL rejected the newest values, if these were rejected.
    fn newest_refused<'r>(&self, reported: &'r SettingsReport) -> Option<&'r str> {
        let refused = reported.refused.as_ref()?;
        (refused.revision >= self.record.postgres.revision).then_some(refused.why.as_str())
    }

    /// What has to happen before a node gets the configured values, one sentence each.
    fn waiting_settings(&self, id: NodeId) -> Vec<String> {
        let values = self.record.postgres.of(id);
        let wait = |name: &str| {
            let wanted: u64 = values.get(name)?.parse().ok()?;
            let own = self.required(id, name)?;
            if self.record.primary == Some(id) {
                let lacking = self.nodes_below(id, name, wanted);
                if wanted <= own.running || lacking.is_empty() {
                    return None;
                }
                return Some(format!(
                    "{name} stays at {} until it is at least {wanted} on {}: restart there first",
                    own.running,
                    lacking.join(", ")
                ));
            }
            let primary = self.record.name_of(self.record.primary?);
            let least = self.floor(name)?;
            (wanted < least).then(|| {
                format!(
                    "{name} stays at {least} until it is at most {wanted} on {primary}: restart there first"
                )
            })
        };
        self.record.postgres.in_play().into_iter().filter_map(wait).collect()
    }

    /// Errors in the operator's own files, with which PostgreSQL may not load ours.
    fn file_errors(&self, id: NodeId) -> impl Iterator<Item = String> {
        let of_files = [ReadyCondition::Reload.as_str(), ReadyCondition::Start.as_str()];
        let failed = self.failed_conditions(id).into_iter();
        failed.filter(move |it| of_files.contains(&it.condition.as_str())).map(|it| it.text)
    }

    /// The standbys that do not have a value yet.
    fn nodes_below(&self, primary: NodeId, name: &str, wanted: u64) -> Vec<String> {
        let is_below = |id: NodeId| {
            let has = self.required(id, name).and_then(|own| Some(own.running.min(own.next?)));
            has.is_none_or(|has| has < wanted)
        };
        let below = self.followers_of(primary).filter(|(id, _)| is_below(*id));
        below.map(|(_, node)| node.name.to_string()).collect()
    }

    /// The value of `synchronous_commit` with which the primary acknowledges commits before a standby has them on
    /// disk, and its effect: the positions of standbys say nothing about these commits. Databases and roles with
    /// their own value chose it deliberately and do not count here.
    pub fn weak_commits(&self) -> Option<String> {
        const NAME: &str = "synchronous_commit";
        let value = self.primary_report()?.settings.in_force.get(NAME)?;
        let harm = harm(NAME, value)?;
        Some(format!("{NAME} is {value} on {}: {harm}", self.record.name_of(self.record.primary?)))
    }

    /// The warnings of `status` about a node's settings.
    pub(crate) fn settings_warnings(&self, id: NodeId) -> Vec<String> {
        let Some(report) = self.report(id) else { return Vec::new() };
        let reported = &report.settings;
        let mut warnings = Vec::new();
        if !reported.pending_restart.is_empty() {
            let names: Vec<_> = reported.pending_restart.iter().map(String::as_str).collect();
            warnings.push(format!("settings that wait for a restart: {}", names.join(", ")));
        }
        if let Some(why) = self.newest_refused(reported) {
            warnings.push(format!("the newest settings were rejected: {why}"));
        }
        warnings.extend(self.waiting_settings(id));
        warnings
    }
}
