//! Opens, migrates and rescues the monitor's database.

use super::MonitorRunError;
use crate::config::{DatabaseChoice, MonitorConfig};
use crate::store::{RecordStore, StoreError};
use postgres::embedded::EmbeddedServer;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use std::str::FromStr as _;

/// The store for the embedded or external database.
pub(super) fn store(
    config: &MonitorConfig,
    embedded: Option<&EmbeddedServer>,
) -> Result<RecordStore, MonitorRunError> {
    let hosts = match (&config.database, embedded) {
        (DatabaseChoice::External(hosts), _) => hosts.clone(),
        (DatabaseChoice::Embedded { .. }, Some(embedded)) => {
            let options = PgConnectOptions::from_str(&embedded.url()).map_err(StoreError::from)?;
            // PGSSLMODE is for other servers: this one has only a Unix socket.
            vec![options.ssl_mode(PgSslMode::Disable)]
        }
        (DatabaseChoice::Embedded { .. }, None) => return Err(MonitorRunError::Broken),
    };
    let shares = config.several.shares_database;
    Ok(if shares { RecordStore::shared(hosts) } else { RecordStore::new(hosts) })
}

/// Migrates the schema and logs the migrations.
pub(super) async fn migrate(store: &RecordStore) -> Result<(), StoreError> {
    for version in store.migrate().await? {
        tracing::info!("migration {version} was applied");
    }
    Ok(())
}

pub(super) async fn rescue_store(
    store: &RecordStore,
    config: &MonitorConfig,
) -> Result<usize, MonitorRunError> {
    store.find_primary().await;
    migrate(store).await?;
    if store.has_data().await? { Ok(store.rescue().await?) } else { Err(without_data(config)) }
}

pub(super) fn without_data(config: &MonitorConfig) -> MonitorRunError {
    let why = "it has no data of a monitor; if all directories are lost, use `pgtandem-monitor run --adopt`";
    MonitorRunError::data_dir(config, why)
}
