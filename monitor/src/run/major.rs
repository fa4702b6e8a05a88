//! Moves the monitor's own database to the major version of the available programs, by loading its export.
//!
//! What must hold: only `pgdata` is ever served. A new cluster gets that name when it is complete, and if it has the
//! last state of the old one or was rescued. `pgdata.old` is never read. The steps, after each of which the process may
//! be killed:
//!
//! 1. The export is loaded into `loading/pgdata`, which is then stopped and renamed to `pgdata.loaded`.
//! 2. `pgdata` is renamed to `pgdata.old`. Until then, the next start discards the new cluster.
//! 3. `pgdata.loaded` is renamed to `pgdata`. If only this is left, the next start does it.

use super::export::{COMMAND_LIMIT, ExportFile, ExportState};
use super::{MonitorRunError, STOP_TIMEOUT, database};
use crate::config::MonitorConfig;
use crate::store::{RecordStore, StoreError, TransferError};
use postgres::datadir::DataDir;
use postgres::durable;
use postgres::embedded::EmbeddedServer;
use postgres::owner::SystemUser;
use postgres::process::{self, ProcessHandle};
use postgres::programs::ProgramDirectory;
use program::causes::in_full;
use rustix::process::Signal;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

const LOADING: &str = "loading";
const LOADED: &str = "pgdata.loaded";
const OLD: &str = "pgdata.old";

/// For the processes of an interrupted load, which are then killed.
const LEFTOVERS_TIMEOUT: Duration = Duration::from_secs(2);

/// Programs that cannot run the monitor's cluster.
#[derive(Debug)]
pub(super) struct MajorChange<'a> {
    config: &'a MonitorConfig,
    programs: &'a ProgramDirectory,
    /// `None`: only the export is left.
    from: Option<u32>,
    to: u32,
    state: ExportState,
}

impl<'a> MajorChange<'a> {
    /// `None`: the programs fit, there are no data, or the old server still runs and can be used.
    pub(super) async fn find(
        config: &'a MonitorConfig,
        programs: &'a ProgramDirectory,
    ) -> Result<Option<Self>, MonitorRunError> {
        let data = EmbeddedServer::data_dir_in(&config.data_dir);
        let (export, from) = (ExportFile::in_dir(&config.data_dir), data.major());
        if from.is_none() && (data.path().exists() || !export.path().exists()) {
            return Ok(None);
        }
        let version = programs.version();
        let to = version.map_err(|error| MonitorRunError::Programs(in_full(&error)))?.major;
        if from == Some(to) {
            return Ok(None);
        }
        if process::postmaster_in(&data.canonical()).is_some() {
            tracing::warn!(
                "the monitor's own PostgreSQL still runs, but could not be restarted by the programs of version {to}: stop the monitor cleanly and start it again, which moves its data to that version"
            );
            return Ok(None);
        }
        let state = export.state(&data).await.map_err(|error| {
            let why = format!("cannot read {}: {error}", export.path().display());
            MonitorRunError::data_dir(config, why)
        })?;
        Ok(Some(Self { config, programs, from, to, state }))
    }

    /// Continues with the same identity and vote, which needs a current export.
    pub(super) async fn load(&self, owner: &SystemUser) -> Result<(), MonitorRunError> {
        if self.state != ExportState::Current {
            return Err(self.refusal());
        }
        self.replace(owner, async |_| Ok(())).await
    }

    /// Also accepts a stale export. It is rescued before it becomes `pgdata`, or a kill would leave an old vote there.
    pub(super) async fn rescue(&self, owner: &SystemUser) -> Result<usize, MonitorRunError> {
        match self.state {
            ExportState::Current | ExportState::Stale => {
                self.replace(owner, async |store| database::rescue_store(store, self.config).await)
                    .await
            }
            ExportState::Damaged | ExportState::Missing => Err(self.refusal()),
        }
    }

    fn refusal(&self) -> MonitorRunError {
        let Self { config, programs, from, to, state } = self;
        let (what, rescue) = match state {
            ExportState::Current | ExportState::Stale => (
                "is older than the data, since no clean stop has written it after the last start",
                ", or use the export as an old copy with `pgtandem-monitor rescue`",
            ),
            ExportState::Damaged => ("is damaged", ""),
            ExportState::Missing => ("is missing", ""),
        };
        let export = ExportFile::in_dir(&config.data_dir).path();
        let (export, programs) = (export.display(), programs.dir().display());
        MonitorRunError::Programs(match from {
            Some(from) => format!(
                "the monitor's data are of PostgreSQL {from}, the programs in {programs} are of {to}, and {export} {what}: start the monitor with PostgreSQL {from} and stop it cleanly, or replace this monitor{rescue}"
            ),
            None => format!(
                "the monitor's pgdata is missing, and {export} {what}: replace this monitor on an empty directory{rescue}"
            ),
        })
    }

