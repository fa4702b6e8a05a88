//! The demo's processes and files: all in one temporary directory, on free ports.
//!
//! Other users of the host can reach these ports, so the demo has tokens and a password like any cluster.
//!
//! Signals are sent only to processes that the demo has started, after a check that the pid still belongs to the same
//! process.

use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::user_file;
use net::secrets::NewSecrets;
use rand::distr::{Alphanumeric, SampleString as _};
use rustix::process::{Pid, Signal, kill_process};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The time limit of a stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// The role of the demo's client, and its database.
pub(super) const APPLICATION: &str = "demo";

/// The cluster.
#[derive(Debug)]
pub(super) struct DemoCluster {
    dir: PathBuf,
    bin_dir: Option<PathBuf>,
    pub(super) secrets: NewSecrets,
    pub(super) password: String,
    monitors: Vec<DemoMonitor>,
    nodes: Vec<DemoNode>,
    kept: bool,
}

#[derive(Debug)]
struct DemoMonitor {
    name: String,
    address: SocketAddr,
    process: Option<Child>,
}

#[derive(Debug)]
struct DemoNode {
    name: String,
    address: SocketAddr,
    rest: SocketAddr,
    keeper: Option<Child>,
}

fn fault(text: impl Into<String>) -> CommandFailure {
    CommandFailure::new(CommandExit::Internal, "demo", text)
}

fn free_address() -> Result<SocketAddr, CommandFailure> {
    TcpListener::bind("127.0.0.1:0")
        .and_then(|listener| listener.local_addr())
        .map_err(|error| fault(format!("no free port: {error}")))
}

/// The path of a program: in the directory of this one, otherwise in PATH.
fn program(name: &str) -> PathBuf {
    let beside = std::env::current_exe().ok().and_then(|own| Some(own.parent()?.join(name)));
    beside.filter(|path| path.is_file()).unwrap_or_else(|| PathBuf::from(name))
}

