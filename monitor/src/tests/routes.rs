//! Each route of the API with each kind of credential, for its own and for another formation and node.

use super::access::SECURE;
use super::harness::{TestDatabase, TestMonitor, join_request, parse};
use crate::http::routes;
use axum::routing::MethodFilter;
use futures::StreamExt as _;
use net::node::NodeKey;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use shared::api::{JoinAnswer, TokenRole};
use shared::report::NodeReport;
use std::collections::{BTreeMap, BTreeSet};

const EVERYONE: &str =
    "nothing nonsense revoked join other-join monitor viewer operator admin node peer other-node";
const LISTS: &str = "viewer operator admin node peer other-node";
const READERS: &str = "viewer operator admin node peer";
const VIEWERS: &str = "viewer operator admin";

/// Who is not rejected. The paths are those of node1 in the formation `default`. `peer` is the secret of node2 there,
/// `other-node` that of node1 in another formation, and `other-join` a join token of that formation.
const ADMITTED: &[(&str, &str)] = &[
    ("GET /healthz", EVERYONE),
    ("GET /readyz", EVERYONE),
    ("GET /v1/openapi.json", EVERYONE),
    ("GET /v1/rules", EVERYONE),
    ("GET /v1/authority", EVERYONE),
    // Each call on the channel has a secret.
    ("GET /v1/reports", EVERYONE),
    ("GET /v1/peer/{protocol}", ""),
    ("POST /v1/peer/{protocol}", ""),
    ("POST /v1/join", "join"),
    ("POST /v1/monitors/join", "monitor"),
    ("POST /v1/nodes/{id}/report", "node"),
    ("POST /v1/nodes/{id}/certificate", "node"),
    ("GET /metrics", VIEWERS),
    ("GET /dashboard/stream", VIEWERS),
    ("GET /v1/formations", LISTS),
    ("GET /v1/monitors", LISTS),
    ("POST /v1/monitors/transfer", "operator admin"),
    ("DELETE /v1/monitors/members/{name}", "admin"),
    ("POST /v1/https/require", "admin"),
    ("POST /v1/authority/replace", "admin"),
    ("DELETE /v1/authority/former", "admin"),
    ("POST /v1/formations", "admin"),
    ("DELETE /v1/formations/{formation}", "admin"),
    ("POST /v1/formations/{formation}/follow", "admin"),
    ("GET /v1/formations/{formation}/tokens", "admin"),
    ("POST /v1/formations/{formation}/tokens", "admin"),
    ("DELETE /v1/formations/{formation}/tokens/{id}", "admin"),
    ("POST /v1/formations/{formation}/passwords", "admin"),
    ("GET /v1/formations/{formation}/passwords", READERS),
    ("GET /v1/formations/{formation}/status", READERS),
    ("GET /v1/formations/{formation}/settings", READERS),
    ("GET /v1/formations/{formation}/members", READERS),
    ("GET /v1/formations/{formation}/postgres-settings", READERS),
    ("GET /v1/formations/{formation}/explain", READERS),
    ("GET /v1/formations/{formation}/checks", READERS),
    ("POST /v1/formations/{formation}/checks", READERS),
    ("GET /v1/formations/{formation}/backups", READERS),
    ("GET /v1/formations/{formation}/timelines", READERS),
    ("GET /v1/formations/{formation}/events", READERS),
    ("GET /v1/formations/{formation}/stream", READERS),
    ("POST /v1/formations/{formation}/predictions", READERS),
    ("GET /v1/formations/{formation}/operations/{id}", READERS),
    (ACTIONS, "operator admin"),
];
const ACTIONS: &str = "POST /v1/formations/{formation}/actions";

struct GuardedMonitor {
    monitor: TestMonitor,
    credentials: BTreeMap<&'static str, String>,
}

impl GuardedMonitor {
    async fn start(database: &TestDatabase) -> Self {
        let monitor = TestMonitor::with_access(database.store(), SECURE).await;
        let mut credentials = BTreeMap::from([("nothing", String::new())]);
        credentials.insert("nonsense", "nonsense".to_owned());
        for role in TokenRole::ALL {
            credentials.insert(role.as_str(), monitor.token(*role, None).await);
        }
        let revoked = monitor.token(TokenRole::Admin, None).await;
        let id = revoked.split('.').nth(2).unwrap();
        monitor.delete(&format!("/v1/formations/default/tokens/{id}")).await;
        credentials.insert("revoked", revoked);
        monitor.post("/v1/formations", &json!({ "name": "test" })).await;
        let (_, created) = monitor.post("/v1/formations/test/tokens", &json!({})).await;
        credentials.insert("other-join", created["token"].as_str().unwrap().to_owned());
        for (kind, formation, name, token) in [
            ("node", "default", "node1", "join"),
            ("peer", "default", "node2", "join"),
            ("other-node", "test", "node1", "other-join"),
        ] {
            let mut request = join_request(name, Some(&credentials[token]));
            request["formation"] = json!(formation);
            let joined: JoinAnswer = parse(monitor.post("/v1/join", &request).await.1);
            credentials.insert(kind, joined.identity.as_token());
        }
        Self { monitor, credentials }
    }

