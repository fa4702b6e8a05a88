//! The commands `run` and `create`: checks, the join, and the tasks of the keeper.

mod claim;
mod doors;
pub(crate) mod identity;
mod signals;

use crate::agent::{AgentEnd, KeeperAgent, StopMode};
use crate::attachment::{self, MonitorAttachment};
use crate::destroy;
use crate::guard::{self, LeaseGuard};
use crate::health::{HealthFindings, HealthWatch};
use crate::hooks::HookClient;
use crate::link::urls::in_order;
use crate::link::{LinkNews, MonitorLink, is_about};
use crate::node::address;
use crate::node::adoption::AdoptionFindings;
use crate::node::{LocalNode, disk};
use crate::options::config::KeeperConfig;
use crate::output::failure;
use crate::state::{AnnouncedNode, KeeperState, StateDirectory, StateError};
use crate::steps::LONGEST_STOP;
use crate::trace::KeeperTrace;
use crate::watchdog::{HostWatchdog, WatchedServer};
use ctl::client::{ClientCredentials, ClientError, ClientOptions, MonitorClient, MonitorUrl};
use doors::{KeeperDoors, answer_others};
use identity::IdentityServer;
use postgres::datadir::{DataDir, DirectoryContents};
use postgres::instance::ServerInstance;
use postgres::owner::SystemUser;
use postgres::postmaster::{Postmaster, ServerSignal};
use postgres::programs::ProgramDirectory;
use postgres::storage::FreeSpace;
use program::causes::in_full;
use program::notify::NotifyLine;
use shared::api::{ApiError, ErrorReason, JoinAnswer, JoinRequest};
use shared::report::DataState;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// The limit for connecting to the monitor; a report interval is a fraction of a second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a new node waits for a monitor that does not answer.
const JOIN_PATIENCE: Duration = Duration::from_secs(10);
/// How long a node waits for a monitor that is creating its database or is checking the former keeper process of this
/// node. That process may be on an unreachable host, so this is longer than usual node timeouts.
const BUSY_PATIENCE: Duration = Duration::from_mins(1);
const JOIN_RETRY: Duration = Duration::from_millis(250);
/// Errors with which a monitor rejects a node that has joined before. The keeper continues to run after them.
const STRANGE: [&str; 3] = ["unknown_node", "unknown_formation", "quarantine"];
/// Errors of monitors that run and cannot decide. A node that has joined before does not wait for them.
const POWERLESS: [&str; 2] = ["no_quorum", "outranked"];
/// The error code for a node that was dropped from its formation.
const DROPPED: &str = "dropped";
/// The exit code for a temporary error.
const BUSY: u8 = 6;

/// The size of an empty cluster with its first WAL segments, about 40 MB, and of what the first minutes add.
const ROOM_FOR_A_CLUSTER: u64 = 64 << 20;

/// When the keeper ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunUntil {
    /// When a stop is requested.
    Ended,
    /// When the goal has been reached once.
    Reached,
}

