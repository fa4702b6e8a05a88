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
pub(crate) mod routes;
mod stream;
mod tokens;

use crate::service::MonitorService;
use axum::Router;
use axum::middleware::from_fn_with_state;
use error::HttpFailure;
use guard::RouteAccess;
use std::sync::Arc;

/// The result of a handler.
type HttpResult<T> = Result<T, HttpFailure>;
/// The state of a handler.
type HttpState = axum::extract::State<Arc<MonitorService>>;

/// The limit for every request, whatever `wait_ms` it has.
const LONGEST_WAIT_MS: u64 = 30_000;
/// Without this header, nginx collects the events of a stream.
const UNBUFFERED: (&str, &str) = ("x-accel-buffering", "no");

/// The router with all paths.
pub fn router(service: Arc<MonitorService>) -> Router {
    let mut router = dashboard::files();
    for route in routes::all(service.access().policy().open_metrics) {
        let guarded = (Arc::clone(&service), route.access);
        let mut handler = route.handler;
        if route.access != RouteAccess::Unguarded {
            handler = handler.route_layer(from_fn_with_state(guarded, guard::check_access));
        }
        if route.needs_leader {
            let to_leader = from_fn_with_state(Arc::clone(&service), forward::to_leader);
            handler = handler.route_layer(to_leader);
        }
        router = router.route(&route.path, handler);
    }
    router
        .route_layer(from_fn_with_state(Arc::clone(&service), metrics::time_request))
        .fallback(error::no_such_path)
        .method_not_allowed_fallback(error::no_such_method)
        .layer(from_fn_with_state(Arc::clone(&service), guard::check_connection))
        .with_state(service)
}
