use super::*;
use crate::run::run;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Map, Value, json};
use std::sync::Mutex;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

const LIMIT: Duration = Duration::from_secs(20);
/// The time limit for a server that never answers.
const SHORT: Duration = Duration::from_millis(300);
const TAKEN: ServerAnswer = ServerAnswer::This("HTTP/1.1 204 No Content\r\n\r\n");

/// The answer of a test server.
#[derive(Clone, Copy)]
enum ServerAnswer {
    Nothing,
    This(&'static str),
    /// The second text is repeated endlessly.
    Endless(&'static str, &'static str),
}

/// A test server, and the requests that it has received.
struct WebServer {
    port: u16,
    asked: Arc<Mutex<Vec<String>>>,
}

impl WebServer {
    async fn start(acceptor: Option<TlsAcceptor>, says: ServerAnswer) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let asked = Arc::new(Mutex::new(Vec::new()));
        let notes = Arc::clone(&asked);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, notes) = (acceptor.clone(), Arc::clone(&notes));
                tokio::spawn(async move {
                    match acceptor {
                        None => serve(stream, says, &notes).await,
                        Some(acceptor) => match acceptor.accept(stream).await {
                            Ok(stream) => serve(stream, says, &notes).await,
                            Err(_) => Ok(()),
                        },
                    }
                });
            }
        });
        Self { port, asked }
    }

    fn asked(&self) -> Vec<String> {
        self.asked.lock().unwrap().clone()
    }
}

async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    says: ServerAnswer,
    notes: &Mutex<Vec<String>>,
) -> std::io::Result<()> {
    let mut text = String::new();
    while !text.ends_with('}') {
        let mut buffer = [0; 1024];
        let read = stream.read(&mut buffer).await?;
        if read == 0 {
            return Ok(());
        }
        // A TLS handshake, although the server does not support TLS.
        let Ok(part) = std::str::from_utf8(&buffer[..read]) else { return Ok(()) };
        text.push_str(part);
    }
    notes.lock().unwrap().push(text);
    match says {
        ServerAnswer::Nothing => std::future::pending().await,
        ServerAnswer::This(text) => stream.write_all(text.as_bytes()).await?,
        ServerAnswer::Endless(first, more) => {
            stream.write_all(first.as_bytes()).await?;
            loop {
                stream.write_all(more.as_bytes()).await?;
            }
        }
    }
    stream.shutdown().await
}

/// A certificate authority for tests, created with openssl(1).
struct TestAuthority(CertifiedIssuer<'static, KeyPair>);

impl TestAuthority {
    /// Each authority needs its own name; otherwise only the signatures differ.
    fn new(name: &str) -> Self {
        let mut own = CertificateParams::default();
        own.distinguished_name.push(DnType::CommonName, name);
        own.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(own, KeyPair::generate().unwrap()).unwrap())
    }

    fn web(&self) -> WebSender {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, self.0.pem()).unwrap();
        WebSender::new(&[], Some(file.path())).unwrap()
    }

    /// Creates a server certificate for these names, which expires in this year.
    fn certify(&self, names: &str, year: i32) -> TlsAcceptor {
        let names: Vec<_> = names.split(',').map(str::to_owned).collect();
        let mut server = CertificateParams::new(names).unwrap();
        server.not_after = rcgen::date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = server.signed_by(&key, &self.0).unwrap().into();
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(Arc::new(program::tls::provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)
            .unwrap();
        TlsAcceptor::from(Arc::new(config))
    }
}

async fn post(web: &WebSender, url: &str, limit: Duration) -> RunOutcome {
    let hook = Hook::parse(&format!("on_fence={url}"), &["on_fence"]).unwrap();
    let object: Map<String, Value> =
        json!({ "event_id": "f-1-7", "role": "standby" }).as_object().unwrap().clone();
    run(&hook, web, &object, limit).await
}

fn failed(outcome: RunOutcome) -> String {
    let RunOutcome::Failed(why) = outcome else { panic!("{outcome:?}") };
    assert!(!why.contains("secret"), "{why}");
    why
}

#[tokio::test]
async fn a_notice_is_posted_with_its_id_as_the_key() {
    let server = WebServer::start(None, TAKEN).await;
    let web = WebSender::new(&[], None).unwrap();
    let url = format!("http://us%65r:p%3Ass@127.0.0.1:{}/hook?token=secret#part", server.port);
    assert_eq!(post(&web, &url, LIMIT).await, RunOutcome::Done);
    let asked = server.asked().concat();
    let (head, body) = asked.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("POST /hook?token=secret HTTP/1.1\r\n"), "{head}");
    let head = head.to_lowercase();
    for line in [
        "idempotency-key: f-1-7".to_owned(),
        "content-type: application/json".to_owned(),
        format!("host: 127.0.0.1:{}", server.port),
        // user:p:ss
        "authorization: basic dxnlcjpwonnz".to_owned(),
    ] {
        assert!(head.lines().any(|it| it == line), "{line} is not in {head}");
    }
    assert_eq!(body, r#"{"event_id":"f-1-7","role":"standby"}"#);
}

