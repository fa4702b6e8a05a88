//! Prepares what the monitor needs to run: its directory, its database, the schema.

use super::MonitorRunError;
use super::database::{migrate, rescue_store, store, without_data};
use super::export::{COMMAND_LIMIT, ExportFile};
use super::join::found;
use super::major::{self, MajorChange};
use crate::config::{DatabaseChoice, MonitorConfig};
use crate::lock::{self, DirectoryLock, LockError};
use crate::service::create_first;
use crate::store::RecordStore;
use postgres::durable;
use postgres::embedded::EmbeddedServer;
use postgres::owner::SystemUser;
use postgres::programs::ProgramDirectory;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use tokio::net::UnixListener;

/// The socket for `pgtandem` on this host, in the data directory.
const SOCKET: &str = "api.socket";

/// The result of `init`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreparedMonitor {
    /// A new monitor was set up.
    New,
    /// The monitor had already been set up.
    Already,
}

/// Prepares everything without serving requests.
pub async fn prepare(config: &MonitorConfig) -> Result<PreparedMonitor, MonitorRunError> {
    let _lock = match data_dir(config) {
        // The monitor is running, so it has been set up.
        Err(MonitorRunError::Lock(LockError::Taken(_))) => return Ok(PreparedMonitor::Already),
        lock => lock?,
    };
    let embedded = embedded(config).await?;
    let store = store(config, embedded.as_deref())?;
    let prepared = async {
        store.find_primary().await;
        migrate(&store).await?;
        if store.replica().await?.is_some() {
            return Ok(false);
        }
        if !config.several.join.is_empty() {
            return Ok(!store.has_data().await?);
        }
        found(&store, config).await?;
        let site = config.platform.first_site.as_ref();
        Ok::<_, MonitorRunError>(create_first(&store, config.settings.clone(), site).await?)
    };
    let created = prepared.await;
    stop(config, &store, embedded.as_deref()).await?;
    Ok(if created? { PreparedMonitor::New } else { PreparedMonitor::Already })
}

/// Makes a stopped monitor the only one. Returns how many formations its next start rebuilds from their keepers.
pub async fn rescue(config: &MonitorConfig) -> Result<usize, MonitorRunError> {
    let is_embedded = matches!(config.database, DatabaseChoice::Embedded { .. });
    let has_export = ExportFile::in_dir(&config.data_dir).path().exists();
    if is_embedded && !config.data_dir.join("pgdata").exists() && !has_export {
        return Err(without_data(config));
    }
    let _lock = data_dir(config)?;
    if let Some(programs) = programs(config).await?
        && let Some(change) = MajorChange::find(config, &programs).await?
    {
        return Box::pin(change.rescue(&owner(config)?)).await;
    }
    let embedded = embedded(config).await?;
    let store = store(config, embedded.as_deref())?;
    let rescued = rescue_store(&store, config).await;
    stop(config, &store, embedded.as_deref()).await?;
    rescued
}

/// The start of the embedded PostgreSQL has made the export stale, so each command writes a new one.
async fn stop(
    config: &MonitorConfig,
    store: &RecordStore,
    embedded: Option<&EmbeddedServer>,
) -> Result<(), MonitorRunError> {
    let Some(embedded) = embedded else { return Ok(()) };
    ExportFile::in_dir(&config.data_dir).write_and_stop(store, embedded, COMMAND_LIMIT).await
}

/// Monitors on a shared database start one after the other: the next waits until the result is dropped.
pub(super) async fn wait_for_others(
    store: &RecordStore,
    config: &MonitorConfig,
) -> Result<Option<sqlx::PgConnection>, MonitorRunError> {
    if store.is_used_otherwise().await? {
        return Err(MonitorRunError::DatabaseInUse);
    }
    if config.several.shares_database { Ok(Some(store.lock_start().await?)) } else { Ok(None) }
}

