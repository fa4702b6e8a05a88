//! Connects the tasks of the keeper, and runs them until the agent ends.

use super::claim::UnconfirmedClaim;
use super::signals::KeeperSignals;
use super::{RunUntil, postgres_log};
use crate::agent::{AgentChannels, AgentEnd, KeeperAgent, StopMode};
use crate::application::ApplicationTask;
use crate::archive::OpenGate;
use crate::certificate::CertificateHolder;
use crate::disk::disk;
use crate::failure::KeeperFailure;
use crate::fencing::guard::{self, LeaseGuard};
use crate::fencing::unleased::PrimaryAfterJoin;
use crate::fencing::watchdog::{HostWatchdog, WatchedServer};
use crate::link::health::{HealthFindings, HealthWatch};
use crate::link::ports::PortWatch;
use crate::link::state::LinkState;
use crate::link::{MonitorLink, state_disk};
use crate::member::LocalMember;
use crate::node::LocalNode;
use crate::options::config::KeeperConfig;
use crate::options::hook_events::{ON_FENCE, ON_LATEST_ROLE, ON_ROLE_CHANGE};
use crate::rest::{self, RestInterface};
use crate::server::LocalServer;
use crate::state::attachment::{self, MonitorAttachment};
use crate::state::{KeeperState, StateDirectory};
use crate::virtual_ip::HeldAddress;
use crate::{clock, destroy, identity};
use client::MonitorClient;
use fsm::node::balancer::BalancerChecks;
use fsm::node::right::FenceMethod;
use postgres::instance::ServerInstance;
use postgres::storage::{FreeSpace, are_on_one_disk};
use program::tasks::{spawn_lasting, spawn_owned, watch_lasting};
use program::thread::OwnThread;
use shared::api::{ApiError, JoinRequest, NodeIdentity};
use shared::application::ApplicationReport;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// A node that has joined, with what was opened before that.
pub(super) struct JoinedNode {
    pub(super) identity: NodeIdentity,
    pub(super) config: KeeperConfig,
    pub(super) instance: ServerInstance,
    pub(super) store: StateDirectory,
    pub(super) state: KeeperState,
    pub(super) client: MonitorClient,
    pub(super) request: JoinRequest,
    pub(super) attachment: MonitorAttachment,
    pub(super) listener: TcpListener,
    pub(super) watchdog: Option<HostWatchdog>,
    pub(super) claimed: UnconfirmedClaim,
    pub(super) signals: KeeperSignals,
    pub(super) primary: PrimaryAfterJoin,
}

/// The other ends of the agent's channels.
struct TaskChannels {
    link: watch::Sender<LinkState>,
    attachment: watch::Sender<MonitorAttachment>,
    disks: watch::Sender<Vec<FreeSpace>>,
    health: watch::Sender<HealthFindings>,
    ending: watch::Sender<StopMode>,
    reload: watch::Sender<()>,
    application: watch::Sender<Option<ApplicationReport>>,
}

