//! The demo's client. It inserts rows through a connection string with all hosts, as an application would, and
//! records the acknowledged ones.

use super::cluster::APPLICATION;
use program::tasks::spawn_to_end;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::{Client, Config, NoTls};

/// The time limit of a write. After it, the result is unknown.
const WRITE_LIMIT: Duration = Duration::from_secs(1);
/// The delay between two connection attempts.
const RETRY: Duration = Duration::from_millis(20);

/// The acknowledged writes, in order.
#[derive(Clone, Debug, Default)]
pub(super) struct DemoLedger(Vec<(i64, Instant)>);

impl DemoLedger {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The longest time without an acknowledgement that ended after `moment`. The kill takes effect a little later
    /// than it was sent, and writes may succeed until then.
    pub(super) fn outage(&self, moment: Instant) -> Duration {
        let gap = |pair: &[(i64, Instant)]| match pair {
            [(_, before), (_, after)] if *after > moment => Some(*after - *before),
            _ => None,
        };
        self.0.windows(2).filter_map(gap).max().unwrap_or_default()
    }

    fn acknowledged_after(&self, moment: Instant) -> bool {
        self.0.last().is_some_and(|(_, at)| *at > moment)
    }
}

/// The running writer.
#[derive(Debug)]
pub(super) struct DemoWriter {
    ledger: Arc<Mutex<DemoLedger>>,
    task: JoinHandle<()>,
}

/// Finds the primary among these servers.
pub(super) fn login(addresses: &[SocketAddr], password: &str) -> Config {
    let mut config = Config::new();
    for address in addresses {
        config.host(address.ip().to_string()).port(address.port());
    }
    config.user(APPLICATION).password(password).dbname(APPLICATION);
    config.connect_timeout(WRITE_LIMIT).target_session_attrs(TargetSessionAttrs::ReadWrite);
    config
}

async fn connect(config: &Config) -> Result<Client, String> {
    let connected = tokio::time::timeout(WRITE_LIMIT * 2, config.connect(NoTls)).await;
    let (client, connection) =
        connected.map_err(|_| "no answer".to_owned())?.map_err(|error| error.to_string())?;
    spawn_to_end(async move { drop(connection.await) });
    Ok(client)
}

impl DemoWriter {
    pub(super) async fn start(login: Config) -> Result<Self, String> {
        let client = connect(&login).await?;
        client
            .batch_execute("CREATE TABLE demo_ledger (id bigint PRIMARY KEY)")
            .await
            .map_err(|error| error.to_string())?;
        let ledger = Arc::new(Mutex::new(DemoLedger::default()));
        let task = spawn_to_end(write(login, client, Arc::clone(&ledger)));
        Ok(Self { ledger, task })
    }

    fn ledger(&self) -> DemoLedger {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits for an acknowledgement after `moment`.
    pub(super) async fn acknowledged_since(
        &mut self,
        moment: Instant,
        limit: Duration,
    ) -> Result<(), String> {
        let deadline = Instant::now() + limit;
        while !self.ledger().acknowledged_after(moment) {
            if Instant::now() > deadline {
                return Err("no write has been acknowledged since the kill".to_owned());
            }
            tokio::time::sleep(RETRY).await;
        }
        Ok(())
    }

    pub(super) async fn stop(self) -> DemoLedger {
        self.task.abort();
        let ledger = self.ledger();
        drop(self.task.await);
        ledger
    }
}

async fn write(login: Config, first: Client, ledger: Arc<Mutex<DemoLedger>>) {
    let mut client = Some(first);
    for id in 1..=i64::MAX {
        let Some(connected) = &client else {
            client = connect(&login).await.ok();
            if client.is_none() {
                tokio::time::sleep(RETRY).await;
            }
            continue;
        };
        let values: [&(dyn postgres_types::ToSql + Sync); 1] = [&id];
        let insert = connected.execute("INSERT INTO demo_ledger VALUES ($1)", &values);
        match tokio::time::timeout(WRITE_LIMIT, insert).await {
            Ok(Ok(_)) => {
                let mut ledger = ledger.lock().unwrap_or_else(PoisonError::into_inner);
                ledger.0.push((id, Instant::now()));
            }
            Ok(Err(_)) | Err(_) => client = None,
        }
    }
}

/// How many acknowledged rows are not on `primary`.
pub(super) async fn lost(primary: &Config, ledger: &DemoLedger) -> Result<usize, String> {
    let client = connect(primary).await?;
    let rows =
        client.query("SELECT id FROM demo_ledger", &[]).await.map_err(|error| error.to_string())?;
    let there: std::collections::BTreeSet<i64> =
        rows.iter().filter_map(|row| row.try_get(0).ok()).collect();
    Ok(ledger.0.iter().filter(|(id, _)| !there.contains(id)).count())
}
