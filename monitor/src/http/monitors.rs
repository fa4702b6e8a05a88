//! The list of monitors and its changes, and the messages between them.

use super::error::HttpFailure;
use super::extract::{JsonBody, OpenChannel, PathPart, UrlParameters, parse_body, parse_text};
use super::guard::bearer;
use super::nodes::reports::{ReportPath, answer_here};
use super::{HttpResult, HttpState, address};
use crate::peers::PEER_PROTOCOL;
use crate::peers::client::PeerCall;
use crate::raft::PeerRequest;
use crate::service::{JoinedMonitor, MonitorJoin};
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use axum::{Extension, Json};
use net::server::{ClientConnection, ConnectedClient};
use serde::Deserialize;
use shared::api::{ApiError, ErrorReason, MonitorList, TransferLeader};
use shared::report::FailedReport;

/// The largest message is a copy of all tables without the events: some kilobytes for each formation.
const MESSAGE_BYTES: usize = 1 << 30;

/// `GET /v1/monitors`.
pub(super) async fn list(service: HttpState) -> Json<MonitorList> {
    Json(service.monitor_list())
}

/// `POST /v1/monitors/transfer`. Without a body, the monitor chooses.
pub(super) async fn transfer(service: HttpState, body: Bytes) -> HttpResult<StatusCode> {
    let wanted = if body.is_empty() { TransferLeader::default() } else { parse_body(&body)? };
    service.transfer(wanted.to.as_ref()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `?yes=true`.
#[derive(Deserialize)]
pub(super) struct RemoveParameters {
    #[serde(default)]
    yes: bool,
}

/// `DELETE /v1/monitors/members/{name}`.
pub(super) async fn remove(
    service: HttpState,
    path: PathPart,
    UrlParameters(parameters): UrlParameters<RemoveParameters>,
) -> HttpResult<Json<MonitorList>> {
    service.remove_monitor(&path.parse("name")?, parameters.yes).await?;
    Ok(Json(service.monitor_list()))
}

/// `POST /v1/monitors/join`: the answer contains the authority's private key.
pub(super) async fn join(
    service: HttpState,
    Extension(connection): Extension<ClientConnection>,
    forwarded: Option<Extension<super::forward::ForwardedRequest>>,
    headers: HeaderMap,
    JsonBody(join): JsonBody<MonitorJoin>,
) -> HttpResult<Json<JoinedMonitor>> {
    if !connection.is_private {
        return Err(
            ApiError::new(ErrorReason::HttpsRequired, "a monitor joins only over HTTPS").into()
        );
    }
    service.check_has_data(&join, forwarded.is_some())?;
    service.access().admit_monitor(bearer(&headers))?;
    let url = join.urls.first().map_or("", String::as_str);
    let host = crate::certificate::host_of(url).unwrap_or_default();
    if let ConnectedClient::Network(client) = connection.client
        && address::check(&host, address::other_host(client)).is_err()
    {
        let message = format!(
            "other hosts cannot reach '{url}': give --advertise an address such as {}",
            client.ip()
        );
        return Err(HttpFailure::bad_value(&message));
    }
    Ok(Json(service.add_monitor(join).await?))
}

/// `POST /v1/peer/{protocol}`.
pub(super) async fn peer(
    service: HttpState,
    path: PathPart,
    headers: HeaderMap,
    body: Body,
) -> HttpResult<Json<serde_json::Value>> {
    check_peer(&service, &path, &headers)?;
    let body = axum::body::to_bytes(body, MESSAGE_BYTES).await;
    let request = parse_body(&body.map_err(|error| HttpFailure::bad_value(&error.to_string()))?)?;
    Ok(Json(service.raft()?.answer(request).await?))
}

/// `GET /v1/peer/{protocol}`: a channel for the frequent messages.
pub(super) async fn peer_channel(
    service: HttpState,
    path: PathPart,
    headers: HeaderMap,
    OpenChannel(channel): OpenChannel,
) -> HttpResult<Response> {
    check_peer(&service, &path, &headers)?;
    Ok(channel.accept(usize::MAX, move |json| {
        // The channel may outlive the authority.
        let proven = service.certificate().peers().check_sender(&headers);
        let (service, call) = (service.clone(), parse_text::<PeerCall<Box<PeerRequest>>>(json));
        let answered = async move {
            proven?;
            Ok::<_, HttpFailure>(match call? {
                PeerCall::Raft(request) => service.raft()?.answer(*request).await?,
                PeerCall::Report { call, is_private } => {
                    let path = ReportPath { is_private, is_forwarded: true, channel: None };
                    serde_json::json!(answer_here(&service, call, path).await?)
                }
            })
        };
        async { Some(answered.await.map_err(FailedReport::from)) }
    }))
}

fn check_peer(service: &HttpState, path: &PathPart, headers: &HeaderMap) -> HttpResult<()> {
    service.certificate().peers().check_sender(headers)?;
    let protocol: u32 = path.parse("protocol")?;
    if protocol != PEER_PROTOCOL {
        let message = format!(
            "it uses protocol {PEER_PROTOCOL} between monitors, not {protocol}: run the same version on all monitors"
        );
        return Err(ApiError::new(ErrorReason::Protocol, message).into());
    }
    Ok(())
}
