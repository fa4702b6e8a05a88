//! When reports are answered, and which are rejected.

use super::harness::{TestDatabase, TestMonitor, join_request};
use crate::leadership::ConfirmedLead;
use reqwest::StatusCode;
use serde_json::json;
use shared::PROTOCOL;
use shared::goal::AssignmentVersion;
use shared::ids::{Epoch, Gen, Ticket};
use shared::pgsettings::{KnownSetting, SettingCatalogue};
use shared::report::AcceptedAssignment;
use std::time::{Duration, Instant};

/// How long a report asks to be held. An answer within the second time has another cause.
const HELD_MS: u64 = 20_000;
const BEFORE_ITS_END: Duration = Duration::from_secs(15);

#[tokio::test]
async fn a_report_is_held_until_the_assignment_changes_or_the_wait_ends() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut first = monitor.join("one").await;

    let answer = first.talk(5000).await;
    assert!(answer.revision.0 > 0);
    assert_eq!(answer.assignment.members.len(), 1);
    first.settle().await;

    let begun = Instant::now();
    first.talk(400).await;
    assert!(begun.elapsed() >= Duration::from_millis(390), "{:?}", begun.elapsed());

    let mut waiting = first.clone();
    let waiting = tokio::spawn(async move { waiting.talk(HELD_MS).await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    monitor.join("two").await;
    let answer = tokio::time::timeout(BEFORE_ITS_END, waiting).await.unwrap().unwrap();
    assert_eq!(answer.assignment.members.len(), 2);
}

#[tokio::test]
async fn a_newer_report_answers_the_older_one() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut keeper = monitor.join("one").await;
    keeper.settle().await;
    let mut older = keeper.clone();
    let older = tokio::spawn(async move { older.talk(HELD_MS).await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    keeper.report.seq += 1;
    keeper.report.nonce += 1;
    keeper.talk(100).await;
    let answer = tokio::time::timeout(BEFORE_ITS_END, older).await.unwrap().unwrap();
    assert_eq!(answer.revision, keeper.report.revision);
}

#[tokio::test]
async fn reports_need_the_right_identity() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut keeper = monitor.join("one").await;
    keeper.settle().await;

    let mut stranger = keeper.clone();
    stranger.joined.identity.secret = "wrong".to_owned();
    let (status, error) = stranger.send(0).await;
    assert_eq!((status, &error["reason"]), (StatusCode::UNAUTHORIZED, &json!("bad_secret")));

    // If the same identity is used twice, the second process is rejected and the first continues.
    let mut second = keeper.clone();
    second.restart();
    assert_eq!(second.send(0).await.0, StatusCode::CONFLICT);
    keeper.talk(0).await;

    let unknown = monitor.post("/v1/nodes/77/report", &json!(keeper.report)).await;
    assert_eq!(unknown.0, StatusCode::UNAUTHORIZED, "no secret at all");
    // The monitor itself may have lost its record, so the keeper is not told to stop.
    let strange = monitor
        .client
        .post(format!("{}/v1/nodes/77/report", monitor.url))
        .bearer_auth("x")
        .json(&keeper.report)
        .send()
        .await
        .unwrap();
    assert_eq!(strange.status(), StatusCode::CONFLICT);
    let broken = monitor.post("/v1/nodes/1/report", &json!({ "protocol": 1 })).await;
    assert_eq!((broken.0, &broken.1["code"]), (StatusCode::BAD_REQUEST, &json!(1)));
}

#[tokio::test]
async fn keepers_of_another_protocol_are_refused() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut keeper = monitor.join("one").await;
    for theirs in [PROTOCOL + 1, u32::MAX] {
        let mut request = join_request("two", None);
        request["protocol"] = json!(theirs);
        let (status, error) = monitor.post("/v1/join", &request).await;
        assert_eq!((status, &error["code"]), (StatusCode::CONFLICT, &json!(3)));
        assert_eq!(error["reason"], "protocol");
        assert!(error["message"].as_str().unwrap().contains("upgrade the monitor"));
    }
    keeper.report.protocol = PROTOCOL + 1;
    assert_eq!(keeper.send(0).await.0, StatusCode::CONFLICT);
    keeper.report.protocol = PROTOCOL - 1;
    keeper.report.keeper_version = "0.5.0-dev".to_owned();
    assert_eq!(keeper.send(0).await.0, StatusCode::OK);
    keeper.report.keeper_version = "0.4.0-dev".to_owned();
    let (status, error) = keeper.send(0).await;
    assert_eq!((status, &error["reason"]), (StatusCode::CONFLICT, &json!("protocol")));
    assert!(error["message"].as_str().unwrap().contains("0.5 or later: upgrade the keeper"));
}

