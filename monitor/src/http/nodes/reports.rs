//! Reports, as calls on a channel or as HTTP requests. A follower takes each one in, and passes it on to the leader unless
//! it is a copy.

use super::{ReportParameters, check_protocol, check_release};
use crate::clock;
use crate::error::internal;
use crate::group::{ChannelGuard, ReportHold};
use crate::http::error::HttpFailure;
use crate::http::extract::{JsonBody, OpenChannel, PathPart, UrlParameters, parse_text};
use crate::http::forward::{leader_timeout, no_quorum};
use crate::http::guard::{bearer, check_encryption, delay_login};
use crate::http::{HttpResult, HttpState, LONGEST_WAIT_MS};
use crate::leadership::LeaderRole;
use crate::service::MonitorService;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use axum::{Extension, Json};
use net::server::ClientConnection;
use shared::api::{ErrorReason, NodeIdentity};
use shared::report::{NodeReport, ReportAnswer, ReportCall, ReportOutcome, ShortAnswer};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// Simultaneous calls on a keeper's channel. It has two, and a few more while the monitor is late.
const MOST_CALLS: usize = 32;
/// The deadlines of keepers on channels are rounded down to this, so that many groups share a wake-up.
const GRID_MS: u64 = 20;
/// How long a starting monitor holds a report. After an error, the keeper would send the next one sooner.
const START_TIMEOUT: Duration = Duration::from_millis(750);

/// How a report has reached this monitor.
#[derive(Clone, Copy)]
pub(in crate::http) struct ReportPath<'a> {
    /// The keeper's connection is encrypted.
    pub is_private: bool,
    pub is_forwarded: bool,
    pub channel: Option<&'a ChannelGuard>,
}

/// `GET /v1/reports`.
pub(in crate::http) async fn channel(
    service: HttpState,
    Extension(connection): Extension<ClientConnection>,
    OpenChannel(channel): OpenChannel,
) -> Response {
    let (guard, is_private) = (Arc::new(ChannelGuard::default()), connection.is_private);
    channel.accept(MOST_CALLS, move |json| {
        let guard = Arc::clone(&guard);
        let (service, call) = (Arc::clone(&service), parse_text::<ReportCall>(json));
        async move {
            let is_copy = call.as_ref().is_ok_and(|call| call.follower_ms.is_some());
            let answered = async {
                check_encryption(&service, is_private, "/v1/reports")?;
                drop(timeout(START_TIMEOUT, service.opened()).await);
                let path = ReportPath { is_private, is_forwarded: false, channel: Some(&guard) };
                route(&service, call?, path).await
            };
            let outcome: ReportOutcome = answered.await.map_err(Into::into);
            if outcome.as_ref().is_err_and(|failed| failed.status == StatusCode::UNAUTHORIZED) {
                delay_login(&service, connection).await;
            }
            (outcome.is_ok() || !is_copy).then_some(outcome)
        }
    })
}

/// `POST /v1/nodes/{id}/report`.
pub(in crate::http) async fn post(
    service: HttpState,
    path: PathPart,
    UrlParameters(parameters): UrlParameters<ReportParameters>,
    Parts { headers, extensions, .. }: Parts,
    JsonBody(report): JsonBody<Box<NodeReport>>,
) -> HttpResult<Json<ReportAnswer>> {
    let secret = bearer(&headers).unwrap_or_default().to_owned();
    let identity =
        NodeIdentity { node_id: path.parse("id")?, formation: parameters.formation()?, secret };
    let ReportParameters { wait_ms, follower_ms, .. } = parameters;
    let is_private = extensions.get().is_some_and(|it: &ClientConnection| it.is_private);
    let call = ReportCall { identity, wait_ms, follower_ms, known: None, report };
    let path = ReportPath { is_private, is_forwarded: false, channel: None };
    let mut answer = route(&service, call, path).await?;
    let whole =
        answer.assignment.whole.take().ok_or_else(|| internal("the assignment is missing"))?;
    Ok(Json(answer.with(whole)))
}

async fn route(
    service: &MonitorService,
    call: ReportCall,
    path: ReportPath<'_>,
) -> HttpResult<ShortAnswer> {
    let follows = service.is_one_of_several() && service.leadership().period().is_none();
    if follows && call.follower_ms.is_none() {
        return Box::pin(forward(service, call, path)).await;
    }
    answer_here(service, call, path).await
}

