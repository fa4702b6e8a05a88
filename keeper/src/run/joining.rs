//! The first call of the monitor.

use super::{dropped, state_failure};
use crate::failure::KeeperFailure;
use crate::fencing::unleased::{PrimaryAfterJoin, UnleasedPrimary};
use crate::identity;
use crate::link::is_about;
use crate::options::config::KeeperConfig;
use crate::state::{AnnouncedNode, KeeperState, StateDirectory};
use client::{ClientError, MonitorClient};
use postgres::datadir::DirectoryContents;
use postgres::instance::ServerInstance;
use shared::api::{ApiError, ErrorReason, JoinAnswer, JoinRequest};
use shared::report::DataState;
use std::net::SocketAddr;
use std::time::Duration;

/// How long a new node waits for a monitor that does not answer.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node waits for a monitor that is creating its database or is checking the former keeper process of this
/// node. That process may be on an unreachable host, so this is longer than usual node timeouts.
pub const BUSY_TIMEOUT: Duration = Duration::from_mins(1);

pub const JOIN_RETRY: Duration = Duration::from_millis(250);

/// Errors with which a monitor rejects a node that has joined before. The keeper continues to run after them.
pub const STRANGE: [ErrorReason; 4] = [
    ErrorReason::Protocol,
    ErrorReason::UnknownNode,
    ErrorReason::UnknownFormation,
    ErrorReason::Quarantine,
];

/// Errors of monitors that run and cannot decide. A node that has joined before does not wait for them.
pub const POWERLESS: [ErrorReason; 2] = [ErrorReason::NoQuorum, ErrorReason::Outranked];

/// The node's request to join.
pub async fn join_request(
    config: &KeeperConfig,
    instance: &ServerInstance,
    state: &KeeperState,
    rest: SocketAddr,
) -> Result<JoinRequest, ApiError> {
    let data = match instance.data_dir.contents() {
        _ if state.rebuilding => DataState::Rebuilding,
        DirectoryContents::Missing | DirectoryContents::Empty => DataState::Empty,
        DirectoryContents::Unusable { .. } => DataState::Unusable,
        DirectoryContents::Cluster { .. } => match instance.control_data().await {
            Ok(control) => DataState::Present { system_identifier: control.system_identifier },
            Err(_) if state.has_been_member() => DataState::Unusable,
            Err(error) => return Err(KeeperFailure::Pgdata.error(error.to_string())),
        },
    };
    let host = if rest.ip().is_unspecified() { config.host.clone() } else { rest.ip().to_string() };
    Ok(JoinRequest {
        protocol: config.protocol,
        formation: config.formation.clone(),
        name: config.name.clone(),
        host: config.host.clone(),
        port: config.port,
        rest: shared::host::host_port(&host, rest.port()),
        candidate_priority: config.candidate_priority,
        replication_quorum: config.replication_quorum,
        zone: config.zone.clone(),
        token: config.join_token.clone(),
        data,
        standby: instance.data_dir.is_standby(),
        identity: state.identity.clone(),
        passwords: state.passwords.clone(),
        unchanged: state.announced.as_ref() == Some(&config.announcement()),
        process: identity::describe(state),
        running: false,
        replaces: None,
        answers_there: false,
        monitor_rank: state.monitor_rank,
        needed_tokens: state.needed_tokens.clone(),
        takes_place: config.replaces,
        systems: state.persisted.as_ref().map_or_default(|known| systems_of(&known.assignment)),
    })
}

fn systems_of(assignment: &shared::goal::Assignment) -> Vec<shared::ids::SystemIdentifier> {
    let mut systems = assignment.versions.former_systems.clone();
    if !systems.is_empty() {
        systems.extend(assignment.system_identifier);
    }
    systems
}

/// Stops a primary whose lease neither a monitor nor the members will renew.
pub async fn join(
    client: &MonitorClient,
    store: &StateDirectory,
    state: &mut KeeperState,
    request: &JoinRequest,
    primary: Option<UnleasedPrimary>,
) -> Result<PrimaryAfterJoin, ApiError> {
    let (joined, after) = if let Some(primary) = &primary {
        let call = join_beside(primary, client, request);
        primary.hold_during(call, |(_, after)| *after != PrimaryAfterJoin::Stopped).await
    } else {
        let joined = join_with_retries(client, request, state.identity.is_none()).await;
        (joined, PrimaryAfterJoin::Unchanged)
    };
    if let (Some(primary), PrimaryAfterJoin::Stopped) = (primary, after) {
        primary.stop().await;
    }
    match joined {
        Ok(answer) => {
            state.identity = Some(answer.identity);
            state.set_passwords(answer.passwords);
            state.monitors = answer.monitors;
            state.set_authority(answer.authority);
            client.credentials().trust_certificates(state.authority.as_deref());
            state.announced = Some(AnnouncedNode {
                name: request.name.clone(),
                host: request.host.clone(),
                port: request.port,
                zone: request.zone.clone(),
            });
            store.save(state).map_err(|error| state_failure(&error))?;
            Ok(after)
        }
        // A node that has joined before continues with its stored state.
        Err(error)
            if state.identity.is_some()
                && let Some(why) = without_monitor(&error) =>
        {
            tracing::warn!("{why}; continuing with the last assignment");
            identity::go_on_alone(store, state, request)
                .await
                .map_err(|error| state_failure(&error))?;
            Ok(after)
        }
        Err(error) if is_about(&error, &[ErrorReason::Copy]) => {
            Err(identity::record_copy(store, state, &error.to_api_error()))
        }
        Err(ClientError::Dropped) if request.takes_place && state.was_given_up() => {
            state.forget_membership();
            let saved = crate::certificate::discard(store.dir()).map_err(Into::into);
            saved.and_then(|()| store.save(state)).map_err(|error| state_failure(&error))?;
            Err(identity::joins_again())
        }
        Err(ClientError::Dropped) => {
            Err(dropped(&format!("cluster {}", request.formation), store.dir()))
        }
        // Its disk may be mounted later, and systemd starts no keeper again that has ended with the code of a rejection.
        Err(error)
            if is_about(&error, &[ErrorReason::DuplicateName])
                && state.identity.is_none()
                && std::env::var_os("NOTIFY_SOCKET").is_some() =>
        {
            Err(ApiError { code: ErrorReason::Busy.code(), ..error.to_api_error() })
        }
        Err(error) => Err(error.to_api_error()),
    }
}

