//! Servers in temporary directories; also used by `tests/facts`.

use postgres::backup::{self, BackupOptions};
use postgres::config::{self, ManagedConfig};
use postgres::conninfo::CopySource;
use postgres::datadir::DataDir;
use postgres::instance::{InitOptions, ServerInstance};
use postgres::owner::SystemUser;
use postgres::postmaster::{Postmaster, ServerSignal};
use postgres::process;
use postgres::programs::ProgramDirectory;
use postgres::session::{PostgresSession, SessionTarget};
use shared::lsn::Lsn;
use std::path::Path;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Enough for a busy machine; a successful test never waits this long.
pub const LIMIT: Duration = Duration::from_secs(30);

pub const SUPERUSER: &str = "pgtandem_keeper";

/// A temporary directory that belongs to the owner of its clusters. Dropping it ends all processes in it.
pub struct TestPlace {
    dir: TempDir,
    pub owner: SystemUser,
    programs: ProgramDirectory,
}

impl TestPlace {
    /// `parent` must be short because of the limit for socket paths.
    pub fn within(parent: &str, programs: ProgramDirectory) -> Self {
        let dir = tempfile::Builder::new().prefix("pgt").tempdir_in(parent).unwrap();
        let owner = SystemUser::for_data_dir(Path::new("/nonexistent")).unwrap();
        owner.chown(dir.path()).unwrap();
        Self { dir, owner, programs }
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// An instance with this name; only its socket directory is created.
    pub fn instance(&self, name: &str) -> ServerInstance {
        let socket_dir = self.path().join(format!("{name}.s"));
        postgres::durable::create_dir(&socket_dir, 0o700, &self.owner).unwrap();
        ServerInstance {
            programs: self.programs.clone(),
            data_dir: DataDir::new(self.path().join(name)),
            owner: self.owner.clone(),
            port: 5432,
            socket_dir,
            listen_addresses: String::new(),
            log_path: self.path().join(format!("{name}.log")),
        }
    }

    /// A new cluster, configured but not started.
    pub async fn cluster(&self, name: &str) -> ServerInstance {
        let instance = self.instance(name);
        instance
            .initdb(&InitOptions {
                superuser: SUPERUSER.to_owned(),
                auth_local: "trust".to_owned(),
                auth_host: "scram-sha-256".to_owned(),
                wal_dir: None,
                locale: None,
                encoding: None,
            })
            .await
            .unwrap();
        configure(&instance, &[]);
        instance
    }
}

impl TestPlace {
    /// The processes that run in this directory.
    fn processes(&self) -> Vec<rustix::process::Pid> {
        let canonical = std::fs::canonicalize(self.path()).unwrap();
        let entries = std::fs::read_dir(&canonical).into_iter().flatten().flatten();
        entries
            .flat_map(|entry| {
                [process::postgres_in(&entry.path()), process::tools_on(&entry.path())].concat()
            })
            .filter_map(rustix::process::Pid::from_raw)
            .collect()
    }

