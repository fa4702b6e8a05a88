//! What the monitors have to change so that the cluster matches its file.
//!
//! What must hold: only what the file has, or had at the last `apply` on this host, is changed. So a node or a value that
//! an operator has added by a command stays.

use super::applied::AppliedRecord;
use super::cluster_file::{ClusterFile, MONITORS, monitor_url};
use super::host_files::implied_settings;
use super::waiting::LiveCluster;
use super::{refused, values};
use crate::commands::{get, monitors};
use crate::failure::CommandFailure;
use crate::operation::{deadline_after, result_of};
use client::MonitorClient;
use shared::api::{GroupStatus, HealthLevel, MonitorState, OperationOutcome, OperatorAction};
use shared::ids::NodeName;
use shared::pgsettings::SettingValues;
use shared::settings::{FormationKey, GroupSettings, NodeKey};
use std::collections::BTreeMap;

/// One change, and its description.
pub struct ClusterChange {
    pub text: String,
    request: ClusterRequest,
}

enum ClusterRequest {
    Action(OperatorAction),
    RemoveMonitor(NodeName),
}

/// The changes that are possible now, and why others have to wait.
#[derive(Default)]
pub struct ClusterChanges {
    pub possible: Vec<ClusterChange>,
    pub postponed: Vec<String>,
}

/// The present state of the cluster.
struct PresentValues<'a> {
    status: &'a GroupStatus,
    settings: GroupSettings,
    parameters: SettingValues,
}

/// The values of a file. A key is `setting KEY`, `parameter NAME` or `node NODE.KEY`.
pub fn values_of(file: &ClusterFile) -> BTreeMap<String, String> {
    let options = &file.options;
    let settings = implied_settings(file).into_iter().chain(options.settings.clone());
    let settings = settings.map(|(key, value)| (format!("setting {key}"), value));
    let parameters =
        options.parameters.iter().map(|it| (format!("parameter {}", it.0), it.1.clone()));
    let nodes = options.nodes.iter().filter(|it| !values::OF_KEEPER.contains(&it.key.as_str()));
    let nodes = nodes.map(|it| (format!("node {}.{}", it.node, it.key), it.value.clone()));
    settings.chain(parameters).chain(nodes).collect()
}

/// Refuses a file with which the load balancers would lose a node that is in use, or clients the name that they verify.
pub fn check_routes(
    file: &ClusterFile,
    status: &GroupStatus,
    settings: &GroupSettings,
    before: &AppliedRecord,
) -> Result<(), CommandFailure> {
    let members = file.options.members();
    for node in status
        .nodes
        .iter()
        .filter(|it| it.health == HealthLevel::Ok && file.options.node_on(&it.host).is_none())
    {
        let (name, host) = (&node.name, &node.host);
        if let Some((_, other)) = members.iter().find(|it| it.0 == name.as_str()) {
            return Err(refused(
                "exists",
                format!("{name} works on {host}, and the file has it on {other}: correct hosts"),
            ));
        }
        if status.primary.as_ref() == Some(name) {
            let message = format!(
                "the file lacks the primary {name} on {host}: add it to hosts, or run `pgtandem switchover` first"
            );
            return Err(refused("is_primary", message));
        }
    }
    let (key, wanted) =
        (format!("setting {}", FormationKey::Balancer), file.options.balancer.as_ref());
    let is_changed =
        before.values.get(&key).is_some_and(|it| Some(it) != values_of(file).get(&key));
    match settings
        .balancer_host()
        .filter(|name| is_changed && Some(*name) != wanted.map(|it| &it.host))
    {
        Some(name) => {
            let next = wanted.map_or_else(|| "none".to_owned(), ToString::to_string);
            let message = format!(
                "clients that verify the name {name} could no longer connect: when they are ready, run `pgtandem set formation balancer {next} --force` first"
            );
            Err(refused("name_in_use", message))
        }
        None => Ok(()),
    }
}

