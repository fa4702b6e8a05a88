//! Causes each kind of fault, and ends them all.

use super::host::{HostDisk, HostProgram, LabHost, shell};
use super::lab::{FaultLab, start_haproxy, until_ok};
use super::server::ServerProcess;
use crate::harness::binaries;
use crate::harness::process::{TestDaemon, limit_processes, servers_in, signal};
use crate::harness::sandbox::Sandbox;
use crate::network::{NameServers, PacketMatch, SlowWire, WireQuality};
use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, prlimit};
use std::net::Ipv4Addr;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(super) enum LastingFault {
    PowerOff,
    /// HAProxy is reloaded.
    Reload,
    /// Packets of more than so many bytes between this host and the other two.
    Drop(PacketWay, u16),
    /// The same for packets to a port.
    Port(PacketWay, u16),
    /// The same for so many of a hundred packets.
    Lose(PacketWay, u8),
    /// Not a fault itself: PostgreSQL logs each write.
    LogWrites,
    /// Not a fault itself: an operator runs `pgtandem` with these arguments.
    Command(&'static [&'static str]),
    /// Not a fault itself: all hosts may bind foreign addresses.
    NonlocalBind,
    /// Not a fault itself: the host runs a further HAProxy.
    OwnHaproxy,
    /// The standby gets no more WAL from the primary, and so lacks commits.
    Behind,
    /// Programs that start from now on cannot write their logs.
    Mute,
    /// PostgreSQL cannot start a process.
    NoProcesses,
    Stop(ServerProcess),
    RemoveSocket,
    RemoveDatabase,
    HoldRecoveryEnd,
    /// HAProxy does not reach the keeper.
    Unchecked,
    Wire(WireQuality),
    SwitchAway(Duration),
    /// So many name servers are dead, for all hosts.
    Resolvers(usize),
    NewAddress,
    Kill(HostProgram),
    /// The program is killed, and started again.
    Restart(HostProgram),
    Freeze(HostProgram),
    NoFiles(HostProgram),
    /// The PostgreSQL of this program.
    KillServer(HostProgram),
    FreezeServer(HostProgram),
    Full(HostDisk),
    Hang(HostDisk),
    ReadOnly(HostDisk),
    SlowDisks(Duration),
    SlowDisk(HostDisk, Duration),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum PacketWay {
    In,
    Out,
}

/// The faults in force, each with its host.
#[derive(Debug, Default)]
pub(super) struct ActiveFaults {
    faults: Vec<(usize, LastingFault)>,
    packets: Vec<PacketMatch>,
    wires: Vec<SlowWire>,
}

impl ActiveFaults {
    pub(super) fn has_left_behind(&self) -> bool {
        self.faults.iter().any(|(_, fault)| matches!(fault, LastingFault::Behind))
    }
}