/// `--adopt` must not replace a valid record; a record in quarantine may continue.
pub(super) async fn check_lost(
    store: &RecordStore,
    config: &MonitorConfig,
) -> Result<(), MonitorRunError> {
    let known = store.load().await?;
    if known.iter().all(|stored| stored.record.quarantined) {
        return Ok(());
    }
    let formations: Vec<_> = known.iter().map(|s| s.record.formation.to_string()).collect();
    Err(MonitorRunError::DataDir {
        dir: config.data_dir.clone(),
        why: format!(
            "--adopt is for a monitor without any data, and this one has cluster {}: start it without --adopt; an old copy is detected automatically",
            formations.join(", ")
        ),
    })
}

/// The socket for users of this host. Without it, they need a token like all others.
pub(super) fn local_socket(config: &MonitorConfig) -> Option<UnixListener> {
    let path = config.data_dir.join(SOCKET);
    // Left by a monitor that was killed; the directory is locked.
    drop(fs::remove_file(&path));
    let bound = UnixListener::bind(&path);
    bound.inspect_err(|error| tracing::warn!("cannot listen on {}: {error}", path.display())).ok()
}

/// Creates and locks the data directory.
pub(super) fn data_dir(config: &MonitorConfig) -> Result<DirectoryLock, MonitorRunError> {
    let dir = &config.data_dir;
    let failed = |why: &dyn std::fmt::Display| MonitorRunError::data_dir(config, why);
    let owner = owner(config)?;
    postgres::storage::mounts::check(dir).map_err(|why| failed(&why))?;
    durable::create_dir(dir, 0o700, &owner).map_err(|error| failed(&error))?;
    if is_empty(dir) {
        // The directory may exist already, perhaps created by root, and the user of the embedded PostgreSQL needs
        // access.
        owner.chown(dir).map_err(|error| failed(&error))?;
    }
    let lock = lock::take(dir)?;
    // The next monitor may run as that user, and must be able to lock the file.
    owner.chown(&lock.path).map_err(|error| failed(&error))?;
    Ok(lock)
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none())
}

/// The user that owns the data directory.
pub(super) fn owner(config: &MonitorConfig) -> Result<SystemUser, MonitorRunError> {
    let unusable =
        |error: postgres::owner::OwnerError| MonitorRunError::Programs(error.to_string());
    match &config.database {
        DatabaseChoice::Embedded { run_as: Some(name), .. } => {
            SystemUser::by_name(name).map_err(unusable)
        }
        DatabaseChoice::Embedded { run_as: None, .. } => {
            SystemUser::for_data_dir(&config.data_dir.join("pgdata")).map_err(unusable)
        }
        DatabaseChoice::External(_) => Ok(SystemUser::current()),
    }
}

/// The programs for the embedded PostgreSQL, if it is configured. They depend on `pgdata`, so that is settled first.
async fn programs(config: &MonitorConfig) -> Result<Option<ProgramDirectory>, MonitorRunError> {
    let DatabaseChoice::Embedded { bin_dir, .. } = &config.database else { return Ok(None) };
    major::recover(config).await?;
    let data = EmbeddedServer::data_dir_in(&config.data_dir);
    let programs = ProgramDirectory::find_for(&data, bin_dir.as_deref());
    programs.map(Some).map_err(|error| MonitorRunError::Programs(error.to_string()))
}

/// Starts or adopts the embedded PostgreSQL, if it is configured.
pub(super) async fn embedded(
    config: &MonitorConfig,
) -> Result<Option<Arc<EmbeddedServer>>, MonitorRunError> {
    let Some(programs) = programs(config).await? else { return Ok(None) };
    let data = EmbeddedServer::data_dir_in(&config.data_dir);
    durable::restrict(data.path(), 0o700)
        .and_then(|()| durable::restrict(&ExportFile::in_dir(&config.data_dir).path(), 0o600))
        .map_err(|error| MonitorRunError::data_dir(config, &error))?;
    let owner = owner(config)?;
    // Without `pgdata` this is a new monitor: only a rescue uses an export alone.
    if data.path().exists()
        && let Some(change) = MajorChange::find(config, &programs).await?
    {
        Box::pin(change.load(&owner)).await?;
    }
    let embedded = EmbeddedServer::open(&config.data_dir, programs, Some(owner)).await?;
    tracing::info!(pid = embedded.pid(), "the monitor's own PostgreSQL is ready");
    Ok(Some(Arc::new(embedded)))
}
