//! Of several monitors, each accepts every request, and the leader answers it.
//!
//! A follower passes a request on once, with the client's credentials and address, which the leader checks. A request
//! waits for a change of the leader, and is sent again if that is safe. Without a leader, a monitor answers what only
//! reads, with a warning.

use super::error::HttpFailure;
use super::extract::whole_body;
use super::{HttpResult, HttpState};
use crate::access::is_privileged;
use crate::error::{not_leader, unavailable};
use crate::leadership::{LeaderRole, Leadership};
use crate::service::MonitorService;
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures::StreamExt as _;
use net::server::{ClientConnection, ConnectedClient};
use shared::api::{ApiError, ErrorReason};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The header with the connection of the client.
const CLIENT_HEADER: &str = "pgtandem-client";
const KEY_HEADER: &str = "idempotency-key";
/// A request waits for a leader for two peer timeouts and this time, in which the disks write the election.
const ELECTION_MARGIN: Duration = Duration::from_secs(1);
const STALE: &str = "this monitor has no connection to a leader, so its answer may be out of date";

/// Marks a request that another monitor has passed on.
#[derive(Clone, Copy)]
pub(super) struct ForwardedRequest;

/// Replaces the connection of a follower by that of its client.
pub(super) fn restore_client(
    service: &MonitorService,
    request: &mut Request,
) -> Result<(), ApiError> {
    let Some(client) = request.headers().get(CLIENT_HEADER) else { return Ok(()) };
    service.certificate().peers().check_sender(request.headers())?;
    let connection: ClientConnection =
        serde_json::from_slice(client.as_bytes()).map_err(|error| {
            ApiError::new(ErrorReason::BadValue, format!("{CLIENT_HEADER}: {error}"))
        })?;
    request.extensions_mut().insert(connection);
    request.extensions_mut().insert(ForwardedRequest);
    Ok(())
}

pub(super) async fn to_leader(
    service: HttpState,
    request: Request,
    next: Next,
) -> HttpResult<Response> {
    if !service.is_one_of_several() {
        return Ok(next.run(request).await);
    }
    let (head, body) = request.into_parts();
    let body = whole_body(Request::from_parts(head.clone(), body)).await?;
    Ok(RoutedRequest { service: &service, head, body, next }.route().await)
}

/// How long a request waits for a leader.
pub(super) fn leader_timeout(leadership: &Leadership) -> Duration {
    leadership.peer_timeout() * 2 + ELECTION_MARGIN
}

pub(super) fn no_quorum() -> ApiError {
    let message = "this monitor has no connection to a leader, which needs a majority of the monitors: see 'pgtandem monitors'";
    ApiError::new(ErrorReason::NoQuorum, message)
}

struct RoutedRequest<'a> {
    service: &'a MonitorService,
    head: Parts,
    body: Bytes,
    next: Next,
}

