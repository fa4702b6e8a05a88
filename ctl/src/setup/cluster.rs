//! Reads the running cluster of a file, as one of its hosts sees it.

use super::cluster_file::{ClusterFile, MONITOR_PORT, monitor_url};
use super::host_files::{KEEPER_FILE, MONITOR_DIR};
use super::plan::NodeProgress;
use super::plan::facts::{ClusterFacts, DeclarationAnswer, MemberFacts, MonitorFacts, NoCluster};
use super::{rounds, unusable};
use crate::config::CommonArgs;
use crate::context::CommandContext;
use crate::failure::CommandFailure;
use client::{ClientCredentials, ClientError, ClientOptions, MonitorClient};
use net::fingerprint::{Fingerprint, fingerprints};
use shared::api::{
    DeclarationRequest, GroupStatus, HealthLevel, MonitorRole, MonitorState, NodeStatus,
    OperatorAction,
};
use shared::host::host_port;
use shared::ids::FormationId;
use shared::report::NodeReport;
use shared::state::NodeState;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Enough for a lost packet or two.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);

pub struct LiveCluster<'a> {
    pub file: &'a ClusterFile,
    pub formation: FormationId,
    /// It is kept, since it remembers which monitor has answered.
    by_token: Option<MonitorClient>,
}

impl<'a> LiveCluster<'a> {
    pub fn new(file: &'a ClusterFile) -> Result<Self, CommandFailure> {
        let formation = "default".parse().map_err(|error| unusable(format!("{error}")))?;
        let token = file.secrets.admin_token.as_ref();
        let by_token = token
            .map(|token| client_of(&file.options.monitor_hosts(), operator().with_token(token)?));
        Ok(Self { file, formation, by_token: by_token.transpose()? })
    }

    /// By the file's token, else as this host.
    pub async fn connect(&self) -> Result<(MonitorClient, GroupStatus), CommandFailure> {
        let mut failure = None;
        for client in self.by_token.clone().into_iter().chain(clients_of_host()) {
            match client.status(&self.formation, None, 0).await {
                Ok(status) => return Ok((client, status)),
                Err(error) => failure = failure.or(Some(error.into())),
            }
        }
        Err(failure.unwrap_or_else(|| unusable("this host has not joined the cluster yet")))
    }

    pub async fn observe(
        &self,
        own_host: &str,
        request: &DeclarationRequest,
    ) -> Result<ClusterFacts, NoCluster> {
        match self.facts(request).await {
            Ok(facts) => Ok(facts),
            Err(failure) => Err(self.absence(own_host, &failure).await),
        }
    }

    /// The monitors are read after the turn, so its holder sees what the former holder has left. The nodes are read before
    /// the declaration, so that has the values of each node that has joined.
    async fn facts(&self, request: &DeclarationRequest) -> Result<ClusterFacts, CommandFailure> {
        let (client, status) = self.connect().await?;
        let answer = preview(&client, &self.formation, request).await?;
        let monitors =
            client.monitor_list().await?.monitors.into_iter().map(|monitor| MonitorFacts {
                name: monitor.name,
                url: monitor.url,
                works: monitor.state == MonitorState::Ok,
                votes: monitor.role != MonitorRole::Learner,
                leads: monitor.role == MonitorRole::Leader,
            });
        let authorities = authorities(&client).await?;
        let listed = client.tokens(&self.formation).await.ok();
        let has_stale_tokens = self.file.secrets.tokens().iter().any(|token| {
            !authorities.contains(&token.authority)
                || listed.as_ref().is_some_and(|all| all.iter().all(|known| known.id != token.id))
        });
        Ok(ClusterFacts {
            primary: status.primary.clone(),
            epoch: status.epoch,
            is_writable: status.writable,
            is_forming: status.phase == shared::api::PhaseKind::Forming,
            nodes: status.nodes.iter().map(|node| member(&status, node)).collect(),
            monitors: monitors.collect(),
            parameters: client.postgres_settings(&self.formation).await?.nodes,
            answer,
            has_stale_tokens,
        })
    }

    async fn absence(&self, own_host: &str, failure: &CommandFailure) -> NoCluster {
        let mut none = NoCluster {
            cause: failure.to_string(),
            is_rejected: is_rejection(failure),
            has_later_tokens: self.file.secrets.first_tokens() == Some(false),
            ..NoCluster::default()
        };
        let options = &self.file.options;
        let has_joined = async |host: &str| {
            keeper_report(host, options.ports().1).await?.accepted.map(|_| host.to_owned())
        };
        let keepers =
            futures::future::join_all(options.hosts.iter().map(|listed| has_joined(&listed.host)));
        none.member = keepers.await.into_iter().flatten().next();
        for host in self.file.options.monitor_hosts() {
            let credentials = ClientCredentials::default();
            drop(credentials.trust_token(&self.file.secrets.join_token));
            let Ok(client) = client_of(&[host], credentials) else { continue };
            if !listens(host, MONITOR_PORT).await {
                none.absent.extend((host != own_host).then(|| host.to_owned()));
                continue;
            }
            match client.ready().await {
                Ok(answer) if answer.ready => {
                    return NoCluster { absent: Vec::new(), unverified: None, ..none };
                }
                Ok(_) => {}
                Err(_) => none.unverified = Some(host.to_owned()),
            }
        }
        none
    }
}

