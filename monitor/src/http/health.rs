//! What needs no token: health checks, the description of the API, the rules and the authority.

use super::{HttpResult, HttpState};
use axum::Json;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use fsm::rules::RULES;
use shared::api::{AuthorityCertificate, ReadyStatus};

/// `GET /healthz`: the process runs.
pub(super) async fn healthz() -> &'static str {
    "ok\n"
}

/// `GET /readyz`: the monitor serves requests.
pub(super) async fn readyz(service: HttpState) -> (StatusCode, Json<ReadyStatus>) {
    let mut ready = service.readiness();
    // Check the database again: it may have failed since the last check.
    if ready.ready
        && let Ok(store) = service.store()
    {
        ready.ready = store.ping().await.is_ok();
    }
    let status = if ready.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(ready))
}

/// `GET /v1/openapi.json`.
pub(super) async fn openapi() -> impl IntoResponse {
    ([(CONTENT_TYPE, "application/json")], include_str!("openapi.json"))
}

/// `GET /v1/authority`: public, since servers send it at the start of each encrypted connection.
pub(super) async fn authority(service: HttpState) -> HttpResult<Json<AuthorityCertificate>> {
    service.store()?;
    let certificate = service.certificate().for_clients().unwrap_or_default();
    Ok(Json(AuthorityCertificate { certificate }))
}

/// `GET /v1/rules`.
pub(super) async fn rules() -> Json<serde_json::Value> {
    Json(rules_json())
}

/// The rules of the state machine as JSON.
pub fn rules_json() -> serde_json::Value {
    serde_json::json!(RULES)
}