    async fn replace<T>(
        &self,
        owner: &SystemUser,
        finish: impl AsyncFnOnce(&RecordStore) -> Result<T, MonitorRunError>,
    ) -> Result<T, MonitorRunError> {
        let (config, dir) = (self.config, &self.config.data_dir);
        let export = ExportFile::in_dir(dir);
        let failed = |why: &str| {
            let why = format!(
                "cannot load {} into PostgreSQL {}: {why}",
                export.path().display(),
                self.to
            );
            MonitorRunError::data_dir(config, why)
        };
        tracing::info!("loading {} into PostgreSQL {}", export.path().display(), self.to);
        let (programs, owner) = (self.programs.clone(), Some(owner.clone()));
        let server = EmbeddedServer::open(&dir.join(LOADING), programs, owner).await?;
        let loaded = Box::pin(async {
            let store = database::store(config, Some(&server))?;
            match tokio::time::timeout(COMMAND_LIMIT, export.load(&store)).await {
                Ok(Ok(())) => finish(&store).await,
                Ok(Err(TransferError::Store(source @ StoreError::Newer(_)))) => Err(source.into()),
                Ok(Err(error)) => Err(failed(&in_full(&error))),
                Err(_) => Err(failed("it took too long")),
            }
        });
        let loaded = loaded.await;
        server.stop(STOP_TIMEOUT).await?;
        let loaded = loaded?;
        swap(dir).map_err(|error| failed(&in_full(&error)))?;
        recover(config).await?;
        tracing::info!("the monitor's own PostgreSQL now has version {}", self.to);
        if let Some(from) = self.from {
            tracing::info!(
                "the data of version {from} in {} may be deleted",
                dir.join(OLD).display()
            );
        }
        Ok(loaded)
    }
}

/// Completes or discards what a load has left.
pub(super) async fn recover(config: &MonitorConfig) -> Result<(), MonitorRunError> {
    let dir = &config.data_dir;
    let recovered = async {
        let (data, loaded) = (EmbeddedServer::data_dir_in(dir), dir.join(LOADED));
        if loaded.exists() && !data.path().exists() {
            rename(&loaded, data.path(), dir)?;
        }
        if loaded.exists() {
            // A half-removed cluster must not keep the name of a complete one.
            fs::create_dir_all(dir.join(LOADING))?;
            rename(&loaded, &dir.join(LOADING).join(LOADED), dir)?;
        }
        if dir.join(LOADING).exists() {
            end_processes(&dir.join(LOADING)).await?;
        }
        remove(&dir.join(LOADING))
    };
    recovered.await.map_err(|error| {
        let why = format!("cannot clean up after loading the export: {}", in_full(&error));
        MonitorRunError::data_dir(config, why)
    })
}

/// Steps 1 and 2.
fn swap(dir: &Path) -> io::Result<()> {
    let data = EmbeddedServer::data_dir_in(dir);
    rename(EmbeddedServer::data_dir_in(&dir.join(LOADING)).path(), &dir.join(LOADED), dir)?;
    if data.path().exists() {
        remove(&dir.join(OLD))?;
        rename(data.path(), &dir.join(OLD), dir)?;
    }
    Ok(())
}

/// A server and an initdb outlive the monitor that has started them.
async fn end_processes(loading: &Path) -> io::Result<()> {
    let data = EmbeddedServer::data_dir_in(loading);
    let draft = DataDir::new(data.path().with_extension("new"));
    process::end_tools_on(draft.path(), LEFTOVERS_TIMEOUT).await;
    // initdb runs a server in single-user mode, which outlives it in turn.
    end_server(&draft).await?;
    end_server(&data).await
}

async fn end_server(data: &DataDir) -> io::Result<()> {
    let path = data.canonical();
    // SIGQUIT lets the server remove its shared memory.
    for signal in [Signal::QUIT, Signal::KILL] {
        let Some(pid) = process::postmaster_in(&path) else { break };
        if let Some(server) = ProcessHandle::open(pid)? {
            server.signal(signal)?;
            if tokio::time::timeout(STOP_TIMEOUT, server.exited()).await.is_ok() {
                break;
            }
        }
    }
    process::end_postgres_in(&path, LEFTOVERS_TIMEOUT).await;
    Ok(())
}

fn rename(from: &Path, to: &Path, dir: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    durable::sync_dir(dir).map_err(io::Error::other)
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
