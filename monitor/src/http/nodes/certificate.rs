//! The certificates of nodes.

use super::ReportParameters;
use crate::http::error::HttpFailure;
use crate::http::extract::{JsonBody, PathPart, UrlParameters};
use crate::http::guard::bearer;
use crate::http::{HttpResult, HttpState};
use crate::secret;
use axum::Json;
use axum::http::HeaderMap;
use shared::api::{CertificateRequest, ErrorReason, IssuedCertificate};
use shared::ids::NodeId;

/// `POST /v1/nodes/{id}/certificate`: a keeper gets a certificate for its own node only.
pub(in crate::http) async fn certify(
    service: HttpState,
    path: PathPart,
    UrlParameters(parameters): UrlParameters<ReportParameters>,
    headers: HeaderMap,
    JsonBody(request): JsonBody<CertificateRequest>,
) -> HttpResult<Json<IssuedCertificate>> {
    let node: NodeId = path.parse("id")?;
    let formation = parameters.formation()?;
    let given = bearer(&headers).unwrap_or_default().to_owned();
    let group = service.group(&formation)?;
    let names = group.inspect(move |group| {
        let known = group.node(node).filter(|known| !known.secret.is_empty())?;
        secret::equal(&given, &known.secret)
            .then(|| (known.host.clone(), group.record.settings.clone()))
    });
    let (host, settings) = names.await?.ok_or_else(|| {
        let message = "only the keeper of a node gets a certificate for it";
        HttpFailure::unauthorized(ErrorReason::BadSecret, message)
    })?;
    Ok(Json(service.certificate().certify(
        (&formation, node),
        host,
        &settings,
        &request.request,
    )?))
}
