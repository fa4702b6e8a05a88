//! tokio-postgres: one URI with all hosts; the library finds the server that accepts writes.
//!
//! TLS is up to a connector. The one here reads the environment variables of libpq, since the URI cannot contain
//! these options.

use crate::{ANSWER_LIMIT, CONNECT_LIMIT, RowWriter, WHERE, WriteOutcome};
use anyhow::{Context as _, Result};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use std::env::var_os;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_postgres::error::{DbError, Severity};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{AsyncMessage, Client, Config, Connection, NoTls, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;

const INSERT: &str = "insert into client_rows (client, id) values ('tokio-postgres', $1)";

/// A session, and whether the server has warned that a commit did not wait for a standby.
struct TokioSession {
    client: Client,
    warned: Arc<AtomicBool>,
}

/// See the module.
pub(crate) struct TokioWriter {
    config: Config,
    session: Option<TokioSession>,
}

impl TokioWriter {
    pub(crate) fn new(uris: &[String]) -> Result<Self> {
        Ok(Self { config: config(uris)?, session: None })
    }
}

impl RowWriter for TokioWriter {
    async fn write(&mut self, number: i64) -> WriteOutcome {
        let session = match self.session.take() {
            Some(session) => session,
            None => match connect(&self.config).await {
                Ok(session) => session,
                Err(error) => return WriteOutcome::Unreachable(format!("{error:#}")),
            },
        };
        session.warned.store(false, Ordering::SeqCst);
        let outcome = match timeout(ANSWER_LIMIT, session.client.execute(INSERT, &[&number])).await
        {
            Err(_) => WriteOutcome::Unknown(format!("no answer within {ANSWER_LIMIT:?}")),
            Ok(Err(error)) => failed(&error),
            Ok(Ok(_)) if session.warned.load(Ordering::SeqCst) => {
                WriteOutcome::Unknown("committed there, but not waited for".to_owned())
            }
            Ok(Ok(_)) => WriteOutcome::Acknowledged,
        };
        // After any error, the next attempt searches for the primary again.
        if matches!(outcome, WriteOutcome::Acknowledged) {
            self.session = Some(session);
        }
        outcome
    }
}

/// The role of the server that the client finds.
pub(crate) async fn read(uris: &[String]) -> Result<String> {
    let session = connect(&config(uris)?).await?;
    Ok(session.client.query_one(WHERE, &[]).await?.try_get(0)?)
}

fn config(uris: &[String]) -> Result<Config> {
    Ok(uris.first().context("no URI")?.parse()?)
}

async fn connect(config: &Config) -> Result<TokioSession> {
    match tls()? {
        Some(tls) => connect_with(config, MakeRustlsConnect::new(tls)).await,
        None => connect_with(config, NoTls).await,
    }
}

/// Accepts any certificate that one of these authorities has signed for the host's name, whatever `sslmode` is;
/// `None`: no TLS.
fn tls() -> Result<Option<ClientConfig>> {
    let Some(file) = var_os("PGSSLROOTCERT") else { return Ok(None) };
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(file)? {
        roots.add(certificate?)?;
    }
    let provider = Arc::new(program::tls::provider());
    let client =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let client = client.with_root_certificates(roots);
    Ok(Some(match (var_os("PGSSLCERT"), var_os("PGSSLKEY")) {
        (Some(file), Some(key)) => {
            let chain = CertificateDer::pem_file_iter(file)?.collect::<Result<_, _>>()?;
            client.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(key)?)?
        }
        _ => client.with_no_client_auth(),
    }))
}

/// The library's own limit covers only the TCP connection, not a server that accepts it and never answers.
async fn connect_with<T>(config: &Config, tls: T) -> Result<TokioSession>
where
    T: MakeTlsConnect<Socket, Stream: Send + 'static>,
{
    let hosts = u32::try_from(config.get_hosts().len())?;
    let (client, connection) = timeout(CONNECT_LIMIT * hosts, config.connect(tls)).await??;
    let warned = Arc::new(AtomicBool::new(false));
    drop(tokio::spawn(listen(connection, Arc::clone(&warned))));
    Ok(TokioSession { client, warned })
}

/// A warning arrives before the answer that it belongs to.
async fn listen<S>(mut connection: Connection<Socket, S>, warned: Arc<AtomicBool>)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    while let Some(Ok(message)) =
        std::future::poll_fn(|context| connection.poll_message(context)).await
    {
        if let AsyncMessage::Notice(notice) = message
            && notice.message().contains("synchronous replication")
        {
            warned.store(true, Ordering::SeqCst);
        }
    }
}

/// Only an error of severity ERROR proves that the row was not written.
fn failed(error: &tokio_postgres::Error) -> WriteOutcome {
    let text = error.as_db_error().map_or_else(|| error.to_string(), ToString::to_string);
    match error.as_db_error().and_then(DbError::parsed_severity) {
        Some(Severity::Error) => WriteOutcome::Refused(text),
        Some(_) | None => WriteOutcome::Unknown(text),
    }
}