#[tokio::test]
async fn a_closed_connection_is_noticed_and_lets_the_next_process_in() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut keeper = monitor.join("one").await;
    keeper.settle().await;
    let mut dying = keeper.clone();
    let dying = tokio::spawn(async move { dying.talk(HELD_MS).await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    keeper.restart();
    assert_eq!(keeper.send(0).await.0, StatusCode::CONFLICT);
    dying.abort();
    monitor.until("the node is dead", |status| status["nodes"][0]["health"] == "bad").await;
    let mut again = join_request("one", None);
    again["identity"] = json!(keeper.joined.identity);
    again["process"] = json!({ "id": keeper.report.keeper, "start": 1, "since": 0 });
    // The former process may still hold a lease.
    while monitor.post("/v1/join", &again).await.0 == StatusCode::TOO_MANY_REQUESTS {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(keeper.send(0).await.0, StatusCode::OK);
    monitor.until("the node is back", |status| status["nodes"][0]["health"] == "ok").await;
}

#[tokio::test]
async fn a_monitor_that_stops_answers_what_it_holds() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut keeper = monitor.join("one").await;
    keeper.settle().await;
    let held = tokio::spawn(async move { keeper.talk(HELD_MS).await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    monitor.stop();
    tokio::time::timeout(BEFORE_ITS_END, held).await.unwrap().unwrap();
}

/// Reports stay small: a keeper sends the list of its server's settings only on request.
#[tokio::test]
async fn the_list_of_settings_is_requested_until_it_arrives() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut keeper = monitor.join("one").await;
    keeper.settle().await;
    let path = "/v1/formations/default/actions";
    let set = json!({ "action": "configure", "changes": { "work_mem": "8MB" }, "by": "ann" });
    let (status, error) = monitor.post(path, &set).await;
    assert_eq!((status, &error["code"]), (StatusCode::TOO_MANY_REQUESTS, &json!(6)));

    keeper.report.postgres.version = Some("15.18".to_owned());
    keeper.report.postgres.running = true;
    assert!(keeper.talk(0).await.wants_catalogue);
    let known = KnownSetting {
        vartype: "integer".to_owned(),
        unit: Some("kB".to_owned()),
        min_val: Some("64".to_owned()),
        max_val: Some("2147483647".to_owned()),
        enumvals: Vec::new(),
        context: "user".to_owned(),
    };
    let settings = [("work_mem".to_owned(), known)].into();
    let catalogue = SettingCatalogue { version: "15.18".to_owned(), settings };
    keeper.report.catalogue = Some(Box::new(catalogue));
    assert!(!keeper.talk(0).await.wants_catalogue);
    keeper.report.catalogue = None;
    assert!(!keeper.talk(0).await.wants_catalogue);

    let (status, done) = monitor.post(path, &set).await;
    assert_eq!((status, &done["outcome"]), (StatusCode::OK, &json!("done")));
    let received = keeper.talk(5000).await.assignment.settings.clone();
    assert_eq!(received.values["work_mem"], "8MB");
    let path = "/v1/formations/default/postgres-settings";
    let applied = |seen: &serde_json::Value| seen["nodes"][0]["applied"].clone();
    assert_eq!(applied(&monitor.get(path).await.1), json!(false));
    keeper.report.settings.revision = received.revision;
    keeper.talk(0).await;
    assert_eq!(applied(&monitor.get(path).await.1), json!(true));
}

/// A report that shows that the record is an old copy gets no answer from that record. Neither does any other report
/// while the quarantine is being stored (C24).
#[tokio::test]
async fn a_report_that_shows_an_old_record_brings_nothing() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut keeper = monitor.join("one").await;
    keeper.settle().await;
    let order = AssignmentVersion { ticket: Ticket(1 << 40), generation: Gen(1) };
    keeper.report.accepted = Some(AcceptedAssignment { order, epoch: Epoch(1) });
    let (status, error) = keeper.send(0).await;
    assert_eq!((status, &error["reason"]), (StatusCode::CONFLICT, &json!("quarantine")));
    monitor
        .until("the quarantine", |status| !status["warnings"].as_array().unwrap().is_empty())
        .await;
}

#[tokio::test]
async fn the_urls_of_the_monitor_are_sent_once() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut keeper = monitor.join("one").await;
    keeper.report.monitors = Some(Vec::new());
    let received = keeper.talk(0).await.monitors;
    assert_eq!(received, ["http://monitor:7432"]);
    keeper.report.monitors = Some(received);
    assert!(keeper.talk(0).await.monitors.is_empty());
}

/// Rule 15: a confirmation from before the report does not count, and the end of the leadership ends the wait.
#[tokio::test]
async fn an_answer_waits_for_a_majority() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut keeper = monitor.join("one").await;
    keeper.settle().await;
    let leadership = monitor.service.leadership();
    let confirm = || leadership.lead(ConfirmedLead::Before(tokio::time::Instant::now()));
    let group = monitor.service.group(&keeper.joined.identity.formation).unwrap();
    for expected in [StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE] {
        confirm();
        let (id, seq) = (keeper.joined.identity.node_id, keeper.report.seq + 1);
        let after_its_arrival = async {
            let mut seen = group.seen();
            let has_arrived =
                || group.inspect(move |it| it.report(id).is_some_and(|it| it.seq == seq));
            while !has_arrived().await.unwrap() {
                seen.changed().await.unwrap();
            }
            if expected == StatusCode::OK { confirm() } else { leadership.lose_leader() }
        };
        let ((status, answer), ()) = tokio::join!(keeper.send(0), after_its_arrival);
        assert_eq!(status, expected, "{answer}");
    }
}