impl DemoCluster {
    pub(super) fn new(bin_dir: Option<PathBuf>) -> Result<Self, CommandFailure> {
        let made = tempfile::Builder::new().prefix("pgtandem-demo-").tempdir();
        let dir = made.map_err(|error| fault(format!("cannot make a directory: {error}")))?.keep();
        // If this process is root, PostgreSQL runs as another user, which needs access.
        std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o755))
            .map_err(|error| fault(format!("cannot set the mode of {}: {error}", dir.display())))?;
        let secrets = NewSecrets::create().map_err(|error| fault(error.to_string()))?;
        let password = Alphanumeric.sample_string(&mut rand::rng(), 32);
        for (name, text) in [
            ("monitor-secrets", serde_json::to_string(&secrets.monitors)?),
            ("admin-token", secrets.admin_token.to_string()),
            ("password", password.clone()),
        ] {
            user_file::create(&dir.join(name), text.as_bytes(), 0o600)
                .map_err(|error| fault(format!("cannot write in {}: {error}", dir.display())))?;
        }
        let monitors = Vec::new();
        let nodes = Vec::new();
        Ok(Self { dir, bin_dir, secrets, password, monitors, nodes, kept: false })
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    fn spawn(&self, command: &mut Command, log: &str) -> Result<Child, CommandFailure> {
        let path = self.dir.join(log);
        let log = std::fs::File::options().create(true).append(true).open(&path);
        let log =
            log.map_err(|error| fault(format!("cannot write {}: {error}", path.display())))?;
        if let Some(dir) = &self.bin_dir {
            command.arg("--bin-dir").arg(dir);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).process_group(0);
        command.spawn().map_err(|error| {
            fault(format!("cannot run {}: {error}", command.get_program().to_string_lossy()))
        })
    }

    /// Starts the first monitor, or with a token a further one.
    pub(super) fn start_monitor(&mut self, token: Option<&str>) -> Result<(), CommandFailure> {
        let name = format!("mon{}", self.monitors.len() + 1);
        let mut monitor = DemoMonitor { name, address: free_address()?, process: None };
        monitor.process = Some(self.run_monitor(&monitor, token)?);
        self.monitors.push(monitor);
        Ok(())
    }

    fn run_monitor(
        &self,
        monitor: &DemoMonitor,
        token: Option<&str>,
    ) -> Result<Child, CommandFailure> {
        let mut command = Command::new(program("pgtandem-monitor"));
        command.arg("run").arg("--data-dir").arg(self.dir.join(&monitor.name));
        command.args(["--name", &monitor.name, "--listen", &monitor.address.to_string()]);
        let url = format!("https://{}", monitor.address);
        command.args(["--advertise", &url]);
        if let Some(token) = token {
            command.args(["--join", &self.monitor_url()]).env("PGTANDEM_JOIN_TOKEN", token);
        } else if self.monitors.is_empty() {
            command.args(["--peers", &url, "--secrets"]).arg(self.dir.join("monitor-secrets"));
        }
        self.spawn(&mut command, &format!("{}.log", monitor.name))
    }

    pub(super) fn kill_monitor(&mut self, name: &str) {
        let monitor = self.monitors.iter_mut().find(|monitor| monitor.name == name);
        if let Some(mut process) = monitor.and_then(|monitor| monitor.process.take()) {
            wait(&mut process, Instant::now());
        }
    }

    pub(super) fn restart_monitor(&mut self) -> Result<(), CommandFailure> {
        let Some(killed) = self.monitors.iter().find(|it| it.process.is_none()) else {
            return Ok(());
        };
        let process = self.run_monitor(killed, None)?;
        if let Some(killed) = self.monitors.iter_mut().find(|it| it.process.is_none()) {
            killed.process = Some(process);
        }
        Ok(())
    }

    pub(super) fn start_node(&mut self, number: u8) -> Result<(), CommandFailure> {
        let name = format!("node{number}");
        let (address, rest) = (free_address()?, free_address()?);
        let keeper = Some(self.start_keeper(&name, address, rest)?);
        self.nodes.push(DemoNode { name, address, rest, keeper });
        Ok(())
    }

    fn start_keeper(
        &self,
        name: &str,
        address: SocketAddr,
        rest: SocketAddr,
    ) -> Result<Child, CommandFailure> {
        let mut command = Command::new(program("pgtandem-keeper"));
        command.args(["run", "--name", name, "--postgres-tls", "off"]);
        command.env("PGTANDEM_JOIN_TOKEN", self.secrets.join_token.to_string());
        command.arg("--monitor").arg(self.monitor_url());
        command.arg("--host").arg(address.ip().to_string());
        command.arg("--port").arg(address.port().to_string());
        command.arg("--rest-listen").arg(rest.to_string());
        for (option, what) in
            [("--pgdata", "data"), ("--state-dir", "keeper"), ("--socket-dir", "socket")]
        {
            command.arg(option).arg(self.dir.join(name).join(what));
        }
        let dir = self.dir.join(name);
        std::fs::create_dir_all(&dir)
            .map_err(|error| fault(format!("cannot make {}: {error}", dir.display())))?;
        self.spawn(&mut command, &format!("{name}.log"))
    }

    pub(super) fn monitor_url(&self) -> String {
        let urls: Vec<_> =
            self.monitors.iter().map(|it| format!("https://{}", it.address)).collect();
        urls.join(",")
    }

    /// The addresses of the nodes' PostgreSQL.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.address).collect()
    }

    pub(super) fn address_of(&self, name: &str) -> Option<SocketAddr> {
        self.nodes.iter().find(|node| node.name == name).map(|node| node.address)
    }

    fn node_mut(&mut self, name: &str) -> Result<&mut DemoNode, CommandFailure> {
        let node = self.nodes.iter_mut().find(|node| node.name == name);
        node.ok_or_else(|| fault(format!("there is no node {name}")))
    }

    /// Kills the keeper and the PostgreSQL of a node at the same time.
    pub(super) fn kill(&mut self, name: &str) -> Result<(), CommandFailure> {
        let postmaster = self.postmaster(name, "data");
        let node = self.node_mut(name)?;
        if let Some(mut keeper) = node.keeper.take() {
            drop(keeper.kill());
            drop(keeper.wait());
        }
        if let Some(pid) = postmaster {
            signal(pid, Signal::KILL);
        }
        Ok(())
    }

    pub(super) fn restart(&mut self, name: &str) -> Result<(), CommandFailure> {
        let node = self.node_mut(name)?;
        let (address, rest) = (node.address, node.rest);
        let keeper = self.start_keeper(name, address, rest)?;
        self.node_mut(name)?.keeper = Some(keeper);
        Ok(())
    }

    /// The pid of the postmaster of a node or a monitor, if it runs and belongs to the demo.
    fn postmaster(&self, name: &str, data: &str) -> Option<u32> {
        let data = self.dir.join(name).join(data);
        let text = std::fs::read_to_string(data.join("postmaster.pid")).ok()?;
        let pid: u32 = text.lines().next()?.parse().ok()?;
        let cwd = std::fs::read_link(format!("/proc/{pid}/cwd")).ok()?;
        (cwd == std::fs::canonicalize(data).ok()?).then_some(pid)
    }

    /// Fails if a process has ended unexpectedly.
    pub(super) fn check_alive(&mut self) -> Result<(), CommandFailure> {
        let dir = self.dir.clone();
        let ended = |child: &mut Child, name: &str| match child.try_wait() {
            Ok(Some(status)) => {
                let log = std::fs::read_to_string(dir.join(format!("{name}.log")));
                let last = log.unwrap_or_default().lines().last().unwrap_or_default().to_owned();
                Err(fault(format!("{name} ended ({status}): {last}")))
            }
            Ok(None) | Err(_) => Ok(()),
        };
        for monitor in &mut self.monitors {
            if let Some(process) = &mut monitor.process {
                ended(process, &monitor.name)?;
            }
        }
        for node in &mut self.nodes {
            if let Some(keeper) = &mut node.keeper {
                ended(keeper, &node.name)?;
            }
        }
        Ok(())
    }

    /// The last log lines, for an error message.
    pub(super) fn last_words(&self) -> String {
        let logs =
            self.monitors.iter().map(|it| &it.name).chain(self.nodes.iter().map(|it| &it.name));
        let mut text = String::new();
        for name in logs {
            let log =
                std::fs::read_to_string(self.dir.join(format!("{name}.log"))).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let last = lines.len().saturating_sub(5);
            for line in lines.iter().skip(last) {
                text.push_str(&format!("{name}: {line}\n"));
            }
        }
        text
    }

    pub(super) fn how_to_use(&self) -> String {
        let hosts: Vec<_> = self.nodes.iter().map(|node| node.address.to_string()).collect();
        let pids: Vec<_> = self.pids().iter().map(ToString::to_string).collect();
        format!(
            "\nthe cluster keeps running in {dir}:\n  export PGTANDEM_MONITOR={url} PGTANDEM_TOKEN=$(cat {dir}/admin-token) PGPASSWORD=$(cat {dir}/password)\n  pgtandem status\n  psql 'postgres://{APPLICATION}@{hosts}/{APPLICATION}?target_session_attrs=read-write'\nto stop it:\n  kill -INT {pids}; rm -rf {dir}\n",
            dir = self.dir.display(),
            url = self.monitor_url(),
            hosts = hosts.join(","),
            pids = pids.join(" "),
        )
    }

    fn pids(&self) -> Vec<u32> {
        let keepers = self.nodes.iter().filter_map(|node| node.keeper.as_ref()).map(Child::id);
        keepers
            .chain(self.monitors.iter().filter_map(|it| it.process.as_ref()).map(Child::id))
            .collect()
    }

    pub(super) fn keep(&mut self) {
        self.kept = true;
    }

    /// Stops everything and removes the directory.
    pub(super) fn stop(&mut self) {
        for node in &mut self.nodes {
            if let Some(keeper) = &node.keeper {
                signal(keeper.id(), Signal::INT);
            }
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        for node in &mut self.nodes {
            if let Some(mut keeper) = node.keeper.take() {
                wait(&mut keeper, deadline);
            }
        }
        for mut monitor in self.monitors.iter_mut().filter_map(|monitor| monitor.process.take()) {
            signal(monitor.id(), Signal::INT);
            wait(&mut monitor, Instant::now() + STOP_TIMEOUT);
        }
        let of_nodes = self.nodes.iter().map(|node| self.postmaster(&node.name, "data"));
        let of_monitors = self.monitors.iter().map(|it| self.postmaster(&it.name, "pgdata"));
        for pid in of_nodes.chain(of_monitors).flatten() {
            signal(pid, Signal::QUIT);
        }
        drop(std::fs::remove_dir_all(&self.dir));
        self.kept = true;
    }
}

impl Drop for DemoCluster {
    fn drop(&mut self) {
        if !self.kept {
            self.stop();
        }
    }
}

fn wait(child: &mut Child, deadline: Instant) {
    while Instant::now() < deadline {
        if !matches!(child.try_wait(), Ok(None)) {
            return;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    drop(child.kill());
    drop(child.wait());
}

fn signal(pid: u32, signal: Signal) {
    // It may have ended already.
    let _ = i32::try_from(pid).ok().and_then(Pid::from_raw).map(|pid| kill_process(pid, signal));
}