/// Refuses a file that gives a host another name than the cluster has for it, as after a removal from the middle.
pub fn check_names(file: &ClusterFile, status: &GroupStatus) -> Result<(), CommandFailure> {
    let known =
        |host: &str| status.nodes.iter().find(|it| it.host == host).map(|it| it.name.to_string());
    let members = file.options.members();
    if members.iter().all(|(name, host)| known(host).is_none_or(|known| known == *name)) {
        return Ok(());
    }
    let listed = |(_, host): &(String, &str)| {
        format!("\"{}={host}\"", known(host).unwrap_or("NAME".to_owned()))
    };
    let hosts = members.iter().map(listed).collect::<Vec<_>>().join(", ");
    Err(refused("exists", format!("the file would rename nodes: write hosts = [{hosts}]")))
}

impl ClusterChanges {
    /// Parameters change together, since each request makes all nodes reload.
    fn add(&mut self, text: String, action: OperatorAction) {
        for earlier in &mut self.possible {
            if let ClusterRequest::Action(OperatorAction::Configure { changes, .. }) =
                &mut earlier.request
                && let OperatorAction::Configure { changes: more, .. } = action
            {
                changes.extend(more);
                earlier.text += &format!(", {text}");
                return;
            }
        }
        self.possible.push(ClusterChange { text, request: ClusterRequest::Action(action) });
    }
}

impl LiveCluster<'_> {
    pub async fn changes(&self, before: &AppliedRecord) -> Result<ClusterChanges, CommandFailure> {
        let (client, status) = self.connect().await?;
        let present = PresentValues {
            status: &status,
            settings: client.settings(&self.formation).await?.settings,
            parameters: client.postgres_settings(&self.formation).await?.values,
        };
        let wanted = values_of(self.file);
        let removed = before.values.keys().filter(|key| !wanted.contains_key(*key));
        // A value that only follows from the file may have been changed by a command since.
        let implied: Vec<_> = implied_settings(self.file).into_iter().map(|it| it.0).collect();
        let is_due = |key: &String, value: &String| {
            let Some(implied) = implied.iter().find(|it| format!("setting {it}") == *key) else {
                return true;
            };
            before.values.get(key).map_or(!present.settings.is_set(*implied), |it| it != value)
        };
        let given =
            wanted.iter().filter(|it| is_due(it.0, it.1)).map(|it| (it.0, Some(it.1.as_str())));
        let mut changes = ClusterChanges::default();
        for (key, value) in removed.map(|key| (key, None)).chain(given) {
            if let Some(action) = present.action(key, value) {
                let text =
                    value.map_or_else(|| format!("reset {key}"), |it| format!("set {key} to {it}"));
                changes.add(text, action);
            }
        }
        self.add_removed_nodes(&status, before, &mut changes);
        self.add_removed_monitors(&client, before, &mut changes).await?;
        Ok(changes)
    }

    /// Returns whether the cluster has changed: the monitor stores some values in another spelling.
    pub async fn carry_out(&self, change: &ClusterChange) -> Result<bool, CommandFailure> {
        let (client, _) = self.connect().await?;
        let failed = |why: &dyn std::fmt::Display| {
            refused("not_changed", format!("cannot {}: {why}", change.text))
        };
        let action = match &change.request {
            ClusterRequest::Action(action) => action,
            ClusterRequest::RemoveMonitor(name) => {
                monitors::remove(&client, name, false).await.map_err(|error| failed(&error))?;
                return Ok(true);
            }
        };
        let result =
            result_of(&client, &self.formation, action, deadline_after(self.timeout_s)).await;
        let result = result.map_err(|error| failed(&error))?;
        if result.outcome != OperationOutcome::Done {
            return Err(failed(&result.reason));
        }
        Ok(!result.reason.ends_with(" already"))
    }

    fn add_removed_nodes(
        &self,
        status: &GroupStatus,
        before: &AppliedRecord,
        changes: &mut ClusterChanges,
    ) {
        let members = self.file.options.members();
        let is_listed =
            |name: &str, host: &str| members.iter().any(|it| it.0 == name || it.1 == host);
        for node in status.nodes.iter().filter(|it| !is_listed(it.name.as_str(), &it.host)) {
            let (name, force) = (&node.name, node.health == HealthLevel::Bad);
            if !before.hosts.contains(&node.host) {
                changes.postponed.push(format!(
                    "the file lacks {name} on {}: add it to hosts, or run `pgtandem drop node {name}`",
                    node.host
                ));
            } else if force && !status.writable || node.kept.is_some() {
                changes.postponed.push(format!(
                    "{name} stays, since it may have the only copy of a commit: see `pgtandem status`"
                ));
            } else {
                let action = OperatorAction::Drop {
                    node: name.clone(),
                    force,
                    destroy: false,
                    fenced: false,
                };
                changes.add(format!("drop node {name}"), action);
            }
        }
    }

    async fn add_removed_monitors(
        &self,
        client: &MonitorClient,
        before: &AppliedRecord,
        changes: &mut ClusterChanges,
    ) -> Result<(), CommandFailure> {
        let wanted: Vec<_> =
            self.file.options.monitor_hosts().into_iter().map(monitor_url).collect();
        let (staying, others): (Vec<_>, Vec<_>) = client
            .monitor_list()
            .await?
            .monitors
            .into_iter()
            .partition(|it| it.url.iter().any(|url| wanted.contains(url)));
        let working = staying.iter().filter(|it| it.state == MonitorState::Ok).count();
        let was_listed = |url: &String| before.hosts.iter().any(|host| monitor_url(host) == *url);
        for monitor in others.into_iter().filter(|it| it.url.iter().any(was_listed)) {
            let text = format!("remove monitor {}", monitor.name);
            if working < MONITORS {
                changes.postponed.push(format!(
                    "monitor {} stays until three others work: apply the file on the host of the new one",
                    monitor.name
                ));
            } else {
                changes.possible.push(ClusterChange {
                    text,
                    request: ClusterRequest::RemoveMonitor(monitor.name),
                });
            }
        }
        Ok(())
    }
}