/// Asks the monitors what a declaration would change.
pub async fn preview(
    client: &MonitorClient,
    formation: &FormationId,
    request: &DeclarationRequest,
) -> Result<DeclarationAnswer, CommandFailure> {
    let action = OperatorAction::Declare {
        request: Box::new(DeclarationRequest { dry_run: true, ..request.clone() }),
    };
    Ok(
        match client
            .action(formation, &action, &client::idempotency_key())
            .await
            .map_err(CommandFailure::from)
        {
            Ok(result) => DeclarationAnswer::Accepted(*result.difference.unwrap_or_default()),
            Err(failure) if is_rejection(&failure) => DeclarationAnswer::Forbidden,
            Err(failure) if rounds::may_pass(&failure) => {
                DeclarationAnswer::Later(failure.to_string())
            }
            Err(failure) => DeclarationAnswer::Refused(failure.to_api_error()),
        },
    )
}

/// By the monitor of this host, and by the identity of its node, which only allows reading.
pub fn clients_of_host() -> Vec<MonitorClient> {
    let mut all = Vec::new();
    let socket = Path::new(MONITOR_DIR).join("api.socket");
    if UnixStream::connect(&socket).is_ok() {
        let urls = client::parse_monitor_urls("localhost").unwrap_or_default();
        let credentials = ClientCredentials { socket: Some(socket), ..operator() };
        all.extend(MonitorClient::new(urls, ClientOptions::default(), credentials));
    }
    let config = Some(Path::new("/").join(KEEPER_FILE));
    let by_node = CommandContext::new(CommonArgs { config, ..CommonArgs::default() });
    all.extend(
        by_node
            .ok()
            .filter(|context| context.node.is_some())
            .and_then(|context| context.client().ok()),
    );
    all
}

/// The CAs that a cluster has now.
pub async fn authorities(client: &MonitorClient) -> Result<Vec<Fingerprint>, CommandFailure> {
    fingerprints(&client.authority().await?).map_err(|error| unusable(error.to_string()))
}

pub async fn listens(host: &str, port: u16) -> bool {
    matches!(timeout(CONNECT_LIMIT, TcpStream::connect((host, port))).await, Ok(Ok(_)))
}

pub async fn keeper_report(host: &str, port: u16) -> Option<Box<NodeReport>> {
    timeout(CONNECT_LIMIT, report_at(host, port)).await.ok().flatten()
}

/// The keeper's answer at `/node`.
#[derive(serde::Deserialize)]
struct NodeDocument {
    report: Box<NodeReport>,
}

async fn report_at(host: &str, port: u16) -> Option<Box<NodeReport>> {
    let answer = net::keeper_call::get(&host_port(host, port), "/node", None).await.ok()?;
    answer.document().map(|node: NodeDocument| node.report)
}

fn is_rejection(failure: &CommandFailure) -> bool {
    matches!(
        failure,
        CommandFailure::Client(ClientError::Dropped | ClientError::Api { status: 401 | 403, .. })
    )
}

fn operator() -> ClientCredentials {
    ClientCredentials { user: crate::context::user(), ..ClientCredentials::default() }
}

fn client_of(hosts: &[&str], who: ClientCredentials) -> Result<MonitorClient, CommandFailure> {
    let urls: Vec<_> = hosts.iter().copied().map(monitor_url).collect();
    let urls =
        client::parse_monitor_urls(&urls.join(",")).map_err(|error| unusable(error.to_string()))?;
    Ok(MonitorClient::new(urls, ClientOptions::default(), who)?)
}

fn member(status: &GroupStatus, node: &NodeStatus) -> MemberFacts {
    // The nodes of an outside primary are copied one after the other.
    let waits = status.standby_cluster.is_some() && node.goal_state == NodeState::Init;
    let first = status.nodes.iter().find(|other| waits && other.step.is_some()).unwrap_or(node);
    MemberFacts {
        name: node.name.clone(),
        host: node.host.clone(),
        health: node.health,
        keeps_data: node.kept.is_some(),
        progress: progress(first).or(progress(node)),
        warning: first.warnings.first().cloned().unwrap_or_default(),
        other_slots: node.other_slots.clone(),
    }
}

fn progress(node: &NodeStatus) -> Option<NodeProgress> {
    if node.health != HealthLevel::Ok {
        return Some(NodeProgress {
            step: "its keeper does not report".to_owned(),
            ..NodeProgress::default()
        });
    }
    let is_left_alone = node.reported_state == NodeState::Maintenance;
    let is_settled = node.reported_state == node.goal_state && node.goal_state != NodeState::Init;
    if is_left_alone || node.pg_running && (is_settled || node.replay_delay_ms > Some(0)) {
        return None;
    }
    Some(NodeProgress {
        step: node.step.as_ref().map_or(node.reported_state.as_str(), |step| &step.name).to_owned(),
        copied: node.step.as_ref().and_then(|step| step.progress).map(|(done, _)| done),
        to_replay: node.replay.map(|replay| replay.bytes).filter(|bytes| *bytes > 0),
    })
}
