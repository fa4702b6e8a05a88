//! A host of the README: a keeper and a monitor with the files of `pgtandem setup apply`, and a volume for each directory.

use super::layout::{LabLayout, LabStorage, dns_name};
use crate::harness::binaries;
use crate::harness::process::{TestDaemon, command, service};
use crate::harness::sandbox::{Sandbox, give_to_postgres};
use crate::harness::sql::SqlSession;
use crate::harness::versions::programs_of;
use crate::harness::volume::{TestVolume, VolumeOptions};
use crate::network::{NetworkHost, TestNetwork};
use anyhow::{Context as _, Result, ensure};
use shared::api::GroupReadiness;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

/// For a command that a monitor answers at once, or after an election.
const COMMAND_LIMIT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HostProgram {
    Monitor,
    Keeper,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HostDisk {
    Data,
    Wal,
    State,
    Tablespace,
    /// The monitor's.
    Store,
}

/// The mount points, and the sizes in megabytes.
const DISKS: [(HostDisk, &str, u32); 5] = [
    (HostDisk::Data, "data", 400),
    (HostDisk::Wal, "wal", 1000),
    (HostDisk::State, "state", 200),
    (HostDisk::Tablespace, "space", 200),
    (HostDisk::Store, "store", 300),
];

#[derive(Debug)]
pub(super) struct LabHost {
    pub number: u8,
    pub machine: Arc<NetworkHost>,
    pub programs: BTreeMap<HostProgram, TestDaemon>,
    pub haproxy: Option<TestDaemon>,
    pub disks: BTreeMap<HostDisk, TestVolume>,
    /// The programs that start from now on cannot write their logs.
    pub is_mute: bool,
    pub dir: PathBuf,
    layout: LabLayout,
}

impl LabHost {
    pub(super) fn new(
        network: &TestNetwork,
        sandbox: &Sandbox,
        number: u8,
        layout: LabLayout,
    ) -> Result<Self> {
        let (dir, mut disks) = (sandbox.dir(&format!("node{number}"))?, BTreeMap::new());
        for (disk, name, megabytes) in DISKS {
            let options = VolumeOptions::of(megabytes);
            let options = match layout.storage {
                LabStorage::Directories => {
                    sandbox.dir(&format!("node{number}/{name}"))?;
                    continue;
                }
                LabStorage::Volumes => options,
                LabStorage::FaultyVolumes => options.faulty(),
            };
            disks.insert(disk, TestVolume::with(&dir.join(name), options)?);
        }
        fs::create_dir(dir.join("space/own"))?;
        give_to_postgres(&dir.join("space/own"))?;
        let machine = network.host(&format!("node{number}"))?;
        Ok(Self {
            number,
            machine,
            programs: BTreeMap::new(),
            haproxy: None,
            disks,
            is_mute: false,
            dir,
            layout,
        })
    }

    pub(super) fn dns_name(&self) -> String {
        dns_name(self.number)
    }

    pub(super) fn node_name(&self) -> String {
        format!("node{}", self.number)
    }

    pub(super) fn disk(&self, disk: HostDisk) -> Result<&TestVolume> {
        self.disks.get(&disk).context("no such disk")
    }

    /// The data directory of a program's PostgreSQL.
    pub(super) fn pgdata(&self, program: HostProgram) -> PathBuf {
        self.dir.join(match program {
            HostProgram::Monitor => "store/own/pgdata",
            HostProgram::Keeper => "data/own",
        })
    }

    /// Writes its files, with the directories moved to its volumes.
    pub(super) async fn configure(&self, cluster_file: &str) -> Result<()> {
        let dir = self.dir.display().to_string();
        pgtandem(&["setup", "apply", cluster_file, "--host", &self.dns_name(), "--root", &dir])
            .await?;
        let programs = if self.layout.has_summarizer {
            programs_of(18)
        } else {
            binaries::postgres("postgres")?.with_file_name("")
        };
        let of_keeper = format!(
            "socket-dir = '{dir}'\nwaldir = '{dir}/wal/own'\nstate-dir = '{dir}/state/own'\n"
        );
        for (name, more) in [("monitor", ""), ("keeper", &of_keeper)] {
            if !fs::exists(self.config(name))? {
                continue;
            }
            let mut text = fs::read_to_string(self.config(name))?
                .replace("\"/etc/", &format!("\"{dir}/etc/"))
                .replace("/var/lib/pgtandem-monitor", &format!("{dir}/store/own"))
                .replace("/var/lib/postgresql/tandem", &format!("{dir}/data/own"));
            if self.layout.has_one_monitor {
                let [_, second, third] = self.layout.listed_monitors().map(dns_name);
                text = text.replace(&format!(",https://{second}:7432,https://{third}:7432"), "");
            }
            fs::write(
                self.config(name),
                format!("{text}{more}bin-dir = '{}'\n", programs.display()),
            )?;
        }
        Ok(())
    }

    /// Makes the mounts of a host that was just powered on. A tablespace has the same path on all hosts.
    pub(super) async fn mount(&self, sandbox: &Sandbox) -> Result<()> {
        if let Some(disk) = self.disks.get(&HostDisk::Tablespace) {
            self.machine.mount(disk.device(), &sandbox.dir("space")?)?;
        }
        use_name_servers(&self.machine, sandbox).await
    }

    /// Starts the programs that do not run.
    pub(super) fn start(&mut self, sandbox: &Sandbox) -> Result<()> {
        self.programs.retain(|_, daemon| matches!(daemon.ended(), Ok(None)));
        self.start_program(HostProgram::Monitor, sandbox)?;
        self.start_program(HostProgram::Keeper, sandbox)
    }

    pub(super) fn start_program(&mut self, program: HostProgram, sandbox: &Sandbox) -> Result<()> {
        if self.programs.contains_key(&program) || !self.layout.runs(self.number, program) {
            return Ok(());
        }
        let name = if program == HostProgram::Monitor { "monitor" } else { "keeper" };
        let mut run = service(&binaries::ours(&format!("pgtandem-{name}"))?);
        run.args(["run", "--config", &self.config(name)]);
        let log = if self.is_mute {
            PathBuf::from("/dev/full")
        } else {
            sandbox.log(&format!("{name}{}", self.number))
        };
        self.programs.insert(program, self.machine.start(name, &run, &log)?);
        Ok(())
    }

    /// Runs `pgtandem` as root does on this host, by the socket of its monitor.
    pub(super) async fn pgtandem(&self, arguments: &[&str]) -> Result<String> {
        // Otherwise the command would look up the monitor's name, outside of the hosts.
        tokio::net::UnixStream::connect(self.dir.join("store/own/api.socket"))
            .await
            .context("no monitor")?;
        pgtandem(&[&["--config", &self.config("monitor")], arguments].concat()).await
    }

    /// The result of `pgtandem check`, whether or not it passes. It runs on this host, since it tries the load balancer.
    pub(super) async fn check(&self, sandbox: &Sandbox) -> Result<GroupReadiness> {
        let mut check = command(&binaries::ours("pgtandem")?);
        check.args(["--config", &self.config("monitor"), "check", "--json", "--timeout=8"]);
        let log = sandbox.log("check");
        fs::write(&log, "")?;
        self.machine.start("check", &check, &log)?.wait().await?;
        let output = fs::read_to_string(&log)?;
        serde_json::from_str(&output).context(output)
    }

    pub(super) async fn sql(&self) -> Result<SqlSession> {
        SqlSession::connect((self.machine.address(), 5432).into()).await
    }

    /// Copies the log of PostgreSQL from its volume, which is not kept.
    pub(super) fn save_log(&self, to: &Path) {
        drop(fs::copy(self.dir.join("state/own/postgres.log"), to));
    }

    fn config(&self, program: &str) -> String {
        format!("{}/etc/pgtandem/{program}.toml", self.dir.display())
    }
}

/// Returns the standard output. An error has all output.
pub(super) async fn pgtandem(arguments: &[&str]) -> Result<String> {
    let mut run = tokio::process::Command::from(command(&binaries::ours("pgtandem")?));
    let output =
        tokio::time::timeout(COMMAND_LIMIT, run.args(arguments).kill_on_drop(true).output())
            .await??;
    let text = String::from_utf8(output.stdout)?;
    ensure!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    Ok(text)
}

/// Runs a script in the network and with the mounts of a host.
pub(super) async fn shell(machine: &NetworkHost, sandbox: &Sandbox, script: &str) -> Result<()> {
    let mut running =
        machine.start(script, Command::new("sh").args(["-ec", script]), &sandbox.log("shell"))?;
    ensure!(running.wait().await?.success(), "failed: {script}");
    Ok(())
}

pub(super) async fn use_name_servers(machine: &NetworkHost, sandbox: &Sandbox) -> Result<()> {
    let script =
        format!("mount --bind '{}/resolv.conf' /etc/resolv.conf", sandbox.root().display());
    shell(machine, sandbox, &script).await
}
