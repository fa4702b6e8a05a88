//! The API calls of operators and their programs.

use super::harness::{TestDatabase, TestMonitor, join_request};
use reqwest::StatusCode;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

fn set_timeout(value: &str) -> Value {
    json!({ "action": "set_formation", "key": "node-timeout", "value": value })
}

#[tokio::test]
async fn formations_come_and_go() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let wanted = json!({ "name": "second" });
    for _ in 0..2 {
        assert_eq!(monitor.post("/v1/formations", &wanted).await.0, StatusCode::OK);
    }
    let (_, all) = monitor.get("/v1/formations").await;
    let names: Vec<_> = all.as_array().unwrap().iter().map(|f| f["name"].clone()).collect();
    assert_eq!(names, ["default", "second"]);
    let other = json!({ "name": "second", "settings": { "node_timeout_ms": 9000 } });
    assert_eq!(monitor.post("/v1/formations", &other).await.0, StatusCode::CONFLICT);
    let bad = json!({ "name": "bad", "settings": { "node_timeout_ms": 1 } });
    assert_eq!(monitor.post("/v1/formations", &bad).await.0, StatusCode::BAD_REQUEST);

    assert_eq!(monitor.delete("/v1/formations/second").await.0, StatusCode::NO_CONTENT);
    assert_eq!(monitor.delete("/v1/formations/second").await.0, StatusCode::NOT_FOUND);
    monitor.join("one").await;
    let (status, error) = monitor.delete("/v1/formations/default").await;
    assert_eq!((status, &error["nodes"]), (StatusCode::CONFLICT, &json!(["one"])));

    // The event log of the name continues.
    assert_eq!(monitor.post("/v1/formations", &wanted).await.0, StatusCode::OK);
    let path = "/v1/formations/second/events?after=1&wait_ms=5000";
    assert_eq!(monitor.get(path).await.1[0]["id"], 2);
}

#[tokio::test]
async fn joining_with_and_without_tokens() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let path = "/v1/formations/default/tokens";
    let (_, token) = monitor.post(path, &json!({})).await;
    let text = token["token"].as_str().unwrap().to_owned();
    for bad in [None, Some("wrong")] {
        let (status, error) = monitor.post("/v1/join", &join_request("one", bad)).await;
        assert_eq!((status, &error["reason"]), (StatusCode::UNAUTHORIZED, &json!("bad_token")));
    }
    let (status, joined) = monitor.post("/v1/join", &join_request("one", Some(&text))).await;
    assert_eq!(status, StatusCode::OK, "{joined}");
    assert_eq!(joined["monitors"], json!(["http://monitor:7432"]));
    // Once the node has joined, its identity is enough.
    let mut again = join_request("one", None);
    again["identity"] = joined["identity"].clone();
    let (status, rejoined) = monitor.post("/v1/join", &again).await;
    assert_eq!((status, &rejoined["identity"]), (StatusCode::OK, &joined["identity"]));

    let (_, listed) = monitor.get(path).await;
    assert_eq!((&listed[0]["id"], &listed[0]["token"]), (&token["id"], &Value::Null));
    let one = format!("{path}/{}", token["id"].as_str().unwrap());
    assert_eq!(monitor.delete(&one).await.0, StatusCode::NO_CONTENT);
    assert_eq!(monitor.delete(&one).await.0, StatusCode::NOT_FOUND);
    assert_eq!(monitor.post("/v1/join", &join_request("two", None)).await.0, StatusCode::OK);
    let mut elsewhere = join_request("three", None);
    elsewhere["formation"] = json!("nowhere");
    assert_eq!(monitor.post("/v1/join", &elsewhere).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn events_are_waited_for() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let (_, newest) = monitor.get("/v1/formations/default/events").await;
    let last = newest.as_array().unwrap().last().unwrap()["id"].as_u64().unwrap();
    let path = format!("/v1/formations/default/events?after={last}&wait_ms=20000");
    let begun = Instant::now();
    let action = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        monitor.post("/v1/formations/default/actions", &set_timeout("5s")).await
    };
    let ((_, events), (status, _)) = tokio::join!(monitor.get(&path), action);
    assert_eq!(status, StatusCode::OK);
    assert!(begun.elapsed() < Duration::from_secs(20), "only the end of the wait has answered");
    assert_eq!(events[0]["id"], last + 1);
    let (_, none) = monitor.get("/v1/formations/default/events?after=99&wait_ms=50").await;
    assert_eq!(none, json!([]));
    let (_, one) = monitor.get("/v1/formations/default/events?count=1").await;
    assert_eq!(one[0]["id"], last + 1);
}

