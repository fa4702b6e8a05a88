//! Checks who sends a request, before it is processed.

use super::HttpState;
use super::error::HttpFailure;
use crate::access::{RequestOrigin, Requester};
use crate::secret;
use crate::service::MonitorService;
use axum::extract::{RawPathParams, Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use net::server::{ClientConnection, ConnectedClient};
use shared::api::{ApiError, ErrorReason, NodeIdentity, OperatorAction, TokenRole};
use std::sync::Arc;

/// The longest name that an operator can give.
const LONGEST_NAME: usize = 64;

/// A service, and who may call one of its routes.
pub(super) type GuardedService = (Arc<MonitorService>, RouteAccess);

/// The secret or token of a request.
pub(super) fn bearer(headers: &HeaderMap) -> Option<&str> {
    headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ").map(str::trim)
}

/// Rejects what plain HTTP may not request, and delays the answers to failed logins.
pub(super) async fn check_connection(
    service: HttpState,
    mut request: Request,
    next: Next,
) -> Response {
    if let Err(error) = super::forward::restore_client(&service, &mut request) {
        return HttpFailure::from(error).into_response();
    }
    let connection = request.extensions().get::<ClientConnection>().copied();
    let is_private = connection.is_some_and(|connection| connection.is_private);
    if let Err(error) = check_encryption(&service, is_private, request.uri().path()) {
        return HttpFailure::from(error).into_response();
    }
    let response = next.run(request).await;
    if response.status() == StatusCode::UNAUTHORIZED
        && let Some(connection) = connection
    {
        delay_login(&service, connection).await;
    }
    response
}

pub(super) fn check_encryption(
    service: &MonitorService,
    is_private: bool,
    path: &str,
) -> Result<(), ApiError> {
    if is_private || service.plain_http().allows(path) {
        return Ok(());
    }
    let message = "this monitor accepts this request only over HTTPS: use https:// in its URL";
    Err(ApiError::new(ErrorReason::HttpsRequired, message))
}

pub(super) async fn delay_login(service: &MonitorService, connection: ClientConnection) {
    if let ConnectedClient::Network(address) = connection.client {
        service.access().delay(address.ip()).await;
    }
}

/// Rejects requests whose sender may not call the route.
pub(super) async fn check_access(
    State((service, access)): State<GuardedService>,
    path: RawPathParams,
    mut request: Request,
    next: Next,
) -> Response {
    let requester = identify(&service, request.headers(), request.extensions().get().copied());
    let formation = path.iter().find(|(key, _)| *key == "formation").map(|(_, name)| name);
    let permitted = requester.await.and_then(|requester| match access {
        RouteAccess::Role(needed) => permit(within(requester, formation)?, needed),
        RouteAccess::Listing | RouteAccess::Unguarded => Ok(requester),
    });
    match permitted {
        Ok(requester) => {
            request.extensions_mut().insert(requester);
            next.run(request).await
        }
        Err(error) => HttpFailure::from(error).into_response(),
    }
}

/// Names of nodes are unique only within a formation, so a node's secret counts nowhere else.
fn within(requester: Requester, formation: Option<&str>) -> Result<Requester, ApiError> {
    let Some((own, node)) = &requester.node else { return Ok(requester) };
    if formation == Some(own.as_str()) {
        return Ok(requester);
    }
    let message = format!(
        "the secret of {node} is only for its cluster {own}: use a token, with 'pgtandem login URL' or PGTANDEM_TOKEN"
    );
    Err(ApiError::new(ErrorReason::Forbidden, message))
}

async fn identify(
    service: &MonitorService,
    headers: &HeaderMap,
    connection: Option<ClientConnection>,
) -> Result<Requester, ApiError> {
    service.store()?;
    let token = bearer(headers);
    if let Some(identity) = token.and_then(NodeIdentity::from_token) {
        return keeper(service, identity).await;
    }
    let name = headers.get(ApiError::USER_HEADER).and_then(|name| name.to_str().ok());
    let by = name.map(|name| name.get(..LONGEST_NAME).unwrap_or(name));
    service.access().requester(RequestOrigin { connection, token, by })
}

/// A keeper may read its formation, and drop its own node; while the API is open, it may do what everyone may do.
async fn keeper(service: &MonitorService, identity: NodeIdentity) -> Result<Requester, ApiError> {
    let (group, formation) = (service.group(&identity.formation)?, identity.formation.clone());
    let own = group.inspect(move |group| {
        let node = group.node(identity.node_id)?;
        secret::equal(&identity.secret, &node.secret).then(|| node.name.clone())
    });
    let Some(node) = own.await? else {
        let message = "this is not the secret of a node of the cluster";
        return Err(ApiError::new(ErrorReason::BadSecret, message));
    };
    let via = Some(format!("the keeper of {node}"));
    if service.access().is_open() {
        return Ok(Requester { role: TokenRole::Admin, by: None, via, node: None });
    }
    Ok(Requester { role: TokenRole::Viewer, by: None, via, node: Some((formation, node)) })
}

fn permit(requester: Requester, needed: TokenRole) -> Result<Requester, ApiError> {
    if requester.role.includes(needed) {
        return Ok(requester);
    }
    let (via, role) = (requester.via.unwrap_or_default(), requester.role);
    let message = format!(
        "{via} has the role {role}, and this request needs {needed}: use another token, with 'pgtandem login URL' or PGTANDEM_TOKEN, or be root on the host of a running monitor"
    );
    Err(ApiError::new(ErrorReason::Forbidden, message))
}

/// Returns the requester if it may request this action.
pub(super) fn permit_action(
    requester: Requester,
    action: &OperatorAction,
) -> Result<Requester, ApiError> {
    if let OperatorAction::Drop { node, .. } = action
        && requester.node.as_ref().is_some_and(|(_, own)| own == node)
    {
        return Ok(requester);
    }
    permit(requester, action.needed_role()).map_err(|mut error| {
        if let Some(name) = action.privileged_setting() {
            error.message = format!("{name} can run code or grant access; {}", error.message);
        }
        error
    })
}

/// Who may call a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouteAccess {
    /// Every client, unless the handler checks a secret of its own.
    Unguarded,
    /// Holders of this role. A node's secret counts as a viewer of the formation in the path.
    Role(TokenRole),
    /// Viewers and all nodes: the answer names monitors or formations, and has none of their contents.
    Listing,
}