pub(crate) fn run(config: KeeperConfig, until: RunUntil) -> Result<ExitCode, ApiError> {
    let first = program::first::serve();
    if let Some(code) = first.map_err(|error| failure(8, "internal", error.to_string()))? {
        return Ok(code);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(4)
        .enable_all()
        .build()
        .map_err(|error| failure(8, "internal", error.to_string()))?;
    let outcome = runtime.block_on(start(config, until));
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
    let runtime = runtime.map_err(|error| failure(8, "internal", error.to_string()))?;
    runtime.block_on(AdoptionFindings::of(config, &instance)).show(as_json)
}

async fn start(config: KeeperConfig, until: RunUntil) -> Result<ExitCode, ApiError> {
    let mut instance = instance(&config)?;
    let store = StateDirectory::open(&config.state_dir, instance.owner.clone())
        .map_err(|error| state_failure(&error))?;
    let mut state = store.load().map_err(|error| state_failure(&error))?;
    if state.announced.as_ref() == Some(&config.announcement())
        && let Some(own) = address::known(&state)
    {
        address::take(&mut instance, &config, own);
    }
    if state.dropped && destroy::is_ordered(&state) {
        return destroy_the_rest(&config, &instance, &state).await;
    }
    if state.dropped {
        let message = format!(
            "this node was dropped from its formation; remove {} to join as a new node",
            config.state_dir.display()
        );
        return Err(failure(3, DROPPED, message));
    }
    identity::check_original(&config.state_dir)?;
    identity::begin(&config, &store, &mut state).map_err(|error| state_failure(&error))?;
    // Must come first: after a keeper was killed, its watchdog device continues to count down.
    let watchdog = watchdog(&config, &instance, &state);
    let running = check_free(&config, &instance, &state).await?;
    let claimed = claim::take(&config, &instance, &state, running).await?;
    postgres::process::end_tools_on(instance.data_dir.path(), Duration::from_secs(2)).await;
    let listener = listen(&config).await?;
    let options = ClientOptions { connect_timeout: CONNECT_TIMEOUT, ..ClientOptions::default() };
    let attachment = MonitorAttachment::load(&config.state_dir)
        .map_err(|error| failure(2, "state_directory", error.to_string()))?;
    let monitors = monitors(&config, &mut state, &attachment);
    let credentials = credentials(&config, &state, &attachment).map_err(|e| e.to_api_error())?;
    let client =
        MonitorClient::new(monitors, options, credentials).map_err(|e| e.to_api_error())?;
    let rest_address = listener.local_addr().unwrap_or(config.rest_listen);
    let mut request = join_request(&config, &instance, &state, rest_address).await?;
    request.token = attachment.token.clone().or(request.token);
    request.running = running;
    let doorman = IdentityServer::start(listener);
    if attachment.detached.is_none() {
        match join(&client, &store, &mut state, &request).await {
            Err(error) if error.reason == DROPPED && destroy::is_ordered(&state) => {
                return destroy_the_rest(&config, &instance, &state).await;
            }
            joined => joined?,
        }
    } else if state.identity.is_none() {
        let message = "this node has never joined, and is detached: connect it to a monitor with `pgtandem-keeper attach`";
        return Err(failure(3, "detached", message));
    } else {
        let gone_on = identity::go_on_alone(&store, &mut state, &request).await;
        gone_on.map_err(|error| state_failure(&error))?;
    }
    let (Some(identity), Some(listener)) = (state.identity.clone(), doorman.leave().await) else {
        return Err(failure(8, "internal", "the monitor assigned no identity"));
    };
    identity::is_node(&identity);
    request.unchanged = state.announced.as_ref() == Some(&config.announcement());
    let mut node = LocalNode::new(identity.node_id, config.clone(), instance, store, state);
    tokio::spawn(claimed.keep(node.postmaster.subscribe()));
    node.watchdog = watchdog;
    request.identity = Some(identity);
    request.passwords.clone_from(&node.state.passwords);
    let doors = KeeperDoors::open(&mut node, listener)?;
    Ok(Box::pin(supervise(node, (client, request), doors, attachment, until)).await)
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
        failure(2, "port_in_use", message)
    })
}

fn state_failure(error: &StateError) -> ApiError {
    failure(2, "state_directory", in_full(error))
}

