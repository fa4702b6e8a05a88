//! The monitor under test.

use super::access::{MonitorAccess, client};
use super::binaries::ProgramBuild;
use super::clock::WallClock;
use super::place::ProcessPlace;
use super::ports::TestPort;
use super::process::{TRACE, TestDaemon, kill_all_in, signal};
use super::programs::prefer_quick_initdb;
use super::sandbox::Sandbox;
use super::volume::TestVolume;
use super::wait::{DEADLINE, eventually};
use crate::network::NetworkHost;
use anyhow::{Context as _, Result, bail};
use rustix::process::Signal;
use shared::api::{GroupExplanation, GroupStatus, MonitorList, ReadyStatus};
use shared::event::GroupEvent;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// In the data directory.
pub const SOCKET: &str = "api.socket";

/// A monitor, running or not.
#[derive(Debug)]
pub struct ClusterMonitor {
    name: String,
    /// Frozen or cut off, so that the test uses another one.
    is_avoided: AtomicBool,
    volume: Mutex<Option<Arc<TestVolume>>>,
    place: ProcessPlace,
    access: MonitorAccess,
    dir: PathBuf,
    log: PathBuf,
    trace: Option<PathBuf>,
    clock: Option<WallClock>,
    port: Mutex<TestPort>,
    http: reqwest::Client,
    /// By its socket, which needs no token.
    local: reqwest::Client,
    build: Mutex<ProgramBuild>,
    process: Mutex<Option<TestDaemon>>,
    arguments: Mutex<Vec<String>>,
}

impl ClusterMonitor {
    /// Prepares a monitor in a sandbox without starting it.
    pub fn new(sandbox: &Sandbox, place: ProcessPlace, access: MonitorAccess) -> Result<Self> {
        Self::numbered(sandbox, 1, place, access)
    }

    /// The same for one of several, from 1. All write to one trace.
    pub fn numbered(
        sandbox: &Sandbox,
        number: usize,
        place: ProcessPlace,
        access: MonitorAccess,
    ) -> Result<Self> {
        let name = format!("mon{number}");
        let file = if number == 1 { "monitor" } else { &name };
        let (dir, log) = (sandbox.dir(file)?, sandbox.log(file));
        let local = client()?.unix_socket(dir.join("data").join(SOCKET)).build()?;
        Ok(Self {
            place,
            access,
            name,
            is_avoided: AtomicBool::new(false),
            volume: Mutex::default(),
            log,
            trace: sandbox.trace("monitor"),
            clock: sandbox.clock(&dir)?,
            dir,
            port: Mutex::new(TestPort::take()?),
            http: client()?.build()?,
            local,
            build: Mutex::default(),
            process: Mutex::new(None),
            arguments: Mutex::default(),
        })
    }

    /// Its name among several.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its host, if it has a separate one.
    pub fn host(&self) -> Result<&Arc<NetworkHost>> {
        self.place.host().context("the monitor has no host")
    }

    /// What it has logged.
    pub fn log(&self) -> Result<String> {
        Ok(std::fs::read_to_string(&self.log)?)
    }

