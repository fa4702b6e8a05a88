//! A PostgreSQL for each test, a monitor in this process, and a scripted keeper.

use crate::access::{AccessPolicy, NewToken};
use crate::certificate::MonitorCertificate;
use crate::config::access::AccessOptions;
use crate::http;
use crate::service::{MonitorService, ProcessIdentity};
use crate::store::RecordStore;
use net::fingerprint::Fingerprint;
use net::server::{ConnectionLimits, WebServer};
use net::trust::TrustedAuthorities;
use postgres::embedded::EmbeddedServer;
use postgres::programs::ProgramDirectory;
use reqwest::{Method, StatusCode};
use rustix::process::{Pid, Signal, kill_process};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shared::PROTOCOL;
use shared::api::{CreateToken, JoinAnswer, JoinRequest, TokenRole};
use shared::ids::{NodeName, Revision};
use shared::report::{NodeReport, ReportAnswer};
use shared::settings::GroupSettings;
use sqlx::postgres::PgConnectOptions;
use std::os::unix::fs::PermissionsExt as _;
use std::str::FromStr as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Longer than any test.
const HANG: Duration = Duration::from_mins(2);

/// A database that is removed when this is dropped.
pub(crate) struct TestDatabase {
    pub(crate) embedded: Arc<EmbeddedServer>,
    _dir: tempfile::TempDir,
}

impl TestDatabase {
    pub(crate) async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        // The user of PostgreSQL needs access to the directory.
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let programs = ProgramDirectory::find(None).unwrap();
        let embedded =
            EmbeddedServer::open(&dir.path().join("data"), programs, None).await.unwrap();
        Self { embedded: Arc::new(embedded), _dir: dir }
    }

    pub(crate) fn store(&self) -> RecordStore {
        RecordStore::new(vec![PgConnectOptions::from_str(&self.embedded.url()).unwrap()])
    }

    pub(super) fn kill(&self) {
        let pid = Pid::from_raw(self.embedded.pid()).unwrap();
        kill_process(pid, Signal::KILL).unwrap();
    }
}