async fn forward(
    service: &MonitorService,
    call: ReportCall,
    path: ReportPath<'_>,
) -> HttpResult<ShortAnswer> {
    // This monitor needs the report if it takes over.
    drop(answer_here(service, call.clone(), path).await);
    let (mut roles, peers) = (service.leadership().role(), service.certificate().peers());
    let deadline = Instant::now() + leader_timeout(service.leadership());
    loop {
        let role = roles.borrow_and_update().clone();
        let failure = match role {
            LeaderRole::Leading(_) => return answer_here(service, call, path).await,
            LeaderRole::Following(url) => tokio::select! {
                outcome = peers.forward_report(&url, call.clone(), path.is_private) => match outcome {
                    Err(failed) if failed.status == StatusCode::SERVICE_UNAVAILABLE => failed.error,
                    outcome => return Ok(outcome?),
                },
                _ = roles.changed() => continue,
            },
            LeaderRole::Leaderless(since)
                if since.elapsed() > leader_timeout(service.leadership()) =>
            {
                return Err(no_quorum().into());
            }
            LeaderRole::Leaderless(_) => no_quorum(),
        };
        if timeout_at(deadline, roles.changed()).await.is_err() {
            return Err(failure.into());
        }
    }
}

/// Passes a report to its group, and waits for the answer.
pub(in crate::http) async fn answer_here(
    service: &MonitorService,
    call: ReportCall,
    path: ReportPath<'_>,
) -> HttpResult<ShortAnswer> {
    let ReportCall { identity, wait_ms, follower_ms, known, report } = call;
    let (formation, node) = (identity.formation.clone(), identity.node_id);
    let group = service.group(&formation)?;
    let monitors = report.monitors.clone();
    let authorities = report.certificate.as_ref().map(|found| found.authorities.clone());
    let held = report.readiness.as_ref().and_then(|readiness| readiness.passwords);
    let now = clock::millis();
    let deadline = now.plus(wait_ms.min(LONGEST_WAIT_MS));
    let early_ms =
        if known.is_some() && wait_ms >= GRID_MS * 10 { deadline.0 % GRID_MS } else { 0 };
    let hold = ReportHold {
        arrived: Instant::now(),
        deadline: deadline.minus(early_ms),
        follower_deadline: now.plus(follower_ms.unwrap_or(0).min(LONGEST_WAIT_MS)),
        known,
        is_forwarded: path.is_forwarded,
    };
    let taken_in = async {
        check_protocol(service.protocol(), report.protocol)?;
        check_release(&report.keeper_version)?;
        if identity.secret.is_empty() {
            let message = "the node's secret is missing: Authorization: Bearer";
            return Err(HttpFailure::unauthorized(ErrorReason::BadSecret, message));
        }
        service.check_rank(&group, Some(&identity), report.monitor_rank).await?;
        Ok(group.report(identity, report, hold, path.channel).await??)
    };
    let answer = taken_in.await;
    if let Some(why) = answer.as_ref().err().and_then(HttpFailure::rejection)
        && service.leadership().period().is_some()
    {
        let name = group.inspect(move |group| group.record.name_of(node)).await?;
        group.rejections().add(&name, why);
    }
    let mut answer = answer?;
    service
        .metrics()
        .report_delay
        .observe(program::gauges::seconds(clock::millis().since(hold.deadline)));
    service.https().record_report(&formation, node, path.is_private);
    answer.monitor_rank = Some(service.rank(&group));
    answer.needed_tokens = Some(service.access().needed_tokens(&formation));
    answer.passwords = held.and_then(|held| group.context().passwords.in_place_of(held));
    answer.stretches &= service.stretch().is_on();
    answer.report_to = service.https().of_each_monitor(path.is_private);
    let trusts_others =
        authorities.is_some_and(|known| known != service.certificate().fingerprints());
    answer.renews_certificate |= trusts_others;
    if trusts_others || monitors.is_some_and(|known| known[..] != service.monitors()[..]) {
        answer.monitors = service.monitors().to_vec();
        answer.authority = service.certificate().trusted();
    }
    Ok(*answer)
}
