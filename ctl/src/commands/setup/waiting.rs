//! The monitors of the file, and the waits for them.

use super::cluster_file::{ClusterFile, monitor_url};
use super::host_files::{KEEPER_FILE, MONITOR_DIR};
use super::{services, unusable};
use crate::config::CommonArgs;
use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::deadline_after;
use crate::output;
use crate::progress::PAUSE;
use client::{ClientCredentials, ClientOptions, MonitorClient};
use shared::api::{GroupStatus, HealthLevel, MonitorState, NodeStatus};
use shared::ids::FormationId;
use shared::state::NodeState;
use std::collections::BTreeSet;
use std::os::unix::net::UnixStream;
use std::path::Path;
use tokio::time::{Instant, sleep};

/// The running cluster of a file, as one of its hosts sees it.
pub struct LiveCluster<'a> {
    pub file: &'a ClusterFile,
    pub formation: FormationId,
    /// The limit of each wait without progress.
    pub timeout_s: u64,
}

impl<'a> LiveCluster<'a> {
    pub fn new(file: &'a ClusterFile, timeout_s: u64) -> Result<Self, CommandFailure> {
        let formation = "default".parse().map_err(|error| unusable(format!("{error}")))?;
        Ok(Self { file, formation, timeout_s })
    }

    /// By the file's token, else by the monitor of this host. Without both, the identity of the node allows reading.
    pub async fn connect(&self) -> Result<(MonitorClient, GroupStatus), CommandFailure> {
        let own = ClientCredentials { user: crate::context::user(), ..Default::default() };
        let by_token = self.file.admin_token.as_ref().map(|token| {
            client_of(&self.file.options.monitor_hosts(), own.clone().with_token(token)?)
        });
        let socket = Path::new(MONITOR_DIR).join("api.socket");
        let by_socket = UnixStream::connect(&socket).is_ok().then(|| {
            let urls = client::parse_monitor_urls("localhost").unwrap_or_default();
            let credentials = ClientCredentials { socket: Some(socket), ..own };
            Ok(MonitorClient::new(urls, ClientOptions::default(), credentials)?)
        });
        let config = Some(Path::new("/").join(KEEPER_FILE));
        let by_node = CommandContext::new(CommonArgs { config, ..CommonArgs::default() });
        let by_node = by_node.ok().filter(|it| it.node.is_some()).map(|it| it.client());
        let mut failure = None;
        for client in [by_token, by_socket, by_node].into_iter().flatten() {
            let client = client?;
            match client.status(&self.formation, None, 0).await {
                Ok(status) => return Ok((client, status)),
                Err(error) => failure = failure.or(Some(error.into())),
            }
        }
        Err(failure.unwrap_or_else(|| unusable("this host has not joined the cluster yet")))
    }

    /// The other hosts whose monitors do not run, unless one monitor has a cluster already.
    pub async fn missing_founders(&self, own: &str) -> Vec<String> {
        let mut missing = Vec::new();
        for host in self.file.options.monitor_hosts() {
            let credentials = ClientCredentials::default();
            drop(credentials.trust_token(&self.file.join_token));
            let Ok(client) = client_of(&[host], credentials) else { continue };
            match client.ready().await {
                Ok(answer) if answer.ready => return Vec::new(),
                Err(client::ClientError::Unreachable { .. }) if host != own => {
                    missing.push(host.to_owned());
                }
                Ok(_) | Err(_) => {}
            }
        }
        missing
    }

