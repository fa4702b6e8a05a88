//! A monitor without data registers with the leader, which then sends it a copy. With `--peers` and `--secrets`, the
//! first of the peers founds the set once all others have answered that they are empty too.

use super::{MonitorRunError, RETRY};
use crate::config::MonitorConfig;
use crate::peers::PEER_PROTOCOL;
use crate::peers::client::{PeerClient, read_answer};
use crate::service::{JoinedMonitor, MonitorJoin, MonitorService};
use crate::store::RecordStore;
use crate::store::replica::{MonitorId, StoredReplica};
use net::token::TokenText;
use net::trust::TrustedAuthorities;
use reqwest::Method;
use shared::api::{ApiError, ErrorReason};
use shared::version::SCHEMA;
use std::time::Duration;

/// The limit for the leader's answer, and the interval of the warning that its copy is missing.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Joins or founds if that is configured and not complete. The identity is stored first, so a repeated request has the
/// same.
pub(super) async fn join(
    service: &MonitorService,
    store: &RecordStore,
    config: &MonitorConfig,
) -> Result<(), MonitorRunError> {
    let unusable = |why: &str| Err(MonitorRunError::data_dir(config, why));
    let (replica, several) = (store.replica().await?, &config.several);
    let is_alone = several.join.is_empty() || config.adopt;
    match &replica {
        Some(_) if several.shares_database => {
            return unusable(
                "its database is replicated to other monitors: leave out --shared-database",
            );
        }
        Some(replica) if replica.applied.last.is_some() => return Ok(()),
        Some(_) if is_alone => {
            return unusable(
                "it has not finished joining other monitors: give --join or --peers again, or empty it",
            );
        }
        None if is_alone => return found(store, config).await,
        None if store.has_data().await? => {
            if several.peers.is_empty() {
                return unusable(
                    "it has the data of a single monitor: --join needs an empty directory, and the first monitor runs without --join",
                );
            }
            return Ok(());
        }
        Some(_) | None => {}
    }
    let Some(token) = &several.token else {
        return unusable(
            "to join, it needs --join-token, from 'pgtandem token create --role monitor'; a new set of monitors needs --peers with --secrets",
        );
    };
    let identity = if let Some(replica) = replica {
        replica.identity
    } else {
        let replica = StoredReplica::joining();
        store.begin_replica(&replica).await?;
        replica.identity
    };
    if let Some(secrets) = &several.secrets {
        store.set_authorities(std::slice::from_ref(&secrets.authority)).await?;
        service.certificate().open(store).await?;
        service.await_founder(several.founder());
    }
    let joined = register(service, config, identity, token).await;
    service.await_founder(None);
    let Some(joined) = joined? else {
        tracing::info!("all peers are empty: this monitor founds the set");
        return found(store, config).await;
    };
    tracing::info!("joined as monitor {}", joined.name);
    Ok(store.set_authorities(&joined.authorities).await?)
}

/// Begins with the secrets, if there are any and the database is new.
pub(super) async fn found(
    store: &RecordStore,
    config: &MonitorConfig,
) -> Result<(), MonitorRunError> {
    if let Some(secrets) = &config.several.secrets
        && !store.has_data().await?
    {
        store.found(secrets).await?;
    }
    Ok(())
}

/// Waits for monitors that are unavailable. `None`: all are empty, and wait for this one.
async fn register(
    service: &MonitorService,
    config: &MonitorConfig,
    id: MonitorId,
    token: &TokenText,
) -> Result<Option<JoinedMonitor>, MonitorRunError> {
    let client = PeerClient::new(&TrustedAuthorities::from_iter([token.authority]))?;
    let mut failures = 0;
    let is_from_secrets =
        config.several.secrets.as_ref().is_some_and(|it| it.monitor_token == *token);
    let mut logged = Vec::new();
    loop {
        let mut obstacles = Vec::new();
        for url in &config.several.join {
            let (name, urls) = (config.several.name.clone(), config.monitors.clone());
            let join = MonitorJoin {
                protocol: PEER_PROTOCOL,
                schema: SCHEMA,
                id,
                name,
                usual_name: config.several.usual_name(&config.monitors),
                urls,
                called: url.clone(),
                takes_place: config.several.replaces,
            };
            let call = client.request(Method::POST, url, "/v1/monitors/join").bearer_auth(token);
            let error: ApiError =
                match read_answer(call.json(&join).timeout(TIMEOUT).send().await).await {
                    Ok(joined) => return Ok(Some(joined)),
                    Err(error) => error,
                };
            if error.is(ErrorReason::BadToken) && is_from_secrets {
                obstacles.push(format!(
                    "the monitor at {url} has other --secrets: give all the same file; if the CA or the token was replaced, give this one --join-token"
                ));
            } else if error.code != ErrorReason::Unavailable.code() {
                return Err(MonitorRunError::Join { url: url.clone(), error });
            } else if !error.is(ErrorReason::Empty) || !config.several.may_found(&config.monitors) {
                obstacles.push(format!("cannot join the monitor at {url}: {error}"));
            }
        }
        if obstacles.is_empty() {
            return Ok(None);
        }
        for obstacle in obstacles.iter().filter(|it| !logged.contains(*it)) {
            tracing::warn!("{obstacle}; retrying");
        }
        service.set_obstacle(obstacles.join("; "));
        logged = obstacles;
        tokio::time::sleep(RETRY.next(&mut failures)).await;
    }
}

/// Waits until this monitor has its data.
pub(super) async fn copied(service: &MonitorService, config: &MonitorConfig) {
    while tokio::time::timeout(TIMEOUT, service.joined()).await.is_err() {
        let url = config.monitors.first().map_or("its URL", String::as_str);
        tracing::warn!("waiting for a copy of the data: check that the leader can reach {url}");
    }
}