#[tokio::test]
async fn other_answers_are_failures_and_name_no_url() {
    let web = WebSender::new(&[], None).unwrap();
    let missing =
        WebServer::start(None, ServerAnswer::This("HTTP/1.1 404 Not Found\r\n\r\n")).await;
    let url = |port| format!("http://127.0.0.1:{port}/?token=secret");
    let why = failed(post(&web, &url(missing.port), LIMIT).await);
    assert_eq!(why, "the answer was 404 Not Found");
    let gone = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
    let why = failed(post(&web, &url(gone), LIMIT).await);
    assert!(why.contains("refused"), "{why}");
}

/// A login page would answer the resulting GET with status 200.
#[tokio::test]
async fn a_redirect_is_not_followed() {
    let login = WebServer::start(None, ServerAnswer::This("HTTP/1.1 200 OK\r\n\r\n")).await;
    for status in ["302 Found", "307 Temporary Redirect"] {
        let text = format!(
            "HTTP/1.1 {status}\r\nLocation: http://127.0.0.1:{}/secret\r\n\r\n",
            login.port
        );
        let server = WebServer::start(None, ServerAnswer::This(text.leak())).await;
        let url = format!("http://127.0.0.1:{}/", server.port);
        let why = failed(post(&WebSender::new(&[], None).unwrap(), &url, LIMIT).await);
        assert!(why.contains("redirect"), "{why}");
    }
    assert_eq!(login.asked(), [""; 0]);
}

#[tokio::test]
async fn a_refusal_is_read_within_bounds() {
    let web = WebSender::new(&[], None).unwrap();
    let says = ServerAnswer::Endless("HTTP/1.1 409 Conflict\r\n\r\n", "not \u{1b}[1mnow\n");
    let server = WebServer::start(None, says).await;
    let url = format!("http://127.0.0.1:{}/", server.port);
    let RunOutcome::Refused(why) = post(&web, &url, LIMIT).await else { panic!("no refusal") };
    // Truncation can be in the middle of a line.
    assert!(why.starts_with("not") && !why.contains('\u{1b}'), "{why}");
    let silent = WebServer::start(None, ServerAnswer::This("HTTP/1.1 409 Conflict\r\n\r\n")).await;
    let url = format!("http://127.0.0.1:{}/", silent.port);
    let refused = RunOutcome::Refused("409 Conflict".to_owned());
    assert_eq!(post(&web, &url, LIMIT).await, refused);
}

#[tokio::test]
async fn only_a_server_with_a_valid_certificate_gets_notices() {
    let ours = TestAuthority::new("ours");
    let other = TestAuthority::new("other");
    let server = WebServer::start(Some(ours.certify("localhost,127.0.0.1", 3000)), TAKEN).await;
    for host in ["localhost", "127.0.0.1"] {
        let url = format!("https://{host}:{}/?token=secret", server.port);
        assert_eq!(post(&ours.web(), &url, LIMIT).await, RunOutcome::Done, "{host}");
        let why = failed(post(&other.web(), &url, LIMIT).await);
        assert!(why.contains("UnknownIssuer") && why.contains("--hook-ca-file"), "{why}");
    }
    let without_roots = WebSender::trusting(RootCertStore::empty()).unwrap();
    let url = format!("https://localhost:{}/?token=secret", server.port);
    let why = failed(post(&without_roots, &url, LIMIT).await);
    assert!(why.contains("ca-certificates"), "{why}");
    assert_eq!(server.asked().len(), 2);
    for (name, year, word) in
        [("elsewhere", 3000, "not valid for name"), ("localhost", 2000, "expired")]
    {
        let server = WebServer::start(Some(ours.certify(name, year)), TAKEN).await;
        let url = format!("https://localhost:{}/?token=secret", server.port);
        let why = failed(post(&ours.web(), &url, LIMIT).await);
        assert!(why.to_lowercase().contains(word), "{why}");
        assert_eq!(server.asked(), [""; 0]);
    }
    // A server without TLS.
    let plain = WebServer::start(None, TAKEN).await;
    failed(post(&ours.web(), &format!("https://localhost:{}/", plain.port), SHORT * 10).await);
}

#[tokio::test]
async fn a_server_that_never_answers_is_not_waited_for() {
    let ours = TestAuthority::new("ours");
    let mute = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let tls = WebServer::start(Some(ours.certify("localhost", 3000)), ServerAnswer::Nothing).await;
    let plain = WebServer::start(None, ServerAnswer::Nothing).await;
    let mute = mute.local_addr().unwrap().port();
    for (scheme, port) in [("https", mute), ("https", tls.port), ("http", plain.port)] {
        let outcome = post(&ours.web(), &format!("{scheme}://localhost:{port}/"), SHORT).await;
        assert_eq!(outcome, RunOutcome::TimedOut, "{scheme}");
    }
    assert_eq!((tls.asked().len(), plain.asked().len()), (1, 1));
}

#[test]
fn a_file_without_authorities_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("ca.pem");
    let error = || WebSender::new(&[], Some(&path)).unwrap_err().to_string();
    assert!(error().contains("ca.pem") && error().contains("No such file"), "{}", error());
    for (text, word) in [
        ("", "no certificate"),
        ("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", "invalid"),
    ] {
        std::fs::write(&path, text).unwrap();
        assert!(error().contains(word), "{}", error());
    }
}
