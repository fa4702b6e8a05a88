//! A client's connection: how it is made, and what its answers prove.
//!
//! An outcome must not claim more than the client can know. In case of doubt it is unknown.

use crate::harness::history::{InsertOutcome, ServerReign};
use crate::harness::marks;
use crate::harness::sql::config;
use anyhow::Result;
use postgres_types::ToSql;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::error::{DbError, Severity};
use tokio_postgres::{AsyncMessage, Client, Config, Connection, NoTls, Row, Socket, Statement};

/// The time limit of an attempt. After it, the outcome is unknown.
pub(super) const ATTEMPT_LIMIT: Duration = Duration::from_secs(10);

/// The interval between checks of a server that is unavailable or accepts no writes. It is short compared with the
/// measured outages, and long enough to leave the CPU to the servers.
const POLL: Duration = Duration::from_millis(10);

/// The pause between two writes: a busy application, not a benchmark.
const PACE: Duration = Duration::from_millis(4);

/// Both are longer by this factor, except around a fault or if the workload hurries.
const LEISURE: u32 = 5;
pub(super) const LEISURELY_PACE: Duration = PACE.saturating_mul(LEISURE);

/// The columns that [`reign`] reads. They fail on a server in recovery.
pub(super) const WHO: &str =
    "inet_server_port(), substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8)";

/// How the clients are to work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WorkloadPace {
    Leisurely,
    Hurried,
    Stopped,
}

/// A client's view of the pace.
#[derive(Clone)]
pub(super) struct PaceWatch(pub watch::Receiver<WorkloadPace>);

impl PaceWatch {
    /// The sender is closed if the workload was dropped.
    fn is_stopped(&self) -> bool {
        *self.0.borrow() == WorkloadPace::Stopped || self.0.has_changed().is_err()
    }

    async fn pause(&self, hurried: Duration) {
        let is_leisurely = *self.0.borrow() == WorkloadPace::Leisurely && !marks::is_near();
        sleep(if is_leisurely { hurried * LEISURE } else { hurried }).await;
    }

    /// Waits for this time, or for the end of the workload.
    pub(super) async fn rest(&mut self, span: Duration) {
        drop(timeout(span, self.0.wait_for(|pace| *pace == WorkloadPace::Stopped)).await);
    }
}

/// The repeated work of a client on a server that accepts writes.
pub(super) trait SessionWork {
    /// What it prepares in each session.
    type Tools;

    /// `None`: the session is lost.
    async fn prepare(&self, session: &WorkloadSession) -> Option<Self::Tools>;

    /// Does the work once; returns whether the session can be used again.
    async fn once(&mut self, session: &WorkloadSession, tools: &Self::Tools) -> bool;
}

/// A connection, and whether the server warned that a commit did not wait for its standbys.
pub(super) struct WorkloadSession {
    client: Client,
    warned: Arc<AtomicBool>,
}

/// The login for one node, or for the one in a list that accepts writes.
pub(super) fn to_nodes(nodes: &[SocketAddr]) -> Config {
    let mut config = config(nodes);
    config.connect_timeout(Duration::from_secs(1));
    if nodes.len() > 1 {
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
    }
    config
}

/// Works until it is stopped, in one session after the other.
pub(super) async fn run<W: SessionWork>(config: Config, mut work: W, pace: PaceWatch) {
    // Each attempt asks all servers in the list.
    let pause = POLL.saturating_mul(u32::try_from(config.get_hosts().len()).unwrap_or(1));
    while !pace.is_stopped() {
        if let Ok(Some(session)) = timeout(ATTEMPT_LIMIT, WorkloadSession::open(&config)).await
            && let Some(tools) = session.until_ready(&work, &pace).await
        {
            while !pace.is_stopped() && work.once(&session, &tools).await {
                pace.pause(PACE).await;
            }
        }
        pace.pause(pause).await;
    }
}

impl WorkloadSession {
    async fn open(config: &Config) -> Option<Self> {
        let (client, connection) = config.connect(NoTls).await.ok()?;
        let warned = Arc::new(AtomicBool::new(false));
        // This task ends with the client.
        drop(tokio::spawn(watch_notices(connection, Arc::clone(&warned))));
        Some(Self { client, warned })
    }