    fn signal_all(&self, signal: rustix::process::Signal) {
        for pid in self.processes() {
            let _ = rustix::process::kill_process(pid, signal);
        }
    }
}

/// A killed server leaves its shared memory behind, and a machine has only 4096 segments. So servers get an immediate
/// shutdown, and are killed only if they do not end.
impl Drop for TestPlace {
    fn drop(&mut self) {
        self.signal_all(rustix::process::Signal::QUIT);
        self.signal_all(rustix::process::Signal::CONT);
        for _ in 0..200 {
            if self.processes().is_empty() {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        self.signal_all(rustix::process::Signal::KILL);
    }
}

/// Writes the managed file with the settings of every test server and `more`.
pub fn configure(instance: &ServerInstance, more: &[(&str, &str)]) {
    let mut managed = ManagedConfig::default();
    for (name, value) in instance.listen_settings() {
        managed.set(name, value);
    }
    managed
        .set("shared_buffers", "16MB")
        .set("wal_keep_size", "256MB")
        .set("max_connections", "20");
    managed.set("wal_log_hints", "on").set("autovacuum", "off");
    managed.set("wal_retrieve_retry_interval", "100ms");
    for (name, value) in more {
        managed.set(*name, *value);
    }
    managed.write(&instance.data_dir, &instance.owner).unwrap();
    config::ensure_included(&instance.data_dir, &instance.owner).unwrap();
}

pub async fn start(instance: &ServerInstance) -> Postmaster {
    let server = Postmaster::start(instance).await.unwrap();
    server.wait_ready(LIMIT).await.unwrap();
    server
}

pub async fn stop(server: &Postmaster, signal: ServerSignal) {
    assert_eq!(server.stop(&[(signal, LIMIT)]).await.unwrap(), Some(signal));
}

pub async fn connect(instance: &ServerInstance) -> PostgresSession {
    PostgresSession::connect(&SessionTarget::socket(instance, SUPERUSER, "postgres"), LIMIT)
        .await
        .unwrap()
}

pub fn source(instance: &ServerInstance) -> CopySource {
    CopySource {
        addresses: Vec::new(),
        verified: None,
        host: instance.socket_dir.display().to_string(),
        port: instance.port,
        user: SUPERUSER.to_owned(),
        passfile: None,
    }
}

/// Copies a running server and configures the copy as a standby of it.
pub async fn clone(from: &ServerInstance, to: &ServerInstance, application_name: &str, slot: &str) {
    let mut copy = backup::start(to, &source(from), &BackupOptions::default()).await.unwrap();
    copy.wait().await.unwrap();
    to.data_dir.set_standby(&to.owner).unwrap();
    follow(from, to, application_name, slot);
}

/// Sets the upstream of a standby.
pub fn follow(from: &ServerInstance, to: &ServerInstance, application_name: &str, slot: &str) {
    let conninfo = source(from).conninfo(application_name, &[]);
    configure(to, &[("primary_conninfo", &conninfo), ("primary_slot_name", slot)]);
}

/// Repeats a query until it returns `Ok`; prints the last result after the time limit.
pub async fn eventually<T>(what: &str, mut ask: impl AsyncFnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + LIMIT;
    loop {
        match ask().await {
            Ok(value) => return value,
            Err(last) if Instant::now() > deadline => panic!("{what}: {last}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

/// The wait event of a startup process that has read all available WAL.
pub const RETRY_WAIT: &str = "RecoveryRetrieveRetryInterval";

/// What SQL shows of a standby without an upstream. The product does not use this, so it can check what that finds.
#[derive(Debug)]
pub struct SealSigns {
    pub conninfo_empty: bool,
    pub walreceivers: i64,
    is_waiting: bool,
    pub position: Option<Lsn>,
}

impl SealSigns {
    /// On a new connection, each sign after the one before it.
    pub async fn of(instance: &ServerInstance) -> Self {
        let session = connect(instance).await;
        let conninfo_empty = session.recovery().await.unwrap().primary_conninfo.is_empty();
        let event = session.recovery().await.unwrap().startup_wait_event;
        let last = session.recovery().await.unwrap();
        Self {
            conninfo_empty,
            walreceivers: last.walreceivers,
            is_waiting: event.as_deref() == Some(RETRY_WAIT),
            position: last.receive_lsn.max(last.replay_lsn),
        }
    }

    pub fn is_sealed(&self) -> bool {
        self.conninfo_empty && self.is_waiting && self.walreceivers == 0
    }

    pub fn sealed_position(&self) -> Option<Lsn> {
        if self.is_sealed() { self.position } else { None }
    }
}

/// The end of the log by its files.
pub async fn end_of_files(instance: &ServerInstance) -> Lsn {
    let (dir, control) = (&instance.data_dir, instance.control_data().await.unwrap());
    let history = postgres::timelines::own_history(dir, &control).unwrap();
    let files = postgres::wal::WalFiles { dir, control: &control, history: &history };
    files.extent(None).unwrap().unwrap().end
}
