//! The running server: starts it directly (without `pg_ctl` as an intermediate process), finds a running one, sends
//! signals, and detects its end and its readiness.
//!
//! What must hold: the server continues to run after its handle is dropped and after the keeper has ended. Its end is
//! detected immediately by a pidfd, whatever its parent process is. A stale `postmaster.pid` never counts as a
//! server. Not here: whether the server should run.

mod cause;
pub mod collected;
mod life_sign;
mod phrases;
mod stop;
mod suspend;

pub use cause::CrashCause;
pub use life_sign::LifeSign;
pub use suspend::ServerSuspension;

use crate::environment;
use crate::hold;
use crate::instance::ServerInstance;
use crate::log_file;
use crate::pidfile::{PidFile, PidStatus};
use crate::process::{self, ProcessHandle};
use crate::programs::PostgresProgram;
use crate::run::last_lines;
use program::tasks::spawn_to_end;
use rustix::process::Signal as OsSignal;
use shared::span::format_duration;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::Instant;

/// How often the status line is read while the server starts.
const POLL: Duration = Duration::from_millis(10);

/// How much of the log is searched for an error message.
const LOG_TAIL_BYTES: u64 = 32 << 10;

/// How long the children of a killed postmaster may take to end by themselves.
const CHILDREN_TIMEOUT: Duration = Duration::from_millis(500);

/// A signal to the postmaster (postgres(1)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerSignal {
    /// Reloads the configuration (SIGHUP).
    Reload,
    /// Looks for a request in the data directory, such as a promotion (SIGUSR1).
    Request,
    /// Smart shutdown: stops after all clients have disconnected (SIGTERM).
    SmartStop,
    /// Fast shutdown: ends all sessions, writes a checkpoint, and stops (SIGINT).
    FastStop,
    /// Immediate shutdown: stops without a checkpoint, so the next start needs recovery (SIGQUIT).
    ImmediateStop,
    /// Kills only the postmaster (SIGKILL). Its children may continue, see [`process::end_postgres_in`].
    Kill,
}

impl ServerSignal {
    fn number(self) -> OsSignal {
        match self {
            Self::Reload => OsSignal::HUP,
            Self::Request => OsSignal::USR1,
            Self::SmartStop => OsSignal::TERM,
            Self::FastStop => OsSignal::INT,
            Self::ImmediateStop => OsSignal::QUIT,
            Self::Kill => OsSignal::KILL,
        }
    }
}