/// Takes the place of [`join`] on a node that calls no monitor.
pub async fn stay_detached(
    store: &StateDirectory,
    state: &mut KeeperState,
    request: &JoinRequest,
) -> Result<PrimaryAfterJoin, ApiError> {
    if state.identity.is_none() {
        let message = "this node has never joined, and is detached: connect it to a monitor with `pgtandem-keeper attach --monitor URL`";
        return Err(KeeperFailure::Detached.error(message));
    }
    identity::go_on_alone(store, state, request).await.map_err(|error| state_failure(&error))?;
    Ok(PrimaryAfterJoin::Unchanged)
}

/// Why the node has no monitor at present, if that is what the error means.
fn without_monitor(error: &ClientError) -> Option<String> {
    if let ClientError::Unreachable { why, .. } = error {
        Some(format!("cannot reach the monitor ({why})"))
    } else if matches!(error, ClientError::Api { status: 503, .. }) {
        Some(format!("no monitor can decide ({error})"))
    } else {
        // The monitor may be a new one, may have lost its data, or may not be upgraded yet.
        is_about(error, &STRANGE).then(|| format!("the monitor rejected this node ({error})"))
    }
}

fn lets_primary_continue(result: &Result<JoinAnswer, ClientError>) -> bool {
    match result {
        Ok(answer) => !answer.denies_lease,
        Err(ClientError::Dropped) => false,
        Err(error) => without_monitor(error).is_none() && !is_about(error, &[ErrorReason::Copy]),
    }
}

/// Waits for a monitor or for members that restart together with this keeper.
async fn join_beside(
    primary: &UnleasedPrimary,
    client: &MonitorClient,
    request: &JoinRequest,
) -> (Result<JoinAnswer, ClientError>, PrimaryAfterJoin) {
    let began = tokio::time::Instant::now();
    loop {
        let joined = Box::pin(join_with_retries(client, request, false)).await;
        if lets_primary_continue(&joined) {
            return (joined, PrimaryAfterJoin::Unchanged);
        }
        let lacks_monitor = joined.as_ref().is_err_and(|error| without_monitor(error).is_some());
        if lacks_monitor && let Some(until) = primary.promised_until().await {
            return (joined, PrimaryAfterJoin::Promised(until));
        }
        if !lacks_monitor || began.elapsed() >= primary.lease().min(JOIN_TIMEOUT) {
            return (joined, PrimaryAfterJoin::Stopped);
        }
        tokio::time::sleep(JOIN_RETRY).await;
    }
}

/// All parts of a cluster may be started at the same time, so a new node waits some time for its monitor. With
/// `--replace` it waits without a limit.
async fn join_with_retries(
    client: &MonitorClient,
    request: &JoinRequest,
    is_new: bool,
) -> Result<JoinAnswer, ClientError> {
    let began = tokio::time::Instant::now();
    let (mut logged, is_patient) = (None, is_new && request.takes_place);
    loop {
        let error = match client.join(request).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let passing = match &error {
            ClientError::Unreachable { .. } => is_new,
            ClientError::Api { .. } if is_about(&error, &POWERLESS) => is_new,
            ClientError::Api { error, .. } => error.code == ErrorReason::Busy.code(),
            ClientError::Dropped
            | ClientError::Protocol { .. }
            | ClientError::BadToken(_)
            | ClientError::Setup(_) => false,
        };
        let is_starting = is_new && matches!(error, ClientError::Api { .. });
        let is_busy =
            is_starting || request.identity.is_some() && is_about(&error, &[ErrorReason::Busy]);
        let max_wait = if is_busy { BUSY_TIMEOUT } else { JOIN_TIMEOUT };
        if !passing || began.elapsed() > max_wait && !is_patient {
            return Err(error);
        }
        let text = error.to_string();
        if (is_busy || is_patient) && logged.as_ref() != Some(&text) {
            tracing::info!("waiting for the monitor: {text}");
            logged = Some(text);
        }
        tokio::time::sleep(JOIN_RETRY).await;
    }
}
