//! The keepers' calls: the join here, the others in modules.

mod certificate;
mod previous_keeper;
pub(super) mod reports;

pub(super) use certificate::certify;

use super::error::HttpFailure;
use super::extract::JsonBody;
use super::{HttpResult, HttpState, address};
use crate::group::GroupHandle;
use axum::http::StatusCode;
use axum::{Extension, Json};
use fsm::group::{NodeRecord, join};
use net::server::{ClientConnection, ConnectedClient};
use serde::Deserialize;
use shared::api::{ErrorReason, JoinAnswer, JoinRequest};
use shared::ids::FormationId;
use shared::version::{FORMER_RELEASE, is_before_former_release};
use std::net::IpAddr;

/// `?formation=NAME&wait_ms=N&follower_ms=N`.
#[derive(Deserialize)]
pub(super) struct ReportParameters {
    #[serde(default = "default_formation")]
    formation: String,
    #[serde(default)]
    wait_ms: u64,
    follower_ms: Option<u64>,
}

impl ReportParameters {
    fn formation(&self) -> HttpResult<FormationId> {
        self.formation.parse().map_err(|error| HttpFailure::bad_value(&format!("{error}")))
    }
}

fn default_formation() -> String {
    "default".to_owned()
}

/// `POST /v1/join`.
pub(super) async fn join(
    service: HttpState,
    connection: Option<Extension<ClientConnection>>,
    JsonBody(request): JsonBody<JoinRequest>,
) -> HttpResult<Json<JoinAnswer>> {
    let (formation, name) = (request.formation.clone(), request.name.clone());
    let other_host = match connection.map(|Extension(connection)| connection.client) {
        Some(ConnectedClient::Network(client)) => address::other_host(client),
        Some(ConnectedClient::Local(_)) | None => None,
    };
    let joined = admit(&service, other_host, request).await;
    if let Ok(group) = service.group(&formation) {
        match &joined {
            Ok(answer) => {
                group.rejections().remove(name.as_str());
                // Its name was unknown if the record was lost.
                group.rejections().remove(&format!("node {}", answer.identity.node_id));
            }
            Err(failure) => {
                if let Some(why) = failure.rejection() {
                    group.rejections().add(name.as_str(), why);
                }
            }
        }
    }
    joined
}

async fn admit(
    service: &HttpState,
    other_host: Option<IpAddr>,
    mut request: JoinRequest,
) -> HttpResult<Json<JoinAnswer>> {
    check_protocol(service.protocol(), request.protocol)?;
    if request.identity.is_none() {
        address::check(&request.host, other_host)?;
    } else if !request.unchanged && net::node::is_reserved(&request.host) {
        address::check(&request.host, None)?;
    }
    let group = match &request.identity {
        Some(_) => service.group_or_lost(&request).await?,
        None => service.group(&request.formation)?,
    };
    service.check_rank(&group, request.identity.as_ref(), request.monitor_rank).await?;
    let is_member = match &request.identity {
        Some(identity) => group.member(identity).await?.is_some(),
        None => false,
    };
    if !is_member {
        let token = request.token.as_deref();
        let returns =
            request.identity.is_some() && group.inspect(|group| group.record.quarantined).await?;
        if !(returns && service.access().admits_member(&request.formation, token)) {
            service.access().admit(&request.formation, token)?;
        }
        if request.identity.is_none() {
            service.access().admit_new_node(&request.formation)?;
        } else if let Some(needed) = &request.needed_tokens
            && returns
        {
            service.access().inherit(service.store()?, &request.formation, needed).await?;
        }
    }
    request.answers_there = lives_where_another_did(&group, &request).await?;
    request.replaces = detect_former(&group, &request).await?;
    let is_running = request.running;
    let (identity, number, timers) = group.join(request).await?;
    let denies_lease = is_running && denies_lease(&group, &identity).await?;
    let passwords = group.context().passwords.present();
    let monitors = service.monitors().to_vec();
    let authority = service.certificate().trusted();
    Ok(Json(JoinAnswer {
        identity,
        group: number,
        passwords,
        timers,
        monitors,
        authority,
        denies_lease,
    }))
}

/// A monitor in quarantine does not know the primary yet.
async fn denies_lease(
    group: &GroupHandle,
    identity: &shared::api::NodeIdentity,
) -> HttpResult<bool> {
    let id = identity.node_id;
    let denies = group.inspect(move |group| {
        !group.record.quarantined && fsm::group::goals::lease(group.record, id).is_none()
    });
    Ok(denies.await?)
}

/// Whether the joining process answers at its address, if that is registered for another node that does not report.
async fn lives_where_another_did(group: &GroupHandle, request: &JoinRequest) -> HttpResult<bool> {
    let own = request.identity.as_ref().map(|identity| identity.node_id);
    if own.is_none() && !request.takes_place {
        return Ok(false);
    }
    let (host, port) = (request.host.clone(), request.port);
    let known = group.inspect(move |snapshot| {
        let (record, timers) = (snapshot.record, snapshot.timers);
        let is_there = |node: &NodeRecord| node.host == host && node.port == port;
        let mut others =
            record.nodes.iter().filter(|(id, node)| Some(**id) != own && is_there(node));
        let (other, _) = others.next()?;
        (!snapshot.is_reporting(*other)).then(|| timers.report_interval())
    });
    let Some(limit) = known.await? else { return Ok(false) };
    Ok(previous_keeper::is_at(&request.rest, &request.process, limit).await)
}

/// Rejects a second keeper process of a node while the first may still be running. Returns the accepted process that
/// this one replaces.
async fn detect_former(group: &GroupHandle, request: &JoinRequest) -> HttpResult<Option<String>> {
    let Some(identity) = request.identity.clone() else { return Ok(None) };
    let asked = request.clone();
    let known = group.inspect(move |group| {
        let record = group.record;
        let node = record.nodes.get(&asked.identity.as_ref()?.node_id)?;
        let limit = record.settings.timers().report_interval();
        Some((node.clone(), join::former(record, &asked).map(|_| limit)))
    });
    let Some((node, former)) = known.await? else { return Ok(None) };
    if let Some(limit) = former {
        let found = previous_keeper::find(&node, &identity, request, limit).await;
        let asked = request.clone();
        let admitted = group.inspect(move |group| join::admit(group, &asked, found));
        admitted.await??;
    }
    Ok(node.process.map(|process| process.id))
}

fn check_protocol(ours: u32, theirs: u32) -> HttpResult<()> {
    if shared::version::serves(ours, theirs) {
        return Ok(());
    }
    let older = if theirs < ours { "keeper" } else { "monitor" };
    let message = format!(
        "the keeper speaks protocol {theirs}, this monitor {ours} and the one before it: upgrade the \
         {older} first"
    );
    Err(HttpFailure::new(StatusCode::CONFLICT, ErrorReason::Protocol, &message))
}

/// Only a report has the release of its keeper. A keeper whose reports are rejected continues as without a monitor.
fn check_release(version: &str) -> HttpResult<()> {
    if !is_before_former_release(version) {
        return Ok(());
    }
    let message = format!(
        "the keeper runs pgtandem {version}, and this monitor needs {FORMER_RELEASE} or later: upgrade the keeper"
    );
    Err(HttpFailure::new(StatusCode::CONFLICT, ErrorReason::Protocol, &message))
}
