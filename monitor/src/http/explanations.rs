//! Explanations and predictions. They are computed on copies of the record and of the observations, so the group's
//! task does not wait for them.

use super::extract::{JsonBody, PathPart, UrlParameters};
use super::{HttpResult, HttpState};
use crate::error::internal;
use crate::group::GroupHandle;
use crate::outages::{self, Outage};
use crate::verdict::MonitorVerdict;
use axum::Json;
use fsm::group::{GroupRecord, GroupSnapshot};
use fsm::requests::unknown_node;
use fsm::{advice, explain as why, whatif};
use serde::Deserialize;
use shared::api::{
    ApiError, BackupList, Blocker, ErrorReason, FailedCheck, GroupExplanation, GroupReadiness,
    GroupTimelines, MonitorList, OperatorAction, Prediction,
};
use shared::ids::{FormationId, InvalidName, NodeId, NodeName};

/// How many failovers the estimate of the next outage is based on.
const CHANGES: u32 = 5;
/// How many changes of phase are read to explain the timelines: an election has about five.
const PHASES: u32 = 10_000;

/// `?node=NAME&if_dies=NAME,zone:NAME`.
#[derive(Deserialize)]
pub(super) struct ExplainParameters {
    node: Option<NodeName>,
    if_dies: Option<String>,
}

/// `GET .../explain`.
pub(super) async fn explain(
    service: HttpState,
    path: PathPart,
    UrlParameters(parameters): UrlParameters<ExplainParameters>,
) -> HttpResult<Json<GroupExplanation>> {
    let formation: FormationId = path.parse("formation")?;
    let group = service.group(&formation)?;
    let verdict = MonitorVerdict::of(&service);
    let undecided = verdict.undecided.clone();
    let past = match undecided {
        None => service.store()?.newest_stages(&formation, CHANGES).await?,
        Some(_) => Vec::new(),
    };
    let explanation = on_a_copy(&group, move |group| {
        let record = group.record;
        let monitors = &verdict.monitors;
        let node = parameters.node.as_ref().map(|name| id_of(record, name)).transpose()?;
        let gone = parameters.if_dies.as_deref().map(|list| failure_of(record, list, monitors));
        let gone = gone.transpose()?;
        let mut explanation = advice::explain(group, node);
        if node.is_none() {
            explanation.succession = whatif::succession(group, &past);
        }
        if let Some(succession) = &mut explanation.succession {
            let primary = Outage::of_primary(record);
            succession.prediction.warnings.extend(primary.lost_monitors(record, monitors));
            if verdict.failed(record).is_some() {
                succession.outage = None;
            }
        }
        explanation.prediction = gone.map(|gone| gone.predict(group, monitors));
        Ok(explanation)
    });
    let mut explanation = explanation.await?;
    if let Some(FailedCheck { text, .. }) = undecided {
        // Nothing is decided, so the predictions do not hold.
        (explanation.succession, explanation.prediction) = (None, None);
        let has_leader = service.leadership().period().is_some();
        let reason = if has_leader { ErrorReason::StoreUnavailable } else { ErrorReason::NoQuorum };
        let code = reason.as_str().to_owned();
        explanation.blocked_by.insert(0, Blocker { code, nodes: Vec::new(), text });
    }
    Ok(Json(explanation))
}

/// `?check=NUMBER`.
#[derive(Deserialize)]
pub(super) struct CheckParameters {
    check: Option<u64>,
}

/// `GET .../checks`.
pub(super) async fn checks(
    service: HttpState,
    path: PathPart,
    UrlParameters(CheckParameters { check }): UrlParameters<CheckParameters>,
) -> HttpResult<Json<GroupReadiness>> {
    let group = service.group(&path.parse("formation")?)?;
    let verdict = MonitorVerdict::of(&service);
    let found = on_a_copy(&group, move |group| {
        let mut found = verdict.complete(group.record, advice::readiness(group, check));
        let monitors = verdict.monitors;
        found.warnings.extend(outages::crowded_zone(group.record, &monitors));
        found.warnings.extend(outages::crowded_hosts(group.record, &monitors));
        found.warnings.extend(outages::needed_monitor(group, &monitors));
        found.warnings.extend(outages::crowded_machines(group, &monitors));
        Ok(found)
    });
    let mut found = found.await?;
    found.warnings.extend(service.room_warnings());
    Ok(Json(found))
}

/// `POST .../checks`: the keepers check everything now. Nothing is stored.
pub(super) async fn begin_check(
    service: HttpState,
    path: PathPart,
) -> HttpResult<Json<GroupReadiness>> {
    let check = Some(service.group(&path.parse("formation")?)?.check().await?);
    checks(service, path, UrlParameters(CheckParameters { check })).await
}

/// `POST .../predictions`: the expected result of an action. Nothing is stored.
pub(super) async fn predict(
    service: HttpState,
    path: PathPart,
    JsonBody(action): JsonBody<OperatorAction>,
) -> HttpResult<Json<Prediction>> {
    let group = service.group(&path.parse("formation")?)?;
    let prediction = on_a_copy(&group, move |group| whatif::ask(group, &action));
    Ok(Json(prediction.await?))
}

/// `GET .../backups`.
pub(super) async fn backups(service: HttpState, path: PathPart) -> HttpResult<Json<BackupList>> {
    let group = service.group(&path.parse("formation")?)?;
    Ok(Json(group.inspect(why::backups::list).await?.ok_or_else(fsm::requests::no_archive)?))
}

/// `GET .../timelines`.
pub(super) async fn timelines(
    service: HttpState,
    path: PathPart,
) -> HttpResult<Json<GroupTimelines>> {
    let formation: FormationId = path.parse("formation")?;
    let group = service.group(&formation)?;
    let phases = service.store()?.newest_phases(&formation, PHASES).await?;
    let timelines = on_a_copy(&group, move |group| Ok(why::timelines::timelines(group, &phases)));
    Ok(Json(timelines.await?))
}

pub(super) async fn on_a_copy<T: Send + 'static>(
    group: &GroupHandle,
    query: impl FnOnce(&GroupSnapshot<'_>) -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    let copy = group.inspect(|group| (group.record.clone(), group.view.clone(), group.now));
    let (record, view, now) = copy.await?;
    let looked =
        tokio::task::spawn_blocking(move || query(&GroupSnapshot::new(&record, &view, now))).await;
    looked.unwrap_or_else(|error| Err(internal(&format!("the prediction failed: {error}"))))
}

fn id_of(record: &GroupRecord, name: &NodeName) -> Result<NodeId, ApiError> {
    let found = record.node_named(name).map(|(id, _)| id);
    found.ok_or_else(|| unknown_node(record, name))
}

/// The nodes of a list of names and `zone:NAME`, and its zones.
fn failure_of(
    record: &GroupRecord,
    list: &str,
    monitors: &MonitorList,
) -> Result<Outage, ApiError> {
    let mut outage = Outage::default();
    for name in list.split(',') {
        if let Some(zone) = name.strip_prefix("zone:") {
            outage.add_zone(record, zone, monitors)?;
        } else {
            let bad = |error: InvalidName| ApiError::new(ErrorReason::BadValue, error.to_string());
            outage.nodes.insert(id_of(record, &name.parse().map_err(bad)?)?);
        }
    }
    Ok(outage)
}
