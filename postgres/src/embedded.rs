//! The monitor's own PostgreSQL. It is created at the first start in a private directory, is reachable only by a Unix
//! socket, and is restarted whenever it ends.
//!
//! What must hold: the directory can be copied while the server is stopped and used elsewhere; an acknowledged
//! transaction is durable. Every user with access to the socket is trusted, so its directory is private (0700). Not
//! here: the schema.

use crate::config::{ManagedConfig, ManagedFileError, ensure_included};
use crate::datadir::{DataDir, DirectoryContents};
use crate::durable::{self, DurableError};
use crate::instance::{InitOptions, InstanceError, ServerInstance};
use crate::owner::{OwnerError, SystemUser};
use crate::pidfile::PidFile;
use crate::postmaster::{self, Postmaster, PostmasterError, ServerSignal};
use crate::programs::ProgramDirectory;
use crate::session::{PostgresSession, SessionError, SessionTarget};
use crate::{process, storage};
use shared::backoff::RetryDelays;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

/// The name of the superuser and of the database.
pub const NAME: &str = "pgtandem";

/// Only a part of the socket's name; no TCP port is opened.
const PORT: u16 = 5432;

/// Includes a recovery after a crash.
const START_LIMIT: Duration = Duration::from_mins(5);

/// For an initdb that an earlier monitor process has left running.
const TOOLS_TIMEOUT: Duration = Duration::from_secs(2);

/// The first delay between restarts. The delays grow, so that a server that cannot run does not fill the disk with
/// its log.
const RETRY: RetryDelays = RetryDelays::from_millis(100, 5000);

/// After this uptime, the delays start again from the first one.
const LONG_RUN: Duration = Duration::from_secs(10);

