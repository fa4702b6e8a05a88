//! The list of formations, and the status and settings of each.

use super::extract::{JsonBody, PathPart, UrlParameters};
use super::{HttpResult, HttpState, LONGEST_WAIT_MS};
use crate::access::Requester;
use crate::group::GroupHandle;
use crate::service::summary;
use crate::verdict::MonitorVerdict;
use axum::http::StatusCode;
use axum::{Extension, Json};
use fsm::advice;
use fsm::group::goals;
use fsm::pgsettings::secrecy;
use serde::Deserialize;
use shared::api::{
    CreateFormation, FollowSite, FormationSettings, FormationSummary, GroupStatus, MemberAddresses,
    TokenRole,
};
use shared::ids::Revision;
use shared::pgsettings::PostgresConfig;
use std::time::Duration;

/// `GET /v1/formations`.
pub(super) async fn list(service: HttpState) -> HttpResult<Json<Vec<FormationSummary>>> {
    let summaries = service.inspect_all(|group| FormationSummary {
        writable: group.accepts_commits(),
        ..summary(group.record)
    });
    Ok(Json(summaries.await?))
}

/// `POST /v1/formations`.
pub(super) async fn create(
    service: HttpState,
    JsonBody(wanted): JsonBody<CreateFormation>,
) -> HttpResult<Json<FormationSummary>> {
    Ok(Json(service.create_formation(wanted).await?))
}

/// `POST /v1/formations/{f}/follow`.
pub(super) async fn follow(
    service: HttpState,
    path: PathPart,
    JsonBody(follow): JsonBody<FollowSite>,
) -> HttpResult<Json<FormationSummary>> {
    Ok(Json(service.follow_site(&path.parse("formation")?, follow).await?))
}

/// `DELETE /v1/formations/{f}`.
pub(super) async fn remove(service: HttpState, path: PathPart) -> HttpResult<StatusCode> {
    service.drop_formation(&path.parse("formation")?).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `?wait_revision=R&wait_ms=N`.
#[derive(Deserialize)]
pub(super) struct StatusParameters {
    wait_revision: Option<u64>,
    wait_ms: Option<u64>,
}

/// `GET .../status`: waits for a revision newer than `wait_revision`, or the end of `wait_ms`.
pub(super) async fn status(
    service: HttpState,
    path: PathPart,
    UrlParameters(parameters): UrlParameters<StatusParameters>,
) -> HttpResult<Json<GroupStatus>> {
    let group = service.group(&path.parse("formation")?)?;
    if let Some(known) = parameters.wait_revision {
        let wait_ms = parameters.wait_ms.unwrap_or(LONGEST_WAIT_MS).min(LONGEST_WAIT_MS);
        wait_for_revision(&service, &group, Revision(known), wait_ms).await;
    }
    let verdict = MonitorVerdict::of(&service);
    let inspected = group.inspect(move |group| {
        let mut status = advice::status(group);
        status.warnings.extend(verdict.warning(group.record));
        (status, group.timers)
    });
    let (mut status, timers) = inspected.await?;
    service.complete_status(&group, &mut status, &timers);
    Ok(Json(status))
}

async fn wait_for_revision(
    service: &HttpState,
    group: &GroupHandle,
    known: Revision,
    wait_ms: u64,
) {
    let mut watched = group.watch();
    let mut stopping = service.stopping();
    // The answer is the present status, whatever ended the wait.
    tokio::select! {
        _ = watched.wait_for(|watched| watched.revision > known) => {}
        _ = stopping.wait_for(|stopping| *stopping) => {}
        () = tokio::time::sleep(Duration::from_millis(wait_ms)) => {}
    }
}

/// `GET .../settings`.
pub(super) async fn settings(
    service: HttpState,
    path: PathPart,
) -> HttpResult<Json<FormationSettings>> {
    let group = service.group(&path.parse("formation")?)?;
    let settings = group.inspect(|group| FormationSettings {
        formation: group.record.formation.clone(),
        settings: group.record.settings.clone(),
        timers: group.timers,
        number_sync_standbys: u32::try_from(group.record.number_sync_standbys())
            .unwrap_or(u32::MAX),
    });
    Ok(Json(settings.await?))
}

/// `GET .../postgres-settings`.
#[expect(
    clippy::redundant_closure_for_method_calls,
    reason = "the method is for one lifetime, and the closure for all"
)]
pub(super) async fn postgres_settings(
    service: HttpState,
    path: PathPart,
    Extension(requester): Extension<Requester>,
) -> HttpResult<Json<PostgresConfig>> {
    let group = service.group(&path.parse("formation")?)?;
    let mut config = group.inspect(|group| group.postgres_config()).await?;
    // A node has these values in its own files.
    if requester.role == TokenRole::Viewer && requester.node.is_none() {
        secrecy::hide(&mut config);
    }
    Ok(Json(config))
}

/// `GET .../members`.
pub(super) async fn members(
    service: HttpState,
    path: PathPart,
) -> HttpResult<Json<MemberAddresses>> {
    let group = service.group(&path.parse("formation")?)?;
    let members = group.inspect(|group| goals::members(group.record));
    Ok(Json(MemberAddresses { members: members.await? }))
}
