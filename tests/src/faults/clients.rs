//! The application: one client behind HAProxy, and one with all hosts. Like a pool, each keeps its session until that
//! ends or turns out to be read-only. Statements have no time limit.

use super::lab::FaultLab;
use crate::harness::sql;
use crate::network::NameServers;
use anyhow::Result;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, NoTls};

pub(super) const TABLES: &str =
    "create table ledger (key bigint, pad text); create table copy (like ledger)";
/// The keys of both tables.
pub(super) const KEYS: &str = "select key from ledger intersect select key from copy";
/// Its WAL fills a packet, and both tables grow several times a second.
const INSERT: &str = "with new as (insert into ledger values ($1, repeat('x', 1000)) returning *) insert into copy table new";
const PAUSE: Duration = Duration::from_millis(50);

/// The limits in the strings of `pgtandem uri`. As in libpq, those for connecting include the login.
const DIRECT_CONNECT: Duration = Duration::from_secs(2);
const HELD_CONNECT: Duration = Duration::from_secs(30);
const SILENCE: Duration = Duration::from_secs(4);
const KEEPALIVE: Duration = Duration::from_secs(1);

/// The time and the key of each acknowledged commit.
type CommitLog = Vec<(Instant, i64)>;

/// Writes until it is dropped.
#[derive(Debug)]
pub(super) struct LedgerClient {
    commits: watch::Receiver<CommitLog>,
    task: JoinHandle<()>,
}

pub(super) enum ClientRoute {
    Balancer(SocketAddr),
    /// The answer to a query stands for a commit.
    ReadPort(SocketAddr),
    Hosts(NameServers, Vec<String>),
}

impl LedgerClient {
    /// The one behind HAProxy, and the one with all hosts, of which the primary is the first.
    pub(super) fn start_both(lab: &FaultLab<'_>, primary: usize) -> [Self; 2] {
        let mut hosts: Vec<_> = lab.nodes().map(super::host::LabHost::dns_name).collect();
        hosts.rotate_left(primary);
        let balancer = ClientRoute::Balancer((lab.balancer.address(), 5000).into());
        [balancer, ClientRoute::Hosts(lab.names.clone(), hosts)].map(Self::start)
    }

    pub(super) fn start(route: ClientRoute) -> Self {
        let (log, commits) = watch::channel(Vec::new());
        Self { commits, task: tokio::spawn(write(route, log)) }
    }

    pub(super) fn has_committed_since(&self, since: Instant) -> bool {
        self.commits.borrow().last().is_some_and(|(at, _)| *at > since)
    }

    /// The longest time without a commit.
    pub(super) fn outage_since(&self, since: Instant) -> Duration {
        let commits = self.commits.borrow();
        let times = commits.iter().map(|(at, _)| *at).filter(|at| *at > since);
        let ends = times.clone().chain([Instant::now()]);
        std::iter::once(since)
            .chain(times)
            .zip(ends)
            .map(|(start, end)| end - start)
            .max()
            .unwrap_or_default()
    }

    pub(super) fn keys(&self) -> Vec<i64> {
        self.commits.borrow().iter().map(|(_, key)| *key).collect()
    }
}

impl Drop for LedgerClient {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn write(route: ClientRoute, log: watch::Sender<CommitLog>) {
    let statement =
        if matches!(route, ClientRoute::ReadPort(_)) { "table ledger limit 1" } else { INSERT };
    loop {
        sleep(PAUSE).await;
        let Some(session) = route.connect().await else { continue };
        while !session.is_closed() {
            let key: i64 = rand::random();
            match session.batch_execute(&statement.replace("$1", &key.to_string())).await {
                Ok(()) => log.send_modify(|log| log.push((Instant::now(), key))),
                Err(error) if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) => break,
                Err(_) => {}
            }
            sleep(PAUSE).await;
        }
    }
}

impl ClientRoute {
    pub(super) async fn connect(&self) -> Option<Client> {
        match self {
            Self::Balancer(address) | Self::ReadPort(address) => {
                self.log_in(*address, HELD_CONNECT).await.ok()
            }
            Self::Hosts(names, hosts) => {
                for host in hosts {
                    if let Ok(session) =
                        self.log_in((names.get(host)?, 5432).into(), DIRECT_CONNECT).await
                    {
                        return Some(session);
                    }
                }
                None
            }
        }
    }

    async fn log_in(&self, address: SocketAddr, limit: Duration) -> Result<Client> {
        let mut config = sql::config(&[address]);
        if !matches!(self, Self::ReadPort(_)) {
            config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        }
        config.tcp_user_timeout(SILENCE);
        config.keepalives_idle(KEEPALIVE).keepalives_interval(KEEPALIVE).keepalives_retries(3);
        let (session, connection) = timeout(limit, config.connect(NoTls)).await??;
        tokio::spawn(connection);
        Ok(session)
    }
}