#[tokio::test]
async fn the_stream_goes_on() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let url = format!("{}/v1/formations/default/stream?after=0", monitor.url);
    let mut stream = monitor.client.get(url).send().await.unwrap();
    assert_eq!(stream.headers()["x-accel-buffering"], "no");
    let mut text = String::new();
    monitor.post("/v1/formations/default/actions", &set_timeout("5s")).await;
    while !text.contains("id: 2\n") {
        let chunk = tokio::time::timeout(Duration::from_secs(5), stream.chunk()).await;
        text.push_str(std::str::from_utf8(&chunk.unwrap().unwrap().unwrap()).unwrap());
    }
    assert!(text.contains("id: 1\n") && text.contains("\"rule\":\"monitor-started\""), "{text}");
}

/// The next status; events and comments are skipped.
async fn next_status(stream: &mut reqwest::Response, text: &mut String) -> Value {
    loop {
        if let Some((_, rest)) = text.split_once("event: status\ndata: ")
            && let Some((data, rest)) = rest.split_once("\n\n")
        {
            let status = serde_json::from_str(data).unwrap();
            *text = rest.to_owned();
            return status;
        }
        let chunk = tokio::time::timeout(Duration::from_secs(10), stream.chunk()).await;
        text.push_str(std::str::from_utf8(&chunk.unwrap().unwrap().unwrap()).unwrap());
    }
}

#[tokio::test]
async fn the_stream_has_the_status_on_request() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut node = monitor.join("one").await;
    node.settle().await;
    let url = format!("{}/v1/formations/default/stream?status=true", monitor.url);
    let mut stream = monitor.client.get(url).send().await.unwrap();
    let mut text = String::new();
    let first = next_status(&mut stream, &mut text).await;
    assert!(first["taken_at"].is_string(), "{first}");
    // A new position is sent although the revision is the same.
    let place = |status: &Value| status["nodes"][0]["lsn"].clone();
    node.report.postgres.lsn = Some("7/7".parse().unwrap());
    node.talk(0).await;
    let mut moved = next_status(&mut stream, &mut text).await;
    while place(&moved) != "7/7" {
        moved = next_status(&mut stream, &mut text).await;
    }
    assert_ne!(place(&first), "7/7");
    assert_eq!(moved["revision"], monitor.status().await["revision"]);
    // Without reports, the passing of time causes no new status, and the stream sends keepalive comments.
    text.clear();
    while !text.contains(":\n\n") {
        let chunk = tokio::time::timeout(Duration::from_secs(10), stream.chunk()).await;
        text.push_str(std::str::from_utf8(&chunk.unwrap().unwrap().unwrap()).unwrap());
    }
}

#[tokio::test]
async fn a_repeated_request_is_executed_once() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let url = format!("{}/v1/formations/default/actions", monitor.url);
    let send = |value: &str| {
        let request = monitor.client.post(&url).header("Idempotency-Key", "k1");
        request.json(&set_timeout(value)).send()
    };
    let (one, two) = tokio::join!(send("5s"), send("5s"));
    let one: Value = one.unwrap().json().await.unwrap();
    let two: Value = two.unwrap().json().await.unwrap();
    let three: Value = send("5s").await.unwrap().json().await.unwrap();
    assert_eq!((&one, &one), (&two, &three));
    assert_eq!(send("6s").await.unwrap().status(), StatusCode::CONFLICT);
    let (_, events) = monitor.get("/v1/formations/default/events").await;
    let settings = events.as_array().unwrap().iter().filter(|event| event["kind"] == "setting");
    assert_eq!(settings.count(), 1);
}

#[tokio::test]
async fn every_page_is_there() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    monitor.join("one").await;
    let (status, ready) = monitor.get("/readyz").await;
    assert_eq!(
        (status, &ready["schema_version"]),
        (StatusCode::OK, &json!(shared::version::SCHEMA))
    );
    for path in ["/healthz", "/metrics", "/", "/v1/rules", "/v1/openapi.json"] {
        assert_eq!(monitor.get(path).await.0, StatusCode::OK, "{path}");
    }
    for path in ["status", "settings", "members", "explain?node=one", "explain?if_dies=one"] {
        let (status, body) = monitor.get(&format!("/v1/formations/default/{path}")).await;
        assert_eq!(status, StatusCode::OK, "{path}: {body}");
    }
    for path in ["/x", "/v1/formations/x/status", "/v1/formations/default/operations/7"] {
        let (status, body) = monitor.get(path).await;
        assert_eq!((status, &body["code"]), (StatusCode::NOT_FOUND, &json!(1)), "{path}");
    }
    for parameter in ["node=nobody", "if_dies=one,nobody"] {
        let path = format!("/v1/formations/default/explain?{parameter}");
        let (status, error) = monitor.get(&path).await;
        assert_eq!((status, &error["reason"]), (StatusCode::NOT_FOUND, &json!("unknown_node")));
        let message = error["message"].as_str().unwrap();
        assert!(message.ends_with("it has one"), "{message}");
    }
    let (status, _) = monitor.get("/v1/formations/default/events?after=x").await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    let document = monitor.get("/v1/openapi.json").await.1;
    for path in document["paths"].as_object().unwrap().keys() {
        let path = path.replace("{formation}", "default").replace("{id}", "1");
        // With an unknown method, only a path that does not exist returns 404.
        let request = monitor.client.request(reqwest::Method::PATCH, monitor.url.clone() + &path);
        let status = request.send().await.unwrap().status();
        assert_eq!(status, StatusCode::METHOD_NOT_ALLOWED, "{path}");
    }
}

