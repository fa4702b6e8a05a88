//! The two clusters, and the faults that they suffer together.

use super::application::{ApplicationAddress, PARAMETERS};
use super::plain::{PlainCluster, PlainHost};
use super::plan::{ComparePlan, FaultyHosts, PassingFault, PassingKind};
use crate::faults::host::HostProgram;
use crate::faults::inject::LastingFault;
use crate::faults::lab::{FaultLab, until_ok};
use crate::faults::layout::{LabLayout, LabStorage};
use crate::harness::process::{TestDaemon, servers_in};
use crate::harness::sql::SqlSession;
use crate::network::{PacketMatch, TestNetwork};
use anyhow::{Context as _, Result, ensure};
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use std::sync::Arc;

pub(super) struct TwinClusters<'a> {
    /// Dropped first, since it works in the directory of the other one.
    plain: PlainCluster,
    pub lab: FaultLab<'a>,
    pub plan: &'a ComparePlan,
    /// What the monitor has last said.
    roles: SettledRoles,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SettledRoles {
    /// The index of its host.
    pub primary: usize,
    pub epoch: u64,
}

impl<'a> TwinClusters<'a> {
    pub(super) async fn start(network: &'a TestNetwork, plan: &'a ComparePlan) -> Result<Self> {
        let layout = LabLayout {
            nodes: plan.nodes,
            has_one_monitor: plan.monitors < 3,
            storage: LabStorage::Directories,
            has_summarizer: false,
        };
        let mut options = PARAMETERS.map(|it| format!("--parameters={it}")).to_vec();
        if plan.is_asynchronous {
            options.push("--settings=max-data-loss=1GB".to_owned());
        }
        let lab = FaultLab::start(network, layout, &options).await?;
        let plain = PlainCluster::start(network, &lab.sandbox, plan).await?;
        let mut twins = Self { plain, lab, plan, roles: SettledRoles::default() };
        twins.settled().await?;
        let [ours, plain] = twins.addresses().map(|it| it.create_databases(plan.databases));
        tokio::try_join!(ours, plain)?;
        ensure!(
            twins.roles.epoch == twins.settled().await?.epoch,
            "a needless change of the primary"
        );
        if plan.monitors == 0 {
            twins.lab.inject(LastingFault::PowerOff, &[layout.desk()]).await?;
        }
        Ok(twins)
    }

    /// That of pgtandem, and that of plain PostgreSQL.
    pub(super) fn addresses(&self) -> [ApplicationAddress; 2] {
        [&self.lab.balancer, &self.plain.balancer.machine]
            .map(|it| ApplicationAddress(it.address()))
    }

    /// Waits until the standbys of both stream.
    pub(super) async fn settled(&mut self) -> Result<SettledRoles> {
        const STREAMS: &str = "select count(*) from pg_stat_replication where state = 'streaming' and sent_lsn - replay_lsn < 1e6";
        if self.lab.desk()?.machine.is_on() {
            let status = self.lab.settled().await?;
            self.roles =
                SettledRoles { primary: self.lab.primary_in(&status)?, epoch: status.epoch.0 };
        }
        for address in self.addresses() {
            until_ok("all standbys", async || {
                let count: i64 =
                    SqlSession::connect(address.writes()).await?.value(STREAMS, &[]).await?;
                ensure!(count + 1 >= self.plan.nodes.into(), "{count} stream at {address:?}");
                Ok(())
            })
            .await?;
        }
        Ok(self.roles)
    }

    pub(super) async fn start_monitors(&mut self) -> Result<()> {
        self.lab.repair().await?;
        let before = self.roles.epoch;
        ensure!(
            self.settled().await?.epoch == before,
            "the monitor's return has changed the primary"
        );
        Ok(())
    }

    /// Gives both primaries one processor together, like two small pods, or ends that.
    pub(super) fn confine(&self, is_confined: bool) -> Result<()> {
        let mut cores = sched_getaffinity(None)?;
        if is_confined {
            let first = (0..CpuSet::MAX_CPU).find(|core| cores.is_set(*core)).context("no core")?;
            cores = CpuSet::new();
            cores.set(first);
        }
        let primary = self.lab.host(self.roles.primary)?;
        let mut processes = servers_in(&primary.pgdata(HostProgram::Keeper));
        processes
            .extend(primary.programs.get(&HostProgram::Keeper).map(TestDaemon::pid).transpose()?);
        processes.extend(servers_in(&self.plain.nodes.first().context("no node")?.dir));
        // Any of them may have ended.
        for thread in processes
            .iter()
            .flat_map(|pid| std::fs::read_dir(format!("/proc/{pid}/task")))
            .flatten()
            .flatten()
        {
            let id = Pid::from_raw(thread.file_name().to_string_lossy().parse()?);
            sched_setaffinity(id, &cores).unwrap_or_default();
        }
        Ok(())
    }

    /// The indexes of the hosts that are on and get a fault, in a cluster with this primary.
    fn chosen(&self, hosts: FaultyHosts, primary: usize) -> std::ops::Range<usize> {
        let nodes = usize::from(self.plan.nodes);
        let running = if self.plan.monitors == 0 { nodes } else { self.lab.hosts.len() };
        let standby = (primary + 1) % nodes;
        match hosts {
            FaultyHosts::Primary => primary..primary + 1,
            FaultyHosts::Standby => standby..standby + 1,
            FaultyHosts::Monitors => nodes..running,
            FaultyHosts::All => 0..running,
        }
    }

    /// Returns when the fault has ended.
    pub(super) async fn suffer(&mut self, fault: PassingFault, primary: usize) -> Result<()> {
        let [ours, plain] = [primary, 0].map(|primary| self.chosen(fault.hosts, primary));
        let ours = self.lab.hosts.get_mut(ours).context("no such hosts")?;
        let mut plain: Vec<_> =
            self.plain.nodes.iter_mut().take(plain.end).skip(plain.start).collect();
        let machines = ours.iter().map(|it| &it.machine).chain(plain.iter().map(|it| &it.machine));
        let machines: Vec<_> = machines.map(Arc::clone).collect();
        match fault.kind {
            PassingKind::PowerOff => {
                for host in &mut *ours {
                    host.machine.power_off()?;
                    host.programs.values_mut().try_for_each(TestDaemon::take_in)?;
                }
                plain.iter_mut().try_for_each(|host| host.power_off())?;
            }
            PassingKind::Pause => machines.iter().try_for_each(|it| it.freeze())?,
            PassingKind::LinkAway => {
                let any = PacketMatch::default();
                let both_ways =
                    |at| [PacketMatch { from: at, ..any }, PacketMatch { to: at, ..any }];
                let packets = machines.iter().flat_map(|it| both_ways(Some(it.address())));
                self.lab.network.drop_packets(&packets.collect::<Vec<_>>())?;
            }
            PassingKind::Restart => {
                ours.iter_mut()
                    .flat_map(|it| it.programs.values_mut())
                    .try_for_each(TestDaemon::kill)?;
            }
        }
        tokio::time::sleep(fault.span).await;
        self.lab.network.drop_packets(&[])?;
        if fault.kind == PassingKind::Pause {
            machines.iter().try_for_each(|it| it.thaw())?;
        }
        for host in ours {
            if !host.machine.is_on() {
                host.machine.power_on()?;
                host.mount(&self.lab.sandbox).await?;
            }
            host.start(&self.lab.sandbox)?;
        }
        plain.into_iter().try_for_each(PlainHost::boot)
    }
}
