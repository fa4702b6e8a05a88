//! The table of all routes: who may call each, and which monitor answers it. The router is built from it.

use super::guard::RouteAccess;
use super::{
    actions, dashboard, events, explanations, formations, health, metrics, monitors, nodes, stream,
    tokens,
};
use crate::service::MonitorService;
use axum::handler::Handler;
use axum::routing::{MethodFilter, MethodRouter, on};
use shared::api::TokenRole::{self, Admin, Operator, Viewer};
use std::sync::Arc;

const GET: MethodFilter = MethodFilter::GET;
const POST: MethodFilter = MethodFilter::POST;
const DELETE: MethodFilter = MethodFilter::DELETE;

/// A method and a path.
pub(crate) struct ApiRoute {
    #[cfg_attr(
        not(all(test, feature = "servers")),
        expect(dead_code, reason = "the tests call each route")
    )]
    pub(crate) method: MethodFilter,
    pub(crate) path: String,
    pub(super) access: RouteAccess,
    /// A follower passes the request on to the leader.
    pub(super) needs_leader: bool,
    pub(super) handler: MethodRouter<Arc<MonitorService>>,
}

impl ApiRoute {
    fn needs(self, role: TokenRole) -> Self {
        Self { access: RouteAccess::Role(role), ..self }
    }

    fn listing(self) -> Self {
        Self { access: RouteAccess::Listing, ..self }
    }

    fn unguarded(self) -> Self {
        Self { access: RouteAccess::Unguarded, ..self }
    }
}

/// A route is for admins unless its row says otherwise.
fn route<T: 'static>(
    method: MethodFilter,
    path: &str,
    handler: impl Handler<T, Arc<MonitorService>>,
) -> ApiRoute {
    let (path, handler) = (path.to_owned(), on(method, handler));
    ApiRoute { method, path, access: RouteAccess::Role(Admin), needs_leader: false, handler }
}

/// All routes except the dashboard's files.
pub(crate) fn all(has_open_metrics: bool) -> Vec<ApiRoute> {
    let nested = of_formation()
        .into_iter()
        .map(|it| ApiRoute { path: format!("/v1/formations/{{formation}}{}", it.path), ..it });
    let led = of_leader().into_iter().chain(nested).map(|it| ApiRoute { needs_leader: true, ..it });
    let metrics = route(GET, "/metrics", metrics::metrics);
    let metrics = if has_open_metrics { metrics.unguarded() } else { metrics.needs(Viewer) };
    of_each_monitor().into_iter().map(ApiRoute::unguarded).chain([metrics]).chain(led).collect()
}

fn of_each_monitor() -> Vec<ApiRoute> {
    vec![
        route(GET, "/healthz", health::healthz),
        route(GET, "/readyz", health::readyz),
        route(GET, "/v1/openapi.json", health::openapi),
        route(GET, "/v1/rules", health::rules),
        route(GET, "/v1/authority", health::authority),
        route(GET, "/v1/peer/{protocol}", monitors::peer_channel),
        route(POST, "/v1/peer/{protocol}", monitors::peer),
        route(GET, "/v1/reports", nodes::reports::channel),
        route(POST, "/v1/nodes/{id}/report", nodes::reports::post),
    ]
}

fn of_leader() -> Vec<ApiRoute> {
    vec![
        route(POST, "/v1/join", nodes::join).unguarded(),
        route(POST, "/v1/nodes/{id}/certificate", nodes::certify).unguarded(),
        route(POST, "/v1/monitors/join", monitors::join).unguarded(),
        route(GET, "/v1/formations", formations::list).listing(),
        route(GET, "/v1/monitors", monitors::list).listing(),
        route(GET, "/dashboard/stream", dashboard::stream).needs(Viewer),
        route(POST, "/v1/monitors/transfer", monitors::transfer).needs(Operator),
        route(DELETE, "/v1/monitors/members/{name}", monitors::remove),
        route(POST, "/v1/https/require", tokens::require_https),
        route(POST, "/v1/authority/replace", tokens::replace_authority),
        route(DELETE, "/v1/authority/former", tokens::end_former_authority),
        route(POST, "/v1/formations", formations::create),
    ]
}

fn of_formation() -> Vec<ApiRoute> {
    vec![
        route(GET, "/status", formations::status).needs(Viewer),
        route(GET, "/settings", formations::settings).needs(Viewer),
        route(GET, "/members", formations::members).needs(Viewer),
        route(GET, "/postgres-settings", formations::postgres_settings).needs(Viewer),
        route(GET, "/explain", explanations::explain).needs(Viewer),
        route(GET, "/checks", explanations::checks).needs(Viewer),
        route(POST, "/checks", explanations::begin_check).needs(Viewer),
        route(GET, "/backups", explanations::backups).needs(Viewer),
        route(GET, "/timelines", explanations::timelines).needs(Viewer),
        route(GET, "/events", events::list).needs(Viewer),
        route(GET, "/stream", stream::stream).needs(Viewer),
        route(POST, "/predictions", explanations::predict).needs(Viewer),
        route(GET, "/operations/{id}", actions::operation).needs(Viewer),
        // Each action needs a role of its own.
        route(POST, "/actions", actions::act).needs(Viewer),
        route(GET, "/tokens", tokens::list),
        route(POST, "/tokens", tokens::create),
        route(DELETE, "/tokens/{id}", tokens::revoke),
        route(GET, "/passwords", tokens::passwords).needs(Viewer),
        route(POST, "/passwords", tokens::rotate_passwords),
        route(POST, "/follow", formations::follow),
        route(DELETE, "", formations::remove),
    ]
}
