//! Probes: what the monitor itself, and the peers of a node, can reach of it. They run only while the node is suspect
//! (`fsm::group::detector::wants_probe`). They report facts; the detector decides. Servers that have a certificate are
//! verified, so no other host can answer in place of a node or of its peers. A round also stops a former primary that
//! has no keeper.

mod answers;
mod sharing;

pub use sharing::SharedProbes;

use super::command::ProbeFinding;
use super::passwords::GroupPasswords;
use super::{GroupCommand, TaskContext};
use crate::clock;
use answers::{LivenessAnswer, MonitorAnswer, PeerView, ProbeAnswer};
use fsm::Millis;
use fsm::group::{GroupSnapshot, NodeRecord};
use net::node::node_name;
use net::nodes::{KeeperAddress, KeeperClient};
use postgres::hedged_request::hedge;
use postgres::session::identify::is_node_at;
use postgres::session::{PostgresSession, SessionError, SessionTarget};
use program::tasks::spawn_to_end;
use shared::api::KeeperProcess;
use shared::ids::{FormationId, NodeId, SystemIdentifier, TimelineId};
use sharing::RoundTiming;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The role with which the monitor connects to the nodes' PostgreSQL.
const ROLE: &str = "pgtandem_monitor";
/// A database that every cluster has.
const DATABASE: &str = "postgres";
/// The interval between the first rounds.
const FIRST_ROUNDS_MS: u64 = 40;

/// The probes of a group: one round at a time per node.
pub struct GroupProber {
    commands: mpsc::Sender<GroupCommand>,
    passwords: Arc<GroupPasswords>,
    shared: Arc<SharedProbes>,
    rounds: BTreeMap<NodeId, ProbeRound>,
}

struct ProbeRound {
    began: Millis,
    under_way: bool,
}

/// The addresses of a node, and the peers to query about it.
struct ProbedNode {
    node: NodeId,
    formation: FormationId,
    system: Option<SystemIdentifier>,
    rest: KeeperAddress,
    postgres: SessionTarget,
    peers: Vec<(NodeId, KeeperAddress)>,
    limit: Duration,
    is_late: bool,
    /// The maximum age of a monitor's answer that still shows which monitor the node follows.
    recent: Duration,
    /// See [`GroupSnapshot::timeline_to_stop`].
    to_stop: Option<TimelineId>,
}

impl std::fmt::Debug for GroupProber {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Prober")
    }
}

impl GroupProber {
    /// `commands` receives the results.
    pub fn new(commands: mpsc::Sender<GroupCommand>, context: &TaskContext) -> Self {
        let passwords = Arc::clone(&context.passwords);
        Self { commands, passwords, shared: Arc::clone(&context.probes), rounds: BTreeMap::new() }
    }

    /// Starts a round for a node unless one is running or has just ended. Returns the peers that are queried.
    pub fn start(&mut self, group: &GroupSnapshot<'_>, id: NodeId) -> Option<BTreeSet<NodeId>> {
        let GroupSnapshot { record, view, timers, .. } = *group;
        let now = group.now.mono;
        let reported_at = view.nodes.get(&id).map_or(Millis(0), |evidence| evidence.reported_at);
        let too_soon = self.rounds.get(&id).is_some_and(|round| {
            // The processes of a host that is being killed end one after the other, so the first rounds follow each
            // other quickly.
            let first = now.since(reported_at) < timers.node_timeout_ms / 3;
            let pause = if first { FIRST_ROUNDS_MS } else { timers.report_interval_ms / 2 };
            // The first round after a report is not delayed.
            let recent = now.since(round.began) < pause;
            round.under_way || (recent && round.began >= reported_at)
        });
        if too_soon {
            return None;
        }
        let RoundTiming { limit, is_late } = self.shared.allow(group, id)?;
        let clients = self.shared.clients.clone()?;
        let node = record.nodes.get(&id)?;
        let name = |id: NodeId| node_name(record.formation.as_str(), id.0);
        let keeper = |id: NodeId, node: &NodeRecord| KeeperAddress {
            rest: node.rest.clone(),
            name: node.certified.keeper.then(|| name(id)),
        };
        let peers: Vec<_> = record
            .nodes
            .iter()
            .filter(|(peer, _)| **peer != id && group.is_reporting(**peer))
            .map(|(peer, node)| (*peer, keeper(*peer, node)))
            .collect();
        let asked = peers.iter().map(|(peer, _)| *peer).collect();
        let mut postgres = SessionTarget::tcp(&node.host, node.port, ROLE, DATABASE)
            .passwords(self.passwords.of_probes());
        if node.certified.postgres {
            postgres = postgres.verified(&clients.postgres, name(id));
        }
        let suspect = ProbedNode {
            node: id,
            formation: record.formation.clone(),
            system: record.system_identifier,
            rest: keeper(id, node),
            postgres,
            peers,
            limit,
            is_late,
            recent: timers.node_timeout(),
            to_stop: group.timeline_to_stop(id),
        };
        self.rounds.insert(id, ProbeRound { began: now, under_way: true });
        drop(spawn_to_end(round(clients.keepers, suspect, self.commands.clone())));
        Some(asked)
    }

