//! The REST interface for load balancers, other keepers and operators. It has the paths of Patroni
//! (docs/reference/rest.md), for GET, HEAD and OPTIONS.
//!
//! It answers 200 if the condition of the path holds, else 503. Every answer uses the state at that moment
//! (`snapshot`): the present lease, and a recent observation of the node. `role` has the conditions of the paths, `query`
//! the query parameters, and `show` the documents. What must hold: nothing here changes the node, or waits for
//! PostgreSQL, for the disk or for the monitor.

mod agent;
mod metrics;
pub mod own_certificate;
mod peers;
mod query;
mod role;
mod show;
mod snapshot;
#[cfg(test)]
mod tests;

use crate::agent::ShownStep;
use crate::certificate::NodeCertificate;
use crate::fencing::guard::LeaseGuard;
use crate::link::health::HealthFindings;
use crate::link::state::LinkState;
use crate::roles::KnownPasswords;
use crate::state::attachment::{AttachedMonitor, MonitorAttachment};
use crate::{clock, identity};
use axum::extract::{Query, State};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::middleware::map_response;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodRouter, get};
use axum::{Extension, Json, Router};
use fsm::Millis;
use fsm::node::balancer::BalancerChecks;
use fsm::node::readers::ReadService;
use fsm::node::virtual_ip::AddressRole;
use fsm::node::word::OwnWord;
use net::server::{
    ClientConnection, ConnectedClient, ConnectionLimits, ServerCertificate, WebServer,
};
use postgres::postmaster::Postmaster;
use program::interfaces::is_own;
use query::StandbyConditions;
use role::RequestedRole;
use serde_json::json;
use shared::api::KeeperProcess;
use shared::ids::NodeId;
use shared::report::NodeReport;
use snapshot::NodeSnapshot;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// The sources of the answers.
#[derive(Clone, Debug)]
pub struct RestInterface {
    pub id: NodeId,
    pub name: String,
    /// See [`crate::state::KeeperState::rest_key`].
    pub key: String,
    pub serves_reads: bool,
    /// The newest report.
    pub report: watch::Receiver<Option<NodeReport>>,
    /// When the agent started the observation for this report.
    pub observed_at: watch::Receiver<Millis>,
    /// The step that is running.
    pub step: watch::Receiver<Option<ShownStep>>,
    /// The running postmaster; also `None` while it is being stopped.
    pub postmaster: watch::Receiver<Option<Postmaster>>,
    /// Whether PostgreSQL and its storage answer.
    pub health: watch::Receiver<HealthFindings>,
    pub link_state: watch::Receiver<LinkState>,
    pub lease: LeaseGuard,
    pub attachment: watch::Receiver<MonitorAttachment>,
    pub passwords: KnownPasswords,
    pub certificate: watch::Receiver<Option<Arc<NodeCertificate>>>,
    /// The monitor in the keeper's options, and the one that an operator had set in its place.
    pub given: (Vec<String>, Option<AttachedMonitor>),
    pub word: watch::Sender<OwnWord>,
    pub reads: watch::Receiver<ReadService>,
    pub balancer_checks: watch::Sender<BalancerChecks>,
}

impl RestInterface {
    /// The virtual IP follows the answers that load balancers get.
    pub fn address_role(&self) -> AddressRole {
        self.snapshot().address_role()
    }

    fn snapshot(&self) -> NodeSnapshot {
        let step = latest(&self.step);
        let right = self.lease.right();
        NodeSnapshot {
            id: self.id,
            name: self.name.clone(),
            key: self.key.clone(),
            serves_reads: self.serves_reads,
            has_server: latest(&self.postmaster).as_ref().is_some_and(Postmaster::is_alive),
            is_unhealthy: latest(&self.health).failure.is_some(),
            hangs: latest(&self.health).hangs,
            is_stalled: self.lease.has_suspended_server() || latest(&self.health).is_overloaded,
            report: latest(&self.report),
            link_state: latest(&self.link_state),
            attachment: latest(&self.attachment).beside(&self.given.0, self.given.1.as_ref()),
            passwords: self.passwords.clone(),
            certificate: latest(&self.certificate),
            step_limit_ms: step.as_ref().and_then(|step| step.view.limit_ms),
            defers_connections: step.is_some_and(|step| step.is_announced_stop)
                || latest(&self.reads).access != fsm::node::access::ClientAccess::Open
                || self
                    .lease
                    .status()
                    .is_some_and(|it| Some(clock::now()) < it.admits_standbys_until),
            word: self.word.clone(),
            reads: latest(&self.reads),
            balancer_checks: self.balancer_checks.clone(),
            observed_at: latest(&self.observed_at),
            now: clock::now(),
            granted: right.needs_no_streams(),
            is_writable: self.lease.status().is_some_and(|status| status.writable),
            lease_end: right.until,
            right: self.lease.writable().then(|| right.status()),
            in_force: self.lease.status().and_then(|status| status.in_force),
            // Read last, so that no other value delays it.
            primary_epoch: self.lease.primary_epoch(),
        }
    }
}

/// A borrow lasts until the end of its statement. A second one there would wait for a writer that waits for the first.
fn latest<T: Clone>(channel: &watch::Receiver<T>) -> T {
    channel.borrow().clone()
}

/// Creates the snapshot for an answer.
type SnapshotSource = Arc<dyn Fn() -> NodeSnapshot + Send + Sync>;

