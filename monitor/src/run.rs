//! Runs the monitor: from a configuration to a serving process, until its shutdown.

mod database;
mod error;
mod export;
mod join;
mod major;
mod prepare;

pub use error::MonitorRunError;
pub use prepare::{PreparedMonitor, prepare, rescue};

use crate::certificate::{self, MonitorCertificate};
use crate::config::{DatabaseChoice, MonitorConfig};
use crate::hooks::HookAudience;
use crate::http;
use crate::service::{MonitorService, ProcessIdentity, TRANSFER_LIMIT};
use crate::store::RecordStore;
use error::cause;
use export::{EXPORT_LIMIT, ExportFile};
use net::server::{ConnectionLimits, WebServer};
use program::notify::NotifyLine;
use program::tasks::{named, spawn_lasting, watch_lasting};
use program::thread::OwnThread;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use shared::backoff::RetryDelays;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, UnixListener};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// How long open connections may take to close.
const CLOSE_LIMIT: Duration = Duration::from_secs(5);
/// The time limit for each stop mode of the embedded PostgreSQL, in a planned stop and in an immediate one.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const STOP_NOW_TIMEOUT: Duration = Duration::from_millis(200);
/// The longest planned stop: a change of the leader, the connections, the export, and three stop modes of the
/// embedded PostgreSQL.
pub(crate) const LONGEST_STOP: Duration = TRANSFER_LIMIT
    .saturating_add(CLOSE_LIMIT)
    .saturating_add(EXPORT_LIMIT)
    .saturating_add(STOP_TIMEOUT.saturating_mul(3));
/// The delay before an external database is tried again: initial and maximum.
const RETRY: RetryDelays = RetryDelays::from_millis(200, 5000);
/// Longer than clients keep an idle connection, so that none is closed while a client begins to use it.
const SILENCE: Duration = Duration::from_mins(2);
/// The number of simultaneous connections, if the limit on open files allows as many.
const MOST_CONNECTIONS: usize = 100_000;
/// The interval of the check that every group's task runs.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// How the monitor is to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopRequest {
    Planned,
    AtOnce,
}

/// Runs the monitor until it receives a signal to stop.
pub async fn run(config: MonitorConfig) -> Result<(), MonitorRunError> {
    let mut signals = ProcessSignals::new()?;
    let mut line = NotifyLine::open();
    let _lock = prepare::data_dir(&config)?;
    postgres::address_cache::keep_in(&config.data_dir, prepare::owner(&config)?);
    let listener = TcpListener::bind(&config.listen)
        .await
        .map_err(|source| MonitorRunError::Listen { address: config.listen.clone(), source })?;
    tracing::info!("listening on {}", listener.local_addr()?);
    for warning in config.hooks.iter().filter_map(HookAudience::warning) {
        tracing::warn!("{warning}");
    }
    let mut names = certificate::names(&config.monitors, &config.listen);
    names.extend(config.tls_names.iter().cloned());
    let certificate = MonitorCertificate::new(config.certificate.clone(), names)?;
    let (stop, stopping) = watch::channel(false);
    let service = Arc::new(MonitorService::new(identity(&config, &stopping), certificate));
    let local = prepare::local_socket(&config);
    spawn_lasting("lags", Arc::clone(&service).record_lags());
    let mut server = spawn_lasting("http", serve(listener, local, Arc::clone(&service), stopping));
    let embedded = tokio::select! {
        embedded = prepare::embedded(&config) => embedded?,
        _ = signals.stop(&service) => return Ok(()),
    };
    let supervised = embedded.clone().map(|embedded| {
        service.set_embedded(&embedded);
        spawn_lasting("postgres", async move { embedded.supervise().await })
    });
    // Heartbeats and commits must not wait behind the work of thousands of groups.
    let thread = OwnThread::start("commits")?;
    let store = thread.create(|| database::store(&config, embedded.as_deref()))?;
    if embedded.is_some() {
        thread.spawn_lasting("room", Arc::clone(&service).run_room_loop(config.data_dir.clone()));
    }
    let mut peers = thread.spawn(named("peers", Arc::clone(&service).run_peers_loop()));
    let ended = tokio::select! {
        excluded = &mut peers => Err(excluded.map_or(MonitorRunError::Broken, Into::into)),
        ended = work(&config, &service, store.clone(), &thread, &mut line) => ended.map(|()| StopRequest::Planned),
        never = watch_lasting() => never,
        stop = signals.stop(&service) => Ok(stop),
    };
    line.stopping();
    if matches!(ended, Ok(StopRequest::Planned)) {
        service.hand_over().await;
    }
    stop.send_replace(true);
    if matches!(ended, Ok(StopRequest::Planned)) {
        tracing::info!("stopping");
        if tokio::time::timeout(CLOSE_LIMIT, &mut server).await.is_err() {
            tracing::warn!("some connections did not close in time");
        }
    }
    if !peers.is_finished() {
        service.save_positions().await;
    }
    peers.abort();
    if let Some(embedded) = embedded {
        if matches!(ended, Ok(StopRequest::Planned)) {
            let export = ExportFile::in_dir(&config.data_dir);
            export.write_and_stop(&store, &embedded, EXPORT_LIMIT).await?;
        } else {
            embedded.stop(STOP_NOW_TIMEOUT).await?;
        }
    }
    if let Some(supervised) = supervised {
        supervised.abort();
    }
    ended.map(|_| tracing::info!("stopped"))
}