#[tokio::test]
async fn a_prediction_changes_nothing() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    monitor.join("one").await;
    let before = monitor.status().await["revision"].clone();
    let path = "/v1/formations/default/predictions";
    let (status, error) = monitor.post(path, &json!({ "action": "switchover" })).await;
    assert_eq!((status, &error["code"]), (StatusCode::CONFLICT, &json!(3)));
    assert_eq!(error["reason"], "no_primary");
    let (status, prediction) = monitor.post(path, &set_timeout("5s")).await;
    assert_eq!(status, StatusCode::OK, "{prediction}");
    assert_eq!(prediction["steps"][0]["reason"], "node-timeout is now 5s");
    let path = "/v1/formations/default/explain?if_dies=one";
    let (_, explanation) = monitor.get(path).await;
    assert_eq!(explanation["prediction"]["outcome"], "would_stand_still", "{explanation}");
    assert_eq!(explanation["succession"], Value::Null);
    assert_eq!(monitor.status().await["revision"], before);
}

#[tokio::test]
async fn the_status_is_waited_for() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let revision = monitor.status().await["revision"].as_u64().unwrap();
    let path = format!("/v1/formations/default/status?wait_revision={revision}&wait_ms=20000");
    let begun = Instant::now();
    let change = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        monitor.post("/v1/formations/default/actions", &set_timeout("5s")).await
    };
    let ((_, status), _) = tokio::join!(monitor.get(&path), change);
    assert!(begun.elapsed() < Duration::from_secs(20), "only the end of the wait has answered");
    assert_eq!(status["revision"], revision + 1);
}

#[tokio::test]
async fn the_samples_of_a_metric_stand_together() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    for name in ["one", "two"] {
        monitor.join(name).await;
    }
    let answer = monitor.client.get(format!("{}/metrics", monitor.url)).send().await.unwrap();
    let text = answer.text().await.unwrap();
    let mut family = "";
    let mut seen = Vec::new();
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            family = rest.split(' ').next().unwrap();
            assert!(!seen.contains(&family), "{family} comes again");
            seen.push(family);
        }
        let name = line.strip_prefix("# TYPE ").or_else(|| line.strip_prefix("# HELP "));
        assert!(name.unwrap_or(line).starts_with(family), "{line} is not of {family}");
    }
    let states = text.lines().filter(|line| line.starts_with("pgtandem_node_state{"));
    assert_eq!(states.count(), 2, "{text}");
}

#[tokio::test]
async fn the_status_names_rejected_keepers() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let (_, token) = monitor.post("/v1/formations/default/tokens", &json!({})).await;
    let token = token["token"].as_str().unwrap();
    monitor.post("/v1/join", &join_request("one", None)).await;
    let mut newer = join_request("two", Some(token));
    newer["protocol"] = json!(99);
    monitor.post("/v1/join", &newer).await;
    let warnings = monitor.status().await["warnings"].to_string();
    for expected in ["keeper of one was rejected", "join token", "keeper of two", "protocol 99"] {
        assert!(warnings.contains(expected), "{warnings}");
    }
    for name in ["one", "two"] {
        let joined = monitor.post("/v1/join", &join_request(name, Some(token))).await;
        assert_eq!(joined.0, StatusCode::OK, "{joined:?}");
    }
    let warnings = monitor.status().await["warnings"].to_string();
    assert!(!warnings.contains("rejected"), "{warnings}");
}

#[tokio::test]
async fn a_prediction_names_the_monitor_on_the_same_host() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    monitor.join("one").await;
    let mut beside = join_request("two", None);
    beside["host"] = json!("monitor");
    assert_eq!(monitor.post("/v1/join", &beside).await.0, StatusCode::OK);
    for (node, is_named) in [("one", false), ("two", true)] {
        let (_, answer) =
            monitor.get(&format!("/v1/formations/default/explain?if_dies={node}")).await;
        let warnings = answer["prediction"]["warnings"].to_string();
        assert_eq!(warnings.contains("no monitor can lead without mon1"), is_named, "{answer}");
    }
}

#[tokio::test]
async fn texts_of_users_do_not_forge_lines() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut request = join_request("one", None);
    request["zone"] = json!("a\nERROR forged");
    assert_eq!(monitor.post("/v1/join", &request).await.1["reason"], "bad_value");
    monitor.join("one").await;
    let path = "/v1/formations/default/actions";
    let set = json!({ "action": "set_node", "node": "one", "key": "zone", "value": "a\nb" });
    assert_eq!(monitor.post(path, &set).await.1["reason"], "bad_value");
}
