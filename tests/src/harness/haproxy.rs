//! A real HAProxy in front of a cluster, with the output of `pgtandem haproxy` as its configuration.

use super::cluster::TestCluster;
use super::ports::TestPort;
use super::process::{TestDaemon, command};
use anyhow::{Context as _, Result, ensure};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The path in the Debian package, which `make setup` installs.
const PROGRAM: &str = "/usr/sbin/haproxy";

/// A running HAProxy. Killed when it is dropped.
#[derive(Debug)]
pub struct RunningHaproxy {
    daemon: TestDaemon,
    rw: TestPort,
    ro: TestPort,
    configuration: String,
    log: PathBuf,
}

impl RunningHaproxy {
    /// Starts HAProxy on free ports, with additional arguments for `pgtandem haproxy`.
    pub async fn start(cluster: &TestCluster, arguments: &[&str]) -> Result<Self> {
        let (rw, ro) = (TestPort::take()?, TestPort::take()?);
        let configuration = configuration(cluster, (&rw, &ro), arguments).await?;
        let path = cluster.sandbox().root().join("haproxy.cfg");
        fs::write(&path, &configuration)?;
        accepts(&path)?;
        let mut command = command(PROGRAM.as_ref());
        command.arg("-db").arg("-f").arg(&path);
        // HAProxy's log has another format, and its messages about unavailable servers are not errors of the test.
        let log = cluster.sandbox().root().join("haproxy.txt");
        let daemon = TestDaemon::start("haproxy", command, &log)?;
        Ok(Self { daemon, rw, ro, configuration, log })
    }

    /// Whether `pgtandem haproxy` still gives the same configuration.
    pub async fn is_up_to_date(&self, cluster: &TestCluster, arguments: &[&str]) -> Result<()> {
        let now = configuration(cluster, (&self.rw, &self.ro), arguments).await?;
        ensure!(now == self.configuration, "before:\n{}now:\n{now}", self.configuration);
        Ok(())
    }

    /// What it has logged so far.
    pub fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(&self.log)?)
    }

    /// Prints how long clients were interrupted.
    pub fn measured(what: &str, cut: Duration, outage: Duration) {
        eprintln!("{what}: an old session was cut after {cut:?}, writes waited for {outage:?}");
    }

    /// The address for clients that write.
    pub fn rw(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.rw.number()))
    }

    /// The address for clients that read.
    pub fn ro(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.ro.number()))
    }
}

impl Drop for RunningHaproxy {
    fn drop(&mut self) {
        if let Err(error) = self.daemon.kill() {
            eprintln!("{error:#}");
        }
    }
}

async fn configuration(
    cluster: &TestCluster,
    (rw, ro): (&TestPort, &TestPort),
    arguments: &[&str],
) -> Result<String> {
    let [rw, ro] = [rw, ro].map(|port| format!("127.0.0.1:{}", port.number()));
    let listen = ["haproxy", "--listen-rw", &rw, "--listen-ro", &ro];
    let answer = cluster.pgtandem(&[&listen[..], arguments].concat()).await?;
    ensure!(answer.code == 0, "{answer:?}");
    let text = answer.json.get("configuration").and_then(serde_json::Value::as_str);
    Ok(format!("{}\n", text.context("no configuration")?.trim_end()))
}

/// Checks the configuration with HAProxy itself.
fn accepts(path: &Path) -> Result<()> {
    let output = command(PROGRAM.as_ref()).arg("-c").arg("-f").arg(path).output();
    let output = output.with_context(|| format!("no {PROGRAM}: `make setup` brings it"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && !errors.contains("WARNING"), "{errors}");
    Ok(())
}

/// Opens one connection, which may have to wait, and returns the port of its server. Fails on a standby.
pub async fn reaches_primary(address: SocketAddr) -> Result<u16> {
    let (client, connection) =
        super::sql::config(&[address]).connect(tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    let row =
        client.query_one("select inet_server_port() where not pg_is_in_recovery()", &[]).await?;
    Ok(row.try_get::<_, i32>(0)?.try_into()?)
}