fn identity(config: &MonitorConfig, stopping: &watch::Receiver<bool>) -> ProcessIdentity {
    ProcessIdentity {
        protocol: config.protocol,
        monitors: config.monitors.clone(),
        storage: match &config.database {
            DatabaseChoice::Embedded { .. } => "embedded".to_owned(),
            DatabaseChoice::External(_) => "external".to_owned(),
        },
        stopping: stopping.clone(),
        hooks: config.hooks.clone(),
        access: config.access,
        name: config.several.name.clone(),
        shares_database: config.several.shares_database,
        peers: config.several.peers.clone(),
        others: config.several.join.clone(),
        has_secrets: config.several.secrets.is_some(),
        platform: config.platform.clone(),
    }
}

/// Serves the network, and the users of this host.
async fn serve(
    listener: TcpListener,
    local: Option<UnixListener>,
    service: Arc<MonitorService>,
    stopping: watch::Receiver<bool>,
) {
    let limits = ConnectionLimits { connections: most_connections(), silence: SILENCE, age: None };
    let certificate = service.certificate().watch();
    let server = WebServer::new(http::router(service), certificate, limits, stopping);
    let network = server.clone().serve(listener);
    match local {
        Some(local) => drop(tokio::join!(network, server.serve_local(local))),
        None => network.await,
    }
}

/// Raises the limit on open files as far as possible. A part of it stays for files and the database.
fn most_connections() -> usize {
    let allowed = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: allowed.maximum, maximum: allowed.maximum };
    let current = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => raised.current,
        Err(_) => allowed.current,
    };
    let files = current.and_then(|files| usize::try_from(files).ok());
    files.map_or(MOST_CONNECTIONS, |files| (files / 4 * 3).clamp(16, MOST_CONNECTIONS))
}

/// Opens the store, and serves until something fails.
async fn work(
    config: &MonitorConfig,
    service: &Arc<MonitorService>,
    store: RecordStore,
    thread: &OwnThread,
    line: &mut NotifyLine,
) -> Result<(), MonitorRunError> {
    Box::pin(open(service, store, config)).await?;
    join::copied(service, config).await;
    tracing::info!("ready");
    line.ready("serving");
    thread.spawn_lasting("store-check", Arc::clone(service).run_check_loop());
    let check = async {
        let mut broken = 0;
        // A formation that is being dropped may be without a task in one check.
        while broken < 2 {
            line.alive();
            tokio::time::sleep(CHECK_INTERVAL.min(line.pause())).await;
            broken = if service.is_broken() { broken + 1 } else { 0 };
        }
    };
    tokio::select! {
        () = check => Err(MonitorRunError::Broken),
        () = service.run_positions_loop() => Err(MonitorRunError::Broken),
        () = service.run_access_loop() => Err(MonitorRunError::Broken),
        never = service.run_services_loop() => never,
    }
}

/// Migrates the schema and starts the groups; waits for an unavailable database.
async fn open(
    service: &Arc<MonitorService>,
    store: RecordStore,
    config: &MonitorConfig,
) -> Result<(), MonitorRunError> {
    let mut failures = 0;
    loop {
        let opened = async {
            store.find_primary().await;
            store.check_login().await?;
            let _first = prepare::wait_for_others(&store, config).await?;
            database::migrate(&store).await?;
            join::join(service, &store, config).await?;
            if config.adopt {
                prepare::check_lost(&store, config).await?;
                service.open(store.clone(), None).await?;
                if config.access.is_secure && config.several.secrets.is_none() {
                    tracing::warn!(
                        "this monitor has a new CA: before you attach a keeper, add the output of `pgtandem tls root` to the root.crt of all clients that verify PostgreSQL"
                    );
                }
                return Ok(());
            }
            Ok(service.open(store.clone(), Some(config.settings.clone())).await?)
        };
        match opened.await {
            Err(MonitorRunError::Store { source }) if source.is_unavailable() => {
                tracing::warn!("{source}{}: retrying", cause(&source));
                tokio::time::sleep(RETRY.next(&mut failures)).await;
            }
            result => return result,
        }
    }
}

/// The signals that end the process, and those that must not.
struct ProcessSignals {
    term: Signal,
    int: Signal,
    quit: Signal,
    hup: Signal,
}

impl ProcessSignals {
    fn new() -> io::Result<Self> {
        Ok(Self {
            term: signal(SignalKind::terminate())?,
            int: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
            hup: signal(SignalKind::hangup())?,
        })
    }

    async fn stop(&mut self, service: &MonitorService) -> StopRequest {
        loop {
            tokio::select! {
                _ = self.term.recv() => return StopRequest::Planned,
                _ = self.int.recv() => return StopRequest::Planned,
                _ = self.quit.recv() => return StopRequest::AtOnce,
                _ = self.hup.recv() => {
                    tracing::info!("SIGHUP: reading the certificate again");
                    service.certificate().reload();
                }
            }
        }
    }
}