    async fn admits(&self, kind: &str, route: &str, body: Option<&Value>) -> bool {
        let (method, path) = route.split_once(' ').unwrap();
        let mut secret = self.credentials[kind].as_str();
        if path.starts_with("/v1/nodes/") {
            secret =
                secret.strip_prefix("node/").map_or(secret, |it| it.rsplit('/').next().unwrap());
        }
        let url = format!("{}{path}", self.monitor.url).replace("{formation}", "default");
        let url = url.replace("{id}", "1").replace("{protocol}", "1").replace("{name}", "mon9");
        let mut request = self.monitor.client.request(method.parse().unwrap(), url);
        if !secret.is_empty() {
            request = request.bearer_auth(secret);
        }
        if method != "GET" {
            request = request.json(&body.cloned().unwrap_or_else(|| valid_body(path, secret)));
        } else if path == "/v1/reports" || path.starts_with("/v1/peer/") {
            request = request.header("connection", "upgrade").header("upgrade", "websocket");
            request = request.header("sec-websocket-version", "13");
            request = request.header("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA==");
        }
        let status = request.send().await.unwrap().status();
        assert_ne!(status, StatusCode::METHOD_NOT_ALLOWED, "{route}");
        ![StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&status)
    }
}

/// Some handlers read the body before they check the secret.
fn valid_body(path: &str, secret: &str) -> Value {
    match path.rsplit('/').next().unwrap() {
        "join" if path == "/v1/join" => join_request("node3", Some(secret)),
        "join" => json!({ "protocol": 0, "schema": 0, "id": 1, "urls": [], "called": "" }),
        "report" => json!(NodeReport::of_new_node("keeper")),
        "certificate" => json!({ "request": NodeKey::create().unwrap().request }),
        "actions" => json!({ "action": "pause" }),
        _ => json!({}),
    }
}

#[test]
fn each_route_is_in_the_table_and_in_the_description() {
    let name = |filter: MethodFilter| {
        let mut methods = [Method::GET, Method::POST, Method::DELETE].into_iter();
        methods.find(|method| MethodFilter::try_from(method.clone()).unwrap() == filter).unwrap()
    };
    let routed: BTreeSet<_> =
        routes::all(false).iter().map(|it| format!("{} {}", name(it.method), it.path)).collect();
    assert_eq!(routed, ADMITTED.iter().map(|(route, _)| (*route).to_owned()).collect());
    let document: Value = serde_json::from_str(include_str!("../http/openapi.json")).unwrap();
    let internal = ["/v1/peer/{protocol}", "/v1/monitors/join", "/dashboard/stream"];
    for (method, path) in routed.iter().filter_map(|route| route.split_once(' ')) {
        let is_described = document["paths"][path][method.to_lowercase()].is_object();
        assert!(is_described || internal.contains(&path), "{method} {path}");
    }
}

#[tokio::test]
async fn each_route_admits_only_its_credentials() {
    let database = TestDatabase::start().await;
    let guarded = &GuardedMonitor::start(&database).await;
    let cases = ADMITTED.iter().flat_map(|(route, admitted)| {
        EVERYONE.split(' ').map(move |kind| async move {
            let is_admitted = guarded.admits(kind, route, None).await;
            let is_right = is_admitted == admitted.split(' ').any(|it| it == kind);
            (!is_right).then(|| format!("{route} with {kind}: admitted {is_admitted}"))
        })
    });
    // The answers to failed logins are delayed.
    let found: Vec<_> = futures::stream::iter(cases).buffer_unordered(48).collect().await;
    assert_eq!(found.into_iter().flatten().collect::<Vec<_>>(), [""; 0]);
}

#[tokio::test]
async fn actions_that_destroy_or_give_access_need_an_admin() {
    let database = TestDatabase::start().await;
    let guarded = GuardedMonitor::start(&database).await;
    let set = |name: &str| json!({ "action": "configure", "changes": { name: null } });
    for (action, admitted) in [
        (set("work_mem"), "operator admin"),
        (set("archive_command"), "admin"),
        (json!({ "action": "set_access_rules", "rules": [] }), "admin"),
        (json!({ "action": "set_site_link", "hosts": [] }), "admin"),
        (json!({ "action": "failover", "allow_data_loss": true, "fenced": true }), "admin"),
        (json!({ "action": "drop", "node": "node1", "force": false }), "node admin"),
    ] {
        for kind in ["other-node", "peer", "node", "viewer", "operator", "admin"] {
            let expected = admitted.split(' ').any(|it| it == kind);
            let is_admitted = guarded.admits(kind, ACTIONS, Some(&action)).await;
            assert_eq!(is_admitted, expected, "{action} with {kind}");
        }
    }
}
