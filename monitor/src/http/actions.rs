//! Operators' requests and their results.

use super::error::HttpFailure;
use super::extract::{JsonBody, PathPart, UrlParameters};
use super::guard::permit_action;
use super::{HttpResult, HttpState, LONGEST_WAIT_MS, address};
use crate::access::Requester;
use crate::group::GroupHandle;
use axum::http::{HeaderMap, StatusCode};
use axum::{Extension, Json};
use serde::Deserialize;
use shared::api::{ApiError, ErrorReason, OperationOutcome, OperationResult, OperatorAction};
use shared::ids::FormationId;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Long enough for every way to make a unique key.
const LONGEST_KEY: usize = 200;
/// How long an action waits for the catalogue of settings, which the group then requests from its keepers.
const CATALOGUE_LIMIT: Duration = Duration::from_secs(2);

/// `POST .../actions`, with an `Idempotency-Key`: a repeated request gets the result of the first one.
pub(super) async fn act(
    service: HttpState,
    path: PathPart,
    Extension(requester): Extension<Requester>,
    headers: HeaderMap,
    JsonBody(action): JsonBody<OperatorAction>,
) -> HttpResult<Json<OperationResult>> {
    let requester = permit_action(requester, &action)?;
    let formation: FormationId = path.parse("formation")?;
    let group = service.group(&formation)?;
    let key = key(&headers)?;
    if let Some(key) = &key
        && let Some((request, result)) = service.store()?.receipt(&formation, key).await?
    {
        if serde_json::to_value(&action).ok().as_ref() != Some(&request) {
            let message = "this Idempotency-Key was used for another request";
            return Err(HttpFailure::new(StatusCode::CONFLICT, ErrorReason::KeyReused, message));
        }
        let present = find(&group, result.id).await?;
        return Ok(Json(present.unwrap_or(result)));
    }
    if let OperatorAction::SetNode { key, value, .. } = &action
        && key == "host"
    {
        address::check(value.trim(), None)?;
    }
    let (origin, mut seen) = (requester.origin(), group.seen());
    let deadline = Instant::now() + CATALOGUE_LIMIT;
    loop {
        let result = group.act(action.clone(), key.clone(), origin.clone()).await;
        let is_early = result.as_ref().is_err_and(|error| error.is(ErrorReason::NoCatalogue));
        if !is_early
            || Instant::now() >= deadline
            || timeout_at(deadline, seen.changed()).await.is_err()
        {
            return Ok(Json(result?));
        }
    }
}

fn key(headers: &HeaderMap) -> HttpResult<Option<String>> {
    let Some(value) = headers.get("idempotency-key") else { return Ok(None) };
    match value.to_str() {
        Ok(key) if (1..=LONGEST_KEY).contains(&key.len()) => Ok(Some(key.to_owned())),
        Ok(_) | Err(_) => {
            let message = format!("an Idempotency-Key has 1 to {LONGEST_KEY} visible characters");
            Err(HttpFailure::bad_value(&message))
        }
    }
}

/// `?wait_ms=N`.
#[derive(Deserialize)]
pub(super) struct WaitParameters {
    #[serde(default)]
    wait_ms: u64,
}

/// `GET .../operations/{id}`: waits until the operation has ended, or for `wait_ms`.
pub(super) async fn operation(
    service: HttpState,
    path: PathPart,
    UrlParameters(parameters): UrlParameters<WaitParameters>,
) -> HttpResult<Json<OperationResult>> {
    let group = service.group(&path.parse("formation")?)?;
    let id = path.parse("id")?;
    let wait = Duration::from_millis(parameters.wait_ms.min(LONGEST_WAIT_MS));
    let deadline = Instant::now() + wait;
    let mut watched = group.watch();
    let mut stopping = service.stopping();
    loop {
        watched.borrow_and_update();
        let result = find(&group, id).await?.ok_or_else(|| {
            let message = format!("operation {id} does not exist, or no longer exists");
            ApiError::new(ErrorReason::UnknownOperation, message)
        })?;
        if result.outcome != OperationOutcome::Accepted {
            return Ok(Json(result));
        }
        let changed = async {
            tokio::select! {
                changed = watched.changed() => changed.is_ok(),
                _ = stopping.wait_for(|stopping| *stopping) => false,
            }
        };
        if !timeout_at(deadline, changed).await.unwrap_or(false) {
            return Ok(Json(result));
        }
    }
}

async fn find(group: &GroupHandle, id: u64) -> HttpResult<Option<OperationResult>> {
    Ok(group.inspect(move |group| group.record.operation_result(id)).await?)
}
