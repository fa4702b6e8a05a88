//! Thousands of keepers in one process, in groups of three. Each has the real link and its own connections, but a script
//! in place of PostgreSQL.

mod script;

use crate::harness::distribution::TimeDistribution;
use crate::harness::ports::TestPort;
use crate::harness::wait::DEADLINE;
use anyhow::{Context as _, Result};
use axum::{Json, Router};
use client::{ClientCredentials, ClientOptions, MonitorClient, idempotency_key};
use futures::future::try_join_all;
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use script::{ScriptProgress, ScriptedKeeper, SharedLog};
use shared::api::{CreateFormation, CreateToken, JoinRequest, OperatorAction, TokenRole};
use shared::ids::{FormationId, Ticket};
use shared::settings::GroupSettings;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The groups that are formed at the same time.
const FORMING: usize = 16;
/// The first groups, whose primaries can die together.
const MORTAL: usize = 100;
/// One port stands for those of all keepers.
const BACKLOG: u32 = 4096;

/// The keepers.
#[derive(Debug)]
pub struct KeeperFleet {
    operator: MonitorClient,
    /// Those of PostgreSQL, where nothing listens.
    ports: [TestPort; 3],
    /// The REST interfaces: one of the primaries that can die, and one of all others.
    mortal: ProbedServer,
    lasting: ProbedServer,
    /// The first keeper is that of the first primary.
    groups: Vec<[ScriptedKeeper; 3]>,
}

/// Has its own thread: a real keeper does not answer its probes after the reports of thousands of others.
#[derive(Debug)]
struct ProbedServer {
    port: TestPort,
    running: Option<(oneshot::Sender<()>, JoinHandle<io::Result<()>>)>,
}

impl ProbedServer {
    fn start() -> Result<Self> {
        let (port, socket) = (TestPort::take()?, TcpSocket::new_v4()?);
        socket.set_reuseaddr(true)?;
        socket.bind(([127, 0, 0, 1], port.number()).into())?;
        let (listener, (stop, stopped)) = (socket.listen(BACKLOG)?.into_std()?, oneshot::channel());
        let thread = tokio::task::spawn_blocking(|| Self::serve(listener, stopped));
        Ok(Self { port, running: Some((stop, thread)) })
    }

    #[tokio::main(flavor = "current_thread")]
    async fn serve(
        listener: std::net::TcpListener,
        stopped: oneshot::Receiver<()>,
    ) -> io::Result<()> {
        let of_peer = serde_json::json!({ "keeper": "silent", "postgres": "silent" });
        let routes = Router::new().fallback(Json(of_peer));
        tokio::select! {
            ended = axum::serve(TcpListener::from_std(listener)?, routes) => ended,
            _ = stopped => Ok(()),
        }
    }

    async fn stop(&mut self) -> Result<()> {
        let (stop, thread) = self.running.take().context("stopped twice")?;
        drop(stop);
        Ok(thread.await??)
    }
}

impl KeeperFleet {
    /// No keepers yet. The token has the role admin.
    pub fn new(url: &str, token: Option<&str>) -> Result<Self> {
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
        let credentials = token
            .into_iter()
            .try_fold(ClientCredentials::default(), ClientCredentials::with_token)?;
        let options = ClientOptions { answer_margin: DEADLINE, ..ClientOptions::default() };
        Ok(Self {
            operator: MonitorClient::new(vec![url.parse()?], options, credentials)?,
            ports: [TestPort::take()?, TestPort::take()?, TestPort::take()?],
            mortal: ProbedServer::start()?,
            lasting: ProbedServer::start()?,
            groups: Vec::new(),
        })
    }

    /// Adds groups up to so many nodes, and waits until their commits wait for a standby.
    pub async fn grow(&mut self, nodes: usize, settings: &GroupSettings) -> Result<()> {
        let new =
            iter(self.groups.len()..nodes.div_ceil(3)).map(|number| self.form(number, settings));
        let new: Vec<_> = new.buffered(FORMING).try_collect().await?;
        try_join_all(new.iter().map(|[first, ..]| first.until(|it| it.sync_members == 2))).await?;
        self.groups.extend(new);
        Ok(())
    }