impl FaultLab<'_> {
    /// Causes a fault on these hosts.
    pub(super) async fn inject(&mut self, fault: LastingFault, hosts: &[usize]) -> Result<()> {
        for at in hosts {
            self.active.faults.push((*at, fault));
            self.inject_at(fault, *at).await?;
        }
        self.network.drop_packets(&self.active.packets)?;
        if let LastingFault::SwitchAway(span) = fault {
            tokio::time::sleep(span).await;
            self.active.packets.clear();
            self.network.drop_packets(&[])?;
        }
        Ok(())
    }

    /// Ends the faults that can end, and starts the programs that do not run.
    pub(super) async fn repair(&mut self) -> Result<()> {
        self.release_disks()?;
        self.network.drop_packets(&[])?;
        let faults = std::mem::take(&mut self.active).faults;
        for (at, fault) in faults {
            let host = self.hosts.get_mut(at).context("no such host")?;
            if let LastingFault::PowerOff = fault {
                host.machine.power_on()?;
                host.mount(&self.sandbox).await?;
            } else if let LastingFault::KillServer(_) = fault {
                let script =
                    format!("umount --lazy '{}'", binaries::postgres("postgres")?.display());
                shell(&host.machine, &self.sandbox, &script).await?;
            } else if let LastingFault::NoProcesses = fault
                && let Ok(postmaster) = host.process(ServerProcess::Postmaster)
            {
                limit_processes(postmaster, None)?;
            } else if let LastingFault::NoFiles(program) = fault {
                // The program may have ended.
                drop(limit_files(daemon(host, program)?, getrlimit(Resource::Nofile).current));
            }
        }
        for host in &mut self.hosts {
            host.machine.thaw()?;
            host.start(&self.sandbox)?;
        }
        Ok(())
    }

    pub(super) fn release_disks(&self) -> Result<()> {
        for (at, fault) in &self.active.faults {
            let host = self.host(*at)?;
            if let LastingFault::Hang(disk) = fault {
                host.disk(*disk)?.thaw()?;
            } else if let LastingFault::Full(disk) = fault {
                host.disk(*disk)?.free()?;
            } else if let LastingFault::SlowDisks(_) | LastingFault::SlowDisk(..) = fault {
                host.disks.values().try_for_each(crate::harness::volume::TestVolume::heal)?;
            }
        }
        Ok(())
    }

    #[expect(clippy::too_many_lines, reason = "a table with one row for each fault")]
    async fn inject_at(&mut self, fault: LastingFault, at: usize) -> Result<()> {
        let mut others: Vec<_> =
            self.hosts.iter().map(|host| Some(host.machine.address())).collect();
        let host = self.hosts.get_mut(at).context("no such host")?;
        let (own, any, packets) =
            (others.remove(at), PacketMatch::default(), &mut self.active.packets);
        let between = |way, kind: PacketMatch| {
            others.into_iter().map(move |other| match way {
                PacketWay::In => PacketMatch { from: other, to: own, ..kind },
                PacketWay::Out => PacketMatch { from: own, to: other, ..kind },
            })
        };
        match fault {
            LastingFault::PowerOff => {
                host.machine.power_off()?;
                host.programs
                    .values_mut()
                    .chain(&mut host.haproxy)
                    .try_for_each(TestDaemon::take_in)?;
            }
            LastingFault::Reload => self.reload_haproxy().await?,
            LastingFault::Drop(way, bytes) => {
                packets.extend(between(way, PacketMatch { longer_than: Some(bytes), ..any }));
            }
            LastingFault::Port(way, port) => {
                packets.extend(between(way, PacketMatch { port: Some(port), ..any }));
            }
            LastingFault::Lose(way, percent) => {
                packets.extend(between(way, PacketMatch { percent: Some(percent), ..any }));
            }
            LastingFault::LogWrites => log_writes(host).await?,
            // `check` fails if it finds the fault.
            LastingFault::Command(arguments) => drop(self.desk()?.pgtandem(arguments).await),
            LastingFault::NonlocalBind => {
                for host in &self.hosts {
                    let script = "echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind";
                    shell(&host.machine, &self.sandbox, script).await?;
                }
            }
            LastingFault::OwnHaproxy => {
                host.haproxy = Some(start_haproxy(&host.machine, &self.sandbox)?);
            }
            LastingFault::Behind => self.leave_behind(at).await?,
            LastingFault::Mute => host.is_mute = true,
            LastingFault::NoProcesses => {
                limit_processes(host.process(ServerProcess::Postmaster)?, Some(1))?;
            }
            LastingFault::Stop(process) => host.stop_process(process)?,
            LastingFault::RemoveSocket => std::fs::remove_file(host.dir.join(".s.PGSQL.5432"))?,
            LastingFault::RemoveDatabase => host.remove_other_database().await?,
            LastingFault::HoldRecoveryEnd => host.hold_recovery_end().await?,
            LastingFault::Unchecked => {
                let from = Some(self.balancer.address());
                packets.push(PacketMatch { from, to: own, port: Some(8008), ..any });
            }
            LastingFault::Wire(quality) => {
                self.active.wires.push(self.network.slow_link(&host.machine, quality)?);
            }
            LastingFault::SwitchAway(_) => packets.push(any),
            LastingFault::Resolvers(count) => {
                let dead = NameServers::ADDRESSES.into_iter().take(count);
                packets.extend(dead.map(|server| PacketMatch { to: Some(server), ..any }));
            }
            LastingFault::NewAddress => {
                let new = Ipv4Addr::from_bits(host.machine.address().to_bits() + 100);
                self.names.set(&host.dns_name(), new);
                let script = format!("ip addr flush dev eth0; ip addr add {new}/24 dev eth0");
                shell(&host.machine, &self.sandbox, &script).await?;
            }
            LastingFault::Kill(program) => daemon(host, program)?.kill()?,
            LastingFault::Restart(program) => {
                daemon(host, program)?.kill()?;
                host.programs.remove(&program);
                host.start(&self.sandbox)?;
            }
            LastingFault::Freeze(program) => daemon(host, program)?.signal(Signal::STOP)?,
            LastingFault::NoFiles(program) => limit_files(daemon(host, program)?, Some(3))?,
            LastingFault::KillServer(program) => break_server(host, program, &self.sandbox).await?,
            LastingFault::FreezeServer(program) => signal_server(host, program, Signal::STOP)?,
            LastingFault::Full(disk) => fill(host, disk).await?,
            LastingFault::Hang(disk) => host.disk(disk)?.freeze()?,
            LastingFault::ReadOnly(disk) => host.disk(disk)?.read_only()?,
            LastingFault::SlowDisk(disk, each) => host.disk(disk)?.slow_flushes(each)?,
            LastingFault::SlowDisks(each) => {
                host.disks.values().try_for_each(|disk| disk.slow_flushes(each))?;
            }
        }
        Ok(())
    }

    async fn leave_behind(&mut self, at: usize) -> Result<()> {
        let primary = self.host(self.primary_in(&self.status(at).await?)?)?;
        let sql = primary.sql().await?;
        let from = Some(primary.machine.address());
        let to = Some(self.host(at)?.machine.address());
        self.active.packets.push(PacketMatch { from, to, ..PacketMatch::default() });
        self.network.drop_packets(&self.active.packets)?;
        sql.run("insert into ledger values (0, '')").await
    }

    async fn reload_haproxy(&self) -> Result<()> {
        let stops = || {
            std::fs::read_to_string(self.sandbox.log("haproxy"))
                .map(|log| log.matches("-rw stopped").count())
        };
        let before = stops()?;
        self.haproxy.as_ref().context("no HAProxy")?.signal(Signal::USR2)?;
        until_ok("a reload", async || {
            (stops()? > before).then_some(()).context("the old process listens")
        })
        .await
    }
}

