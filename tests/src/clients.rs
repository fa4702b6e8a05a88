//! Example clients, each a separate program. They write numbered rows concurrently while the cluster has faults.
//!
//! The programs are in `tests/clients/` and `src/bin/client/`. Each gets only the output of `pgtandem uri`.
//! [`account`] parses their output and compares it with the table. The programs end when their standard input is
//! closed, and so with the test, however it ends.
//!
//! A client writes each number once: after an error it continues with the next one.

pub mod account;
pub mod drivers;
mod program;

use crate::harness::certificates::{KeyedCertificate, text};
use crate::harness::wait::{DEADLINE, eventually};
use crate::harness::{ClusterNode, TestCluster};
use account::{ClientAccount, WrittenRows, now};
use anyhow::{Context as _, Result, ensure};
use program::RunningClient;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The table has no key, so that duplicate rows are detected. The server's port distinguishes the primaries.
pub const TABLE: &str = "create table if not exists client_rows (\
    client text not null, id bigint not null, port int not null default inet_server_port())";

/// A client program or library.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientKind {
    /// libpq; a connection for each row.
    Psql,
    /// Python, with its own libpq.
    Psycopg,
    /// libpq; a connection for ten rows.
    Pgbench,
    /// Rust; finds the primary itself.
    TokioPostgres,
    /// Rust; one host at a time.
    Sqlx,
    /// JavaScript; one host at a time.
    NodePostgres,
}

/// All of them.
pub const ALL: [ClientKind; 6] = [
    ClientKind::Psql,
    ClientKind::Psycopg,
    ClientKind::Pgbench,
    ClientKind::TokioPostgres,
    ClientKind::Sqlx,
    ClientKind::NodePostgres,
];

impl ClientKind {
    /// Its name in the table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Psql => "psql",
            Self::Psycopg => "psycopg",
            Self::Pgbench => "pgbench",
            Self::TokioPostgres => "tokio-postgres",
            Self::Sqlx => "sqlx",
            Self::NodePostgres => "node-postgres",
        }
    }

    /// Its name for `pgtandem uri --client`.
    fn kind(self) -> &'static str {
        match self {
            Self::Psql | Self::Psycopg | Self::Pgbench => "libpq",
            Self::TokioPostgres | Self::Sqlx | Self::NodePostgres => self.name(),
        }
    }

    /// The command that runs it.
    pub fn command(self, mode: &str, uris: &[String]) -> Result<Command> {
        let mut command = match self {
            Self::Psql => program::script("bash", "psql.sh")?,
            Self::Pgbench => program::script("bash", "pgbench.sh")?,
            Self::Psycopg => program::script("python3", "psycopg_rows.py")?,
            Self::NodePostgres => program::script("node", "node_postgres.js")?,
            Self::TokioPostgres | Self::Sqlx => program::ours(self.name())?,
        };
        command.arg(mode).args(uris);
        Ok(command)
    }
}

/// The running clients.
#[derive(Debug)]
pub struct ClientFleet {
    running: Vec<RunningClient>,
}

impl ClientFleet {
    /// Creates the table, starts all clients, and waits until each has written a row.
    pub async fn start(cluster: &TestCluster) -> Result<Self> {
        cluster.primary().await?.sql().await?.run(TABLE).await?;
        let dir = dir(cluster)?;
        let mut running = Vec::new();
        for client in ALL {
            let command = client.command("write", &uris(cluster, client, &[]).await?)?;
            running.push(RunningClient::start(client, command, &dir)?);
        }
        let clients = Self { running };
        clients.go_on().await?;
        Ok(clients)
    }

    /// Waits until each has written a row that it started after this call.
    pub async fn go_on(&self) -> Result<()> {
        let since = now()?;
        for running in &self.running {
            let what = format!("an acknowledged row of {}", running.client().name());
            eventually(&what, DEADLINE, async || {
                running.is_up()?;
                let account = running.account()?;
                let goes_on = account.acknowledged().any(|attempt| attempt.began >= since);
                Ok(if goes_on { Ok(()) } else { Err(account.last()) })
            })
            .await?;
        }
        Ok(())
    }

    /// The output of each client so far.
    pub fn accounts(&self) -> Result<Vec<(ClientKind, ClientAccount)>> {
        let account = |running: &RunningClient| Ok((running.client(), running.account()?));
        self.running.iter().map(account).collect()
    }