/// Why the embedded server cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum EmbeddedError {
    /// The directory contains something else.
    #[error("{} is not usable: {reason}", path.display())]
    Unusable {
        /// The path.
        path: PathBuf,
        /// Why it cannot be used.
        reason: String,
    },
    /// A directory belongs to another user.
    #[error("{} must belong to {owner} only", path.display())]
    NotPrivate {
        /// The path.
        path: PathBuf,
        /// The owner.
        owner: String,
    },
    /// The system user cannot be used.
    #[error(transparent)]
    Owner(#[from] OwnerError),
    /// A file cannot be written.
    #[error(transparent)]
    Durable(#[from] DurableError),
    /// The managed settings cannot be written.
    #[error(transparent)]
    Config(#[from] ManagedFileError),
    /// The cluster cannot be created.
    #[error(transparent)]
    Instance(#[from] InstanceError),
    /// The server cannot be started or stopped.
    #[error(transparent)]
    Postmaster(#[from] PostmasterError),
    /// The database cannot be created.
    #[error(transparent)]
    Session(#[from] SessionError),
}

/// A running embedded server. Dropping it leaves the server running.
#[derive(Debug)]
pub struct EmbeddedServer {
    instance: ServerInstance,
    postmaster: watch::Sender<Postmaster>,
    stopping: watch::Sender<bool>,
    /// Held during a start, so that a simultaneous stop finds the server.
    starting: Mutex<()>,
}

impl EmbeddedServer {
    /// The data directory of the server under `dir`.
    pub fn data_dir_in(dir: &Path) -> DataDir {
        DataDir::new(dir.join("pgdata"))
    }

    /// Creates the cluster under `dir` at the first use, adopts or starts the server, and creates the database.
    /// `run_as` is the system user of the server. The default is the owner of the existing files, or else the user of
    /// this process, or `postgres` if that is root.
    pub async fn open(
        dir: &Path,
        programs: ProgramDirectory,
        run_as: Option<SystemUser>,
    ) -> Result<Self, EmbeddedError> {
        let dir = &std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
        let data_dir = Self::data_dir_in(dir);
        let owner = match run_as {
            Some(owner) => owner,
            None => SystemUser::for_data_dir(data_dir.path())?,
        };
        durable::create_dir(dir, 0o700, &owner)?;
        let mut instance = ServerInstance {
            programs,
            data_dir,
            owner,
            port: PORT,
            socket_dir: dir.join("socket"),
            listen_addresses: String::new(),
            log_path: dir.join("postgres.log"),
        };
        if instance.check_socket_path().is_err() {
            instance.socket_dir = short_socket_dir(&instance.data_dir);
        }
        let running = Postmaster::adopt(&instance).await?;
        if running.is_some() {
            use_its_socket(&mut instance);
        }
        prepare(&instance).await?;
        let postmaster = match running {
            Some(running) => running,
            None => start(&instance).await?,
        };
        postmaster.wait_ready(START_LIMIT).await?;
        create_database(&instance).await?;
        Ok(Self {
            instance,
            postmaster: watch::Sender::new(postmaster),
            stopping: watch::Sender::new(false),
            starting: Mutex::new(()),
        })
    }

    /// The instance.
    pub fn instance(&self) -> &ServerInstance {
        &self.instance
    }

    /// The process ID of the server, which may have ended just now.
    pub fn pid(&self) -> i32 {
        self.postmaster.borrow().pid()
    }

    /// The target for [`PostgresSession::connect`].
    pub fn target(&self) -> SessionTarget {
        SessionTarget::socket(&self.instance, NAME, NAME)
    }

    /// The URL for other clients: `postgres://pgtandem@localhost:5432/pgtandem?host=DIR`.
    pub fn url(&self) -> String {
        let dir = percent_encoded(&self.instance.socket_dir);
        format!("postgres://{NAME}@localhost:{PORT}/{NAME}?host={dir}")
    }

    /// Restarts the server whenever it ends, until [`Self::stop`]. Runs as a separate task.
    pub async fn supervise(&self) {
        let mut stopping = self.stopping.subscribe();
        let mut failures = 0;
        loop {
            let current = self.postmaster.borrow().clone();
            let since = Instant::now();
            tokio::select! {
                _ = stopping.wait_for(|stop| *stop) => return,
                _ = current.exited() => {}
            }
            if since.elapsed() > LONG_RUN {
                failures = 0;
            }
            tracing::warn!(
                pid = current.pid(),
                "the monitor's own PostgreSQL exited: restarting it"
            );
            while let Err(error) = self.restart().await {
                if *stopping.borrow() {
                    return;
                }
                tracing::error!(%error, "cannot restart the monitor's own PostgreSQL");
                let pause = tokio::time::sleep(RETRY.next(&mut failures));
                tokio::select! {
                    _ = stopping.wait_for(|stop| *stop) => return,
                    () = pause => {}
                }
            }
        }
    }

    /// Ends the supervision and stops the server: with a fast shutdown, then an immediate one, then by SIGKILL.
    pub async fn stop(&self, max_wait: Duration) -> Result<(), EmbeddedError> {
        self.stopping.send_replace(true);
        let stages = [
            (ServerSignal::FastStop, max_wait),
            (ServerSignal::ImmediateStop, max_wait),
            (ServerSignal::Kill, max_wait),
        ];
        let _none_is_started = self.starting.lock().await;
        if let Some(running) = Postmaster::adopt(&self.instance).await? {
            running.stop(&stages).await?;
        }
        Ok(())
    }

    async fn restart(&self) -> Result<(), EmbeddedError> {
        let postmaster = {
            let _no_stop_between = self.starting.lock().await;
            if *self.stopping.borrow() {
                return Ok(());
            }
            let postmaster = match Postmaster::adopt(&self.instance).await? {
                Some(running) => running,
                None => start(&self.instance).await?,
            };
            self.postmaster.send_replace(postmaster.clone());
            postmaster
        };
        postmaster.wait_ready(START_LIMIT).await?;
        tracing::info!(pid = postmaster.pid(), "the monitor's own PostgreSQL is ready again");
        Ok(())
    }
}

async fn start(instance: &ServerInstance) -> Result<Postmaster, EmbeddedError> {
    postmaster::end_children(instance).await?;
    Ok(Postmaster::start(instance).await?)
}

/// Creates the cluster if it is missing, the socket directory, and the settings.
async fn prepare(instance: &ServerInstance) -> Result<(), EmbeddedError> {
    match instance.data_dir.contents() {
        DirectoryContents::Missing | DirectoryContents::Empty => {
            let options = InitOptions {
                superuser: NAME.to_owned(),
                auth_local: "trust".to_owned(),
                auth_host: "reject".to_owned(),
                wal_dir: None,
                locale: None,
                encoding: None,
            };
            create(instance, &options).await?;
        }
        DirectoryContents::Cluster { .. } => {}
        DirectoryContents::Unusable { reason } => {
            let path = instance.data_dir.path().to_owned();
            return Err(EmbeddedError::Unusable { path, reason });
        }
    }
    private_dir(&instance.socket_dir, &instance.owner)?;
    settings(instance).write(&instance.data_dir, &instance.owner)?;
    ensure_included(&instance.data_dir, &instance.owner)?;
    Ok(())
}

/// Creates the cluster beside its final place, so that a cluster in the final place is always complete.
async fn create(instance: &ServerInstance, options: &InitOptions) -> Result<(), EmbeddedError> {
    let (place, draft) = (instance.data_dir.path(), instance.data_dir.path().with_extension("new"));
    process::end_tools_on(&draft, TOOLS_TIMEOUT).await;
    let failed = |action, path: &Path| {
        let path = path.to_owned();
        move |source| DurableError::Io { action, path, source }
    };
    storage::empty_half_made(&draft).map_err(failed("empty", &draft))?;
    let made = ServerInstance { data_dir: DataDir::new(&draft), ..instance.clone() };
    made.initdb(options).await?;
    fs::rename(&draft, place).map_err(failed("rename to", place))?;
    durable::sync_dir(place.parent().unwrap_or(Path::new("/")))?;
    Ok(())
}

fn settings(instance: &ServerInstance) -> ManagedConfig {
    let mut config = ManagedConfig::default();
    for (name, value) in instance.listen_settings() {
        config.set(name, value);
    }
    for (name, value) in [
        ("unix_socket_permissions", "0700"),
        ("max_connections", "50"),
        ("shared_buffers", "32MB"),
        ("fsync", "on"),
        ("full_page_writes", "on"),
        ("synchronous_commit", "on"),
        // There is never a standby, so less WAL is needed.
        ("wal_level", "minimal"),
        ("max_wal_senders", "0"),
        ("max_wal_size", "256MB"),
        ("logging_collector", "off"),
        ("log_destination", "stderr"),
        ("log_line_prefix", "%m [%p] %q%u@%d "),
    ] {
        config.set(name, value);
    }
    config
}

/// Creates a directory that no other user can access. Fails if another user has created it before.
fn private_dir(path: &Path, owner: &SystemUser) -> Result<(), EmbeddedError> {
    durable::create_dir(path, 0o700, owner)?;
    let failed = |source| DurableError::Io { action: "look at", path: path.to_owned(), source };
    let meta = fs::symlink_metadata(path).map_err(failed)?;
    if !meta.is_dir() || meta.uid() != owner.uid {
        let owner = owner.name.clone();
        return Err(EmbeddedError::NotPrivate { path: path.to_owned(), owner });
    }
    let private = fs::Permissions::from_mode(0o700);
    Ok(fs::set_permissions(path, private).map_err(failed)?)
}

/// A directory below the one for temporary files. Its name contains a hash of the data directory's path.
fn short_socket_dir(data_dir: &DataDir) -> PathBuf {
    use std::os::unix::ffi::OsStrExt as _;
    // FNV-1a is the same in every build; the hasher of the standard library may change.
    let hash = data_dir
        .canonical()
        .as_os_str()
        .as_bytes()
        .iter()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
    Path::new("/tmp").join(format!("pgtandem-{hash:016x}"))
}

/// Uses the socket directory of a running server, which may have been started when the directory had another name.
fn use_its_socket(instance: &mut ServerInstance) {
    let found: io::Result<Option<PidFile>> = PidFile::read(&instance.data_dir);
    if let Some(dir) = found.ok().flatten().and_then(|file| file.socket_dir) {
        instance.socket_dir = dir;
    }
}

async fn create_database(instance: &ServerInstance) -> Result<(), SessionError> {
    let target = SessionTarget::socket(instance, NAME, "postgres");
    let session = PostgresSession::connect(&target, Duration::from_secs(10)).await?;
    if !session.database_exists(NAME).await? {
        session.execute(&format!("CREATE DATABASE {NAME}")).await?;
    }
    Ok(())
}

fn percent_encoded(path: &Path) -> String {
    use std::os::unix::ffi::OsStrExt as _;
    let mut text = String::new();
    for byte in path.as_os_str().as_bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~/".contains(byte) {
            text.push(char::from(*byte));
        } else {
            text.extend(["%", &format!("{byte:02X}")]);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_urls() {
        assert_eq!(percent_encoded(Path::new("/a b/c?")), "/a%20b/c%3F");
    }

    #[test]
    fn short_directories_differ() {
        let a = short_socket_dir(&DataDir::new("/x/a"));
        assert_ne!(a, short_socket_dir(&DataDir::new("/x/b")));
        assert!(a.as_os_str().len() < 60);
    }
}
