//! Applications that PostgreSQL alone would bear. Each ends by itself.

use crate::faults::clients::ClientRoute;
use crate::harness::sql::SqlSession;
use crate::harness::wait::DEADLINE;
use anyhow::{Context as _, Result};
use futures::future::{join_all, try_join_all};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use tokio_postgres::Client;

/// For both clusters.
pub(super) const PARAMETERS: [&str; 5] = [
    "max_connections=300",
    "max_prepared_transactions=100",
    "shared_buffers=64MB",
    "max_wal_size=256MB",
    "hot_standby_feedback=on",
];

/// More than three times `node-timeout`.
const SPAN: Duration = Duration::from_secs(10);
const POOL: usize = 100;
const STORMING_CLIENTS: usize = 10;

const SAVEPOINTS: &str = "begin; do $$ begin for id in 1..100 loop \
    begin insert into copy values (0); exception when others then null; end; end loop; end $$; checkpoint";
/// Makes a new database half as large.
const SMALL_TEMPLATE: &str = "set allow_system_table_mods = on; drop schema information_schema cascade; \
    truncate pg_description, pg_statistic, pg_depend, pg_init_privs; delete from pg_collation where oid > 1000";

/// The address of a cluster's HAProxy.
#[derive(Clone, Copy, Debug)]
pub(super) struct ApplicationAddress(pub Ipv4Addr);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RudeApplication {
    /// All sessions of a pool compute.
    Overload,
    LoginStorm,
    /// An open transaction has more than 64 of them.
    Savepoints,
    /// It holds up the replay of a batch.
    LongReport,
    /// A table is locked, and sessions queue for it.
    Locks,
    /// It keeps its lock, and is forgotten.
    PreparedTransaction,
    BulkLoad,
}

impl ApplicationAddress {
    pub(super) fn writes(self) -> SocketAddr {
        (self.0, 5000).into()
    }

    pub(super) fn reads(self) -> SocketAddr {
        (self.0, 5001).into()
    }

    async fn session(self) -> Result<Client> {
        ClientRoute::Balancer(self.writes()).connect().await.context("no session")
    }

    pub(super) async fn create_databases(self, count: u32) -> Result<()> {
        if count == 0 {
            return Ok(());
        }
        let session = self.session().await?;
        session.batch_execute("create database small").await?;
        let template = SqlSession::connect_to_database(self.writes(), "small").await?;
        template.run(SMALL_TEMPLATE).await?;
        template.run("vacuum full").await?;
        drop(template);
        for number in 1..count {
            let create =
                format!("create database tenant{number} template small strategy file_copy");
            session.batch_execute(&create).await?;
        }
        Ok(())
    }
}

impl RudeApplication {
    pub(super) const ALL: [Self; 7] = [
        Self::Overload,
        Self::LoginStorm,
        Self::Savepoints,
        Self::LongReport,
        Self::Locks,
        Self::PreparedTransaction,
        Self::BulkLoad,
    ];

    /// Fails if it loses a session.
    pub(super) async fn run(self, address: ApplicationAddress) -> Result<()> {
        timeout(DEADLINE, self.work(address)).await?
    }

    async fn work(self, address: ApplicationAddress) -> Result<()> {
        let session = address.session().await?;
        let table = format!("t{}", rand::random::<u32>());
        let load =
            format!("insert into {table} select repeat('x', 1000) from generate_series(1, 40000)");
        session.batch_execute(&format!("create table {table} (pad text)")).await?;
        match self {
            Self::Overload => overload(address).await?,
            Self::LoginStorm => drop(join_all((0..STORMING_CLIENTS).map(|_| storm(address))).await),
            Self::Savepoints => hold(&session, SAVEPOINTS).await?,
            Self::LongReport => {
                let reader = ClientRoute::ReadPort(address.reads()).connect().await;
                let reader = reader.context("no session for reads")?;
                while reader.batch_execute(&format!("table {table}")).await.is_err()
                    && !reader.is_closed()
                {}
                reader.batch_execute(&format!("begin; table {table}")).await?;
                let batch = format!("truncate {table}; {load}");
                tokio::try_join!(hold(&reader, ""), session.batch_execute(&batch))?;
            }
            Self::Locks => {
                session.batch_execute(&format!("begin; lock {table}")).await?;
                let waits = async |_| {
                    anyhow::Ok(
                        address.session().await?.batch_execute(&format!("table {table}")).await?,
                    )
                };
                let (held, waited) =
                    tokio::join!(hold(&session, ""), try_join_all((0..50).map(waits)));
                held?;
                waited?;
            }
            Self::PreparedTransaction => {
                hold(&session, &format!("begin; lock {table}; prepare transaction '{table}'"))
                    .await?;
            }
            Self::BulkLoad => {
                for _ in 0..3 {
                    session
                        .batch_execute(&format!("{load}; truncate {table}; select pg_sleep(1)"))
                        .await?;
                }
            }
        }
        Ok(())
    }
}

async fn hold(session: &Client, statements: &str) -> Result<(), tokio_postgres::Error> {
    session.batch_execute(statements).await?;
    sleep(SPAN).await;
    session.batch_execute("commit").await
}

async fn storm(address: ApplicationAddress) {
    let end = Instant::now() + SPAN;
    while Instant::now() < end {
        if address.session().await.is_err() {
            sleep(Duration::from_millis(100)).await;
        }
    }
}

async fn overload(address: ApplicationAddress) -> Result<()> {
    let mut pool = Vec::new();
    for _ in 0..POOL {
        pool.push(address.session().await?);
    }
    let end = chrono::Utc::now() + 2 * SPAN;
    // A loop of PL/pgSQL would take snapshots so often that no commit gets their lock.
    let computes = format!(
        "set jit = off; select from (select generate_series(1, 1e15::bigint)) numbers where clock_timestamp() > '{end}' limit 1"
    );
    try_join_all(pool.iter().map(|session| session.batch_execute(&computes))).await?;
    Ok(())
}