impl PresentValues<'_> {
    /// The request that gives a key this value, or resets it. `None` if it has that already, or its node has not joined.
    fn action(&self, key: &str, value: Option<&str>) -> Option<OperatorAction> {
        match key.split_once(' ')? {
            ("setting", name) => {
                let (key, value): (FormationKey, _) =
                    (name.parse().ok()?, value.unwrap_or("default"));
                let mut next = self.settings.clone();
                values::set(&mut next, key, value).ok()?;
                let (key, value) = (name.to_owned(), value.to_owned());
                (next != self.settings).then_some(OperatorAction::SetFormation {
                    key,
                    value,
                    force: false,
                })
            }
            ("parameter", name) => {
                let present = self.parameters.iter().find(|it| it.0.eq_ignore_ascii_case(name));
                let changes = [(name.to_owned(), value.map(str::to_owned))].into();
                let action =
                    OperatorAction::Configure { node: None, changes, if_revision: None, by: None };
                (present.map(|it| it.1.as_str()) != value).then_some(action)
            }
            (_, place) => {
                let (node, key) = place.rsplit_once('.')?;
                let (key, named): (NodeKey, _) = (key.parse().ok()?, |name: &str| {
                    self.status.nodes.iter().find(|it| it.name.as_str() == name)
                });
                let (node, value) = (named(node)?, value.or(values::default_of(key))?);
                if key == NodeKey::ReplicateFrom && value != "none" {
                    named(value)?;
                }
                let present = get::node_value(node, key);
                let present = present
                    .as_str()
                    .map_or_else(|| present.to_string().replace("null", ""), str::to_owned);
                let (key, value) = (key.to_string(), value.to_owned());
                (present != value).then(|| OperatorAction::SetNode {
                    node: node.name.clone(),
                    key,
                    value,
                })
            }
        }
    }
}
