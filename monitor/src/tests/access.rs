//! Requests without the right to them, over real connections.

use super::harness::{TestDatabase, TestMonitor, join_request};
use crate::access::AccessPolicy;
use crate::https::HttpsUse;
use net::node::NodeKey;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use shared::api::TokenRole;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const STATUS: &str = "/v1/formations/default/status";
const ACTIONS: &str = "/v1/formations/default/actions";
pub(super) const SECURE: AccessPolicy = AccessPolicy {
    plain_http: None,
    needs_tokens: true,
    is_secure: true,
    open_metrics: false,
    is_reachable: true,
};

fn drop_node(name: &str) -> Value {
    json!({ "action": "drop", "node": name, "force": true })
}

impl TestMonitor {
    async fn answer_to(
        &mut self,
        token: Option<&str>,
        (method, path, sent): (Method, &str, Value),
    ) -> (u16, String) {
        let own = std::mem::replace(&mut self.token, token.map(ToOwned::to_owned));
        let (status, answer) = match method {
            Method::GET => self.get(path).await,
            Method::DELETE => self.delete(path).await,
            _ => self.post(path, &sent).await,
        };
        self.token = own;
        (status.as_u16(), answer["reason"].as_str().unwrap_or_default().to_owned())
    }
}

#[tokio::test]
async fn each_request_needs_its_role() {
    let database = TestDatabase::start().await;
    let mut monitor = TestMonitor::with_access(database.store(), SECURE).await;
    let viewer = monitor.token(TokenRole::Viewer, None).await;
    let operator = monitor.token(TokenRole::Operator, None).await;
    let joins = monitor.token(TokenRole::Join, None).await;
    let revoked = monitor.token(TokenRole::Admin, None).await;
    let id = revoked.split('.').nth(2).unwrap();
    let (status, _) = monitor.delete(&format!("/v1/formations/default/tokens/{id}")).await;
    assert_eq!(status, StatusCode::NO_CONTENT);

    let read = || (Method::GET, STATUS, Value::Null);
    let pause = || (Method::POST, ACTIONS, json!({ "action": "pause" }));
    let remove = || (Method::POST, ACTIONS, drop_node("node1"));
    let tokens = || (Method::GET, "/v1/formations/default/tokens", Value::Null);
    for (token, request, status, reason) in [
        (None, read(), 401, "login_required"),
        (Some("nonsense"), read(), 401, "bad_token"),
        (Some(joins.as_str()), read(), 401, "bad_token"),
        (Some(revoked.as_str()), read(), 401, "bad_token"),
        (Some(viewer.as_str()), read(), 200, ""),
        (Some(viewer.as_str()), pause(), 403, "forbidden"),
        (Some(operator.as_str()), remove(), 403, "forbidden"),
        (Some(operator.as_str()), tokens(), 403, "forbidden"),
        (None, (Method::GET, "/metrics", Value::Null), 401, "login_required"),
        (None, (Method::GET, "/readyz", Value::Null), 200, ""),
        (None, (Method::POST, "/v1/formations", json!({})), 401, "login_required"),
    ] {
        let shown = format!("{token:?} {request:?}");
        let answer = monitor.answer_to(token, request).await;
        assert_eq!(answer, (status, reason.to_owned()), "{shown}");
    }
}

#[tokio::test]
async fn a_keeper_acts_only_for_its_own_node() {
    let database = TestDatabase::start().await;
    let mut monitor = TestMonitor::with_access(database.store(), SECURE).await;
    let join = |name, token: Option<&str>| (Method::POST, "/v1/join", join_request(name, token));
    assert_eq!(monitor.answer_to(None, join("node1", None)).await.0, 401);
    let token = monitor.token(TokenRole::Join, None).await;
    let (status, joined) = monitor.post("/v1/join", &join_request("node1", Some(&token))).await;
    assert_eq!(status, StatusCode::OK, "{joined}");
    assert!(joined["authority"].as_str().unwrap().contains("BEGIN CERTIFICATE"));
    let (status, other) = monitor.post("/v1/join", &join_request("node2", Some(&token))).await;
    assert_eq!(status, StatusCode::OK, "{other}");

    let secret = joined["identity"]["secret"].as_str().unwrap();
    let own = format!("node/default/{}/{secret}", joined["identity"]["node_id"]);
    let stolen = format!("node/default/{}/{secret}", other["identity"]["node_id"]);
    let read = || (Method::GET, STATUS, Value::Null);
    let remove = |name| (Method::POST, ACTIONS, drop_node(name));
    assert_eq!(monitor.answer_to(Some(&own), read()).await.0, 200);
    assert_eq!(monitor.answer_to(Some(&stolen), read()).await.1, "bad_secret");
    assert_eq!(monitor.answer_to(Some(&own), remove("node2")).await.1, "forbidden");
    let pause = (Method::POST, ACTIONS, json!({ "action": "pause" }));
    assert_eq!(monitor.answer_to(Some(&own), pause).await.1, "forbidden");
    // The node reports, so the monitor refuses for a reason of its own.
    assert_ne!(monitor.answer_to(Some(&own), remove("node1")).await.1, "forbidden");
}

