//! The monitor's HTTP API. It parses requests, passes them to a group or the store, and returns the results as JSON.
//! It makes no decisions.

mod actions;
mod address;
mod dashboard;
mod error;
mod events;
mod explanations;
mod extract;
mod formations;
mod forward;
mod guard;
pub mod health;
mod metrics;
mod monitors;
mod nodes;
mod stream;
mod tokens;

pub use error::{internal, not_leader, store_away, store_failed, unavailable};

use crate::service::MonitorService;
use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::{delete, get, post};
use error::HttpFailure;
use shared::api::TokenRole;
use std::sync::Arc;

/// The result of a handler.
type HttpResult<T> = Result<T, HttpFailure>;
/// The state of a handler.
type HttpState = axum::extract::State<Arc<MonitorService>>;

/// The limit for every request, whatever `wait_ms` it has.
const LONGEST_WAIT_MS: u64 = 30_000;

/// The router with all paths.
pub fn router(service: Arc<MonitorService>) -> Router {
    let for_role = |role: TokenRole, paths: Router<Arc<MonitorService>>| {
        paths.route_layer(from_fn_with_state((Arc::clone(&service), role), guard::check_role))
    };
    let read = Router::new()
        .route("/status", get(formations::status))
        .route("/settings", get(formations::settings))
        .route("/members", get(formations::members))
        .route("/postgres-settings", get(formations::postgres_settings))
        .route("/explain", get(explanations::explain))
        .route("/checks", get(explanations::checks).post(explanations::begin_check))
        .route("/timelines", get(explanations::timelines))
        .route("/events", get(events::list))
        .route("/stream", get(stream::stream))
        .route("/predictions", post(explanations::predict))
        .route("/operations/{id}", get(actions::operation))
        // Each action needs a role of its own.
        .route("/actions", post(actions::act));
    let manage = Router::new()
        .route("/tokens", get(tokens::list).post(tokens::create))
        .route("/tokens/{id}", delete(tokens::revoke))
        .route("/follow", post(formations::follow));
    let formation = for_role(TokenRole::Viewer, read).merge(for_role(TokenRole::Admin, manage));
    let list = Router::new()
        .route("/v1/formations", get(formations::list))
        .route("/v1/monitors", get(monitors::list))
        .route("/dashboard/stream", get(dashboard::stream));
    let metrics = Router::new().route("/metrics", get(metrics::metrics));
    let metrics = if service.access().policy().open_metrics {
        metrics
    } else {
        for_role(TokenRole::Viewer, metrics)
    };
    let whole_monitor = Router::new()
        .route("/v1/https/require", post(tokens::require_https))
        .route("/v1/authority/replace", post(tokens::replace_authority))
        .route("/v1/authority/former", delete(tokens::end_former_authority))
        .route("/v1/monitors/members/{name}", delete(monitors::remove))
        .route("/v1/formations", post(formations::create))
        .route("/v1/formations/{formation}", delete(formations::remove));
    let transfer = Router::new().route("/v1/monitors/transfer", post(monitors::transfer));
    let of_leader = Router::new()
        .route("/v1/join", post(nodes::join))
        .route("/v1/nodes/{id}/certificate", post(nodes::certify))
        .route("/v1/monitors/join", post(monitors::join))
        .merge(for_role(TokenRole::Viewer, list))
        .merge(for_role(TokenRole::Operator, transfer))
        .merge(for_role(TokenRole::Admin, whole_monitor))
        .nest("/v1/formations/{formation}", formation)
        .route_layer(from_fn_with_state(Arc::clone(&service), forward::to_leader));
    Router::new()
        .merge(dashboard::files())
        .route("/healthz", get(health::healthz))
        .route("/readyz", get(health::readyz))
        .route("/v1/openapi.json", get(health::openapi))
        .route("/v1/rules", get(health::rules))
        .route("/v1/authority", get(health::authority))
        .route("/v1/peer/{protocol}", get(monitors::peer_channel).post(monitors::peer))
        .route("/v1/reports", get(nodes::reports::channel))
        .route("/v1/nodes/{id}/report", post(nodes::reports::post))
        .merge(metrics)
        .merge(of_leader)
        .route_layer(from_fn_with_state(Arc::clone(&service), metrics::time_request))
        .fallback(error::no_such_path)
        .method_not_allowed_fallback(error::no_such_method)
        .layer(from_fn_with_state(Arc::clone(&service), guard::check_connection))
        .with_state(service)
}