/// Why a server could not be started, stopped or observed.
#[derive(Debug, thiserror::Error)]
pub enum PostmasterError {
    /// The runtime is shutting down.
    #[error("interrupted while supervising the server")]
    Interrupted,
    /// The log cannot be opened.
    #[error("cannot open the log {}", path.display())]
    Log {
        /// The path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The program cannot be started.
    #[error("cannot start {}", path.display())]
    Spawn {
        /// The path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The process cannot be observed or signalled.
    #[error("cannot {action} the postmaster {pid}")]
    Process {
        /// The failed operation.
        action: &'static str,
        /// The process ID.
        pid: i32,
        /// The cause.
        source: io::Error,
    },
    /// `postmaster.pid`, or the lock file of the socket, cannot be read or removed.
    #[error("cannot use the lock file {}", path.display())]
    PidFile {
        /// The path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The server ended before it was ready.
    #[error("the server exited while it was starting ({status}): {log}")]
    Ended {
        /// Its exit status.
        status: String,
        /// The last lines of its log.
        log: String,
    },
    /// The server was not ready in time; it continues to start.
    #[error("the server is not ready after {}: {log}", format_duration(*limit))]
    NotReady {
        /// The time limit.
        limit: Duration,
        /// The last lines of its log.
        log: String,
    },
    /// The server did not end after any of the signals.
    #[error("the postmaster {pid} has not stopped")]
    StillRunning {
        /// The process ID.
        pid: i32,
    },
    /// Another server was started in the data directory.
    #[error("another postmaster, {pid}, runs in {}", path.display())]
    Another {
        /// The process ID of that server.
        pid: i32,
        /// The data directory.
        path: PathBuf,
    },
    /// Children of a killed postmaster do not end, even after SIGKILL.
    #[error("server processes of {} do not exit", path.display())]
    ChildrenRemain {
        /// The data directory.
        path: PathBuf,
    },
}

/// One stage of a stop: a signal, and how long to wait for the end of the server.
pub type StopStage = (ServerSignal, Duration);

/// The postmaster of an instance.
#[derive(Clone, Debug)]
pub struct Postmaster {
    process: Arc<ProcessHandle>,
    /// The exit status, if this process has started the server.
    exit: Option<watch::Receiver<Option<ExitStatus>>>,
    instance: ServerInstance,
    /// The length of the log before this server.
    log_start: u64,
    /// The modification time of a `postmaster.pid` that existed before this server.
    before: Option<SystemTime>,
}

impl Postmaster {
    /// Starts `postgres -D PGDATA`. The server continues to run after the handle is dropped. It is ready only after
    /// [`Self::wait_ready`].
    pub async fn start(instance: &ServerInstance) -> Result<Self, PostmasterError> {
        Self::start_with(instance, Vec::new()).await
    }

    /// The same with settings that override all files until the server stops.
    pub async fn start_with(
        instance: &ServerInstance,
        settings: Vec<String>,
    ) -> Result<Self, PostmasterError> {
        let instance = instance.clone();
        blocking(move || Self::start_blocking(&instance, None, &settings)).await
    }

    /// Starts a server whose background workers inherit the library that holds commits, if its program can load that.
    pub async fn start_holding(
        instance: &ServerInstance,
        settings: Vec<String>,
    ) -> Result<Self, PostmasterError> {
        let instance = instance.clone();
        blocking(move || {
            let command = hold::server_command(&instance).inspect_err(|error| {
                tracing::warn!("PostgreSQL starts without the library that holds commits: {error}");
            });
            Self::start_blocking(&instance, command.ok(), &settings)
        })
        .await
    }

    /// Whether the background workers of this server inherit the library that holds commits.
    pub fn is_holding(&self) -> bool {
        process::has_mapped(self.pid(), hold::PREFIX)
    }

    /// The time since its start, if another program has started it while this one was running.
    pub fn age_if_started_by_hand(&self) -> Option<Duration> {
        if self.exit.is_some() {
            return None;
        }
        let own = process::age(rustix::process::getpid().as_raw_nonzero().get())?;
        process::age(self.pid()).filter(|age| *age < own)
    }

    fn start_blocking(
        instance: &ServerInstance,
        command: Option<Command>,
        settings: &[String],
    ) -> Result<Self, PostmasterError> {
        let (log, log_start) = open_log(instance)?;
        // If process IDs start again at each boot, the new server may get the same ID as the old one.
        let before = pid_file_written(instance);
        let log_error = |source| PostmasterError::Log { path: instance.log_path.clone(), source };
        let program = instance.programs.path(PostgresProgram::Postgres);
        let mut command =
            command.unwrap_or_else(|| environment::server_command(instance, &program));
        command.arg("-D").arg(instance.data_dir.path());
        for setting in settings {
            command.args(["-c", setting]);
        }
        command.stdout(log.try_clone().map_err(log_error)?).stderr(Stdio::from(log));
        let failed = |source| PostmasterError::Spawn { path: program, source };
        let mut child = command.spawn().map_err(failed)?;
        let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).unwrap_or_default();
        // This process is its parent and has not waited for it yet, so its ID cannot have been reused.
        let process = open_process(pid)?.ok_or(PostmasterError::Process {
            action: "watch",
            pid,
            source: io::Error::from(io::ErrorKind::NotFound),
        })?;
        let (sender, exit) = watch::channel(None);
        spawn_to_end(async move {
            if let Ok(status) = child.wait().await {
                tracing::info!(pid, %status, "postmaster {pid} exited: {status}");
                sender.send_replace(Some(status));
            }
        });
        tracing::info!(pid, "postmaster {pid} started in {}", instance.data_dir.path().display());
        Ok(Self {
            process: Arc::new(process),
            exit: Some(exit),
            instance: instance.clone(),
            log_start,
            before,
        })
    }

    /// Finds a running server by `postmaster.pid`. The file is ignored if its process is dead or belongs to another
    /// program.
    pub async fn adopt(instance: &ServerInstance) -> Result<Option<Self>, PostmasterError> {
        let instance = instance.clone();
        blocking(move || Self::adopt_blocking(&instance)).await
    }

    fn adopt_blocking(instance: &ServerInstance) -> Result<Option<Self>, PostmasterError> {
        let Some(file) = read_pid_file(instance)? else { return Ok(None) };
        let Some(process) = open_process(file.pid)? else { return Ok(None) };
        // The pidfd is open, so the result of the check applies to this process.
        if !process.is_alive() || !process::is_postgres_of(file.pid, &instance.data_dir.canonical())
        {
            return Ok(None);
        }
        let log_start = fs::metadata(&instance.log_path).map_or(0, |meta| meta.len());
        let process = Arc::new(process);
        // The server may have been started with another port, which is part of its socket's name, or another socket
        // directory.
        let port = file.port.unwrap_or(instance.port);
        let socket_dir = file.socket_dir.unwrap_or_else(|| instance.socket_dir.clone());
        let instance = ServerInstance { port, socket_dir, ..instance.clone() };
        Ok(Some(Self { process, exit: None, instance, log_start, before: None }))
    }

    /// The instance with the present port and socket directory of the server, as far as they are known.
    pub fn instance(&self) -> &ServerInstance {
        &self.instance
    }

    /// The process ID.
    pub fn pid(&self) -> i32 {
        self.process.pid()
    }

    /// Whether the process is alive.
    pub fn is_alive(&self) -> bool {
        self.process.is_alive()
    }

    /// Waits for the end of the server. The status is known only if this process has started it.
    pub async fn exited(&self) -> Option<ExitStatus> {
        self.process.exited().await;
        let mut exit = self.exit.clone()?;
        let status = exit.wait_for(Option::is_some).await.ok()?;
        *status
    }

    /// Whether the server has ended after a stop request, which it shows by exit status 0 (`ExitPostmaster` in
    /// `postmaster.c`). `None` if this process has not started it.
    pub fn ended_by_request(&self) -> Option<bool> {
        let status = *self.exit.as_ref()?.borrow();
        status.map(|status| status.success())
    }

    /// Sends a signal; it is no error if the server has already ended. A server that does not handle reloads yet would
    /// end by one. It reads its configuration after that (`PostmasterMain` in postmaster.c), so it needs none.
    pub fn signal(&self, signal: ServerSignal) -> Result<(), PostmasterError> {
        if signal == ServerSignal::Reload && !process::handles(self.pid(), signal.number()) {
            return Ok(());
        }
        self.process.signal(signal.number()).map_err(|source| PostmasterError::Process {
            action: "signal",
            pid: self.pid(),
            source,
        })
    }

    /// The status of this server in `postmaster.pid`; `None` if it has not written one yet.
    pub async fn status(&self) -> Result<Option<PidStatus>, PostmasterError> {
        Ok(self.pid_file().await?.and_then(|file| file.status))
    }

    /// The same server with this port. It reads its configuration some time after its start, and that may have changed.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Self {
        Self { instance: ServerInstance { port, ..self.instance.clone() }, ..self.clone() }
    }

    /// Its `postmaster.pid`; `None` if it has not written one yet.
    pub async fn pid_file(&self) -> Result<Option<PidFile>, PostmasterError> {
        let (instance, before) = (self.instance.clone(), self.before);
        let read = move || {
            // Compared after the read: if the file was replaced in between, the next call finds the new content.
            let old = before.is_some() && pid_file_written(&instance) == before;
            Ok(if old { None } else { read_pid_file(&instance)? })
        };
        let file = blocking(read).await?;
        Ok(file.filter(|file| file.pid == self.pid()))
    }

    /// Waits until the server accepts connections, or has reached recovery without `hot_standby`. It continues to run
    /// if that takes longer than `limit`.
    pub async fn wait_ready(&self, limit: Duration) -> Result<PidStatus, PostmasterError> {
        let deadline = Instant::now() + limit;
        loop {
            match self.status().await? {
                Some(status @ (PidStatus::Ready | PidStatus::Standby)) => return Ok(status),
                Some(PidStatus::Starting | PidStatus::Stopping) | None => {}
            }
            if tokio::time::timeout(POLL, self.process.exited()).await.is_ok() {
                let status = self.exited().await;
                let status = status.map_or("not our child".to_owned(), |s| s.to_string());
                return Err(PostmasterError::Ended { status, log: self.log_tail().await });
            }
            if Instant::now() >= deadline {
                return Err(PostmasterError::NotReady { limit, log: self.log_tail().await });
            }
        }
    }

    /// Stops the server: runs the stages in order, each until its time limit. Returns the signal that was successful.
    /// After a kill, the children have ended too. The limit of a fast shutdown applies only to the time in which its
    /// checkpoint does not advance.
    pub async fn stop(
        &self,
        stages: &[StopStage],
    ) -> Result<Option<ServerSignal>, PostmasterError> {
        if !self.is_alive() {
            self.clear_children().await?;
            return Ok(None);
        }
        for (signal, max_wait) in stages {
            self.signal(*signal)?;
            if self.ends_within(*signal, *max_wait).await {
                if *signal == ServerSignal::Kill {
                    self.clear_children().await?;
                }
                return Ok(Some(*signal));
            }
            let pid = self.pid();
            tracing::warn!(pid, ?signal, "postmaster {pid} has not stopped in time");
        }
        Err(PostmasterError::StillRunning { pid: self.pid() })
    }

    async fn ends_within(&self, signal: ServerSignal, max_wait: Duration) -> bool {
        if signal == ServerSignal::FastStop {
            return self.ends_in_order(max_wait).await;
        }
        tokio::time::timeout(max_wait, self.ends_at_once()).await.is_ok()
    }

    /// Requests a promotion like `pg_ctl promote`, without SQL. PostgreSQL first replays all WAL that it has. A later
    /// start removes a request that is left.
    pub async fn promote(&self) -> Result<(), PostmasterError> {
        let (instance, pid) = (self.instance.clone(), self.pid());
        blocking(move || {
            let path = instance.data_dir.join("promote");
            let created = File::create(&path);
            let owned = created.and_then(|_| instance.owner.chown(&path).map_err(io::Error::other));
            owned.map_err(|source| PostmasterError::Process { action: "promote", pid, source })
        })
        .await?;
        self.signal(ServerSignal::Request)
    }

    /// The last lines of this server in its log.
    pub async fn log_tail(&self) -> String {
        let (path, start) = (self.instance.log_path.clone(), self.log_start);
        blocking(move || Ok(log_tail(&path, start).unwrap_or_default())).await.unwrap_or_default()
    }

    /// Why the server has crashed; it need not have exited yet. `was_starting`: it was not seen to accept connections.
    pub async fn crash_cause(&self, was_starting: bool) -> Option<CrashCause> {
        let (instance, start) = (self.instance.clone(), self.log_start);
        let tail = blocking(move || {
            let own = read_tail(&instance.log_path, start).unwrap_or_default();
            // After a start that has failed early, the files of the collector are those of an earlier server.
            if was_starting && !phrases::TO_COLLECTOR.is_in(&own) {
                return Ok(own);
            }
            Ok(own + &collected::tail(&instance.data_dir).unwrap_or_default())
        });
        let status = if self.is_alive() { None } else { self.exited().await };
        CrashCause::find(&tail.await.unwrap_or_default(), status, was_starting)
    }

    /// If another server has been started meanwhile, it has already checked that no process of this one was left.
    async fn clear_children(&self) -> Result<(), PostmasterError> {
        match end_children(&self.instance).await {
            Err(PostmasterError::Another { .. }) => Ok(()),
            other => other,
        }
    }
}

/// Ends the remaining children of a dead postmaster, so that the next one can start. Fails if it finds a live
/// postmaster, which may have been started outside pgtandem (`pg_ctl restart`).
pub async fn end_children(instance: &ServerInstance) -> Result<(), PostmasterError> {
    let path = instance.data_dir.canonical();
    if !process::end_postgres_in(&path, CHILDREN_TIMEOUT).await {
        return Err(PostmasterError::ChildrenRemain { path });
    }
    if let Some(pid) = process::postmaster_in(&path) {
        return Err(PostmasterError::Another { pid, path });
    }
    let instance = instance.clone();
    blocking(move || clear_lock_of_the_dead(&instance)).await
}

/// Removes the lock file of a dead server. PostgreSQL treats a lock file as valid as long as a process with its ID
/// exists (`CreateLockFile` in miscinit.c). That may be a zombie, which is common if the keeper that started the
/// server is gone and process 1 of a container reaps late or never. The ID may also belong to another program or a
/// thread, especially if process IDs start from 1 at each boot. The caller has checked that no server process of the
/// directory is left, and a new server still checks the shared memory.
fn clear_lock_of_the_dead(instance: &ServerInstance) -> Result<(), PostmasterError> {
    // The lock of the socket may exist even if the data directory was removed.
    let dir = instance.data_dir.canonical();
    clear_socket_lock(&instance.socket_dir, instance.port, &dir)?;
    let Some(file) = read_pid_file(instance)? else { return remove_torn_lock(instance, &dir) };
    let lives = open_process(file.pid)?.is_some_and(|process| process.is_alive());
    if lives && process::is_postgres_of(file.pid, &dir) {
        return Ok(());
    }
    tracing::info!(pid = file.pid, "removing the lock files of dead postmaster {}", file.pid);
    // The lock file in the data directory is removed last, since it names the other one.
    if let (Some(sockets), Some(port)) = (&file.socket_dir, file.port) {
        clear_socket_lock(sockets, port, &dir)?;
    }
    remove_lock(instance.data_dir.join("postmaster.pid"))
}

/// Removes an empty or zeroed `postmaster.pid`, which a power failure can leave. PostgreSQL never starts with such a
/// file. A starting server also has one for a moment.
fn remove_torn_lock(instance: &ServerInstance, dir: &Path) -> Result<(), PostmasterError> {
    let path = instance.data_dir.join("postmaster.pid");
    if !path.exists() || process::postmaster_in(dir).is_some() {
        return Ok(());
    }
    tracing::info!("removing {}, which has no process id", path.display());
    remove_lock(path)
}

/// The lock file of a socket has the same format. It may be that of a server with another data directory.
fn clear_socket_lock(dir: &Path, port: u16, data_dir: &Path) -> Result<(), PostmasterError> {
    let lock = dir.join(format!(".s.PGSQL.{port}.lock"));
    let Ok(text) = fs::read_to_string(&lock) else { return Ok(()) };
    let Some(file) = PidFile::parse(&text) else {
        // A power failure can leave it empty, and PostgreSQL never starts then.
        let answers = std::os::unix::net::UnixStream::connect(lock.with_extension("")).is_ok();
        return if answers { Ok(()) } else { remove_lock(lock) };
    };
    let is_own = fs::canonicalize(&file.data_dir).is_ok_and(|named| named == data_dir);
    let is_reused = is_own && !process::is_postgres_of(file.pid, data_dir);
    if is_reused || process::is_dead_postgres(file.pid) { remove_lock(lock) } else { Ok(()) }
}

fn remove_lock(path: PathBuf) -> Result<(), PostmasterError> {
    fs::remove_file(&path).map_err(|source| PostmasterError::PidFile { path, source })
}

/// Runs disk access on a separate thread, since it may block.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, PostmasterError> + Send + 'static,
) -> Result<T, PostmasterError> {
    tokio::task::spawn_blocking(work).await.unwrap_or(Err(PostmasterError::Interrupted))
}

