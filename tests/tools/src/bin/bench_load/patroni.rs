//! The Patroni of `.ci/setup patroni` on three hosts, with etcd on a fourth. It has the
//! synchronous mode, and `pg_rewind`, without which a former primary does not return.

use crate::contender::{BALANCER_PORT, ClusterManager};
use crate::node::BenchNode;
use anyhow::{Context as _, Result, ensure};
use std::net::SocketAddr;
use std::sync::Arc;
use tests::harness::process::command;
use tests::harness::sandbox::Sandbox;
use tests::harness::{access, binaries};
use tests::network::{NetworkHost, TestNetwork, VIRTUAL_IP};

const REST_PORT: u16 = 8008;
const ETCD_PORT: u16 = 2379;
const PROGRAM: &str = "/opt/pgtandem-test/patroni/bin/patroni";

struct PatroniTimers {
    patroni: &'static str,
    haproxy: &'static str,
    vip_manager_ms: u32,
}

const USUAL: PatroniTimers =
    PatroniTimers { patroni: "", haproxy: "inter 3s fall 3 rise 2", vip_manager_ms: 1000 };
const FASTEST: PatroniTimers = PatroniTimers {
    patroni: "ttl: 20, loop_wait: 1, retry_timeout: 3, primary_start_timeout: 0,",
    haproxy: "inter 250ms fall 2 rise 1",
    vip_manager_ms: 100,
};

/// Dropping it ends its processes, and removes its files.
pub struct PatroniSite {
    sandbox: Sandbox,
    timers: PatroniTimers,
    etcd: Arc<NetworkHost>,
    pub nodes: Vec<BenchNode>,
}

impl Drop for PatroniSite {
    fn drop(&mut self) {
        for host in self.nodes.iter().map(|node| &node.host).chain([&self.etcd]) {
            // It may be off already.
            drop(host.power_off());
        }
        if std::env::var_os("KEEP_TEST_DIRS").is_none() {
            self.sandbox.remove();
        }
    }
}

impl PatroniSite {
    /// `parameters` are those of PostgreSQL.
    pub fn start(
        network: &TestNetwork,
        manager: ClusterManager,
        parameters: &[(&str, String)],
    ) -> Result<Self> {
        let timers = if manager == ClusterManager::FastPatroni { FASTEST } else { USUAL };
        let mut site =
            Self { sandbox: Sandbox::new()?, timers, etcd: network.host("etcd")?, nodes: vec![] };
        let url = format!("http://{}:{ETCD_PORT}", site.etcd.address());
        let mut etcd = command("etcd".as_ref());
        // For the vip-manager of Debian 12.
        etcd.arg("--enable-v2");
        etcd.args(["--listen-client-urls", &url, "--advertise-client-urls", &url, "--data-dir"]);
        site.etcd.start("etcd", etcd.arg(site.sandbox.dir("etcd")?), &site.sandbox.log("etcd"))?;
        for name in ["node1", "node2", "node3"] {
            let (host, dir) = (network.host(name)?, site.sandbox.dir(name)?);
            let address = SocketAddr::from((host.address(), 5432));
            let node = BenchNode { name: name.to_owned(), address, host, pgdata: dir.join("data") };
            std::fs::write(dir.join("patroni.yml"), site.configuration(&node, parameters)?)?;
            site.start_on(&node)?;
            site.nodes.push(node);
        }
        Ok(site)
    }

    pub fn start_on(&self, node: &BenchNode) -> Result<()> {
        let mut patroni = command("setpriv".as_ref());
        patroni.args(["--reuid=postgres", "--regid=postgres", "--clear-groups", "--reset-env"]);
        patroni.arg(PROGRAM).arg(node.pgdata.with_file_name("patroni.yml"));
        node.host.start("patroni", &patroni, &self.sandbox.log(&node.name)).map(drop)
    }

    pub fn start_vip_manager(&self, node: &BenchNode) -> Result<()> {
        let mut manager = command("vip-manager".as_ref());
        manager.args(["--interface=eth0", "--netmask=24", "--trigger-key=/service/bench/leader"]);
        manager.arg(format!("--ip={VIRTUAL_IP}")).args(["--trigger-value", &node.name]);
        manager.arg(format!("--dcs-endpoints=http://{}:{ETCD_PORT}", self.etcd.address()));
        manager.arg(format!("--interval={}", self.timers.vip_manager_ms));
        node.host.start("vip-manager", &manager, &self.sandbox.log("vip-manager")).map(drop)
    }

    /// The configuration of HAProxy.
    pub fn balancer(&self) -> String {
        let server = |node: &BenchNode| {
            format!("  server {} {} check port {REST_PORT}\n", node.name, node.address)
        };
        format!(
            "listen primary
  bind *:{BALANCER_PORT}
  timeout connect 4s
  timeout check 5s
  timeout client 30m
  timeout server 30m
  option httpchk OPTIONS /primary
  default-server {} on-marked-down shutdown-sessions
{}",
            self.timers.haproxy,
            self.nodes.iter().map(server).collect::<String>()
        )
    }

    /// It returns when the switchover is over, or after some seconds.
    pub async fn switch_over(&self, primary: &BenchNode) -> Result<()> {
        let request = access::client()?.build()?.post(url(primary, "switchover"));
        match request.body(format!(r#"{{"leader": "{}"}}"#, primary.name)).send().await {
            Ok(answer) => ensure!(answer.status().is_success(), "{}", answer.text().await?),
            Err(error) => ensure!(error.is_timeout(), error),
        }
        Ok(())
    }

    /// Fails unless Patroni has recorded a standby that it can promote.
    pub async fn ensure_ready(&self) -> Result<()> {
        let client = access::client()?.build()?;
        for node in &self.nodes {
            if client.get(url(node, "synchronous")).send().await?.status().is_success() {
                return Ok(());
            }
        }
        anyhow::bail!("no standby is synchronous")
    }

    fn configuration(&self, node: &BenchNode, parameters: &[(&str, String)]) -> Result<String> {
        let BenchNode { name, address, pgdata, .. } = node;
        let (ip, etcd) = (address.ip(), self.etcd.address());
        let parameters: Vec<_> =
            parameters.iter().map(|(key, it)| format!("{key}: {it}")).collect();
        let (parameters, server) = (parameters.join(", "), binaries::postgres("postgres")?);
        let programs = server.parent().context("no directory")?.display();
        let timers = self.timers.patroni;
        let dir = self.sandbox.root().join(name);
        let (dir, pgdata) = (dir.display(), pgdata.display());
        Ok(format!(
            "scope: bench
name: {name}
restapi: {{listen: '{ip}:{REST_PORT}', connect_address: '{ip}:{REST_PORT}'}}
etcd: {{host: '{etcd}:{ETCD_PORT}'}}
bootstrap:
  initdb: [data-checksums]
  dcs: {{{timers} synchronous_mode: true, postgresql: {{use_pg_rewind: true, parameters: {{{parameters}}}}}}}
postgresql:
  listen: '0.0.0.0:5432'
  connect_address: '{address}'
  data_dir: {pgdata}
  bin_dir: {programs}
  pgpass: {dir}/pgpass
  parameters: {{unix_socket_directories: {dir}}}
  pg_hba: [local all all trust, host all all all trust, host replication all all trust]
  authentication: {{superuser: {{username: postgres}}, replication: {{username: replicator}}}}
"
        ))
    }
}

fn url(node: &BenchNode, path: &str) -> String {
    format!("http://{}:{REST_PORT}/{path}", node.address.ip())
}
