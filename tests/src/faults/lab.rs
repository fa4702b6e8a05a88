//! A cluster from `pgtandem setup`, with host names and default timers, and HAProxy on a further host.

use super::host::{HostProgram, LabHost, pgtandem, use_name_servers};
use super::inject::ActiveFaults;
use super::layout::{LabLayout, LabStorage, dns_name};
use super::server::OTHER_DATABASE;
use crate::harness::process::{TestDaemon, service};
use crate::harness::sandbox::Sandbox;
use crate::harness::verdict::states;
use crate::harness::wait::{DEADLINE, eventually_every};
use crate::network::{NameServers, NetworkHost, TestNetwork};
use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, MonitorList};
use std::fs;
use std::sync::Arc;
use std::time::Duration;

/// Each attempt starts a program.
const POLL: Duration = Duration::from_millis(250);

const SUMMARIZING: [&str; 3] = [
    "--parameters=summarize_wal=on",
    "--parameters=archive_mode=on",
    "--parameters=archive_command=true",
];

#[derive(Debug)]
pub(super) struct FaultLab<'a> {
    pub network: &'a TestNetwork,
    pub sandbox: Sandbox,
    pub layout: LabLayout,
    pub names: NameServers,
    pub hosts: Vec<LabHost>,
    pub balancer: Arc<NetworkHost>,
    pub haproxy: Option<TestDaemon>,
    pub active: ActiveFaults,
    /// Its directory is not needed any more.
    pub has_passed: bool,
}

impl<'a> FaultLab<'a> {
    /// The options are those of `setup new`.
    pub(super) async fn start(
        network: &'a TestNetwork,
        layout: LabLayout,
        options: &[String],
    ) -> Result<Self> {
        let (sandbox, names) = (Sandbox::new()?, NameServers::start(network).await?);
        fs::write(sandbox.root().join("resolv.conf"), NameServers::resolv_conf())?;
        let hosts = layout.hosts().map(|number| LabHost::new(network, &sandbox, number, layout));
        let (hosts, balancer) = (hosts.collect::<Result<_>>()?, network.host("balancer")?);
        let active = ActiveFaults::default();
        let mut lab = Self {
            network,
            sandbox,
            layout,
            names,
            hosts,
            balancer,
            haproxy: None,
            active,
            has_passed: false,
        };
        lab.start_hosts(options).await?;
        lab.admit_application().await?;
        Ok(lab)
    }

    pub(super) fn host(&self, index: usize) -> Result<&LabHost> {
        self.hosts.get(index).context("no such host")
    }