    /// Waits until `awaited` names nothing. A text that it has not had before, such as the progress of a clone, begins the
    /// limit again.
    pub async fn until(
        &self,
        units: &[&str],
        mut awaited: impl AsyncFnMut() -> Result<Option<String>, CommandFailure>,
    ) -> Result<(), CommandFailure> {
        let (mut deadline, mut seen, mut shown) = (Instant::now(), BTreeSet::new(), String::new());
        loop {
            let awaited = awaited().await?;
            if let Some(unit) = units.iter().find(|unit| services::state(unit) == "failed") {
                return Err(unusable(format!("{unit} has failed: {}", services::last_words(unit))));
            }
            let Some(text) = awaited else { return Ok(()) };
            if seen.insert(text.clone()) {
                deadline = deadline_after(self.timeout_s);
            } else if Instant::now() >= deadline {
                let message = format!(
                    "still waiting for {text}; see `journalctl -u 'pgtandem*'`, and run this command again"
                );
                return Err(CommandFailure::new(CommandExit::TimedOut, "timeout", message));
            } else if shown != text.replace(char::is_numeric, "") {
                shown = text.replace(char::is_numeric, "");
                output::note(&format!("waiting for {text}"));
            }
            sleep(PAUSE).await;
        }
    }

    /// A running standby confirms no commit while its new keeper compares the logs, so the standbys of a takeover take turns
    /// after the primary.
    pub async fn awaited_by_standby(&self, earlier_hosts: &[&str]) -> Option<String> {
        if !self.connect().await.is_ok_and(|(_, status)| status.primary.is_some()) {
            return Some("`pgtandem setup apply` on the host of the primary".to_owned());
        }
        self.awaited(earlier_hosts, &[]).await
    }

    /// What is missing until the nodes and the monitors of these hosts work.
    pub async fn awaited(&self, nodes: &[&str], monitors: &[&str]) -> Option<String> {
        let options = &self.file.options;
        let (client, status) = match self.connect().await {
            Ok(connected) => connected,
            Err(error) => return Some(format!("the monitors: {error}")),
        };
        let listed = client.monitor_list().await.map(|it| it.monitors).unwrap_or_default();
        let works = |host: &&str| {
            let url = Some(monitor_url(host));
            listed.iter().any(|it| it.url == url && it.state == MonitorState::Ok)
        };
        if let Some(host) = monitors.iter().find(|host| !works(host)) {
            return Some(format!("the monitor on {host}"));
        }
        nodes.iter().find_map(|host| {
            let name = options.node_on(host)?;
            match status.nodes.iter().find(|node| node.name.as_str() == name) {
                Some(node) => {
                    // The nodes of an outside primary are copied one after the other.
                    let waits =
                        status.standby_cluster.is_some() && node.goal_state == NodeState::Init;
                    let first =
                        status.nodes.iter().find(|it| waits && it.step.is_some()).unwrap_or(node);
                    Some(format!("{}: {}", first.name, why_unready(first).or(why_unready(node))?))
                }
                None => Some(format!("the keeper on {host}")),
            }
        })
    }
}

fn client_of(hosts: &[&str], who: ClientCredentials) -> Result<MonitorClient, CommandFailure> {
    let urls: Vec<_> = hosts.iter().copied().map(monitor_url).collect();
    let urls =
        client::parse_monitor_urls(&urls.join(",")).map_err(|it| unusable(it.to_string()))?;
    Ok(MonitorClient::new(urls, ClientOptions::default(), who)?)
}

fn why_unready(node: &NodeStatus) -> Option<String> {
    if node.health != HealthLevel::Ok {
        return Some("its keeper does not report".to_owned());
    }
    let is_left_alone = node.reported_state == NodeState::Maintenance;
    let is_settled = node.reported_state == node.goal_state && node.goal_state != NodeState::Init;
    if is_left_alone || node.pg_running && (is_settled || node.replay_delay_ms > Some(0)) {
        return None;
    }
    let step = node.step.as_ref().map_or(node.reported_state.as_str(), |step| &step.name);
    let done =
        node.step.as_ref().and_then(|step| step.progress).map(|it| format!(", {} MB", it.0 >> 20));
    let replay = node
        .replay
        .filter(|it| it.bytes > 0)
        .map(|it| format!(", {} to replay", crate::text::replay_bytes(Some(it))));
    let warning = node.warnings.first().map(|text| format!(" ({text})"));
    Some([Some(step.to_owned()), done, replay, warning].into_iter().flatten().collect())
}
