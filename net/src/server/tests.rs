use super::*;
use crate::authority::{CertificateAuthority, StoredAuthority};
use crate::fingerprint::Fingerprint;
use crate::monitor::{CertificateFiles, ForeignClients};
use crate::node::{self, NodeKey, node_name};
use crate::nodes::{KeeperAddress, KeeperClient};
use crate::trust::{TrustedAuthorities, refusal};
use anyhow::{Context as _, Result, ensure};
use axum::Extension;
use axum::routing::get;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, NamedGroup, RootCertStore};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

const HANG: Duration = Duration::from_secs(30);
const SHORT: Duration = Duration::from_millis(100);
const LIMITS: ConnectionLimits =
    ConnectionLimits { connections: 16, silence: HANG, age: Some(HANG) };
const QUESTION: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

/// An answer that is larger than the socket buffers.
const MUCH: usize = 64 << 20;

struct TestServer {
    address: SocketAddr,
    certificate: watch::Sender<Option<Arc<ServerConfig>>>,
    stop: watch::Sender<bool>,
    ended: tokio::task::JoinHandle<()>,
}

impl TestServer {
    async fn start(limits: ConnectionLimits) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let how = |Extension(connection): Extension<ClientConnection>| async move {
            if connection.is_private { "by TLS" } else { "yes" }
        };
        let router =
            Router::new().route("/", get(how)).route("/much", get(|| async { "x".repeat(MUCH) }));
        let (certificate, certified) = watch::channel(None);
        let (stop, stopping) = watch::channel(false);
        let ended =
            tokio::spawn(WebServer::new(router, certified, limits, stopping).serve(listener));
        Ok(Self { address, certificate, stop, ended })
    }

    /// Gives the server a certificate of a new authority.
    fn certify(&self, names: &[String]) -> Result<Fingerprint> {
        let authority = CertificateAuthority::open(&StoredAuthority::create()?, None)?;
        self.certificate.send_replace(Some(authority.monitor_server(
            names,
            None,
            &ForeignClients::default(),
        )?));
        Ok(authority.fingerprint())
    }

    async fn connect(&self, sent: &str) -> Result<TcpStream> {
        let mut stream = TcpStream::connect(self.address).await?;
        stream.write_all(sent.as_bytes()).await?;
        Ok(stream)
    }

    async fn ask(&self, trusted: &TrustedAuthorities) -> reqwest::Result<String> {
        let client = trusted.web_client().unwrap().no_proxy().timeout(HANG).build()?;
        client.get(format!("https://{}", self.address)).send().await?.text().await
    }
}

/// Reads until the peer closes the connection.
async fn rest(stream: &mut TcpStream) -> Result<String> {
    let mut text = String::new();
    match timeout(HANG, stream.read_to_string(&mut text)).await? {
        // The server has not read all that was sent.
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => Ok(text),
        read => Ok(read.map(|_| text)?),
    }
}

#[tokio::test]
async fn one_port_has_both_protocols() -> Result<()> {
    let server = TestServer::start(LIMITS).await?;
    let authority = server.certify(&[])?;
    let plain = rest(&mut server.connect("GET / HTTP/1.0\r\n\r\n").await?).await?;
    ensure!(plain.ends_with("yes"), "{plain}");
    ensure!(server.ask(&TrustedAuthorities::from_iter([authority])).await? == "by TLS");
    Ok(())
}

#[tokio::test]
async fn only_the_named_authority_is_accepted() -> Result<()> {
    let server = TestServer::start(LIMITS).await?;
    let former = server.certify(&[])?;
    let present = server.certify(&["127.0.0.1".to_owned()])?;
    let trusted = TrustedAuthorities::from_iter([former]);
    let refused = server.ask(&trusted).await.err().context("another authority is accepted")?;
    let why = refusal(&refused).context("no reason")?;
    ensure!(why.contains("another monitor"), "{why}");
    trusted.add(present);
    ensure!(server.ask(&trusted).await? == "by TLS", "added while the client exists");
    let of_host = server.ask(&TrustedAuthorities::default()).await.err();
    let why =
        of_host.as_ref().and_then(|error| refusal(error)).context("the host's authorities")?;
    ensure!(why.contains("does not know"), "{why}");
    Ok(())
}