    /// Where the operator is, unless a fault is there.
    pub(super) fn desk(&self) -> Result<&LabHost> {
        self.host(self.layout.desk())
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &LabHost> {
        self.hosts.iter().take(self.layout.nodes.into())
    }

    /// The status as one host has it.
    pub(super) async fn status(&self, at: usize) -> Result<GroupStatus> {
        Ok(serde_json::from_str(&self.host(at)?.pgtandem(&["status", "--json"]).await?)?)
    }

    pub(super) fn primary_in(&self, status: &GroupStatus) -> Result<usize> {
        let name = status.primary.as_ref().context("no primary")?;
        self.hosts
            .iter()
            .position(|host| host.node_name() == name.as_str())
            .context("an unknown primary")
    }

    /// Waits until all nodes and monitors work.
    pub(super) async fn settled(&self) -> Result<GroupStatus> {
        let nodes: Vec<_> = self.nodes().map(LabHost::node_name).collect();
        until_ok("a settled cluster", async || {
            let status = self.status(self.layout.desk()).await?;
            let unsettled = states::unsettled(&status, &nodes);
            ensure!(unsettled.is_empty(), "{}", unsettled.join("; "));
            if self.layout.has_one_monitor {
                return Ok(status);
            }
            let list: MonitorList =
                serde_json::from_str(&self.desk()?.pgtandem(&["monitors", "--json"]).await?)?;
            let has_keepers = list.monitors.iter().all(|it| it.keepers == Some(nodes.len()));
            ensure!(list.tolerates > 0 && has_keepers && list.warnings.is_empty(), "{list:?}");
            Ok(status)
        })
        .await
    }

    pub(super) async fn lead_from(&self, index: usize) -> Result<()> {
        if self.layout.has_one_monitor {
            return Ok(());
        }
        let host = self.host(index)?;
        let name = format!("mon{}", host.number);
        until_ok("a transfer", async || {
            host.pgtandem(&["monitors", "transfer", "--to", &name]).await.map(drop)
        })
        .await
    }

    async fn start_hosts(&mut self, options: &[String]) -> Result<()> {
        let file = format!("{}/cluster.toml", self.sandbox.root().display());
        let names: Vec<_> = self.nodes().map(LabHost::dns_name).collect();
        let names = format!("--hosts={}", names.join(","));
        let monitors =
            format!("--monitors={}", self.layout.listed_monitors().map(dns_name).join(","));
        let mut arguments = vec!["setup", "new", &file, &names, &monitors, "--balancer=db.test"];
        arguments.extend(options.iter().map(String::as_str));
        if self.layout.has_summarizer {
            arguments.extend(SUMMARIZING);
        }
        pgtandem(&arguments).await?;
        self.names.set("db.test", self.balancer.address());
        for host in &self.hosts {
            self.names.set(&host.dns_name(), host.machine.address());
            host.configure(&file).await?;
            host.mount(&self.sandbox).await?;
        }
        for host in &mut self.hosts {
            host.start_program(HostProgram::Monitor, &self.sandbox)?;
        }
        // A new keeper exits if it finds no monitor, and here no systemd starts it again.
        until_ok("the monitors", async || self.desk()?.pgtandem(&["monitors"]).await).await?;
        self.hosts.iter_mut().try_for_each(|host| host.start(&self.sandbox))
    }

    async fn admit_application(&mut self) -> Result<()> {
        // `initdb` and the clones each have a limit of their own, since a busy host needs half of one for each.
        until_ok("the first primary", async || {
            let status = self.status(self.layout.desk()).await?;
            ensure!(status.writable, "the phase is {}", status.phase);
            Ok(())
        })
        .await?;
        let primary = self.host(self.primary_in(&self.settled().await?)?)?;
        self.desk()?.pgtandem(&["hba", "add", "host all all 10.0.0.0/24 trust"]).await?;
        let (sql, root) =
            (until_ok("a session", async || primary.sql().await).await?, self.sandbox.root());
        sql.run(super::clients::TABLES).await?;
        if self.layout.storage != LabStorage::Directories {
            sql.run(&format!("create tablespace space location '{}/space/own'", root.display()))
                .await?;
            sql.run("alter table copy set tablespace space").await?;
            sql.run(&format!("create database {OTHER_DATABASE}")).await?;
        }
        fs::write(root.join("haproxy.cfg"), self.desk()?.pgtandem(&["haproxy"]).await?)?;
        use_name_servers(&self.balancer, &self.sandbox).await?;
        self.haproxy = Some(start_haproxy(&self.balancer, &self.sandbox)?);
        Ok(())
    }
}

pub(super) fn start_haproxy(machine: &NetworkHost, sandbox: &Sandbox) -> Result<TestDaemon> {
    let mut haproxy = service("/usr/sbin/haproxy".as_ref());
    haproxy.args(["-W", "-db", "-f"]).arg(sandbox.root().join("haproxy.cfg"));
    machine.start("haproxy", &haproxy, &sandbox.log("haproxy"))
}

impl Drop for FaultLab<'_> {
    fn drop(&mut self) {
        // Processes that wait for a disk cannot be killed.
        drop(self.release_disks());
        self.active = ActiveFaults::default();
        self.sandbox.end_processes();
        for host in &mut self.hosts {
            // It may be off already.
            drop(host.machine.power_off());
            let daemons = host.programs.values_mut().chain(&mut host.haproxy);
            daemons.for_each(|daemon| drop(daemon.take_in()));
            host.save_log(&self.sandbox.log(&format!("postgres{}", host.number)));
        }
        drop(self.balancer.power_off());
        drop(self.haproxy.as_mut().map(TestDaemon::take_in));
        self.hosts.clear();
        if self.has_passed && std::env::var_os("KEEP_TEST_DIRS").is_none() {
            self.sandbox.remove();
        } else {
            eprintln!("left for a look: {}", self.sandbox.root().display());
        }
    }
}

/// Repeats an attempt until it succeeds.
pub(super) async fn until_ok<T>(
    what: &str,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    eventually_every(POLL, what, DEADLINE, async || {
        Ok(attempt().await.map_err(|error| format!("{error:#}")))
    })
    .await
}
