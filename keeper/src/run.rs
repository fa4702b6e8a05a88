//! The commands `run` and `create`: checks, the join, and the tasks of the keeper.

pub(crate) mod adoption;
mod claim;
mod joining;
mod postgres_log;
mod signals;
mod tasks;

use crate::destroy;
use crate::disk::disk;
use crate::failure::KeeperFailure;
use crate::fencing::unleased::{UnleasedPrimary, stop_if_left_suspended};
use crate::fencing::watchdog::{HostWatchdog, prolong_during};
use crate::identity::{self, IdentityServer};
use crate::limits::LONGEST_STOP;
use crate::link::urls::in_order;
use crate::options::address;
use crate::options::config::KeeperConfig;
use crate::state::attachment::MonitorAttachment;
use crate::state::file::StateError;
use crate::state::{KeeperState, StateDirectory};
use adoption::AdoptionFindings;
use client::{ClientCredentials, ClientError, ClientOptions, MonitorClient, MonitorUrl};
use joining::{join, join_request, stay_detached};
use postgres::datadir::{DataDir, DirectoryContents};
use postgres::instance::ServerInstance;
use postgres::owner::SystemUser;
use postgres::postmaster::{Postmaster, ServerSignal};
use postgres::programs::ProgramDirectory;
use postgres::upgrade::UpgradeDirs;
use program::causes::in_full;
use shared::api::{ApiError, ErrorReason};
use signals::KeeperSignals;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use tokio::net::TcpListener;

/// The limit for connecting to the monitor; a report interval is a fraction of a second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The size of an empty cluster with its first WAL segments, about 40 MB, and of what the first minutes add.
const SPACE_FOR_A_CLUSTER: u64 = 64 << 20;

/// When the keeper ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunUntil {
    /// When a stop is requested.
    Ended,
    /// When the goal has been reached once.
    Reached,
}