impl Drop for TestDatabase {
    fn drop(&mut self) {
        let Some(pid) = Pid::from_raw(self.embedded.pid()) else { return };
        let pid_file = self.embedded.instance().data_dir.join("postmaster.pid");
        if kill_process(pid, Signal::QUIT).is_ok() {
            for _ in 0..250 {
                if !pid_file.exists() {
                    return;
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }
}

/// A monitor in this process.
pub(super) struct TestMonitor {
    pub(super) service: Arc<MonitorService>,
    pub(super) url: String,
    pub(super) client: reqwest::Client,
    /// Sent with each request.
    pub(super) token: Option<String>,
    stop: watch::Sender<bool>,
}

impl TestMonitor {
    /// Creates a token.
    pub(super) async fn token(&self, role: TokenRole, expires_in_s: Option<u64>) -> String {
        let wanted = CreateToken { role, expires_in_s };
        let formation = "default".parse().unwrap();
        let authority = self.service.certificate().authority().unwrap();
        let new = NewToken { formation, wanted, by: None, authority };
        let store = self.service.store().unwrap();
        self.service.access().create(store, new).await.unwrap().token.unwrap()
    }

    fn request(&self, method: Method, path: &str) -> reqwest::RequestBuilder {
        let request = self.client.request(method, format!("{}{path}", self.url));
        match &self.token {
            Some(token) => request.bearer_auth(token),
            None => request,
        }
    }

    /// Starts a monitor on a database that may have no schema yet.
    pub(super) async fn start(store: RecordStore) -> Self {
        Self::with_access(store, AccessOptions::default().policy(&[], "127.0.0.1:1")).await
    }

    /// Starts a monitor with these requirements for clients.
    pub(super) async fn with_access(store: RecordStore, access: AccessPolicy) -> Self {
        store.migrate().await.unwrap();
        let scheme = if access.needs_tokens { "https" } else { "http" };
        let (stop, stopping) = watch::channel(false);
        let identity = ProcessIdentity {
            platform: crate::config::platform::PlatformConfig::default(),
            protocol: PROTOCOL,
            monitors: vec![format!("{scheme}://monitor:7432")],
            storage: "embedded".to_owned(),
            stopping,
            hooks: Vec::new(),
            access,
            name: None,
            shares_database: false,
            peers: Vec::new(),
            others: Vec::new(),
            has_secrets: false,
        };
        let certificate = MonitorCertificate::new(None, Vec::new()).unwrap();
        let service = Arc::new(MonitorService::new(identity, certificate));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let limits = ConnectionLimits { connections: 100, silence: HANG, age: None };
        let certificate = service.certificate().watch();
        let router = http::router(Arc::clone(&service));
        // It answers until the test ends.
        let server = WebServer::new(router, certificate, limits, watch::channel(false).1);
        drop(tokio::spawn(server.serve(listener)));
        service.open(store, Some(GroupSettings::default())).await.unwrap();
        let mut monitor = Self { service, url, client: client(), token: None, stop };
        if access.needs_tokens {
            monitor.token = Some(monitor.token(TokenRole::Admin, None).await);
            let authority = monitor.service.certificate().authority();
            monitor.client = client_trusting(authority);
        }
        monitor.until("the start is decided", |status| status["ticket"] != 0).await;
        monitor
    }

    pub(super) fn stop(&self) {
        self.stop.send_replace(true);
    }

    pub(super) async fn get(&self, path: &str) -> (StatusCode, Value) {
        body(self.request(Method::GET, path)).await
    }

    pub(super) async fn post(&self, path: &str, sent: &Value) -> (StatusCode, Value) {
        body(self.request(Method::POST, path).json(sent)).await
    }

    pub(super) async fn delete(&self, path: &str) -> (StatusCode, Value) {
        body(self.request(Method::DELETE, path)).await
    }

    pub(super) async fn status(&self) -> Value {
        self.get("/v1/formations/default/status").await.1
    }

    /// Waits until the status satisfies a condition.
    pub(super) async fn until(&self, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
        let mut last = Value::Null;
        for _ in 0..100 {
            last = self.status().await;
            if is_so(&last) {
                return last;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        panic!("never came: {what}; the last status: {last:#}");
    }

    /// Registers a node.
    pub(super) async fn join(&self, name: &str) -> TalkingKeeper {
        let (status, answer) = self.post("/v1/join", &join_request(name, None)).await;
        assert_eq!(status, StatusCode::OK, "{answer}");
        TalkingKeeper::new(self, parse(answer))
    }
}

/// A request without an answer within this time fails.
fn client_trusting(authority: Option<Fingerprint>) -> reqwest::Client {
    let client = TrustedAuthorities::from_iter(authority).web_client().unwrap();
    client.no_proxy().timeout(Duration::from_secs(25)).build().unwrap()
}

fn client() -> reqwest::Client {
    client_trusting(None)
}

async fn body(request: reqwest::RequestBuilder) -> (StatusCode, Value) {
    let answer = request.send().await.unwrap();
    let status = answer.status();
    (status, answer.json().await.unwrap_or(Value::Null))
}

pub(super) fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

pub(super) fn join_request(name: &str, token: Option<&str>) -> Value {
    let name: NodeName = name.parse().unwrap();
    json!(JoinRequest {
        // A different port for each name; nothing listens there.
        port: name.as_str().bytes().map(u16::from).sum(),
        rest: "127.0.0.1:2".to_owned(),
        token: token.map(ToOwned::to_owned),
        ..JoinRequest::of_new_node("default".parse().unwrap(), name)
    })
}

/// A keeper that only sends reports.
#[derive(Clone)]
pub(super) struct TalkingKeeper {
    pub(super) joined: JoinAnswer,
    pub(super) report: NodeReport,
    url: String,
    client: reqwest::Client,
}

impl TalkingKeeper {
    fn new(monitor: &TestMonitor, joined: JoinAnswer) -> Self {
        let id = joined.identity.node_id;
        Self {
            url: format!("{}/v1/nodes/{id}/report", monitor.url),
            client: client(),
            report: report(),
            joined,
        }
    }

    /// Simulates a restart: the new process has no state.
    pub(super) fn restart(&mut self) {
        self.report.keeper = net::token::new_secret();
        self.report.seq = 0;
        self.report.revision = Revision(0);
        self.client = client();
    }

    /// Sends its further reports by HTTPS.
    pub(super) fn use_https(&mut self, authority: &str) {
        self.client = client_trusting(Fingerprint::of_pem(authority));
        self.url = self.url.replace("http://", "https://");
    }

    /// Sends a report without processing the answer.
    pub(super) async fn send(&mut self, wait_ms: u64) -> (StatusCode, Value) {
        self.report.seq += 1;
        self.report.nonce += 1;
        let request = self
            .client
            .post(&self.url)
            .query(&[("wait_ms", wait_ms)])
            .bearer_auth(&self.joined.identity.secret)
            .json(&self.report);
        body(request).await
    }

    /// Sends a report and processes the answer.
    pub(super) async fn talk(&mut self, wait_ms: u64) -> ReportAnswer {
        let (status, answer) = self.send(wait_ms).await;
        assert_eq!(status, StatusCode::OK, "{answer}");
        let answer: ReportAnswer = parse(answer);
        assert_eq!(answer.nonce, self.report.nonce);
        self.report.revision = answer.revision;
        answer
    }

    /// Reports until the assignment no longer changes.
    pub(super) async fn settle(&mut self) {
        for _ in 0..20 {
            let known = self.report.revision;
            if self.talk(300).await.revision == known {
                return;
            }
        }
        panic!("node {} is told something new for ever", self.joined.identity.node_id);
    }
}

fn report() -> NodeReport {
    NodeReport { nonce: 1000, ..NodeReport::of_new_node("") }
}