fn daemon(host: &mut LabHost, program: HostProgram) -> Result<&mut TestDaemon> {
    host.programs.get_mut(&program).context("the program does not run")
}

fn limit_files(daemon: &TestDaemon, current: Option<u64>) -> Result<()> {
    let pid = Pid::from_raw(daemon.pid()?).context("no process")?;
    prlimit(Some(pid), Resource::Nofile, Rlimit { current, ..getrlimit(Resource::Nofile) })?;
    Ok(())
}

async fn log_writes(host: &LabHost) -> Result<()> {
    let sql = host.sql().await?;
    sql.run("alter system set log_statement = mod").await?;
    sql.run("select pg_reload_conf()").await
}

async fn break_server(host: &LabHost, program: HostProgram, sandbox: &Sandbox) -> Result<()> {
    let script = format!("mount --bind /bin/false '{}'", binaries::postgres("postgres")?.display());
    shell(&host.machine, sandbox, &script).await?;
    signal_server(host, program, Signal::KILL)
}

fn signal_server(host: &LabHost, program: HostProgram, what: Signal) -> Result<()> {
    let processes = servers_in(&host.pgdata(program));
    ensure!(!processes.is_empty(), "no server runs");
    for pid in processes {
        // It may have ended already.
        drop(signal(pid, what));
    }
    Ok(())
}

/// The clients would need minutes to use up the segments that exist already.
async fn fill(host: &LabHost, disk: HostDisk) -> Result<()> {
    const USE_SEGMENTS: &str =
        "select pg_logical_emit_message(false, '', ''), pg_switch_wal() from pg_ls_waldir()";
    let sql = host.sql().await?;
    host.disk(disk)?.fill()?;
    if disk == HostDisk::Wal {
        // The server ends meanwhile.
        drop(sql.run(USE_SEGMENTS).await);
    }
    Ok(())
}
