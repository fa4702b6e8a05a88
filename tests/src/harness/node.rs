//! One data node: its keeper, its PostgreSQL, and their faults.

use super::access::MonitorAccess;
use super::binaries::{self, ProgramBuild};
use super::clock::WallClock;
use super::monitor::ClusterMonitor;
use super::place::ProcessPlace;
use super::ports::TestPort;
use super::process::{TRACE, TestDaemon, command, is_alive, servers_in, signal, working_in};
use super::programs::prefer_quick_initdb;
use super::sandbox::Sandbox;
use super::sql::SqlSession;
use super::volume::{NodeDisk, NodeStorage, NodeVolumes, TestVolume};
use super::wait::{DEADLINE, eventually};
use crate::network::NetworkHost;
use anyhow::{Context as _, Result, bail};
use rustix::process::Signal;
use std::fs;
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The options of a node.
#[derive(Clone, Debug, Default)]
pub struct NodeOptions {
    /// 0: promoted only by an operator.
    pub candidate_priority: Option<u8>,
    /// Whether it may be in the sync set.
    pub replication_quorum: Option<bool>,
    /// Further arguments of its keeper.
    pub arguments: Vec<String>,
    /// Where it runs.
    pub place: ProcessPlace,
    /// The port of its PostgreSQL on a host of its own; by default a free one.
    pub port: Option<u16>,
    /// What is on a separate volume.
    pub storage: NodeStorage,
    /// The first build of its keeper.
    pub build: ProgramBuild,
    /// The programs of PostgreSQL, if they are not the usual ones.
    pub bin_dir: Option<PathBuf>,
    /// The `PATH` of its keeper, if it is not the usual one.
    pub path: Option<String>,
    /// Further variables of its keeper.
    pub environment: Vec<(String, String)>,
}

/// A node, running or not.
#[derive(Debug)]
pub struct ClusterNode {
    name: String,
    dir: PathBuf,
    log: PathBuf,
    trace: Option<PathBuf>,
    clock: Option<WallClock>,
    port: TestPort,
    rest: TestPort,
    monitor: String,
    access: MonitorAccess,
    options: NodeOptions,
    volumes: NodeVolumes,
    build: Mutex<ProgramBuild>,
    keeper: Mutex<Option<TestDaemon>>,
}

impl ClusterNode {
    /// Prepares a node in a sandbox without starting it.
    pub fn new(
        sandbox: &Sandbox,
        name: &str,
        monitor: &ClusterMonitor,
        options: NodeOptions,
    ) -> Result<Self> {
        let dir = sandbox.dir(name)?;
        let host = options.place.host().map(Arc::as_ref);
        let volumes = NodeVolumes::new(options.storage, sandbox, &dir, host)?;
        let clock = sandbox.clock(&dir)?;
        let node = Self {
            name: name.to_owned(),
            dir,
            log: sandbox.log(name),
            trace: sandbox.trace(name),
            clock,
            port: TestPort::take()?,
            rest: TestPort::take()?,
            monitor: monitor.url(),
            access: monitor.access().clone(),
            build: Mutex::new(options.build),
            options,
            volumes,
            keeper: Mutex::new(None),
        };
        sandbox.dir(&format!("{name}/sock"))?;
        Ok(node)
    }

