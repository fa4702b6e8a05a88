//! The work of a busy database: pgbench's tables, and clients whose results are not checked. They connect again after
//! each error, so they outlast every fault.

use super::binaries;
use super::cluster::TestCluster;
use super::node::ClusterNode;
use super::process::command;
use super::sql::config;
use super::wait::eventually;
use anyhow::{Result, ensure};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::{Config, NoTls};

/// The rows of `pgbench_accounts` for each unit of the scale.
pub const ACCOUNTS_PER_SCALE: u64 = 100_000;
/// Enough to replay some gigabytes on a slow disk.
pub const CATCH_UP: Duration = Duration::from_mins(5);
/// A host without power does not answer, and the next one is tried after this time.
const CONNECT_LIMIT: Duration = Duration::from_secs(1);
/// TCP gives such a host up after this time. A server that is only slow keeps its sessions, so none pile up there.
const SILENCE_LIMIT: Duration = Duration::from_secs(2);
/// Longer than any batch or report.
const ANSWER_LIMIT: Duration = Duration::from_mins(2);
/// Leaves the processor to the servers while none accepts the client.
const RECONNECT: Duration = Duration::from_millis(250);

/// A client that repeats some statements.
#[derive(Clone, Debug)]
pub struct RepeatedWork {
    /// The servers, of which it uses the first that has the role.
    pub nodes: Vec<SocketAddr>,
    /// `ReadWrite` for the primary, `ReadOnly` for a standby.
    pub role: TargetSessionAttrs,
    /// The time from one start to the next, unless the statements take longer.
    pub every: Duration,
    /// For how long the statements leave their transaction open. `pg_sleep` would follow the server's wall clock, which
    /// a test may set back.
    pub open_for: Option<Duration>,
}

/// Running clients. They stop when this is dropped.
#[derive(Debug, Default)]
pub struct BackgroundLoad {
    clients: JoinSet<()>,
    completed: Arc<AtomicU64>,
}

impl BackgroundLoad {
    /// Starts a client; `statements` is called for each repetition.
    pub fn start(
        &mut self,
        work: RepeatedWork,
        statements: impl Fn() -> String + Send + Sync + 'static,
    ) {
        let mut login = config(&work.nodes);
        login.connect_timeout(CONNECT_LIMIT).target_session_attrs(work.role);
        login.keepalives_idle(CONNECT_LIMIT).keepalives_interval(CONNECT_LIMIT);
        login.tcp_user_timeout(SILENCE_LIMIT);
        let completed = Arc::clone(&self.completed);
        self.clients.spawn(async move {
            loop {
                work.in_one_session(&login, &statements, &completed).await;
                sleep(RECONNECT).await;
            }
        });
    }

    /// How often the statements of any client have succeeded.
    pub fn completed(&self) -> u64 {
        self.completed.load(Ordering::Relaxed)
    }
}

impl RepeatedWork {
    /// Returns at the first error.
    async fn in_one_session(
        &self,
        login: &Config,
        statements: &impl Fn() -> String,
        completed: &AtomicU64,
    ) {
        let Ok(Ok((client, connection))) = timeout(ANSWER_LIMIT, login.connect(NoTls)).await else {
            return;
        };
        let repeat = async {
            let mut ticks = interval(self.every);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
            loop {
                ticks.tick().await;
                let Ok(Ok(())) = timeout(ANSWER_LIMIT, client.batch_execute(&statements())).await
                else {
                    return;
                };
                if let Some(span) = self.open_for {
                    sleep(span).await;
                    let Ok(Ok(())) = timeout(ANSWER_LIMIT, client.batch_execute("commit")).await
                    else {
                        return;
                    };
                }
                completed.fetch_add(1, Ordering::Relaxed);
            }
        };
        tokio::select! {
            () = repeat => {}
            _ = connection => {}
        }
    }
}

impl ClusterNode {
    /// Runs pgbench against this node, and returns what it prints.
    pub async fn pgbench(&self, arguments: &[&str]) -> Result<String> {
        self.pgbench_as("postgres", arguments).await
    }

    /// Runs pgbench as another role.
    pub async fn pgbench_as(&self, role: &str, arguments: &[&str]) -> Result<String> {
        let mut pgbench = tokio::process::Command::from(command(&binaries::postgres("pgbench")?));
        pgbench.args(arguments).arg(format!("postgres://{role}@{}/postgres", self.address()));
        let output = pgbench.kill_on_drop(true).output().await?;
        ensure!(output.status.success(), "pgbench: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Waits until a position of this standby, such as `pg_last_wal_replay_lsn()`, has reached `end`.
    pub async fn reaches(&self, position: &str, end: &str) -> Result<()> {
        let sql = self.sql().await?;
        let query = format!("select {position} >= $1::text::pg_lsn");
        eventually(&format!("{position} at {end} on {}", self.name()), CATCH_UP, async || {
            let has_all: Option<bool> = sql.value(&query, &[&end]).await?;
            Ok(if has_all == Some(true) { Ok(()) } else { Err("less".to_owned()) })
        })
        .await
    }
}

impl TestCluster {
    /// The addresses of all nodes.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes().iter().map(ClusterNode::address).collect()
    }

    /// Creates pgbench's tables, and waits until the standbys have them.
    pub async fn create_pgbench_tables(&self, scale: u64) -> Result<()> {
        let scale = scale.to_string();
        self.primary().await?.pgbench(&["--initialize", "--quiet", "--scale", &scale]).await?;
        self.standbys_catch_up().await
    }

    /// Where the primary's WAL ends.
    pub async fn wal_end(&self) -> Result<String> {
        let sql = self.primary().await?.sql().await?;
        sql.value("select pg_current_wal_flush_lsn()::text", &[]).await
    }

    /// Waits until all standbys have replayed the WAL that the primary has flushed so far, even if that is much.
    pub async fn standbys_catch_up(&self) -> Result<()> {
        self.settled_within(CATCH_UP).await?;
        let end = self.wal_end().await?;
        for standby in self.standbys().await? {
            standby.reaches("pg_last_wal_replay_lsn()", &end).await?;
        }
        Ok(())
    }
}

/// An update of this many accounts, evenly spread over the table, and of other ones each time.
pub fn scattered_update(scale: u64, rows: u64) -> String {
    let accounts = scale * ACCOUNTS_PER_SCALE;
    let stride = (accounts / rows.max(1)).max(1);
    let first = rand::random_range(1..=stride);
    format!(
        "update pgbench_accounts set abalance = abalance + 1 \
         where aid = any (array(select generate_series({first}, {accounts}, {stride})))"
    )
}

/// The transaction of pgbench's default script.
pub fn transfer(scale: u64) -> String {
    let account = rand::random_range(1..=scale * ACCOUNTS_PER_SCALE);
    let (teller, branch) = (rand::random_range(1..=scale * 10), rand::random_range(1..=scale));
    let delta: i32 = rand::random_range(-5000..=5000);
    format!(
        "begin; update pgbench_accounts set abalance = abalance + {delta} where aid = {account}; \
         select abalance from pgbench_accounts where aid = {account}; \
         update pgbench_tellers set tbalance = tbalance + {delta} where tid = {teller}; \
         update pgbench_branches set bbalance = bbalance + {delta} where bid = {branch}; \
         insert into pgbench_history values ({teller}, {branch}, {account}, {delta}, now()); commit"
    )
}