/// Before the monitor's database is open, it has no certificate.
#[tokio::test]
async fn tls_connections_wait_for_the_certificate() -> Result<()> {
    let server = TestServer::start(LIMITS).await?;
    let authority = CertificateAuthority::open(&StoredAuthority::create()?, None)?;
    let trusted = TrustedAuthorities::from_iter([authority.fingerprint()]);
    let later = async {
        tokio::time::sleep(SHORT).await;
        server.certificate.send_replace(Some(authority.monitor_server(
            &[],
            None,
            &ForeignClients::default(),
        )?));
        Ok::<_, crate::TlsError>(())
    };
    let (answered, certified) = tokio::join!(server.ask(&trusted), later);
    certified?;
    ensure!(answered? == "by TLS");
    Ok(())
}

/// For clients that send nothing, or half a request, or leave the connection open after an answer.
#[tokio::test]
async fn silent_connections_are_closed() -> Result<()> {
    let server = TestServer::start(ConnectionLimits { silence: SHORT, ..LIMITS }).await?;
    for sent in ["", "GET / HT", "\u{16}\u{3}\u{1}"] {
        ensure!(rest(&mut server.connect(sent).await?).await?.is_empty(), "{sent}");
    }
    let answered = rest(&mut server.connect(QUESTION).await?).await?;
    ensure!(answered.starts_with("HTTP/1.1 200") && answered.ends_with("yes"), "{answered}");
    Ok(())
}

/// A connection can be reused as long as it sends requests.
#[tokio::test]
async fn several_requests_on_one_connection() -> Result<()> {
    let server = TestServer::start(LIMITS).await?;
    let last = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    let mut stream = server.connect(&[QUESTION, QUESTION, last].concat()).await?;
    let answered = rest(&mut stream).await?;
    ensure!(answered.matches("200 OK").count() == 3, "{answered}");
    Ok(())
}

/// The connection that has been silent for longest makes room, long before its own limit.
#[tokio::test]
async fn a_silent_connection_gives_its_place_to_the_next_client() -> Result<()> {
    let server = TestServer::start(ConnectionLimits { connections: 2, ..LIMITS }).await?;
    let mut oldest = server.connect("GET / HT").await?;
    let mut kept = server.connect(QUESTION).await?;
    kept.read_exact(&mut [0; 15]).await?;
    let answered = rest(&mut server.connect("GET / HTTP/1.0\r\n\r\n").await?).await?;
    ensure!(answered.ends_with("yes"), "{answered}");
    ensure!(rest(&mut oldest).await?.is_empty());
    Ok(())
}

/// Clients that do not read their answers keep their places only for a limited time.
#[tokio::test]
async fn unread_answers_block_others_only_briefly() -> Result<()> {
    let limits = ConnectionLimits { connections: 2, age: Some(SHORT * 3), ..LIMITS };
    let server = TestServer::start(limits).await?;
    let much = "GET /much HTTP/1.0\r\n\r\n";
    let forgotten = [server.connect(much).await?, server.connect(much).await?];
    let answered = rest(&mut server.connect("GET / HTTP/1.0\r\n\r\n").await?).await?;
    ensure!(answered.ends_with("yes"), "{answered}");
    ensure!(forgotten.len() == 2);
    Ok(())
}

#[tokio::test]
async fn a_head_that_is_too_large_is_refused() -> Result<()> {
    let server = TestServer::start(LIMITS).await?;
    let request = format!("GET / HTTP/1.0\r\nlong: {}\r\n\r\n", "x".repeat(200_000));
    let answered = rest(&mut server.connect(&request).await?).await?;
    ensure!(
        answered.starts_with("HTTP/1.0 431") || answered.starts_with("HTTP/1.1 431"),
        "{answered}"
    );
    Ok(())
}

#[tokio::test]
async fn requests_are_answered_before_the_server_ends() -> Result<()> {
    let server = TestServer::start(LIMITS).await?;
    let mut reading = server.connect("GET /much HTTP/1.0\r\n\r\n").await?;
    reading.read_exact(&mut [0; 15]).await?;
    let idle = server.connect("").await?;
    server.stop.send_replace(true);
    ensure!(rest(&mut reading).await?.len() > MUCH - 1000);
    // It has sent nothing, and stays open.
    timeout(HANG / 2, server.ended).await??;
    drop(idle);
    Ok(())
}

/// Issues a certificate for a node and lets the server answer with it.
fn certify_node(server: &TestServer, authority: &CertificateAuthority, name: &str) -> Result<()> {
    let key = NodeKey::create()?;
    let issued = authority.certify_node(&key.request, name, &["127.0.0.1"])?;
    server.certificate.send_replace(Some(node::server(&key.private_key, &issued.chain)?));
    Ok(())
}

