//! `/metrics`, and the times of requests.

use super::HttpState;
use crate::metrics::gauges::GroupGauges;
use crate::service::MonitorService;
use crate::verdict::MonitorVerdict;
use axum::body::Body;
use axum::extract::{MatchedPath, Request};
use axum::http::header::CONTENT_TYPE;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use program::gauges::{GaugeText, TEXT_FORMAT};
use std::sync::{Arc, Mutex, PoisonError};

/// `GET /metrics`. Only the leader has the groups: a follower neither probes nor grants leases, and each series
/// should exist once.
pub(super) async fn metrics(service: HttpState) -> impl IntoResponse {
    let groups = Arc::new(Mutex::new(GroupGauges::default()));
    if service.leadership().period().is_some() {
        let groups = Arc::clone(&groups);
        let verdict = Arc::new(MonitorVerdict::of(&service));
        let added = service.inspect_all(move |group| {
            groups.lock().unwrap_or_else(PoisonError::into_inner).add(group, &verdict);
        });
        // The other metrics are available while the monitor is still starting.
        drop(added.await);
    }
    let groups = std::mem::take(&mut *groups.lock().unwrap_or_else(PoisonError::into_inner));
    let families =
        of_monitor(&service).families().chain([service.metrics().text()]).chain(groups.families());
    (
        [(CONTENT_TYPE, TEXT_FORMAT)],
        Body::from_stream(futures::stream::iter(families.map(Ok::<_, !>))),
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

pub(crate) fn of_monitor(service: &MonitorService) -> GaugeText {
    let mut text = GaugeText::new("pgtandem_");
    text.add("ready", "Whether the monitor serves requests.", u8::from(service.readiness().ready));
    text.add(
        "reports_stretched",
        "Whether healthy standbys report less often.",
        u8::from(service.stretch().is_on()),
    );
    let end = service.certificate().ends_at().map(|end| end.timestamp());
    text.add_known(
        "certificate_end_timestamp_seconds",
        "When the monitor's certificate ends.",
        end,
    );
    let end = service.certificate().authority_ends_at().map(|end| end.timestamp());
    text.add_known("authority_end_timestamp_seconds", "When the CA ends.", end);
    let (list, is_leader) = (service.monitor_list(), service.leadership().period().is_some());
    text.add("monitor_leader", "Whether this monitor is the leader.", u8::from(is_leader));
    text.add("monitor_term", "Rises with each election of a leading monitor.", list.term);
    text.add("monitor_voters", "The number of monitors that can lead.", list.voters);
    let help = "How many more monitors may fail before failover stops; only on the leader.";
    text.add_known("monitor_losses_tolerated", help, is_leader.then_some(list.tolerates));
    text
}