#[tokio::test]
async fn a_keeper_gets_a_certificate_only_for_its_own_node() {
    let database = TestDatabase::start().await;
    let mut monitor = TestMonitor::with_access(database.store(), SECURE).await;
    let token = monitor.token(TokenRole::Join, None).await;
    let (_, joined) = monitor.post("/v1/join", &join_request("node1", Some(&token))).await;
    let (_, other) = monitor.post("/v1/join", &join_request("node2", Some(&token))).await;
    let secret = joined["identity"]["secret"].as_str().unwrap().to_owned();
    let (own, others) = (&joined["identity"]["node_id"], &other["identity"]["node_id"]);
    let request = NodeKey::create().unwrap().request;
    let ask = |id: &Value, request: &str| {
        let path = format!("/v1/nodes/{id}/certificate");
        (path, json!({ "request": request }))
    };
    for (secret, (path, sent), status, reason) in [
        (Some(secret.as_str()), ask(own, &request), 200, ""),
        (Some(secret.as_str()), ask(others, &request), 401, "bad_secret"),
        (None, ask(own, &request), 401, "bad_secret"),
        (Some(token.as_str()), ask(own, &request), 401, "bad_secret"),
        (Some(secret.as_str()), ask(own, "nonsense"), 400, "bad_value"),
        (Some(secret.as_str()), ask(&json!(99), &request), 401, "bad_secret"),
    ] {
        let answer = monitor.answer_to(secret, (Method::POST, &path, sent)).await;
        assert_eq!(answer, (status, reason.to_owned()), "{path}");
    }
}

#[tokio::test]
async fn plain_http_is_only_for_health_checks() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::with_access(database.store(), SECURE).await;
    assert_eq!(monitor.service.https().present(), HttpsUse::Required, "no keeper needs plain HTTP");
    let plain = monitor.url.replace("https://", "http://");
    for (path, status) in [("/healthz", 200), ("/readyz", 200), (STATUS, 403), ("/metrics", 403)] {
        let answer = monitor.client.get(format!("{plain}{path}")).send().await.unwrap();
        assert_eq!(answer.status().as_u16(), status, "{path}");
    }
}

#[tokio::test]
async fn bodies_are_limited() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let address = monitor.url.replace("http://", "");
    let post = async |length: usize, body: &str| {
        let mut stream = TcpStream::connect(&address).await.unwrap();
        let head = format!(
            "POST /v1/join HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        // The server may answer and close before it has read everything.
        drop(stream.write_all(head.as_bytes()).await);
        let mut answer = Vec::new();
        let read = tokio::time::timeout(Duration::from_secs(30), stream.read_to_end(&mut answer));
        drop(read.await.expect("no answer"));
        String::from_utf8_lossy(&answer).lines().next().unwrap_or_default().to_owned()
    };
    assert_eq!(post(3 << 20, "{").await, "HTTP/1.1 413 Payload Too Large");
    assert_eq!(post(1, "{").await, "HTTP/1.1 400 Bad Request");
    assert_eq!(post(100, "{").await, "HTTP/1.1 408 Request Timeout", "the rest never comes");
}

/// The keepers of an existing cluster get the new URLs before plain HTTP ends.
#[tokio::test]
async fn an_existing_cluster_moves_to_https() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let mut keeper = monitor.join("node1").await;
    keeper.report.monitors = Some(vec!["http://monitor:7432".to_owned()]);
    assert!(keeper.talk(0).await.monitors.is_empty());
    let (_, answer) = monitor.post("/v1/https/require", &json!({})).await;
    assert_eq!(answer, json!({ "required": false, "waiting_for": ["node1"] }));
    let told = keeper.talk(0).await;
    assert_eq!(told.monitors, ["https://monitor:7432", "http://monitor:7432"]);
    let authority = told.authority.expect("the keeper needs it to recognize the monitor");

    keeper.use_https(&authority);
    keeper.talk(0).await;
    let (_, answer) = monitor.post("/v1/https/require", &json!({})).await;
    assert_eq!(answer, json!({ "required": true, "waiting_for": [] }));
    let (status, answer) = monitor.get(STATUS).await;
    assert_eq!((status.as_u16(), &answer["reason"]), (403, &json!("https_required")));
}

/// Otherwise any client could pose as root on the host of a follower.
#[tokio::test]
async fn only_monitors_forward_requests_and_send_messages() {
    let database = TestDatabase::start().await;
    let mut monitor = TestMonitor::start(database.store()).await;
    let as_root = r#"{"client":{"Local":0},"is_private":true}"#;
    for proof in ["", &"0".repeat(64)] {
        let forwarded = monitor.client.get(format!("{}/v1/monitors", monitor.url));
        let message = monitor.client.post(format!("{}/v1/peer/1", monitor.url));
        for request in [forwarded.header("pgtandem-client", as_root), message] {
            let answer = request.header("pgtandem-peer", proof).send().await.unwrap();
            assert_eq!(answer.status(), StatusCode::UNAUTHORIZED);
        }
    }
    monitor.token = Some(monitor.token(TokenRole::Monitor, None).await);
    assert_eq!(monitor.get("/v1/monitors").await.0, StatusCode::UNAUTHORIZED);
    let join = serde_json::json!({ "protocol": 1, "schema": 5, "id": 1, "urls": [], "called": "" });
    assert_eq!(monitor.post("/v1/monitors/join", &join).await.1["reason"], "https_required");
}