    /// The round of a node has ended.
    pub fn finished(&mut self, node: NodeId) {
        if let Some(round) = self.rounds.get_mut(&node) {
            round.under_way = false;
        }
    }
}

/// One round: all probes run concurrently, and each result is sent as soon as it is available. In a late round that of
/// PostgreSQL is the last, since it may complete a verdict that the keeper or a peer would contradict.
async fn round(client: KeeperClient, target: ProbedNode, commands: mpsc::Sender<GroupCommand>) {
    let node = target.node;
    let began = clock::millis();
    let send = |finding| {
        let commands = commands.clone();
        // During shutdown, the group's task may have ended.
        async move { drop(commands.send(GroupCommand::Found(finding)).await) }
    };
    let tell = |answered: Option<MonitorAnswer>| {
        let contact = answered.and_then(|answered| answered.since(began, target.recent));
        let sending = contact.map(|contact| send(ProbeFinding::Monitor { node, contact }));
        async move {
            if let Some(sending) = sending {
                sending.await;
            }
        }
    };
    let keeper = async {
        let (reached, answer) = probe_keeper(&client, &target).await;
        send(ProbeFinding::Keeper { node, probe: reached.at(began) }).await;
        if let Some(answer) = answer {
            // The client's time limit includes the body.
            tell(answer.json::<LivenessAnswer>().await.ok().and_then(LivenessAnswer::monitor))
                .await;
        }
    };
    let peers = target.peers.iter().map(|(peer, rest)| {
        let (client, send, tell) = (&client, &send, &tell);
        async move {
            let view = ask_peer(client, rest, node, target.limit).await;
            let probe = view.as_ref().map_or(ProbeAnswer::Silent, PeerView::reached).at(began);
            send(ProbeFinding::Peer { node, peer: *peer, probe }).await;
            tell(view.and_then(PeerView::monitor)).await;
        }
    });
    let others = async { tokio::join!(keeper, futures::future::join_all(peers)) };
    let postgres =
        async { ProbeFinding::Postgres { node, probe: probe_postgres(&target).await.at(began) } };
    let probes = async {
        if target.is_late {
            send(tokio::join!(postgres, others).0).await;
        } else {
            tokio::join!(async { send(postgres.await).await }, others);
        }
    };
    tokio::join!(probes, stop_former_primary(&target));
    send(ProbeFinding::Finished { node }).await;
}

/// Any HTTP answer shows that the keeper's process runs, except one from another node's keeper.
async fn probe_keeper(
    client: &KeeperClient,
    suspect: &ProbedNode,
) -> (ProbeAnswer, Option<reqwest::Response>) {
    let ProbedNode { node, formation, rest, limit, .. } = suspect;
    let is_another = |answer: &reqwest::Response| {
        let header = answer.headers().get(KeeperProcess::HEADER).and_then(|it| it.to_str().ok());
        header.is_some_and(|header| KeeperProcess::is_of_another(header, formation, *node))
    };
    let reached = hedge(*limit, || async {
        match client.get(rest, "/liveness").timeout(*limit).send().await {
            Ok(answer) if is_another(&answer) => Some((ProbeAnswer::Silent, None)),
            Ok(answer) => Some((ProbeAnswer::Answered, Some(answer))),
            Err(error) if is_refused(&error) => Some((ProbeAnswer::Refused, None)),
            Err(_) => None,
        }
    });
    reached.await.unwrap_or((ProbeAnswer::Silent, None))
}