pub(super) async fn supervise(joined: JoinedNode, until: RunUntil) -> Result<ExitCode, ApiError> {
    let JoinedNode { identity, config, instance, store, state, client, watchdog, .. } = joined;
    let gate = OpenGate::new(&config, &instance)
        .map_err(|error| KeeperFailure::Archive.error(error.to_string()))?;
    let place = (config.state_dir.clone(), instance.owner.clone());
    let certificates = disk(|| CertificateHolder::open(place, &config.formation));
    let local = LocalMember::new(identity.node_id, config, store, state, certificates.watch());
    let server = open_server(&local, instance, joined.claimed);

    // The link and the health checks must continue while a disk hangs, and the guard must wait for no other task.
    let reporting = Arc::new(own_thread("reporting")?);
    let guarding = own_thread("guard")?;
    let (lease, stop_advanced) = (LeaseGuard::default(), watch::Sender::new(None));
    let (channels, tasks) = connect(&local, joined.attachment, Arc::clone(&reporting));
    let method = fence_method(local.config());
    let guard = guard::run(lease.clone(), server.watch_postmaster(), channels.link.clone(), method);
    guarding.spawn_lasting("guard", guard);
    if let Some(watchdog) = &watchdog {
        let (postmaster, stop_advanced) = (server.watch_postmaster(), stop_advanced.subscribe());
        watchdog.attach(lease.clone(), WatchedServer { postmaster, stop_advanced });
    }
    watch_surroundings(&reporting, &local, &server, &channels, &tasks.health);
    let interface = rest_interface(&local, &server, &channels, &lease);
    let _address = HeldAddress::start(local.config(), &interface, &tasks.health)?;
    let health = HealthWatch {
        name: local.config().name.clone(),
        instance: server.instance().clone(),
        has_one_disk: disk(|| are_on_one_disk(&local.config().pgdata, &local.config().state_dir)),
        passwords: local.watch_passwords(),
        postmaster: server.watch_postmaster(),
        lease: lease.clone(),
        stop_advanced: stop_advanced.clone(),
        link_state: channels.link.clone(),
        health: tasks.health,
        disks: tasks.disks,
    };
    reporting.spawn_lasting("health", health.run());
    let (postmaster, passwords) = (server.watch_postmaster(), local.watch_passwords());
    let application = ApplicationTask { postmaster, passwords, report: tasks.application };
    spawn_lasting("application", application.run(channels.link.clone()));
    let _rest = serve_rest(joined.listener, interface, &certificates, &local)?;
    let login = (client.clone(), identity.clone());
    spawn_lasting("certificate", certificates.run_renewal_loop(login, channels.link.clone()));
    let link = MonitorLink {
        client,
        identity,
        join: joined.request.into(),
        attachment: channels.attachment.clone(),
        keeper: identity::process().to_owned(),
        outgoing: channels.outgoing.subscribe(),
        observed_at: Some(channels.observed_at.subscribe()),
        health: channels.health.clone(),
        balancer_checks: channels.balancer_checks.subscribe(),
        link_state: tasks.link,
        lease: lease.clone(),
    };
    // The link outlasts the agent by the time that the hooks need.
    let _outgoing = channels.outgoing.clone();
    reporting.spawn_lasting("link", link.run());
    let state_dir = local.config().state_dir.clone();
    spawn_lasting("attachment", attachment::follow(state_dir, tasks.attachment));
    spawn_lasting("signals", joined.signals.forward(tasks.ending.clone(), tasks.reload));
    let _ending = (until == RunUntil::Reached).then(|| {
        spawn_owned(end_when_reached(channels.outgoing.subscribe(), tasks.ending.clone()))
    });
    let node = LocalNode::new(local, server, stop_advanced);
    let agent = KeeperAgent::new(node, channels, lease.clone(), watchdog, gate);
    joined.primary.pass_to(&lease);
    Box::pin(run_agent(agent, &tasks.ending)).await
}

fn open_server(
    local: &LocalMember,
    instance: ServerInstance,
    claimed: UnconfirmedClaim,
) -> LocalServer {
    let server = LocalServer::new(local, instance);
    crate::lifecycle::packages::end_outdated_registration(local, &server);
    spawn_lasting("claim", claimed.keep(server.watch_postmaster()));
    if local.config().forwards_postgres_log {
        spawn_lasting("postgres-log", postgres_log::forward(server.instance().log_path.clone()));
    }
    server
}

/// A hook may have to take an address from this host before another node gets it.
fn fence_method(config: &KeeperConfig) -> FenceMethod {
    let has_hook = config
        .hooks
        .iter()
        .any(|hook| [ON_FENCE, ON_LATEST_ROLE, ON_ROLE_CHANGE].contains(&&*hook.event));
    if has_hook || config.watchdog.is_some() {
        FenceMethod::Stop
    } else if config.reach.virtual_ip.is_some() {
        FenceMethod::SuspendBriefly
    } else {
        FenceMethod::Suspend
    }
}

fn watch_surroundings(
    thread: &OwnThread,
    local: &LocalMember,
    server: &LocalServer,
    channels: &AgentChannels,
    health: &watch::Sender<HealthFindings>,
) {
    let ports = PortWatch {
        own: local.id(),
        link_state: channels.link.clone(),
        postmaster: server.watch_postmaster(),
        balancer_checks: channels.balancer_checks.subscribe(),
        health: health.clone(),
    };
    thread.spawn_lasting("ports", ports.run());
    let (dir, owner) = (local.config().state_dir.clone(), server.instance().owner.clone());
    thread.spawn_lasting("state-disk", state_disk::watch(dir, owner, health.clone()));
}

