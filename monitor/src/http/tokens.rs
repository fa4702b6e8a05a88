//! Tokens of keepers, operators and programs, the end of plain HTTP, and the replacement of authority and passwords.

use super::extract::{PathPart, parse_body};
use super::{HttpResult, HttpState};
use crate::access::{NewToken, Requester};
use crate::error::unavailable;
use crate::service::password_change;
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::{Extension, Json};
use shared::api::{
    AccessToken, ApiError, AuthorityChange, CreateToken, ErrorReason, HttpsRequired,
    PasswordChange, RotatePasswords,
};
use shared::ids::FormationId;

/// `GET .../tokens`.
pub(super) async fn list(service: HttpState, path: PathPart) -> HttpResult<Json<Vec<AccessToken>>> {
    let formation: FormationId = path.parse("formation")?;
    service.check_has_tokens(&formation)?;
    Ok(Json(service.access().list(&formation)))
}

/// `POST .../tokens`: the only answer that contains the token itself. Without a body, the token is for keepers.
pub(super) async fn create(
    service: HttpState,
    path: PathPart,
    Extension(requester): Extension<Requester>,
    body: Bytes,
) -> HttpResult<Json<AccessToken>> {
    let formation: FormationId = path.parse("formation")?;
    service.check_has_tokens(&formation)?;
    let wanted = if body.is_empty() { CreateToken::default() } else { parse_body(&body)? };
    let authority = service.certificate().authority();
    let authority = authority.ok_or_else(|| unavailable("the monitor is starting"))?;
    let new = NewToken { formation, wanted, by: requester.describe(), authority };
    Ok(Json(service.access().create(service.store()?, new).await?))
}

/// `POST /v1/https/require`: ends plain HTTP once all keepers use HTTPS.
pub(super) async fn require_https(service: HttpState) -> HttpResult<Json<HttpsRequired>> {
    let waiting_for = service.require_https().await?;
    Ok(Json(HttpsRequired { required: waiting_for.is_empty(), waiting_for }))
}

/// `POST /v1/authority/replace`: begins to replace the authority; the former one stays trusted.
pub(super) async fn replace_authority(service: HttpState) -> HttpResult<Json<AuthorityChange>> {
    Ok(Json(AuthorityChange::new(service.replace_authority().await?)))
}

/// `DELETE /v1/authority/former`: the former authority is trusted no longer, once no node needs it.
pub(super) async fn end_former_authority(service: HttpState) -> HttpResult<Json<AuthorityChange>> {
    Ok(Json(AuthorityChange::new(service.end_former_authority().await?)))
}

/// `GET .../passwords`: which nodes lack the present ones.
pub(super) async fn passwords(
    service: HttpState,
    path: PathPart,
) -> HttpResult<Json<PasswordChange>> {
    Ok(Json(password_change(&service.group(&path.parse("formation")?)?).await?))
}

/// `POST .../passwords`.
pub(super) async fn rotate_passwords(
    service: HttpState,
    path: PathPart,
    Extension(requester): Extension<Requester>,
    body: Bytes,
) -> HttpResult<Json<PasswordChange>> {
    let formation: FormationId = path.parse("formation")?;
    let wanted = if body.is_empty() { RotatePasswords::default() } else { parse_body(&body)? };
    service.rotate_passwords(&formation, wanted).await?;
    let by = requester.describe();
    tracing::info!(formation.id = %formation, requester = by, "the roles get new passwords");
    passwords(service, path).await
}

/// `DELETE .../tokens/{id}`.
pub(super) async fn revoke(service: HttpState, path: PathPart) -> HttpResult<StatusCode> {
    let formation: FormationId = path.parse("formation")?;
    service.check_has_tokens(&formation)?;
    let id: String = path.parse("id")?;
    if service.access().revoke(service.store()?, &formation, &id).await? {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(ApiError::new(ErrorReason::UnknownToken, format!("there is no token {id}")).into())
    }
}