fn pid_file_written(instance: &ServerInstance) -> Option<SystemTime> {
    fs::metadata(instance.data_dir.join("postmaster.pid")).ok()?.modified().ok()
}

fn read_pid_file(instance: &ServerInstance) -> Result<Option<PidFile>, PostmasterError> {
    PidFile::read(&instance.data_dir).map_err(|source| PostmasterError::PidFile {
        path: instance.data_dir.join("postmaster.pid"),
        source,
    })
}

fn open_process(pid: i32) -> Result<Option<ProcessHandle>, PostmasterError> {
    ProcessHandle::open(pid).map_err(|source| PostmasterError::Process {
        action: "watch",
        pid,
        source,
    })
}

fn open_log(instance: &ServerInstance) -> Result<(File, u64), PostmasterError> {
    let path = &instance.log_path;
    let open = || {
        log_file::bound(path, &instance.owner)?;
        log_file::open(path, &instance.owner)
    };
    open().map_err(|source| PostmasterError::Log { path: path.clone(), source })
}

fn log_tail(path: &Path, start: u64) -> io::Result<String> {
    Ok(last_lines(&read_tail(path, start)?, 10))
}

fn read_tail(path: &Path, start: u64) -> io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    // The log may have been truncated since.
    let start = if start > length { 0 } else { start };
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES).max(start)))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_socket_lock_is_removed_if_another_program_has_its_process_id() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().canonicalize().unwrap();
        let (lock, pid, shown) =
            (dir.join(".s.PGSQL.5432.lock"), std::process::id(), dir.display());
        fs::write(&lock, format!("{pid}\n{shown}\n1798232263\n5432\n{shown}\n")).unwrap();
        clear_socket_lock(&dir, 5432, Path::new("/another")).unwrap();
        assert!(lock.exists(), "it belongs to another cluster");
        clear_socket_lock(&dir, 5432, &dir).unwrap();
        assert!(!lock.exists());
    }

    #[test]
    fn an_empty_socket_lock_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let lock = dir.path().join(".s.PGSQL.5432.lock");
        fs::write(&lock, "").unwrap();
        clear_socket_lock(dir.path(), 5432, dir.path()).unwrap();
        assert!(!lock.exists());
    }
}