async fn run_agent(
    agent: KeeperAgent,
    ending: &watch::Sender<StopMode>,
) -> Result<ExitCode, ApiError> {
    let flush = agent.hooks().flush();
    let ended = tokio::select! {
        // The agent's end closes its channels, which ends the other tasks.
        biased;
        ended = Box::pin(agent.run()) => ended,
        never = watch_lasting() => never,
    };
    let at_once = matches!(*ending.borrow(), StopMode::LeavePostgres | StopMode::Immediate);
    match ended {
        AgentEnd::Destroyed => return Ok(destroy::ended()),
        AgentEnd::JoinsAgain => return Err(identity::joins_again()),
        AgentEnd::Displaced => {
            let message = "this node now runs on another host, so PostgreSQL was stopped here";
            return Err(KeeperFailure::Copy.error(message));
        }
        AgentEnd::DiskLost => {
            let message = "the disk of this node is gone, so PostgreSQL was stopped: start the keeper on the host that has it";
            return Err(KeeperFailure::StateDirectory.error(message));
        }
        AgentEnd::Dropped => {
            tracing::info!("the node was dropped from its cluster; stopping PostgreSQL");
        }
        AgentEnd::Requested if at_once => {}
        AgentEnd::Requested => flush.await,
    }
    Ok(ExitCode::SUCCESS)
}

/// It gets processor time before the sessions, if the system permits that. Its tasks must start no program, which would
/// inherit the priority.
fn own_thread(name: &str) -> Result<OwnThread, ApiError> {
    let raise_priority = || {
        if let Err(error) = rustix::process::setpriority_process(
            Some(rustix::thread::gettid()),
            crate::overload::NICENESS,
        ) {
            tracing::debug!("cannot raise the priority of a thread: {error}");
        }
    };
    OwnThread::start_with(name, raise_priority)
        .map_err(|error| KeeperFailure::Internal.error(error.to_string()))
}

/// Load balancers close the sessions of a node whose keeper answers late.
fn serve_rest(
    listener: TcpListener,
    interface: RestInterface,
    certificates: &CertificateHolder,
    local: &LocalMember,
) -> Result<OwnThread, ApiError> {
    let thread = own_thread("rest")?;
    let moved = thread.create(|| TcpListener::from_std(listener.into_std()?));
    let listener = moved.map_err(|error| KeeperFailure::Internal.error(error.to_string()))?;
    let certificate = rest::own_certificate::beside(
        certificates.server(),
        &local.config().reach,
        local.notices(),
    );
    thread.spawn_lasting("rest", rest::serve(listener, interface, certificate));
    Ok(thread)
}

fn connect(
    local: &LocalMember,
    attachment: MonitorAttachment,
    reporting: Arc<OwnThread>,
) -> (AgentChannels, TaskChannels) {
    let stored_timers = local.persisted().map(|persisted| persisted.assignment.timers);
    let tasks = TaskChannels {
        link: watch::Sender::new(LinkState { stored_timers, ..LinkState::default() }),
        attachment: watch::Sender::new(attachment),
        disks: watch::Sender::default(),
        health: watch::Sender::default(),
        ending: watch::Sender::default(),
        reload: watch::Sender::default(),
        application: watch::Sender::default(),
    };
    let agent = AgentChannels {
        reporting,
        link: tasks.link.subscribe(),
        attachment: tasks.attachment.subscribe(),
        outgoing: watch::Sender::default(),
        observed_at: watch::Sender::new(clock::now()),
        step: watch::Sender::default(),
        disks: tasks.disks.subscribe(),
        health: tasks.health.subscribe(),
        ending: tasks.ending.subscribe(),
        reload: tasks.reload.subscribe(),
        application: tasks.application.subscribe(),
        word: watch::Sender::default(),
        reads: watch::Sender::default(),
        balancer_checks: watch::Sender::new(BalancerChecks::new(clock::now())),
    };
    (agent, tasks)
}

fn rest_interface(
    local: &LocalMember,
    server: &LocalServer,
    channels: &AgentChannels,
    lease: &LeaseGuard,
) -> RestInterface {
    let mut given: Vec<_> = local.config().monitors.iter().map(ToString::to_string).collect();
    if given.is_empty() {
        given.clone_from(&local.state().monitors);
    }
    RestInterface {
        serves_reads: local.config().serves_reads,
        id: local.id(),
        name: local.config().name.to_string(),
        key: local.state().rest_key(),
        report: channels.outgoing.subscribe(),
        observed_at: channels.observed_at.subscribe(),
        step: channels.step.subscribe(),
        word: channels.word.clone(),
        reads: channels.reads.subscribe(),
        balancer_checks: channels.balancer_checks.clone(),
        postmaster: server.watch_postmaster(),
        health: channels.health.clone(),
        link_state: channels.link.clone(),
        lease: lease.clone(),
        attachment: channels.attachment.clone(),
        passwords: local.watch_passwords(),
        certificate: local.watch_certificate(),
        given: (given, local.state().attached.clone()),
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