    /// Puts its data directory on a separate volume, before its first start.
    pub fn use_volume(&self, megabytes: u32) -> Result<Arc<TestVolume>> {
        let volume = Arc::new(TestVolume::new(&self.data_dir(), megabytes)?);
        *self.volume.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&volume));
        Ok(volume)
    }

    pub(super) fn take_volume(&self) -> Option<Arc<TestVolume>> {
        self.volume.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Whether the test sends its requests to another monitor, if there is one.
    pub fn avoid(&self, is_avoided: bool) {
        self.is_avoided.store(is_avoided, Ordering::Relaxed);
    }

    /// Whether it runs and is not avoided.
    pub fn is_usable(&self) -> bool {
        self.is_up() && !self.is_avoided.load(Ordering::Relaxed)
    }

    /// Freezes its process alone.
    pub fn freeze(&self) -> Result<()> {
        self.avoid(true);
        self.signal(Signal::STOP)
    }

    /// Continues a frozen monitor.
    pub fn thaw(&self) -> Result<()> {
        self.avoid(false);
        self.signal(Signal::CONT)
    }

    /// Waits until it ends without a signal of the test, or with its host.
    pub async fn ends(&self) -> Result<ExitStatus> {
        self.take()?.wait().await
    }

    /// All monitors.
    pub async fn list(&self) -> Result<MonitorList> {
        self.get("/v1/monitors").await
    }

    /// Its URL.
    pub fn url(&self) -> String {
        self.access.url(&self.address())
    }

    /// How the programs reach it.
    pub fn access(&self) -> &MonitorAccess {
        &self.access
    }

    /// The address on which it listens.
    pub fn address(&self) -> SocketAddr {
        let port = self.port.lock().unwrap_or_else(PoisonError::into_inner);
        self.place.address(port.number())
    }

    /// Gives it a new address from its next start on.
    pub fn moves(&self) -> Result<()> {
        *self.port.lock().unwrap_or_else(PoisonError::into_inner) = TestPort::take()?;
        Ok(())
    }

    /// Removes all its data, like the loss of its host.
    pub fn lose(&self) -> Result<()> {
        if self.is_up() {
            self.kill_all()?;
        }
        std::fs::remove_dir_all(self.data_dir()).context("the monitor's directory")
    }

    /// Starts it with an empty directory, to rebuild the record from the keepers.
    pub fn start_adopting(&self) -> Result<()> {
        let mut command = self.command()?;
        command.arg("--adopt");
        self.start_as(command)
    }

    /// Its wall clock.
    pub fn clock(&self) -> Result<&WallClock> {
        self.clock.as_ref().context("the monitor has no clock of its own")
    }

    /// Sets its build from the next start on.
    pub fn install(&self, build: ProgramBuild) {
        *self.build.lock().unwrap_or_else(PoisonError::into_inner) = build;
    }

    /// Adds arguments from its next start on.
    pub fn takes(&self, arguments: &[String]) {
        let mut taken = self.arguments.lock().unwrap_or_else(PoisonError::into_inner);
        taken.extend_from_slice(arguments);
    }

    /// Replaces the added arguments from its next start on.
    pub fn takes_only(&self, arguments: &[&str]) {
        let arguments = arguments.iter().map(ToString::to_string).collect();
        *self.arguments.lock().unwrap_or_else(PoisonError::into_inner) = arguments;
    }

    /// Starts it.
    pub fn start(&self) -> Result<()> {
        self.start_as(self.command()?)
    }

    pub(super) fn start_as(&self, command: Command) -> Result<()> {
        let mut process = self.process();
        if process.is_some() {
            bail!("the monitor is running already");
        }
        *process = Some(self.place.start("the monitor", command, &self.log)?);
        Ok(())
    }

    /// Its data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// The command that runs it.
    pub fn command(&self) -> Result<Command> {
        self.command_in(&self.data_dir())
    }

    /// The command that runs it with any data directory.
    pub fn command_in(&self, data_dir: &Path) -> Result<Command> {
        let build = *self.build.lock().unwrap_or_else(PoisonError::into_inner);
        let mut command = build.command("pgtandem-monitor")?;
        command.arg("run").arg("--data-dir").arg(data_dir);
        command.arg("--listen").arg(self.address().to_string());
        self.access.set_log_level(&mut command);
        prefer_quick_initdb(&mut command)?;
        let arguments = self.arguments.lock().unwrap_or_else(PoisonError::into_inner);
        let is_unnamed =
            !self.address().ip().is_loopback() && !arguments.iter().any(|it| it == "--advertise");
        if self.access.is_secure() || is_unnamed {
            command.args(["--advertise", &self.url()]);
        }
        command.args(&*arguments);
        if let Some(trace) = &self.trace {
            command.env(TRACE, trace);
        }
        if let Some(clock) = &self.clock {
            clock.below(&mut command);
        }
        Ok(command)
    }

    /// SIGKILL to the monitor; its PostgreSQL continues to run.
    pub fn kill(&self) -> Result<()> {
        self.take()?.kill()
    }

    /// SIGKILL to the postmaster of its PostgreSQL; waits until there is a new one.
    pub async fn kill_storage(&self) -> Result<()> {
        let ready: ReadyStatus = self.get("/readyz").await?;
        let killed = ready.storage.pid.context("the monitor has no Postgres of its own")?;
        signal(killed, Signal::KILL)?;
        eventually("another Postgres of the monitor", DEADLINE, async || {
            let ready: ReadyStatus = self.get("/readyz").await?;
            let is_back = ready.ready && ready.storage.pid.is_some_and(|pid| pid != killed);
            Ok(if is_back { Ok(()) } else { Err(format!("{ready:?}")) })
        })
        .await
    }

    /// SIGKILL to the monitor and to every process of its PostgreSQL.
    pub fn kill_all(&self) -> Result<()> {
        self.kill()?;
        kill_all_in(&self.dir);
        Ok(())
    }

    /// The id of its process.
    pub fn pid(&self) -> Result<i32> {
        self.process().as_ref().context("the monitor is not running")?.pid()
    }

    /// Sends a signal to its process alone.
    pub fn signal(&self, what: Signal) -> Result<()> {
        self.process().as_ref().context("the monitor is not running")?.signal(what)
    }

    /// Powers its host off.
    pub fn power_off(&self) -> Result<()> {
        self.host()?.power_off()?;
        self.take_in()
    }

    /// Reaps it after its host was powered off.
    pub fn take_in(&self) -> Result<()> {
        self.take()?.take_in()
    }

    /// Powers its host on, without starting anything.
    pub fn power_on(&self) -> Result<()> {
        self.host()?.power_on()
    }

    /// Stops it with SIGTERM and waits for its end.
    pub async fn stop(&self) -> Result<ExitStatus> {
        let mut process = self.take()?;
        process.signal(Signal::TERM)?;
        process.wait().await
    }

    /// Whether the harness has started it.
    pub fn is_up(&self) -> bool {
        self.process().is_some()
    }

    /// Its exit status, if it ended unexpectedly.
    pub fn unexpected_end(&self) -> Result<Option<ExitStatus>> {
        self.process().as_mut().map_or(Ok(None), TestDaemon::ended)
    }

    /// Waits until it serves requests.
    pub async fn ready(&self) -> Result<()> {
        eventually("a monitor that is ready", DEADLINE, async || {
            if let Some(status) = self.unexpected_end()? {
                bail!("the monitor ended while it was starting: {status}");
            }
            match self.get::<ReadyStatus>("/readyz").await {
                Ok(ready) if ready.ready => Ok(Ok(())),
                Ok(ready) => Ok(Err(format!("{ready:?}"))),
                Err(error) => Ok(Err(format!("{error:#}"))),
            }
        })
        .await?;
        self.open_access().await
    }

    /// Creates the tokens for HTTPS if they are needed and missing.
    pub async fn open_access(&self) -> Result<()> {
        self.access.open(&self.data_dir().join(SOCKET)).await
    }

    /// The formation's status.
    pub async fn status(&self) -> Result<GroupStatus> {
        self.get("/v1/formations/default/status").await
    }

    /// The explanation of the status.
    pub async fn explain(&self) -> Result<GroupExplanation> {
        self.get("/v1/formations/default/explain").await
    }

    /// The events after an id, oldest first.
    pub async fn events(&self, after: u64) -> Result<Vec<GroupEvent>> {
        let mut all: Vec<GroupEvent> = Vec::new();
        loop {
            let last = all.last().map_or(after, |event| event.id);
            let path = format!("/v1/formations/default/events?after={last}&count=500");
            let page: Vec<GroupEvent> = self.get(&path).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// The id of the newest event.
    pub async fn newest_event(&self) -> Result<u64> {
        let newest: Vec<GroupEvent> = self.get("/v1/formations/default/events?count=1").await?;
        Ok(newest.last().map_or(0, |event| event.id))
    }

    /// The answer to a GET request.
    pub async fn get<T: for<'de> serde::Deserialize<'de>>(&self, path: &str) -> Result<T> {
        let (status, text) = self.get_text(path).await?;
        serde_json::from_str(&text).with_context(|| format!("{path}: {status}: {text}"))
    }

    pub(super) async fn get_text(&self, path: &str) -> Result<(reqwest::StatusCode, String)> {
        let answer = self.begin_get(path).await?;
        Ok((answer.status(), answer.text().await?))
    }

    /// The present content of the dashboard, as HTML.
    pub async fn dashboard(&self) -> Result<String> {
        let (mut stream, mut event) = (self.begin_get("/dashboard/stream").await?, String::new());
        while !event.split_once("data:").is_some_and(|(_, data)| data.contains("\n\n")) {
            event += &String::from_utf8_lossy(&stream.chunk().await?.context("no event")?);
        }
        Ok(event)
    }

    async fn begin_get(&self, path: &str) -> Result<reqwest::Response> {
        let client = if self.access.is_secure() { &self.local } else { &self.http };
        // The client of the socket ignores the address.
        Ok(client.get(format!("http://{}{path}", self.address())).send().await?)
    }

    fn take(&self) -> Result<TestDaemon> {
        self.process().take().context("the monitor is not running")
    }

    fn process(&self) -> MutexGuard<'_, Option<TestDaemon>> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