    async fn form(&self, number: usize, settings: &GroupSettings) -> Result<[ScriptedKeeper; 3]> {
        let name: FormationId = format!("f{}-{number}", std::process::id()).parse()?;
        self.operator
            .create_formation(&CreateFormation { name: name.clone(), settings: settings.clone() })
            .await?;
        let token = match self.operator.credentials().token {
            Some(_) => {
                self.operator
                    .create_token(&name, &CreateToken { role: TokenRole::Join, expires_in_s: None })
                    .await?
                    .token
            }
            None => None,
        };
        let log = Arc::new(SharedLog::default());
        let start = async |node: &str, port: &TestPort, rest: &ProbedServer| {
            let join = JoinRequest {
                host: "127.0.0.1".to_owned(),
                port: port.number(),
                rest: format!("127.0.0.1:{}", rest.port.number()),
                token: token.clone(),
                ..JoinRequest::of_new_node(name.clone(), node.parse()?)
            };
            ScriptedKeeper::start(&self.operator, join, Arc::clone(&log)).await
        };
        let [one, two, three] = &self.ports;
        let first =
            start("node1", one, if number < MORTAL { &self.mortal } else { &self.lasting }).await?;
        first.until(|progress| progress.epoch.0 > 0).await?;
        Ok([
            first,
            start("node2", two, &self.lasting).await?,
            start("node3", three, &self.lasting).await?,
        ])
    }

    /// The ticket of each keeper's last answer.
    pub fn tickets(&self) -> Vec<Ticket> {
        self.groups.iter().flatten().map(|keeper| keeper.progress().ticket).collect()
    }

    /// Waits until each keeper has an answer with a higher ticket, as after a start or a take-over.
    pub async fn all_answered(&self, before: Vec<Ticket>) -> Result<()> {
        for (keeper, before) in self.groups.iter().flatten().zip(before) {
            keeper.until(|progress| progress.ticket > before).await?;
        }
        Ok(())
    }

    /// The times from an operator's request until a keeper has its result.
    pub async fn urgent_part(&self, pairs: usize) -> Result<TimeDistribution> {
        let mut times = TimeDistribution::default();
        for [keeper, ..] in self.groups.iter().cycle().take(pairs) {
            for action in [OperatorAction::Pause, OperatorAction::Resume] {
                let (begun, before) = (Instant::now(), keeper.progress().revision);
                self.operator.action(keeper.formation(), &action, &idempotency_key()).await?;
                keeper.until(|progress| progress.revision > before).await?;
                times.0.push(begun.elapsed());
            }
        }
        Ok(times)
    }

    /// Kills up to 100 primaries at once, and waits for their successors. Returns the times until a keeper of each group
    /// had the result of the election.
    pub async fn kill_primaries(&mut self) -> Result<TimeDistribution> {
        self.mortal.stop().await?;
        let killed = Instant::now();
        let replace = async |[primary, standby, _]: &[ScriptedKeeper; 3]| {
            let before = standby.progress().epoch;
            primary.kill();
            standby.until(|progress| progress.epoch > before).await?;
            let elected = killed.elapsed();
            standby
                .until(|it: &ScriptProgress| it.sync_members == 1)
                .await
                .context("no new sync set")?;
            anyhow::Ok(elected)
        };
        Ok(TimeDistribution(try_join_all(self.groups.iter().take(MORTAL).map(replace)).await?))
    }

    /// All keepers report without a pause, and end. Returns the reports a second.
    pub async fn hurry(self, span: Duration) -> Result<u64> {
        let end = Instant::now() + span;
        let counts =
            try_join_all(self.groups.into_iter().flatten().map(|it| tokio::spawn(it.hurry(end))))
                .await?;
        Ok(counts.into_iter().sum::<Result<u64>>()? / span.as_secs())
    }
}