    /// Stops the clients and returns their output.
    pub async fn finish(mut self) -> Result<Vec<(ClientKind, ClientAccount)>> {
        for running in &mut self.running {
            running.end().await?;
        }
        self.accounts()
    }
}

/// The output of `pgtandem uri` for a client, with further arguments.
pub async fn uris(
    cluster: &TestCluster,
    client: ClientKind,
    further: &[&str],
) -> Result<Vec<String>> {
    uris_of(cluster, client, "postgres", further).await
}

/// The same for another user.
pub async fn uris_of(
    cluster: &TestCluster,
    client: ClientKind,
    user: &str,
    further: &[&str],
) -> Result<Vec<String>> {
    let arguments = ["uri", "--user", user, "--client", client.kind()];
    let mut arguments = [&arguments[..], further].concat();
    // Without a root certificate, that client has no TLS connector.
    if client.kind() == "tokio-postgres" && !further.contains(&"--sslmode") {
        arguments.extend(["--sslmode", "prefer"]);
    }
    let answer = cluster.pgtandem(&arguments).await?;
    ensure!(answer.code == 0, "pgtandem {arguments:?}: {answer:?}");
    let uris = answer.json.get("uris").context("no URIs")?;
    Ok(serde_json::from_value(uris.clone())?)
}

/// Connects a client with these URIs, and returns the role of the server: `primary` or `standby`.
pub async fn finds(client: ClientKind, uris: &[String]) -> Result<String> {
    finds_with(client, uris, &[]).await
}

async fn finds_with(
    client: ClientKind,
    uris: &[String],
    variables: &[(&str, &str)],
) -> Result<String> {
    let mut command = tokio::process::Command::from(client.command("read", uris)?);
    command.envs(variables.iter().copied()).kill_on_drop(true);
    let output = tokio::time::timeout(DEADLINE, command.output()).await;
    let output = output.with_context(|| format!("{} does not end", client.name()))??;
    ensure!(output.status.success(), "{} cannot read: {output:?}", client.name());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The certificates of a client that requires TLS.
#[derive(Clone, Copy, Debug)]
pub struct ClientTls<'a> {
    /// The trusted authority.
    pub root: &'a Path,
    /// The client's own certificate.
    pub own: Option<&'a KeyedCertificate>,
}

impl ClientKind {
    /// The strictest mode that works for nodes that are given by their addresses.
    fn strictest(self) -> &'static str {
        match self {
            Self::Psql | Self::Psycopg | Self::Pgbench | Self::Sqlx => "verify-full",
            // Its connector checks everything.
            Self::TokioPostgres => "require",
            // It compares the certificate with the host name, and with `localhost` if there is none.
            Self::NodePostgres => "verify-ca",
        }
    }
}

/// Connects a client by TLS as a user, and returns the role of the server.
pub async fn finds_by_tls(
    cluster: &TestCluster,
    client: ClientKind,
    user: &str,
    tls: ClientTls<'_>,
) -> Result<String> {
    let root = text(tls.root)?;
    let own = tls.own.map(|own| Ok::<_, anyhow::Error>((text(&own.file)?, text(&own.key)?)));
    let own = own.transpose()?;
    let mut arguments = vec!["--sslmode", client.strictest()];
    let mut variables = Vec::new();
    if client == ClientKind::TokioPostgres {
        variables.push(("PGSSLROOTCERT", root));
        variables
            .extend(own.iter().flat_map(|(file, key)| [("PGSSLCERT", *file), ("PGSSLKEY", *key)]));
    } else {
        arguments.extend(["--sslrootcert", root]);
        arguments.extend(own.iter().flat_map(|(file, key)| ["--sslcert", *file, "--sslkey", *key]));
    }
    let uris = uris_of(cluster, client, user, &arguments).await?;
    finds_with(client, &uris, &variables).await
}

/// All rows that are on a node.
pub async fn rows(node: &ClusterNode) -> Result<WrittenRows> {
    let rows = node.sql().await?.query("select client, id, port from client_rows", &[]).await?;
    let mut found = WrittenRows::default();
    for row in rows {
        let (client, id, port): (String, i64, i32) =
            (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
        found.add(&client, id, u16::try_from(port)?);
    }
    Ok(found)
}

fn dir(cluster: &TestCluster) -> Result<PathBuf> {
    let dir = cluster.sandbox().root().join("clients");
    std::fs::create_dir_all(&dir)?;
    Ok(dir)
}