    pub(super) fn has_tls(&self) -> bool {
        self.access.is_secure()
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The port of its PostgreSQL.
    pub fn port(&self) -> u16 {
        self.options.port.unwrap_or(self.port.number())
    }

    /// The address of its PostgreSQL.
    pub fn address(&self) -> SocketAddr {
        self.options.place.address(self.port())
    }

    /// Its wall clock.
    pub fn clock(&self) -> Result<&WallClock> {
        self.clock.as_ref().with_context(|| format!("{} has no clock of its own", self.name))
    }

    /// Its host, if it has a separate one.
    pub fn host(&self) -> Option<&Arc<NetworkHost>> {
        self.options.place.host()
    }

    /// The port of its keeper's REST interface.
    pub fn rest_port(&self) -> u16 {
        self.rest.number()
    }

    /// The address of its keeper for load balancers.
    pub fn rest_address(&self) -> SocketAddr {
        self.options.place.address(self.rest_port())
    }

    /// The directory with all its files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Its data directory.
    pub fn pgdata(&self) -> PathBuf {
        self.volumes.place(NodeDisk::Data).unwrap_or_else(|| self.dir.join("data"))
    }

    /// The volume that its data or its WAL is on.
    pub fn volume(&self) -> Result<&TestVolume> {
        self.disk(NodeDisk::Data).or_else(|_| self.disk(NodeDisk::Wal))
    }

    /// One of its volumes.
    pub fn disk(&self, disk: NodeDisk) -> Result<&TestVolume> {
        self.volumes.get(disk).with_context(|| format!("{} has no volume {disk:?}", self.name))
    }

    /// Creates the tablespace `space` on the volume for it. Several nodes need separate hosts for that.
    pub async fn create_tablespace(&self) -> Result<()> {
        let place =
            self.volumes.place(NodeDisk::Tablespace).context("no volume for a tablespace")?;
        self.sql()
            .await?
            .run(&format!("create tablespace space location '{}'", place.display()))
            .await
    }

    /// Where its unix socket is.
    pub fn socket_dir(&self) -> PathBuf {
        self.dir.join("sock")
    }

    /// Connects to its PostgreSQL by the Unix socket, with another port.
    pub async fn sql_at(&self, port: u16) -> Result<SqlSession> {
        SqlSession::connect_locally(&self.socket_dir(), port)
            .await
            .with_context(|| self.name.clone())
    }

    /// The state directory of its keeper.
    pub fn state_dir(&self) -> PathBuf {
        self.volumes.place(NodeDisk::State).unwrap_or_else(|| self.dir.join("state"))
    }

    /// What its keeper has logged.
    pub fn keeper_log(&self) -> Result<String> {
        fs::read_to_string(&self.log).with_context(|| format!("no log of {}", self.name))
    }

    /// The command that runs its keeper.
    pub fn keeper_command(&self) -> Result<Command> {
        self.keeper_command_as(&self.name, self.port())
    }

    /// The command that runs its keeper with any name and port.
    pub fn keeper_command_as(&self, name: &str, port: u16) -> Result<Command> {
        let build = *self.build.lock().unwrap_or_else(PoisonError::into_inner);
        let mut command = build.command("pgtandem-keeper")?;
        command.args(["run", "--monitor", &self.monitor, "--name", name]);
        let place = &self.options.place;
        command.arg("--host").arg(place.address(port).ip().to_string());
        command.args(["--port", &port.to_string()]);
        command.arg("--rest-listen").arg(place.address(self.rest_port()).to_string());
        command.arg("--pgdata").arg(self.pgdata());
        if let Some(dir) = self.volumes.place(NodeDisk::Wal) {
            command.arg("--waldir").arg(dir);
        }
        command.arg("--state-dir").arg(self.state_dir());
        command.arg("--socket-dir").arg(self.socket_dir());
        command.args(["--auth", "trust"]);
        prefer_quick_initdb(&mut command)?;
        command.envs(self.options.path.as_ref().map(|path| ("PATH", path)));
        if let Some(dir) = self.options.bin_dir.clone().or_else(binaries::bin_dir) {
            command.arg("--bin-dir").arg(dir);
        }
        if let Some(priority) = self.options.candidate_priority {
            command.args(["--candidate-priority", &priority.to_string()]);
        }
        if let Some(quorum) = self.options.replication_quorum {
            command.args(["--replication-quorum", &quorum.to_string()]);
        }
        command.args(&self.options.arguments);
        self.access.of_keeper(&mut command);
        if let Some(trace) = &self.trace {
            command.env(TRACE, trace);
        }
        command.envs(self.options.environment.iter().cloned());
        if let Some(clock) = &self.clock {
            clock.below(&mut command);
        }
        Ok(command)
    }

    /// A command of the keeper's program for this node, such as `attach`.
    pub fn keeper_tool(&self, name: &str) -> Result<Command> {
        let mut command = command(&binaries::ours("pgtandem-keeper")?);
        let rest = self.options.place.address(self.rest_port()).to_string();
        command.args([name, "--rest-listen", &rest, "--json"]);
        command.arg("--pgdata").arg(self.pgdata()).arg("--state-dir").arg(self.state_dir());
        Ok(command)
    }

    /// Runs such a command on its host, with the output in its keeper's log.
    pub async fn run_keeper_tool(&self, name: &str, arguments: &[&str]) -> Result<ExitStatus> {
        let mut command = self.keeper_tool(name)?;
        command.args(arguments);
        self.options.place.start(name, command, &self.log)?.wait().await
    }

    /// The programs with which it creates a cluster, if they are not the usual ones.
    pub(crate) fn first_bin_dir(&self) -> Option<PathBuf> {
        std::env::split_paths(self.options.bin_dir.as_ref()?).next()
    }

    /// Sets the build of its keeper from the next start on.
    pub fn install(&self, build: ProgramBuild) {
        *self.build.lock().unwrap_or_else(PoisonError::into_inner) = build;
    }

    /// Starts its keeper.
    pub fn start_keeper(&self) -> Result<()> {
        let mut keeper = self.keeper();
        if keeper.is_some() {
            bail!("the keeper of {} is running already", self.name);
        }
        let name = format!("the keeper of {}", self.name);
        *keeper = Some(self.options.place.start(&name, self.keeper_command()?, &self.log)?);
        Ok(())
    }

    /// Starts its keeper under another name and port.
    pub fn start_keeper_as(&self, name: &str, port: u16) -> Result<()> {
        let mut keeper = self.keeper();
        if keeper.is_some() {
            bail!("the keeper of {} is running already", self.name);
        }
        let command = self.keeper_command_as(name, port)?;
        let name = format!("the keeper of {}", self.name);
        *keeper = Some(self.options.place.start(&name, command, &self.log)?);
        Ok(())
    }

    /// Whether the harness has started its keeper.
    pub fn is_up(&self) -> bool {
        self.keeper().is_some()
    }

    /// The exit status of its keeper, if it ended unexpectedly.
    pub fn unexpected_end(&self) -> Result<Option<ExitStatus>> {
        self.keeper().as_mut().map_or(Ok(None), TestDaemon::ended)
    }

    /// SIGKILL to the keeper alone.
    pub fn kill_keeper(&self) -> Result<()> {
        self.take_keeper()?.kill()
    }

    /// SIGKILL to the postmaster alone; its children detect that and end.
    pub fn kill_postmaster(&self) -> Result<()> {
        signal(self.postmaster()?, Signal::KILL)
    }

    /// SIGKILL to the keeper and, at the same instant, to the postmaster.
    pub fn kill_both(&self) -> Result<()> {
        let postmaster = self.postmaster()?;
        self.kill_keeper()?;
        signal(postmaster, Signal::KILL)
    }

    /// SIGKILL to the keeper and to every process of its PostgreSQL, including frozen ones, like the loss of the
    /// machine.
    pub fn kill_all(&self) -> Result<()> {
        self.kill_keeper()?;
        super::process::kill_all_in(&self.dir);
        Ok(())
    }

    /// Powers its host off. Its volumes lose what was not flushed; other files lose nothing.
    pub fn power_off(&self) -> Result<()> {
        let host = self.host().with_context(|| format!("{} has no host", self.name))?;
        if self.volumes.all().next().is_some() {
            // No process may see an I/O error and report it. The second round finds those born during the first.
            host.freeze()?;
            host.freeze()?;
            self.volumes.all().try_for_each(TestVolume::power_off)?;
        }
        host.power_off()?;
        self.take_keeper()?.take_in()
    }

    /// Powers its host on, without starting anything.
    pub fn power_on(&self) -> Result<()> {
        let host = self.host().with_context(|| format!("{} has no host", self.name))?;
        self.volumes.all().try_for_each(TestVolume::power_on)?;
        host.power_on()?;
        self.volumes.mount_tablespace(host)
    }

    /// Stops the keeper with SIGTERM and waits for its end.
    pub async fn stop_keeper(&self) -> Result<ExitStatus> {
        let mut keeper = self.take_keeper()?;
        keeper.signal(Signal::TERM)?;
        keeper.wait().await
    }

    /// Waits until the keeper ends without a signal.
    pub async fn keeper_ends(&self) -> Result<ExitStatus> {
        let mut keeper = self.take_keeper()?;
        keeper.wait().await
    }

    /// Restarts its PostgreSQL with `pg_ctl restart`, without the keeper. The keeper may start it first.
    pub async fn restart_postgres(&self) -> Result<()> {
        let before = self.postmaster()?;
        let mut command = command("setpriv".as_ref());
        command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups", "--reset-env"]);
        command.arg(binaries::postgres("pg_ctl")?);
        // If the keeper was faster, pg_ctl takes the new server for the old one, and reports that it does not stop.
        command.args(["restart", "--mode=fast", "--no-wait", "--silent", "--timeout=3", "-D"]);
        command.arg(self.pgdata()).arg("-l").arg(self.pgdata().join("pg_ctl.log"));
        self.options.place.start("pg_ctl", command, &self.log)?.wait().await?;
        eventually("another postmaster", DEADLINE, async || match self.postmaster() {
            Ok(now) if now != before => Ok(Ok(())),
            Ok(_) => Ok(Err("it is the same".to_owned())),
            Err(error) => Ok(Err(error.to_string())),
        })
        .await
    }

    /// Freezes its keeper alone.
    pub fn freeze_keeper(&self) -> Result<()> {
        self.signal_keeper(Signal::STOP)
    }

    /// Continues a frozen keeper.
    pub fn thaw_keeper(&self) -> Result<()> {
        self.signal_keeper(Signal::CONT)
    }

    /// Sends a signal to the keeper alone, which still counts as running.
    pub fn signal_keeper(&self, what: Signal) -> Result<()> {
        let keeper = self.keeper();
        keeper
            .as_ref()
            .with_context(|| format!("{} has no keeper running", self.name))?
            .signal(what)
    }

    /// SIGKILL to one server process except the postmaster, like the kernel when memory is short.
    pub fn kill_backend(&self) -> Result<()> {
        let postmaster = self.postmaster()?;
        let others = servers_in(&self.pgdata()).into_iter().filter(|pid| *pid != postmaster);
        let victim = others.max().with_context(|| format!("{} has no backend", self.name))?;
        signal(victim, Signal::KILL)
    }

    /// Freezes keeper and PostgreSQL.
    pub fn freeze(&self) -> Result<()> {
        self.signal_all(Signal::STOP)
    }

    /// Continues a frozen node.
    pub fn thaw(&self) -> Result<()> {
        self.signal_all(Signal::CONT)
    }

    /// Freezes its postmaster alone: existing sessions continue, new ones get no answer.
    pub fn freeze_postmaster(&self) -> Result<()> {
        signal(self.postmaster()?, Signal::STOP)
    }

    /// Freezes only its PostgreSQL.
    pub fn freeze_postgres(&self) -> Result<()> {
        self.freeze_postmaster()?;
        self.signal_postgres(Signal::STOP);
        Ok(())
    }

    /// Continues a frozen PostgreSQL, unless it has been killed.
    pub fn thaw_postgres(&self) {
        self.signal_postgres(Signal::CONT);
    }

    /// The running postmaster.
    pub fn postmaster(&self) -> Result<i32> {
        let path = self.pgdata().join("postmaster.pid");
        let text = fs::read_to_string(&path)
            .with_context(|| format!("{} has no postmaster", self.name))?;
        let pid = text.lines().next().context("an empty postmaster.pid")?.trim().parse()?;
        let pid = self.options.place.outside(pid)?;
        if !is_alive(pid) {
            bail!("the postmaster {pid} of {} is dead", self.name);
        }
        Ok(pid)
    }

    /// Whether any process of its PostgreSQL is left.
    pub fn has_postgres(&self) -> bool {
        working_in(&self.pgdata()).into_iter().any(is_alive)
    }

    /// Identifies the data directory, to detect a replacement.
    pub fn pgdata_inode(&self) -> Result<u64> {
        Ok(fs::metadata(self.pgdata())?.ino())
    }

    /// A session with its PostgreSQL.
    pub async fn sql(&self) -> Result<SqlSession> {
        SqlSession::connect(self.address()).await.with_context(|| self.name.clone())
    }

    /// The answer that the owner of the data gets on its host, also from a server that is closed to applications.
    pub async fn ask_as_owner(&self, query: &str) -> Result<String> {
        let mut psql = command("setpriv".as_ref());
        psql.args(["--reuid=postgres", "--regid=postgres", "--clear-groups", "--reset-env"]);
        psql.arg(binaries::postgres("psql")?).args([
            "-XAtc",
            query,
            "-p",
            &self.port().to_string(),
        ]);
        psql.arg("-h").arg(self.socket_dir()).current_dir("/");
        let output = tokio::process::Command::from(psql).kill_on_drop(true).output().await?;
        anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Waits until it has replayed the WAL that the primary has flushed so far.
    pub async fn catches_up_with(&self, primary: &Self) -> Result<()> {
        let end = "select pg_current_wal_flush_lsn()::text";
        let end: String = primary.sql().await?.value(end, &[]).await?;
        eventually(&format!("{} with all of {end}", self.name), DEADLINE, async || {
            let Ok(sql) = self.sql().await else { return Ok(Err("no session".to_owned())) };
            let query = "select pg_last_wal_replay_lsn() >= $1::text::pg_lsn";
            let has_all: Option<bool> = sql.value(query, &[&end]).await?;
            Ok(if has_all == Some(true) { Ok(()) } else { Err("less".to_owned()) })
        })
        .await
    }

    /// On a separate host, clients connect over the network. Copies inherit the access rules.
    pub(super) async fn admit_clients(&self) -> Result<()> {
        let Some(host) = self.host() else { return Ok(()) };
        // The same text on each node, since a standby without a rule of the primary is the last choice.
        let [a, b, c, _] = host.address().octets();
        let rule = format!("host all all {a}.{b}.{c}.0/24 trust\n");
        let path = self.pgdata().join("pg_hba.conf");
        let local = SqlSession::connect_locally(&self.socket_dir(), self.port()).await?;
        // A reload takes a moment, and the keeper may be replacing the file for a new certificate.
        eventually("a client that is admitted", DEADLINE, async || {
            if !fs::read_to_string(&path)?.contains(&rule) {
                let mut file = fs::OpenOptions::new().append(true).open(&path)?;
                file.write_all(rule.as_bytes())?;
                file.sync_all()?;
            }
            local.run("select pg_reload_conf()").await?;
            Ok(self.sql().await.map(drop).map_err(|error| format!("{error:#}")))
        })
        .await
    }

    fn signal_postgres(&self, what: Signal) {
        for pid in servers_in(&self.pgdata()) {
            // It may have ended already.
            drop(signal(pid, what));
        }
    }

    fn signal_all(&self, what: Signal) -> Result<()> {
        if let Some(keeper) = self.keeper().as_ref() {
            keeper.signal(what)?;
        }
        for pid in working_in(&self.dir) {
            // It may have ended already.
            drop(signal(pid, what));
        }
        Ok(())
    }

    fn take_keeper(&self) -> Result<TestDaemon> {
        self.keeper().take().with_context(|| format!("{} has no keeper running", self.name))
    }

    fn keeper(&self) -> MutexGuard<'_, Option<TestDaemon>> {
        self.keeper.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