/// Queries another keeper of the group about the node. That keeper needs time for its own probes.
async fn ask_peer(
    client: &KeeperClient,
    rest: &KeeperAddress,
    node: NodeId,
    limit: Duration,
) -> Option<PeerView> {
    let path = format!("/peers/{node}");
    let answer = hedge(limit * 2, || async {
        let answer = client.get(rest, &path).timeout(limit * 2).send().await.ok()?;
        answer.error_for_status().ok()?.json::<PeerView>().await.ok()
    });
    answer.await
}

/// Logs in and runs a query. If the server rejects the monitor at present, the rejection is an answer too. If another
/// node's server answers, the result is unknown: the node's host may have a new address.
async fn probe_postgres(suspect: &ProbedNode) -> ProbeAnswer {
    let ProbedNode { node, system, postgres: target, limit, .. } = suspect;
    let reached = hedge(*limit, || async {
        match is_node_at(target, *node, *system, *limit).await {
            Ok(true) => Some(ProbeAnswer::Answered),
            Ok(false) => Some(ProbeAnswer::Silent),
            Err(SessionError::Refused { .. }) => Some(ProbeAnswer::Refused),
            Err(_) => None,
        }
    });
    reached.await.unwrap_or(ProbeAnswer::Silent)
}

/// The next round repeats it. On a busy or distant host, each login takes longer than a probe may.
async fn stop_former_primary(suspect: &ProbedNode) {
    let Some(timeline) = suspect.to_stop else { return };
    let stopped = async {
        let session = PostgresSession::connect(&suspect.postgres, suspect.recent).await?;
        if session.is_of(suspect.node, suspect.system).await? {
            session.stop_former_primary(timeline).await?;
        }
        Ok::<_, SessionError>(())
    };
    if let Err(error) = stopped.await {
        tracing::debug!(node.id = suspect.node.0, "{error}");
    }
}

fn is_refused(error: &reqwest::Error) -> bool {
    let mut cause = std::error::Error::source(error);
    while let Some(error) = cause {
        if error
            .downcast_ref::<io::Error>()
            .is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        {
            return true;
        }
        cause = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use net::trust::TrustedAuthorities;
    use tokio::net::{TcpListener, TcpSocket};

    /// The port of PostgreSQL refuses at once, and the keeper is slow.
    async fn first_finding(is_late: bool, limit: Duration) -> ProbeFinding {
        let keeper = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let port = closed.local_addr().unwrap().port();
        let target = ProbedNode {
            node: NodeId(1),
            formation: "default".parse().unwrap(),
            system: None,
            rest: KeeperAddress { rest: keeper.local_addr().unwrap().to_string(), name: None },
            postgres: SessionTarget::tcp("127.0.0.1", port, ROLE, DATABASE),
            peers: Vec::new(),
            limit,
            is_late,
            recent: limit,
            to_stop: None,
        };
        let (commands, mut findings) = mpsc::channel(8);
        tokio::spawn(round(
            KeeperClient::new(&TrustedAuthorities::default()).unwrap(),
            target,
            commands,
        ));
        let Some(GroupCommand::Found(first)) = findings.recv().await else { panic!("no finding") };
        first
    }

    #[tokio::test]
    async fn a_late_round_gives_no_verdict_before_the_keeper_could_answer() {
        let punctual = first_finding(false, Duration::from_secs(20)).await;
        assert!(matches!(punctual, ProbeFinding::Postgres { .. }));
        let late = first_finding(true, Duration::from_millis(300)).await;
        assert!(matches!(late, ProbeFinding::Keeper { .. }));
    }
}
