//! `/metrics`, and the times of requests.

use super::HttpState;
use crate::metrics::gauges::{GroupGauges, of_monitor};
use axum::body::Body;
use axum::extract::{MatchedPath, Request};
use axum::http::header::CONTENT_TYPE;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use program::gauges::TEXT_FORMAT;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};

/// `GET /metrics`. Only the leader has the groups: a follower neither probes nor grants leases, and each series
/// should exist once.
pub(super) async fn metrics(service: HttpState) -> impl IntoResponse {
    let groups = Arc::new(Mutex::new(GroupGauges::default()));
    if service.leadership().period().is_some() {
        let groups = Arc::clone(&groups);
        let added = service.inspect_all(move |group| {
            groups.lock().unwrap_or_else(PoisonError::into_inner).add(group);
        });
        // The other metrics are available while the monitor is still starting.
        drop(added.await);
    }
    let groups = std::mem::take(&mut *groups.lock().unwrap_or_else(PoisonError::into_inner));
    let families =
        of_monitor(&service).families().chain([service.metrics().text()]).chain(groups.families());
    (
        [(CONTENT_TYPE, TEXT_FORMAT)],
        Body::from_stream(futures::stream::iter(families.map(Ok::<_, Infallible>))),
    )
}

/// Measures the time until the head of the answer, unless the client has asked to wait.
pub(super) async fn time_request(
    service: HttpState,
    route: MatchedPath,
    request: Request,
    next: Next,
) -> Response {
    let waits = request.uri().query().is_some_and(|query| query.contains("wait_"));
    let _timer = (!waits)
        .then(|| service.metrics().requests.with_label_values(&[route.as_str()]).start_timer());
    next.run(request).await
}
