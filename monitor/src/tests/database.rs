//! Restarts of the database and of the monitor.

use super::harness::{TalkingKeeper, TestDatabase, TestMonitor};
use reqwest::StatusCode;
use serde_json::{Value, json};
use std::sync::Arc;

#[tokio::test]
async fn keepers_get_answers_without_the_database() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut keeper = monitor.join("one").await;
    keeper.settle().await;
    database.kill();
    let watched = tokio::spawn({
        let service = Arc::clone(&monitor.service);
        async move { service.run_check_loop().await }
    });

    let path = "/v1/formations/default/actions";
    let action =
        |value| json!({ "action": "set_formation", "key": "stall-timeout", "value": value });
    // A backend may outlive its postmaster for a moment, and commit.
    let mut answer = (StatusCode::OK, Value::Null);
    for n in 1..100 {
        answer = monitor.post(path, &action(format!("{n}s"))).await;
        if answer.0 != StatusCode::OK {
            break;
        }
    }
    let (status, error) = answer;
    assert_eq!((status, &error["reason"]), (StatusCode::SERVICE_UNAVAILABLE, &json!("store_away")));
    keeper.talk(50).await;
    assert_eq!(monitor.get("/healthz").await.0, StatusCode::OK);
    until_ready(&monitor, &mut keeper, false).await;

    let supervised = Arc::clone(&database.embedded);
    let supervised = tokio::spawn(async move { supervised.supervise().await });
    until_ready(&monitor, &mut keeper, true).await;
    // The group checks once a second.
    for _ in 0..100 {
        if monitor.post(path, &action("77s".to_owned())).await.0 == StatusCode::OK {
            break;
        }
        keeper.talk(50).await;
    }
    let settings = monitor.get("/v1/formations/default/settings").await.1;
    assert_eq!(settings["timers"]["stall_timeout_ms"], 77_000);
    watched.abort();
    supervised.abort();
}

/// Waits for `/readyz`. The keeper gets answers all the time.
async fn until_ready(monitor: &TestMonitor, keeper: &mut TalkingKeeper, ready: bool) {
    for _ in 0..200 {
        if (monitor.get("/readyz").await.0 == StatusCode::OK) == ready {
            return;
        }
        keeper.talk(50).await;
    }
    panic!("/readyz never was {ready}");
}

#[tokio::test]
async fn a_restarted_monitor_keeps_its_state() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut keeper = monitor.join("one").await;
    keeper.settle().await;
    monitor.stop();
    let before = monitor.status().await;
    drop(monitor);

    let monitor = TestMonitor::start(database.store()).await;
    let after = monitor.until("the start is decided", |status| status["ticket"] != 1).await;
    assert_eq!(after["nodes"][0]["name"], "one");
    assert_eq!(before["reason"], "unavailable", "{before}");
    let events = monitor.get("/v1/formations/default/events?after=0").await.1;
    for (event, id) in events.as_array().unwrap().iter().zip(1..) {
        assert_eq!(event["id"], id, "{events}");
    }
}

#[tokio::test]
async fn a_second_writer_is_noticed() {
    let database = TestDatabase::start().await;
    let one = TestMonitor::start(database.store()).await;
    let two = TestMonitor::start(database.store()).await;
    let action =
        |value| json!({ "action": "set_formation", "key": "node-timeout", "value": value });
    let path = "/v1/formations/default/actions";
    assert_eq!(two.post(path, &action("5s")).await.0, StatusCode::OK);
    // The first monitor has an old revision: the store rejects the decision, the monitor reads the record again and
    // continues.
    assert_ne!(one.post(path, &action("6s")).await.0, StatusCode::OK);
    one.until("it has read the record", |status| status["ticket"].as_u64() > Some(2)).await;
    assert_eq!(one.post(path, &action("6s")).await.0, StatusCode::OK);
}
