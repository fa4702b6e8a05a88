//! Reports on a channel.

use super::harness::{TestDatabase, TestMonitor};
use crate::https::HttpsUse;
use net::channel::{ChannelClient, ChannelError, ChannelLimits, ChannelTarget};
use net::trust::TrustedAuthorities;
use reqwest::header::HeaderMap;
use serde_json::json;
use shared::report::ReportOutcome;
use std::time::Duration;

fn channel(monitor: &TestMonitor, path: &str) -> ChannelClient {
    let limit = Duration::from_secs(20);
    ChannelClient::new(ChannelTarget {
        url: format!("{}{path}", monitor.url),
        headers: HeaderMap::new(),
        trusted: TrustedAuthorities::default(),
        limits: ChannelLimits { connect: limit, unacknowledged: limit, silence: limit },
    })
}

#[tokio::test]
async fn each_call_is_checked_and_a_known_assignment_is_not_repeated() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut keeper = monitor.join("one").await;
    keeper.settle().await;
    let reports = channel(&monitor, "/v1/reports");
    let send = async |call: &_| reports.call::<ReportOutcome>(call, None).await.unwrap();
    let mut call =
        json!({ "identity": keeper.joined.identity, "wait_ms": 0, "report": keeper.report });
    let first = send(&call).await.unwrap().assignment;
    call["known"] = json!(first.tag);
    assert!(first.whole.is_some() && send(&call).await.unwrap().assignment.whole.is_none());
    monitor.post("/v1/formations/default/actions", &json!({ "action": "pause" })).await;
    assert!(send(&call).await.unwrap().assignment.whole.is_some());

    assert_eq!(send(&json!({})).await.unwrap_err().status, 400);
    call["identity"]["secret"] = json!("wrong");
    assert_eq!(send(&call).await.unwrap_err().status, 401);
    assert_eq!(
        channel(&monitor, "/v1/peer/1").call::<()>(&call, None).await,
        Err(ChannelError::Unsupported)
    );
    monitor.service.https().set(HttpsUse::Required);
    assert_eq!(send(&call).await.unwrap_err().error.reason, "https_required");
}

#[tokio::test]
async fn a_channel_that_is_closed_between_two_reports_is_noticed() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut keeper = monitor.join("one").await;
    keeper.settle().await;
    keeper.report.seq += 1;
    let identity = keeper.joined.identity;
    let call = json!({ "identity": identity, "wait_ms": 0, "report": keeper.report });
    channel(&monitor, "/v1/reports").call::<ReportOutcome>(&call, None).await.unwrap().unwrap();
    monitor.until("the node is dead", |status| status["nodes"][0]["health"] == "bad").await;
    let (group, node) = (monitor.service.group(&identity.formation).unwrap(), identity.node_id);
    assert!(group.inspect(move |group| group.view.nodes[&node].closed).await.unwrap());
}
