//! PostgreSQL left alone: a fixed primary on the first host, its standbys, and HAProxy with a check of their ports.

use super::application::PARAMETERS;
use super::plan::ComparePlan;
use crate::faults::clients::TABLES;
use crate::faults::host::shell;
use crate::faults::lab::until_ok;
use crate::harness::binaries;
use crate::harness::process::{TestDaemon, service};
use crate::harness::sandbox::Sandbox;
use crate::harness::sql::SqlSession;
use crate::network::{NetworkHost, TestNetwork};
use anyhow::{Context as _, Result};
use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

const AS_POSTGRES: &str = "setpriv --reuid=postgres --regid=postgres --init-groups";

/// A host that starts one program when it boots.
pub(super) struct PlainHost {
    pub machine: Arc<NetworkHost>,
    pub dir: PathBuf,
    script: String,
    daemon: Option<TestDaemon>,
}

pub(super) struct PlainCluster {
    pub nodes: Vec<PlainHost>,
    pub balancer: PlainHost,
}

impl PlainHost {
    fn new(network: &TestNetwork, sandbox: &Sandbox, name: &str, script: &str) -> Result<Self> {
        let dir = sandbox.dir(name)?;
        let script = format!("cd '{}'; {script}", dir.display());
        Ok(Self { machine: network.host(name)?, dir, script, daemon: None })
    }

    /// Does nothing if it is up.
    pub(super) fn boot(&mut self) -> Result<()> {
        if !self.machine.is_on() {
            self.machine.power_on()?;
        }
        if self.daemon.is_none() {
            let mut run = service("sh".as_ref());
            run.args(["-ec", &self.script]);
            self.daemon = Some(self.machine.start("plain", &run, &self.dir.join("plain.log"))?);
        }
        Ok(())
    }

    pub(super) fn power_off(&mut self) -> Result<()> {
        self.machine.power_off()?;
        self.daemon.take().map_or(Ok(()), |mut daemon| daemon.take_in())
    }
}

impl Drop for PlainHost {
    fn drop(&mut self) {
        // It may be off already.
        drop(self.power_off());
    }
}

impl PlainCluster {
    pub(super) async fn start(
        network: &TestNetwork,
        sandbox: &Sandbox,
        plan: &ComparePlan,
    ) -> Result<Self> {
        let server = format!(
            "rm -f data/postmaster.pid; exec {AS_POSTGRES} '{}' -D data -k '' -h '*'",
            binaries::postgres("postgres")?.display()
        );
        let node = |number| PlainHost::new(network, sandbox, &format!("plain{number}"), &server);
        let mut nodes: Vec<_> = (1..=plan.nodes).map(node).collect::<Result<_>>()?;
        let first = nodes.first().context("no node")?;
        let primary = first.machine.address();
        let names = if plan.is_asynchronous || plan.nodes == 1 { "" } else { "ANY 1 (*)" };
        let script = format!(
            "cd '{}'; {AS_POSTGRES} '{}' -N -k -A trust data
             printf 'host %s all samenet trust\\n' all replication >>data/pg_hba.conf
             printf '%s\\n' {} wal_keep_size=512MB \"primary_conninfo='host={primary}'\" \
                 \"synchronous_standby_names='{names}'\" >>data/postgresql.conf
             for n in $(seq 2 {}); do cp -a data ../plain$n; {AS_POSTGRES} touch ../plain$n/data/standby.signal; done",
            first.dir.display(),
            binaries::postgres("initdb")?.display(),
            PARAMETERS.join(" "),
            plan.nodes
        );
        shell(&first.machine, sandbox, &script).await?;
        let mut sessions = Vec::new();
        for node in &mut nodes {
            node.boot()?;
            let address = (node.machine.address(), 5432).into();
            sessions.push(until_ok("a server", async || SqlSession::connect(address).await).await?);
        }
        sessions.first().context("no node")?.run(TABLES).await?;
        let mut balancer =
            PlainHost::new(network, sandbox, "plain", "exec /usr/sbin/haproxy -db -f haproxy.cfg")?;
        fs::write(balancer.dir.join("haproxy.cfg"), haproxy_config(primary, &nodes))?;
        balancer.boot()?;
        Ok(Self { nodes, balancer })
    }
}

fn haproxy_config(primary: Ipv4Addr, nodes: &[PlainHost]) -> String {
    let line = |node: &PlainHost| {
        let address = node.machine.address();
        let backup = if address == primary { "backup" } else { "check" };
        format!(" server {address} {address}:5432 {backup}\n")
    };
    format!(
        "defaults\n timeout connect 1s\n timeout client 1h\n timeout server 1h\n balance leastconn\n \
         option srvtcpka\n srvtcpka-idle 1s\n srvtcpka-intvl 1s\n srvtcpka-cnt 30\n\
         listen rw\n bind :5000\n server primary {primary}:5432\nlisten ro\n bind :5001\n{}",
        nodes.iter().map(line).collect::<String>()
    )
}