pub(crate) fn run(config: KeeperConfig, until: RunUntil) -> Result<ExitCode, ApiError> {
    let first = program::pid1::serve();
    if let Some(code) = first.map_err(|error| KeeperFailure::Internal.error(error.to_string()))? {
        return Ok(code);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(4)
        .enable_all()
        .build()
        .map_err(|error| KeeperFailure::Internal.error(error.to_string()))?;
    let outcome = program::tasks::run_main(&runtime, start(config, until));
    // Background work must not delay the end of the process.
    runtime.shutdown_timeout(Duration::from_millis(200));
    outcome
}

/// The command `check`: shows what the first `run` would find and do.
pub(crate) fn check(config: &KeeperConfig, as_json: bool) -> Result<ExitCode, ApiError> {
    let instance = instance(config)?;
    // Reading files blocks in place, which needs a multi-threaded runtime.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(|error| KeeperFailure::Internal.error(error.to_string()))?;
    runtime.block_on(AdoptionFindings::of(config, &instance)).show(as_json)
}

async fn start(config: KeeperConfig, until: RunUntil) -> Result<ExitCode, ApiError> {
    let (mut instance, store) = open(&config).await?;
    postgres::address_cache::keep_in(&config.state_dir, instance.owner.clone());
    let mut state = load_state(&config, &store, &mut instance)?;
    if state.dropped && destroy::is_ordered(&state) {
        return destroy_the_rest(&config, &instance, &state).await;
    }
    if state.dropped {
        return Err(dropped("its cluster", &config.state_dir));
    }
    identity::check_original(&config.state_dir)?;
    identity::begin(&config, &store, &mut state).map_err(|error| state_failure(&error))?;
    // Must come first: after a keeper was killed, its watchdog device continues to count down.
    let watchdog = watchdog(&config, &instance, &state);
    stop_if_left_suspended(&instance, &state).await;
    let running = check_free(&config, &instance, &state).await?;
    let claimed = claim::take(&config, &instance, &state, running).await?;
    postgres::process::end_tools_on(instance.data_dir.path(), Duration::from_secs(2)).await;
    let listener = listen(&config).await?;
    let attachment = MonitorAttachment::load(&config.state_dir)
        .map_err(|error| KeeperFailure::StateDirectory.error(error.to_string()))?;
    let client = connect(&config, &mut state, &attachment).map_err(|error| error.to_api_error())?;
    let rest_address = listener.local_addr().unwrap_or(config.rest_listen);
    let mut request = join_request(&config, &instance, &state, rest_address).await?;
    request.token = attachment.token.clone().or(request.token);
    request.running = running;
    let identity_server = IdentityServer::start(listener);
    let primary = UnleasedPrimary::find(&config, &instance, &state).await;
    // A keeper that ended during its join would leave that primary suspended.
    let signals = primary.is_some().then(KeeperSignals::catch);
    let joining = Box::pin(async {
        if attachment.detached.is_none() {
            join(&client, &store, &mut state, &request, primary).await
        } else {
            stay_detached(&store, &mut state, &request).await
        }
    });
    let primary = match prolong_during(watchdog.as_ref(), joining).await {
        Err(error) if error.is(ErrorReason::Dropped) && destroy::is_ordered(&state) => {
            return destroy_the_rest(&config, &instance, &state).await;
        }
        joined => joined?,
    };
    let (Some(identity), Some(listener)) = (state.identity.clone(), identity_server.leave().await)
    else {
        return Err(KeeperFailure::Internal.error("the monitor assigned no identity"));
    };
    identity::is_node(&identity);
    request.unchanged = state.announced.as_ref() == Some(&config.announcement());
    request.identity = Some(identity.clone());
    request.passwords.clone_from(&state.passwords);
    crate::overload::raise_own_session();
    let joined = tasks::JoinedNode {
        identity,
        config,
        instance,
        store,
        state,
        client,
        request,
        attachment,
        listener,
        watchdog,
        claimed,
        signals: signals.unwrap_or_else(KeeperSignals::catch)?,
        primary,
    };
    Box::pin(tasks::supervise(joined, until)).await
}

/// An interrupted switch to another version leaves no data directory that could be read.
async fn open(config: &KeeperConfig) -> Result<(ServerInstance, StateDirectory), ApiError> {
    for dir in config.directories() {
        postgres::storage::mounts::check(&dir).map_err(|why| {
            KeeperFailure::Directory.error(format!("cannot use {}: {why}", dir.display()))
        })?;
    }
    let found = instance(config)?;
    let store = StateDirectory::open(&config.state_dir, found.owner.clone())
        .map_err(|error| state_failure(&error))?;
    let dirs = UpgradeDirs::new(&found.data_dir, &config.state_dir, &found.owner);
    let was_switching = dirs.is_switching();
    crate::upgrade::recover(&dirs).await.map_err(|error| {
        KeeperFailure::Pgdata
            .error(format!("cannot continue after an interrupted upgrade: {}", error.in_full()))
    })?;
    Ok((if was_switching { instance(config)? } else { found }, store))
}

/// An address that an operator has set for this node replaces the configured one.
fn load_state(
    config: &KeeperConfig,
    store: &StateDirectory,
    instance: &mut ServerInstance,
) -> Result<KeeperState, ApiError> {
    let state = store.load().map_err(|error| state_failure(&error))?;
    if state.announced.as_ref() == Some(&config.announcement())
        && let Some(own) = address::known(&state)
    {
        address::take(instance, config, own);
    }
    Ok(state)
}

fn connect(
    config: &KeeperConfig,
    state: &mut KeeperState,
    attachment: &MonitorAttachment,
) -> Result<MonitorClient, ClientError> {
    let options = ClientOptions { connect_timeout: CONNECT_TIMEOUT, ..ClientOptions::default() };
    MonitorClient::new(
        monitors(config, state, attachment),
        options,
        credentials(config, state, attachment)?,
    )
}

/// The keeper recognizes its monitor by the tokens, and later by the certificate from its join.
fn credentials(
    config: &KeeperConfig,
    state: &KeeperState,
    attachment: &MonitorAttachment,
) -> Result<ClientCredentials, ClientError> {
    let credentials = ClientCredentials::default();
    credentials.trust_certificates(state.authority.as_deref());
    for token in attachment.token.iter().chain(&config.join_token) {
        if !state.has_replaced_authority_of(token) {
            credentials.trust_token(token)?;
        }
    }
    Ok(credentials)
}

async fn listen(config: &KeeperConfig) -> Result<TcpListener, ApiError> {
    TcpListener::bind(config.rest_listen).await.map_err(|error| {
        let message = format!(
            "cannot listen on {} for load balancers: {error}; choose another --rest-listen",
            config.rest_listen
        );
        KeeperFailure::PortInUse.error(message)
    })
}

fn state_failure(error: &StateError) -> ApiError {
    KeeperFailure::StateDirectory.error(in_full(error))
}

/// Completes the deletion of a dropped node if the keeper ended before that was done.
async fn destroy_the_rest(
    config: &KeeperConfig,
    instance: &ServerInstance,
    state: &KeeperState,
) -> Result<ExitCode, ApiError> {
    let refused = |why: String| KeeperFailure::NotDestroyed.error(why);
    let running = Postmaster::adopt(instance).await.map_err(|error| refused(error.to_string()))?;
    if let Some(running) = running {
        let stages =
            [(ServerSignal::FastStop, LONGEST_STOP), (ServerSignal::ImmediateStop, LONGEST_STOP)];
        running
            .stop(&stages)
            .await
            .map_err(|error| KeeperFailure::Postgres.error(error.to_string()))?;
    }
    let (data_dir, state_dir) = (&instance.data_dir, &config.state_dir);
    disk(|| destroy::everything(data_dir, state_dir, state))
        .map_err(|error| refused(error.to_string()))?;
    Ok(destroy::ended())
}

fn watchdog(
    config: &KeeperConfig,
    instance: &ServerInstance,
    state: &KeeperState,
) -> Option<HostWatchdog> {
    let device = config.watchdog.clone()?;
    let promoted = state.persisted.as_ref().filter(|persisted| persisted.promoted.is_some());
    let primary = if instance.data_dir.is_standby() { None } else { promoted };
    let claim = primary.map(|persisted| persisted.assignment.timers.lease());
    HostWatchdog::start(device, instance.data_dir.canonical(), claim)
        .inspect_err(|error| tracing::error!("cannot start the thread of the watchdog: {error}"))
        .ok()
}

/// The addresses of the monitor: those that an operator set last, and those that the monitor announced.
fn monitors(
    config: &KeeperConfig,
    state: &mut KeeperState,
    attachment: &MonitorAttachment,
) -> Vec<MonitorUrl> {
    let given: Vec<_> = config.monitors.iter().map(ToString::to_string).collect();
    let named = attachment.in_place_of(&given, state.attached.as_ref());
    state.apply_attachment(attachment, &given);
    // Later, the monitor's own list shows whether it offers HTTPS.
    let token = if state.monitors.is_empty() { config.join_token.as_deref() } else { None };
    let named: Vec<_> = match named {
        Some(named) => named.iter().filter_map(|url| url.parse().ok()).collect(),
        None => config.monitors.iter().map(|url| url.for_token(token)).collect(),
    };
    let listed: Vec<_> = state.monitors.iter().filter_map(|url| url.parse().ok()).collect();
    in_order(&named, &listed)
}

fn instance(config: &KeeperConfig) -> Result<ServerInstance, ApiError> {
    let programs =
        ProgramDirectory::find_for(&DataDir::new(&config.pgdata), config.bin_dir.as_deref())
            .map_err(|error| KeeperFailure::MissingPrograms.error(error.to_string()))?;
    programs
        .version()
        .and_then(postgres::programs::ServerVersion::refuse_if_too_old)
        .map_err(|error| KeeperFailure::PostgresVersion.error(error.to_string()))?;
    let owner = match &config.run_as {
        Some(name) => SystemUser::by_name(name),
        None => SystemUser::for_data_dir(&config.pgdata),
    }
    .map_err(|error| KeeperFailure::RunAs.error(error.to_string()))?;
    let instance = ServerInstance {
        programs,
        data_dir: DataDir::new(&config.pgdata),
        owner,
        port: config.port,
        socket_dir: config.socket_dir.clone(),
        listen_addresses: config.listen_addresses.clone(),
        log_path: config.state_dir.join("postgres.log"),
    };
    instance
        .check_socket_path()
        .map_err(|error| KeeperFailure::SocketDir.error(error.to_string()))?;
    Ok(instance)
}

/// Checks that this node can run PostgreSQL before the monitor is called. A known node has passed these checks
/// before: it reports problems with its disk in `status` and waits for a repair. Returns whether its PostgreSQL is
/// already running.
async fn check_free(
    config: &KeeperConfig,
    instance: &ServerInstance,
    state: &KeeperState,
) -> Result<bool, ApiError> {
    if !state.has_been_member() {
        usable(config, instance)?;
        AdoptionFindings::of(config, instance).await.refuse()?;
    }
    // A disk that fails is reported after the node has started.
    drop(disk(|| postgres::durable::restrict(&config.pgdata, 0o700)));
    let running = Postmaster::adopt(instance).await;
    if let Ok(None) = running {
        // The addresses and the port for PostgreSQL must be free.
        for address in instance.listen_addresses.split(',').map(str::trim) {
            let address = if address == "*" { "0.0.0.0" } else { address };
            if let Err(error) = TcpListener::bind((address, instance.port)).await {
                let message = format!(
                    "cannot listen on {address}:{} for PostgreSQL: {error}; choose another --port or --listen-addresses, or stop the program that uses it",
                    instance.port
                );
                return Err(KeeperFailure::PortInUse.error(message));
            }
        }
    }
    Ok(matches!(running, Ok(Some(_))))
}

fn usable(config: &KeeperConfig, instance: &ServerInstance) -> Result<(), ApiError> {
    let refused = |why: String| {
        KeeperFailure::Pgdata.error(format!("{} cannot be {why}", config.pgdata.display()))
    };
    let contents = instance.data_dir.contents();
    if let DirectoryContents::Unusable { reason } = &contents {
        return Err(refused(format!("used: {reason}")));
    }
    let unwritable = |error: &dyn std::fmt::Display| refused(format!("written: {error}"));
    instance.data_dir.create(&instance.owner).map_err(|error| unwritable(&error))?;
    let probe = config.pgdata.join(".pgtandem-write-probe");
    let written = std::fs::write(&probe, [0; 8192]);
    let removed = postgres::durable::remove(&probe).map_err(std::io::Error::other);
    written.and(removed).map_err(|error| unwritable(&error))?;
    let empty = matches!(contents, DirectoryContents::Missing | DirectoryContents::Empty);
    match instance.data_dir.free_bytes() {
        Ok(free) if empty && free < SPACE_FOR_A_CLUSTER => {
            let message = format!(
                "{} has {} MB of free space, and a new cluster needs {} MB",
                config.pgdata.display(),
                free >> 20,
                SPACE_FOR_A_CLUSTER >> 20
            );
            Err(KeeperFailure::Pgdata.error(message))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

fn dropped(from: &str, state_dir: &Path) -> ApiError {
    let dir = state_dir.display();
    KeeperFailure::Dropped
        .error(format!("this node was dropped from {from}; remove {dir} to join as a new node"))
}