/// The paths that check a role.
const ROLES: &[(&str, RequestedRole)] = &[
    ("/", RequestedRole::Primary),
    ("/primary", RequestedRole::Primary),
    ("/read-write", RequestedRole::Primary),
    ("/master", RequestedRole::Primary),
    ("/leader", RequestedRole::Leader),
    ("/standby_leader", RequestedRole::StandbyLeader),
    ("/standby-leader", RequestedRole::StandbyLeader),
    ("/replica", RequestedRole::Replica),
    ("/read-only", RequestedRole::ReadOnly),
    ("/sync", RequestedRole::Sync),
    ("/synchronous", RequestedRole::Sync),
    ("/read-only-sync", RequestedRole::ReadOnlySync),
    ("/quorum", RequestedRole::Sync),
    ("/read-only-quorum", RequestedRole::ReadOnlySync),
    ("/async", RequestedRole::Async),
    ("/asynchronous", RequestedRole::Async),
    ("/readiness", RequestedRole::Ready),
    ("/health", RequestedRole::Healthy),
];

/// The limits for clients. Load balancers check about every second on new connections; metrics collectors reconnect.
const LIMITS: ConnectionLimits = ConnectionLimits {
    // A quarter of the process's usual limit on open files.
    connections: 256,
    silence: Duration::from_secs(20),
    age: Some(Duration::from_mins(10)),
};

/// Serves requests on this listener until the keeper ends.
pub async fn serve(listener: TcpListener, rest: RestInterface, certificate: ServerCertificate) {
    serve_from(listener, Arc::new(move || rest.snapshot()), certificate).await;
}

async fn serve_from(listener: TcpListener, source: SnapshotSource, certificate: ServerCertificate) {
    let router = routes(source).layer(map_response(sign));
    let stop = watch::Sender::new(false);
    WebServer::new(router, certificate, LIMITS, stop.subscribe()).serve(listener).await;
}

/// Adds a header that identifies this process. The monitor needs it if a machine may have been copied.
async fn sign(mut response: Response) -> Response {
    if let Ok(value) = HeaderValue::from_str(&identity::header()) {
        response.headers_mut().insert(HeaderName::from_static(KeeperProcess::HEADER), value);
    }
    response
}

fn routes(source: SnapshotSource) -> Router {
    let roles = ROLES.iter().fold(Router::new(), |router, (path, role)| {
        let role = *role;
        router.route(
            path,
            all(move |snapshot, query, client| {
                record_check(snapshot, role, client);
                in_role(snapshot, role, query)
            }),
        )
    });
    roles
        .route("/liveness", all(|snapshot, query, _| alive(snapshot, query)))
        .route("/node", all(|snapshot, query, _| show::node(snapshot, query.get("key"))))
        .route("/patroni", all(|snapshot, _, _| show::for_patroni(snapshot)))
        .route("/cluster", all(|snapshot, _, _| show::cluster(snapshot)))
        .route("/metrics", all(|snapshot, _, _| metrics::metrics(snapshot)))
        .route("/peers/{id}", get(peers::answer))
        .with_state(source)
}

type QueryParameters = BTreeMap<String, String>;

/// Handles GET, HEAD and OPTIONS; only the answer to GET has a body.
fn all(
    answer: impl Fn(&NodeSnapshot, &QueryParameters, ConnectedClient) -> Response
    + Clone
    + Send
    + Sync
    + 'static,
) -> MethodRouter<SnapshotSource> {
    type Asked = (State<SnapshotSource>, Query<QueryParameters>, Extension<ClientConnection>);
    let whole = move |(State(source), query, from): Asked| answer(&source(), &query, from.client);
    let bare = whole.clone();
    get(move |asked: Asked| async move { whole(asked) })
        .options(move |asked: Asked| async move { bare(asked).status() })
}

fn record_check(snapshot: &NodeSnapshot, role: RequestedRole, client: ConnectedClient) {
    if !matches!(role, RequestedRole::Primary | RequestedRole::Leader) {
        return;
    }
    let is_remote = matches!(client, ConnectedClient::Network(from) if !is_own(from.ip()));
    snapshot.balancer_checks.send_modify(|checks| {
        checks.record_health(snapshot.now);
        if is_remote {
            checks.record_remote(snapshot.now);
        }
    });
}

fn in_role(snapshot: &NodeSnapshot, role: RequestedRole, query: &QueryParameters) -> Response {
    let wanted = if role.takes_conditions() {
        StandbyConditions::read(query)
    } else {
        Ok(StandbyConditions::default())
    };
    match wanted {
        Ok(wanted) if query.contains_key("agent") => {
            agent::answer(snapshot, role.holds(snapshot, &wanted))
        }
        Ok(wanted) => {
            let keeps = query.contains_key("sessions")
                && (role == RequestedRole::Replica && snapshot.keeps_readers()
                    || role == RequestedRole::Primary && snapshot.keeps_writers());
            (status(keeps || role.holds(snapshot, &wanted)), Json(show::role(snapshot)))
                .into_response()
        }
        // A load balancer treats this as a failed check, and the body explains the error.
        Err(error) => {
            let message = json!({ "message": error.to_string() });
            (StatusCode::BAD_REQUEST, Json(message)).into_response()
        }
    }
}

fn alive(snapshot: &NodeSnapshot, query: &QueryParameters) -> Response {
    let body = json!({
        "look_age_ms": snapshot.look_age_ms(),
        "monitor": show::monitor(snapshot),
        crate::peer::LOCKED_OUT: show::is_locked_out(snapshot),
        "cluster": show::cluster_epoch(snapshot, query.get(crate::peer::PROMISE_FOR).map(String::as_str)),
    });
    (status(snapshot.is_alive()), Json(body)).into_response()
}

fn status(holds: bool) -> StatusCode {
    if holds { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}