impl RoutedRequest<'_> {
    async fn route(&self) -> Response {
        let leadership = self.service.leadership();
        let max_wait = leader_timeout(leadership);
        let (mut roles, mut deadline) = (leadership.role(), None);
        loop {
            let role = roles.borrow_and_update().clone();
            let mut failure = None;
            if let Some(response) = self.attempt(&role, &roles).await {
                let is_final = response.status() != StatusCode::SERVICE_UNAVAILABLE
                    || !self.may_repeat()
                    || (role.period().is_some() && role.period() == leadership.period());
                if is_final {
                    return self.until_change(response, roles);
                }
                failure = Some(response);
            }
            let since =
                if let LeaderRole::Leaderless(since) = role { since } else { Instant::now() };
            let end = *deadline.get_or_insert(since + max_wait);
            if Instant::now() >= end || *self.service.stopping().borrow() {
                return match failure {
                    Some(failure) => failure,
                    None => self.until_change(self.without_leader().await, roles),
                };
            }
            tokio::select! {
                _ = roles.changed() => {}
                () = sleep_until(end.min(Instant::now() + leadership.heartbeat_interval())) => {}
            }
        }
    }

    fn is_forwarded(&self) -> bool {
        self.head.extensions.get::<ForwardedRequest>().is_some()
    }

    /// Only the monitor that the client has called repeats a request.
    fn may_repeat(&self) -> bool {
        let has_key = self.head.headers.contains_key(KEY_HEADER);
        !self.is_forwarded() && (has_key || self.head.method == Method::GET)
    }

    /// `None`: no leader has received the request.
    async fn attempt(
        &self,
        role: &LeaderRole,
        roles: &watch::Receiver<LeaderRole>,
    ) -> Option<Response> {
        match role {
            LeaderRole::Leading(period) => {
                let leadership = self.service.leadership();
                if leadership.confirm(*period, Instant::now()).await {
                    return Some(self.answer_here().await);
                }
                None
            }
            LeaderRole::Following(_) if self.is_forwarded() => Some(failed(not_leader())),
            LeaderRole::Following(url) => {
                // A leader that hands over still answers what it has begun.
                let lost = async {
                    self.change(roles.clone()).await;
                    tokio::time::sleep(self.service.leadership().peer_timeout()).await;
                };
                tokio::select! {
                    response = self.forward(url) => response,
                    () = lost => Some(failed(not_leader())),
                }
            }
            LeaderRole::Leaderless(_) => None,
        }
    }

    async fn answer_here(&self) -> Response {
        let request = Request::from_parts(self.head.clone(), Body::from(self.body.clone()));
        self.next.clone().run(request).await
    }

    async fn forward(&self, url: &str) -> Option<Response> {
        let mut connection: ClientConnection = *self.head.extensions.get()?;
        if let ConnectedClient::Local(user) = &mut connection.client {
            // The numbers of users differ between hosts.
            *user = if is_privileged(*user) { 0 } else { u32::MAX };
        }
        let path = self.head.uri.path_and_query()?.as_str();
        let mut request =
            self.service.certificate().peers().request(self.head.method.clone(), url, path);
        for name in [AUTHORIZATION.as_str(), ApiError::USER_HEADER, KEY_HEADER, "last-event-id"] {
            if let Some(value) = self.head.headers.get(name) {
                request = request.header(name, value);
            }
        }
        let request = request.header(CLIENT_HEADER, serde_json::json!(connection).to_string());
        match request.body(self.body.clone()).send().await {
            Ok(response) => Some(axum::http::Response::from(response).map(Body::new)),
            Err(error) if error.is_connect() => None,
            Err(_) => Some(failed(unavailable(
                "the leader's answer was lost; try again, with the same Idempotency-Key",
            ))),
        }
    }

    async fn without_leader(&self) -> Response {
        if self.head.method == Method::GET && self.service.has_joined() {
            let mut response = self.answer_here().await;
            response
                .headers_mut()
                .insert(ApiError::WARNING_HEADER, HeaderValue::from_static(STALE));
            return response;
        }
        failed(no_quorum())
    }

    /// Waits until the role changes or the process stops.
    fn change(&self, mut roles: watch::Receiver<LeaderRole>) -> impl Future<Output = ()> + use<> {
        let mut stopping = self.service.stopping();
        async move {
            tokio::select! {
                _ = roles.changed() => {}
                _ = stopping.wait_for(|stopping| *stopping) => {}
            }
        }
    }

    /// A stream ends with the leadership. Its client connects again, with the id of its last event.
    fn until_change(&self, response: Response, roles: watch::Receiver<LeaderRole>) -> Response {
        if response.headers().get(CONTENT_TYPE).is_none_or(|kind| kind != "text/event-stream") {
            return response;
        }
        response
            .map(|body| Body::from_stream(body.into_data_stream().take_until(self.change(roles))))
    }
}

fn failed(error: ApiError) -> Response {
    HttpFailure::from(error).into_response()
}