#[tokio::test]
async fn a_node_cannot_answer_for_another_one() -> Result<()> {
    let server = TestServer::start(LIMITS).await?;
    let authority = CertificateAuthority::open(&StoredAuthority::create()?, None)?;
    certify_node(&server, &authority, &node_name("default", 3))?;
    let trusted = TrustedAuthorities::from_iter([authority.fingerprint()]);
    let client = KeeperClient::new(&trusted)?;
    let ask = async |name: Option<String>| {
        let keeper = KeeperAddress { rest: server.address.to_string(), name };
        client.get(&keeper, "/").timeout(HANG).send().await?.text().await
    };
    ensure!(ask(Some(node_name("default", 3))).await? == "by TLS");
    ensure!(ask(None).await? == "yes", "a node without a certificate");
    for other in [node_name("default", 2), node_name("other", 3)] {
        ensure!(ask(Some(other.clone())).await.is_err(), "{other}");
    }
    ensure!(server.ask(&trusted).await.is_err(), "a node is no monitor, also at its own address");
    Ok(())
}

/// While an authority is replaced, clients may know either of the two.
#[tokio::test]
async fn a_new_authority_is_accepted_by_clients_of_the_former_one() -> Result<()> {
    let (former, present) = (StoredAuthority::create()?, StoredAuthority::create()?);
    let alone = CertificateAuthority::open(&former, None)?;
    let both = CertificateAuthority::open(&present, Some(&former))?;
    let server = TestServer::start(LIMITS).await?;
    server.certificate.send_replace(Some(both.monitor_server(
        &[],
        None,
        &ForeignClients::default(),
    )?));
    for known in [alone.fingerprint(), both.fingerprint()] {
        ensure!(server.ask(&TrustedAuthorities::from_iter([known])).await? == "by TLS");
    }
    let present = CertificateAuthority::open(&present, None)?;
    server.certificate.send_replace(Some(present.monitor_server(
        &[],
        None,
        &ForeignClients::default(),
    )?));
    let refused = server.ask(&TrustedAuthorities::from_iter([alone.fingerprint()])).await;
    ensure!(refused.is_err(), "the former authority counts no longer");
    Ok(())
}

/// A client that trusts neither gets the operator's certificate, as browsers do.
#[tokio::test]
async fn each_client_gets_a_certificate_that_it_can_verify() -> Result<()> {
    let (own, of_operator) = (StoredAuthority::create()?, StoredAuthority::create()?);
    let (own, signer) =
        (CertificateAuthority::open(&own, None)?, CertificateAuthority::open(&of_operator, None)?);
    let key = NodeKey::create()?;
    let issued = signer.certify_node(&key.request, "monitor.example.com", &["127.0.0.1"])?;
    let dir = tempfile::tempdir()?;
    let (certificate, private_key) = (dir.path().join("monitor.crt"), dir.path().join("key"));
    std::fs::write(&certificate, issued.chain)?;
    std::fs::write(&private_key, key.private_key)?;
    let files = CertificateFiles { certificate: &certificate, key: &private_key, authority: None };
    let server = TestServer::start(LIMITS).await?;
    server.certificate.send_replace(Some(own.monitor_server(
        &[],
        Some(&files.load()?),
        &ForeignClients::default(),
    )?));
    ensure!(server.ask(&TrustedAuthorities::from_iter([own.fingerprint()])).await? == "by TLS");
    let browser = node::client(&of_operator.certificate)?;
    let stream = TcpStream::connect(server.address).await?;
    node::connect(stream, browser, "monitor.example.com".to_owned()).await?;
    let of_host = server.ask(&TrustedAuthorities::default()).await.err().context("no error")?;
    ensure!(refusal(&of_host).is_some_and(|why| why.contains("does not know")), "{of_host:?}");
    Ok(())
}

/// Otherwise clients with other preferences can keep the server busy with few connections.
#[tokio::test]
async fn handshakes_are_fast_for_all_clients() -> Result<()> {
    let server = TestServer::start(LIMITS).await?;
    let authority = StoredAuthority::create()?;
    let signer = CertificateAuthority::open(&authority, None)?;
    certify_node(&server, &signer, &node_name("default", 1))?;
    let kx_groups = vec![ring::kx_group::SECP384R1, ring::kx_group::X25519];
    let provider = Arc::new(CryptoProvider { kx_groups, ..program::tls::provider() });
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.certificate.as_bytes())?)?;
    let client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let stream = TcpStream::connect(server.address).await?;
    let connected = node::connect(stream, Arc::new(client), node_name("default", 1)).await?;
    let group = connected.get_ref().1.negotiated_key_exchange_group().context("no group")?;
    ensure!(group.name() == NamedGroup::X25519, "{group:?}");
    Ok(())
}