/// Completes the deletion of a dropped node if the keeper ended before that was done.
async fn destroy_the_rest(
    config: &KeeperConfig,
    instance: &ServerInstance,
    state: &KeeperState,
) -> Result<ExitCode, ApiError> {
    let refused = |why: String| failure(3, "not_destroyed", why);
    let running = Postmaster::adopt(instance).await.map_err(|error| refused(error.to_string()))?;
    if let Some(running) = running {
        let stages =
            [(ServerSignal::FastStop, LONGEST_STOP), (ServerSignal::ImmediateStop, LONGEST_STOP)];
        running.stop(&stages).await.map_err(|error| failure(7, "postgres", error.to_string()))?;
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
    let primary = promoted.filter(|_| !instance.data_dir.is_standby());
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
    state.take_up(attachment, &given);
    // Later, the monitor's own list shows whether it offers HTTPS.
    let token = config.join_token.as_deref().filter(|_| state.monitors.is_empty());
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
            .map_err(|error| failure(2, "missing_programs", error.to_string()))?;
    programs
        .version()
        .and_then(postgres::programs::ServerVersion::refuse_if_too_old)
        .map_err(|error| failure(2, "postgres_version", error.to_string()))?;
    let owner = match &config.run_as {
        Some(name) => SystemUser::by_name(name),
        None => SystemUser::for_data_dir(&config.pgdata),
    }
    .map_err(|error| failure(2, "run_as", error.to_string()))?;
    let instance = ServerInstance {
        programs,
        data_dir: DataDir::new(&config.pgdata),
        owner,
        port: config.port,
        socket_dir: config.socket_dir.clone(),
        listen_addresses: config.listen_addresses.clone(),
        log_path: config.state_dir.join("postgres.log"),
    };
    instance.check_socket_path().map_err(|error| failure(2, "socket_dir", error.to_string()))?;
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
    if state.identity.is_none() {
        usable(config, instance)?;
        AdoptionFindings::of(config, instance).await.refuse()?;
    }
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
                return Err(failure(2, "port_in_use", message));
            }
        }
    }
    Ok(matches!(running, Ok(Some(_))))
}

