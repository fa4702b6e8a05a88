//! The process itself: health checks, metrics, and the descriptions of the API and the rules.

use super::{HttpResult, HttpState};
use crate::group::GroupHandle;
use crate::metrics::header;
use axum::Json;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{Html, IntoResponse};
use fsm::explain::status::status;
use fsm::rules::RULES;
use shared::Timestamp;
use shared::api::{AuthorityCertificate, GroupStatus, NodeStatus, ReadyStatus};
use shared::ids::FormationId;
use std::fmt::Write as _;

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

/// `GET /`.
pub(super) async fn page() -> Html<&'static str> {
    Html(include_str!("page.html"))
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
    RULES
        .iter()
        .map(|rule| {
            serde_json::json!({
                "rule": rule.name,
                "phase": rule.phase,
                "conditions": rule.conditions,
                "next": rule.next,
            })
        })
        .collect()
}

/// `GET /metrics`.
pub(super) async fn metrics(service: HttpState) -> HttpResult<impl IntoResponse> {
    let mut all = Vec::new();
    // The counters are available while the monitor is still starting.
    let groups: Vec<(FormationId, GroupHandle)> = service.groups().unwrap_or_default();
    for (_, group) in groups {
        all.push(group.inspect(status).await?);
    }
    let mut text = String::new();
    let up = u8::from(service.readiness().ready);
    let written = header(&mut text, "ready", "gauge", "Whether the monitor serves requests.")
        .and_then(|()| writeln!(text, "pgtandem_ready {up}"))
        .and_then(|()| write_certificate(&mut text, service.certificate().ends_at()))
        .and_then(|()| write_monitors(&mut text, &service))
        .and_then(|()| service.metrics().write(&mut text))
        .and_then(|()| write_groups(&mut text, &all));
    if written.is_err() {
        return Err(super::internal("the metrics could not be written").into());
    }
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4")], text))
}

fn write_monitors(text: &mut String, service: &HttpState) -> std::fmt::Result {
    let (list, is_leader) = (service.monitor_list(), service.leadership().period().is_some());
    header(text, "monitor_leader", "gauge", "Whether this monitor is the leader.")?;
    writeln!(text, "pgtandem_monitor_leader {}", u8::from(is_leader))?;
    header(text, "monitor_term", "gauge", "Rises with each election of a leading monitor.")?;
    writeln!(text, "pgtandem_monitor_term {}", list.term)?;
    let help = "How many more monitors may fail before failover stops; only on the leader.";
    header(text, "monitor_losses_tolerated", "gauge", help)?;
    if is_leader {
        writeln!(text, "pgtandem_monitor_losses_tolerated {}", list.tolerates)?;
    }
    Ok(())
}

fn write_certificate(text: &mut String, ends_at: Option<Timestamp>) -> std::fmt::Result {
    let help = "When the certificate of the monitor ends, as a Unix time.";
    header(text, "certificate_end_timestamp_seconds", "gauge", help)?;
    match ends_at {
        Some(end) => {
            writeln!(text, "pgtandem_certificate_end_timestamp_seconds {}", end.timestamp())
        }
        None => Ok(()),
    }
}

fn write_groups(text: &mut String, all: &[GroupStatus]) -> std::fmt::Result {
    type MetricValue = fn(&GroupStatus) -> String;
    let gauges: [(&str, &str, MetricValue); 6] = [
        ("group_epoch", "The current epoch.", |status| status.epoch.to_string()),
        ("group_ticket", "The current ticket.", |status| status.ticket.to_string()),
        ("group_revision", "The record's revision.", |status| status.revision.to_string()),
        ("group_writable", "Whether the group accepts writes.", |s| {
            u8::from(s.writable).to_string()
        }),
        ("group_paused", "Whether automation is paused.", |s| u8::from(s.paused).to_string()),
        ("group_sync_required", "Number of standbys that a commit waits for.", |status| {
            status.sync.required.to_string()
        }),
    ];
    for (name, help, value) in gauges {
        header(text, name, "gauge", help)?;
        for status in all {
            let labels = group_labels(status);
            writeln!(text, "pgtandem_{name}{{{labels}}} {}", value(status))?;
        }
    }
    header(text, "group_phase", "gauge", "1 for the current phase of the group.")?;
    for status in all {
        let labels = group_labels(status);
        writeln!(text, "pgtandem_group_phase{{{labels},phase=\"{}\"}} 1", status.phase)?;
    }
    write_nodes(text, all)
}

/// A node's sample of a metric: additional labels, and the value.
type OfNode = fn(&NodeStatus) -> Option<(String, u64)>;

fn write_nodes(text: &mut String, all: &[GroupStatus]) -> std::fmt::Result {
    let families: [(&str, &str, OfNode); 4] = [
        ("node_state", "1 for the node's reported and goal state.", |node| {
            let (reported, goal, role) = (node.reported_state, node.goal_state, &node.role);
            Some((format!(",reported=\"{reported}\",goal=\"{goal}\",role=\"{role}\""), 1))
        }),
        ("node_healthy", "1 for ok, 0 for bad, absent while unknown.", |node| {
            match node.health.as_str() {
                "ok" => Some((String::new(), 1)),
                "bad" => Some((String::new(), 0)),
                _ => None,
            }
        }),
        (
            "node_certificate_end_timestamp_seconds",
            "When the certificate of a node ends, as a Unix time.",
            |node| Some((String::new(), node.certificate_ends_at?.timestamp().try_into().ok()?)),
        ),
        ("node_lag_bytes", "How far a standby is behind the primary.", |node| {
            Some((String::new(), node.lag_bytes?))
        }),
    ];
    for (name, help, sample) in families {
        header(text, name, "gauge", help)?;
        for status in all {
            let group = group_labels(status);
            for (node, (more, value)) in
                status.nodes.iter().filter_map(|node| Some((&node.name, sample(node)?)))
            {
                writeln!(text, "pgtandem_{name}{{{group},node=\"{node}\"{more}}} {value}")?;
            }
        }
    }
    Ok(())
}

fn group_labels(status: &GroupStatus) -> String {
    format!("formation=\"{}\",group=\"{}\"", status.formation, status.group)
}