    /// Waits until the server accepts writes. `None`: the session is lost, or the client was stopped.
    async fn until_ready<W: SessionWork>(&self, work: &W, pace: &PaceWatch) -> Option<W::Tools> {
        while !pace.is_stopped() {
            if timeout(ATTEMPT_LIMIT, self.takes_writes()).await.ok()?? {
                return timeout(ATTEMPT_LIMIT, work.prepare(self)).await.ok()?;
            }
            pace.pause(POLL).await;
        }
        None
    }

    async fn takes_writes(&self) -> Option<bool> {
        let rows = self.client.query_typed("select pg_is_in_recovery()", &[]).await.ok()?;
        let is_standby: bool = rows.first()?.try_get(0).ok()?;
        Some(!is_standby)
    }

    /// Returns `None` if the session is lost or the statement is invalid.
    pub(super) async fn prepare(&self, statement: &str) -> Option<Statement> {
        self.client.prepare(statement).await.ok()
    }

    /// The id of its server process. `None`: the session is lost.
    pub(super) async fn pid(&self) -> Option<i32> {
        self.client.query_one("select pg_backend_pid()", &[]).await.ok()?.try_get(0).ok()
    }

    /// Sends a cancel request.
    pub(super) async fn cancel(&self) -> Result<()> {
        Ok(self.client.cancel_token().cancel_query(NoTls).await?)
    }

    /// Runs a statement in its own transaction that returns one row.
    pub(super) async fn ask(
        &self,
        statement: &Statement,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> InsertOutcome<Row> {
        self.warned.store(false, Ordering::SeqCst);
        let outcome = self.ask_ignoring_warnings(statement, parameters).await;
        if self.warned.load(Ordering::SeqCst) {
            return InsertOutcome::Unknown("committed here, but not waited for".to_owned());
        }
        outcome
    }

    /// The same as most drivers do it: a commit whose wait for the standbys was cancelled counts as acknowledged.
    pub(super) async fn ask_ignoring_warnings(
        &self,
        statement: &Statement,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> InsertOutcome<Row> {
        // This waits for the end of the transaction, not only for the row.
        match timeout(ATTEMPT_LIMIT, self.client.query_one(statement, parameters)).await {
            Err(_) => InsertOutcome::Unknown(format!("no answer within {ATTEMPT_LIMIT:?}")),
            Ok(Ok(row)) => InsertOutcome::Acknowledged(row),
            Ok(Err(error)) => failure(&error),
        }
    }
}

/// The server and timeline from the first two columns: the port, and the first eight characters of the name of a WAL
/// file.
pub(super) fn reign(row: &Row) -> Option<ServerReign> {
    let (port, timeline): (i32, &str) = (row.try_get(0).ok()?, row.try_get(1).ok()?);
    let timeline = u32::from_str_radix(timeline, 16).ok()?;
    Some(ServerReign { timeline, port: u16::try_from(port).ok()? })
}

/// An error of severity ERROR has rolled the statement back. An error that ends the session may have come after the
/// commit.
fn failure<T>(error: &tokio_postgres::Error) -> InsertOutcome<T> {
    let text = error.as_db_error().map_or_else(|| error.to_string(), ToString::to_string);
    match error.as_db_error().and_then(DbError::parsed_severity) {
        Some(Severity::Error) => InsertOutcome::Refused(text),
        Some(_) | None => InsertOutcome::Unknown(text),
    }
}

/// PostgreSQL answers COMMIT even if the wait for the standbys was cancelled, after a warning. Messages arrive in
/// order, so the flag is set before the answer.
async fn watch_notices(
    mut connection: Connection<Socket, tokio_postgres::tls::NoTlsStream>,
    warned: Arc<AtomicBool>,
) {
    while let Some(Ok(message)) =
        std::future::poll_fn(|context| connection.poll_message(context)).await
    {
        if let AsyncMessage::Notice(notice) = message
            && notice.message().contains("synchronous replication")
        {
            warned.store(true, Ordering::SeqCst);
        }
    }
}