fn usable(config: &KeeperConfig, instance: &ServerInstance) -> Result<(), ApiError> {
    let refused =
        |why: String| failure(2, "pgdata", format!("{} cannot be {why}", config.pgdata.display()));
    let contents = instance.data_dir.contents();
    if let DirectoryContents::Unusable { reason } = &contents {
        return Err(refused(format!("used: {reason}")));
    }
    let unwritable = |error: &dyn std::fmt::Display| refused(format!("written: {error}"));
    instance.data_dir.create(&instance.owner).map_err(|error| unwritable(&error))?;
    let probe = config.pgdata.join(".pgtandem-write-probe");
    let written = std::fs::write(&probe, [0; 8192]);
    let removed = std::fs::remove_file(&probe);
    written.and(removed).map_err(|error| unwritable(&error))?;
    let empty = matches!(contents, DirectoryContents::Missing | DirectoryContents::Empty);
    match instance.data_dir.free_bytes() {
        Ok(free) if empty && free < ROOM_FOR_A_CLUSTER => {
            let message = format!(
                "{} has {} MB of free space, and a new cluster needs {} MB",
                config.pgdata.display(),
                free >> 20,
                ROOM_FOR_A_CLUSTER >> 20
            );
            Err(failure(2, "pgdata", message))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The node's request to join.
async fn join_request(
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
            Err(_) if state.identity.is_some() => DataState::Unusable,
            Err(error) => return Err(failure(2, "pgdata", error.to_string())),
        },
    };
    let host = if rest.ip().is_unspecified() { config.host.clone() } else { rest.ip().to_string() };
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    Ok(JoinRequest {
        protocol: config.protocol,
        formation: config.formation.clone(),
        name: config.name.clone(),
        host: config.host.clone(),
        port: config.port,
        rest: format!("{host}:{}", rest.port()),
        candidate_priority: config.candidate_priority,
        replication_quorum: config.replication_quorum,
        zone: config.zone.clone(),
        token: config.join_token.clone(),
        data,
        standby: instance.data_dir.is_standby(),
        identity: state.identity.clone(),
        passwords: state.passwords.clone(),
        unchanged: state.announced.as_ref() == Some(&config.announcement()),
        process: Some(identity::describe(state)),
        running: false,
        replaces: None,
        answers_there: false,
        monitor_rank: state.monitor_rank,
    })
}

async fn join(
    client: &MonitorClient,
    store: &StateDirectory,
    state: &mut KeeperState,
    request: &JoinRequest,
) -> Result<(), ApiError> {
    match join_patiently(client, request, state.identity.is_none()).await {
        Ok(answer) => {
            state.identity = Some(answer.identity);
            state.take_passwords(answer.passwords);
            state.monitors = answer.monitors;
            state.take_authority(answer.authority);
            client.credentials().trust_certificates(state.authority.as_deref());
            state.announced = Some(AnnouncedNode {
                name: request.name.clone(),
                host: request.host.clone(),
                port: request.port,
                zone: request.zone.clone(),
            });
            store.save(state).map_err(|error| state_failure(&error))
        }
        // A node that has joined before continues with its stored state.
        Err(error)
            if state.identity.is_some()
                && let Some(why) = without_monitor(&error) =>
        {
            tracing::warn!("{why}; continuing with the last assignment");
            identity::go_on_alone(store, state, request)
                .await
                .map_err(|error| state_failure(&error))
        }
        Err(error) if is_about(&error, &[ErrorReason::Copy.as_str()]) => {
            Err(identity::note_copy(store, state, &error.to_api_error()))
        }
        Err(ClientError::Dropped) => {
            let message = format!(
                "this node was dropped from formation {}; remove {} to join as a new node",
                request.formation,
                store.dir().display()
            );
            Err(failure(3, DROPPED, message))
        }
        Err(error) => Err(error.to_api_error()),
    }
}

/// Why the node has no monitor at present, if that is what the error means.
fn without_monitor(error: &ClientError) -> Option<String> {
    if let ClientError::Unreachable { why, .. } = error {
        Some(format!("cannot reach the monitor ({why})"))
    } else if matches!(error, ClientError::Api { status: 503, .. }) {
        Some(format!("no monitor can decide ({error})"))
    } else {
        // The monitor may be a new one, or may have lost its data.
        is_about(error, &STRANGE).then(|| format!("the monitor rejected this node ({error})"))
    }
}

/// All parts of a cluster may be started at the same time, so a new node waits some time for its monitor.
async fn join_patiently(
    client: &MonitorClient,
    request: &JoinRequest,
    patient: bool,
) -> Result<JoinAnswer, ClientError> {
    let began = tokio::time::Instant::now();
    let mut is_reported = false;
    loop {
        let error = match client.join(request).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let passing = match &error {
            ClientError::Unreachable { .. } => patient,
            ClientError::Api { .. } if is_about(&error, &POWERLESS) => patient,
            ClientError::Api { error, .. } => error.code == BUSY,
            ClientError::Dropped
            | ClientError::Protocol { .. }
            | ClientError::BadToken(_)
            | ClientError::Setup(_) => false,
        };
        let is_starting = patient && matches!(error, ClientError::Api { .. });
        let is_busy = is_starting || request.identity.is_some() && is_about(&error, &["busy"]);
        let patience = if is_busy { BUSY_PATIENCE } else { JOIN_PATIENCE };
        if !passing || began.elapsed() > patience {
            return Err(error);
        }
        if is_busy && !is_reported {
            tracing::info!("waiting for the monitor: {error}");
            is_reported = true;
        }
        tokio::time::sleep(JOIN_RETRY).await;
    }
}

async fn supervise(
    node: LocalNode,
    (client, join): (MonitorClient, JoinRequest),
    doors: KeeperDoors,
    attachment: MonitorAttachment,
    until: RunUntil,
) -> ExitCode {
    let Some(identity) = node.state.identity.clone() else { return ExitCode::from(8) };
    let attachment = watch::Sender::new(attachment);
    let lease = LeaseGuard::default();
    let (heard, outgoing) = (watch::Sender::new(LinkNews::default()), watch::Sender::new(None));
    let (ending, reload) = (watch::Sender::new(StopMode::No), watch::Sender::new(()));
    doors.guarding.spawn(guard::run(lease.clone(), node.postmaster.subscribe()));
    node.watchdog.as_ref().inspect(|it| it.attach(lease.clone(), WatchedServer::of(&node)));
    let (health, room) = (watch::Sender::default(), watch::Sender::default());
    doors.reporting.spawn(health_watch(&node, &heard, &health, &room).run());
    let (trace, state_dir) = (KeeperTrace::begin(node.id), node.config.state_dir.clone());
    let (hooks, how) = (HookClient::open(&node, lease.fences()), ending.subscribe());
    let last_moments = hooks.last_moments();
    let archive = doors.archive.map(|it| it.serve(&node, heard.subscribe(), lease.clone()));
    let agent = KeeperAgent {
        node,
        heard: heard.subscribe(),
        attachment: attachment.subscribe(),
        outgoing: outgoing.clone(),
        looked: watch::Sender::new(crate::clock::now()),
        lease: lease.clone(),
        room: room.subscribe(),
        health: health.subscribe(),
        ending: ending.subscribe(),
        trouble: None,
        refused: false,
        since: (String::new(), fsm::Millis(0)),
        claimed_at: fsm::Millis(0),
        leaving_since: None,
        trace,
        line: NotifyLine::open(),
        reload: reload.subscribe(),
        hooks,
        archive,
        returning: Some(crate::agent::PrimaryReturn::default()),
        started_at: crate::clock::now(),
        yields_since: None,
        has_served: false,
    };
    let certified = (doors.listener, doors.certificates);
    answer_others(&agent, certified, health.subscribe(), (client.clone(), identity.clone()));
    let link = MonitorLink {
        client,
        identity,
        join: join.into(),
        attachment: attachment.subscribe(),
        keeper: identity::process().to_owned(),
        outgoing: outgoing.subscribe(),
        health: health.subscribe(),
        heard,
        lease,
    };
    doors.reporting.spawn(link.run());
    tokio::spawn(attachment::follow(state_dir, attachment));
    tokio::spawn(signals::take(ending.clone(), reload));
    if until == RunUntil::Reached {
        tokio::spawn(end_when_reached(outgoing.subscribe(), ending));
    }
    let ended = Box::pin(agent.run()).await;
    let at_once = matches!(*how.borrow(), StopMode::LeavePostgres | StopMode::Immediate);
    match ended {
        AgentEnd::Destroyed => return destroy::ended(),
        AgentEnd::Dropped => {
            tracing::info!("the node was dropped from its formation; stopping PostgreSQL");
        }
        AgentEnd::Requested if at_once => {}
        AgentEnd::Requested => last_moments.await,
    }
    ExitCode::SUCCESS
}

fn health_watch(
    node: &LocalNode,
    heard: &watch::Sender<LinkNews>,
    health: &watch::Sender<HealthFindings>,
    room: &watch::Sender<Vec<FreeSpace>>,
) -> HealthWatch {
    HealthWatch {
        instance: node.instance.clone(),
        passwords: node.passwords.subscribe(),
        postmaster: node.postmaster.subscribe(),
        stop_advanced: node.stop_advanced.clone(),
        heard: heard.subscribe(),
        health: health.clone(),
        room: room.clone(),
    }
}

async fn end_when_reached(
    mut report: watch::Receiver<Option<shared::report::NodeReport>>,
    ending: watch::Sender<StopMode>,
) {
    use shared::state::NodeState;
    let there = |report: &Option<shared::report::NodeReport>| {
        report.as_ref().is_some_and(|report| {
            let state = report.state;
            let serves =
                matches!(state, NodeState::Single | NodeState::WaitPrimary | NodeState::Primary);
            state == NodeState::Secondary || (serves && report.in_force.is_some())
        })
    };
    loop {
        if there(&report.borrow_and_update()) {
            ending.send_replace(StopMode::Fast);
            return;
        }
        // Most changes of a report are not urgent and send no signal.
        drop(tokio::time::timeout(Duration::from_millis(100), report.changed()).await);
    }
}
