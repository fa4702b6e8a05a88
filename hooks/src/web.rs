//! Sends POST requests by HTTP and HTTPS.
//!
//! A server must prove its identity before it receives anything. URLs are never shown, not even in part, and only a
//! limited part of an answer is read. Redirects are not followed: they could send secrets to another server, and most
//! turn a POST into a GET. Proxies are not supported. Time limits are up to the caller.

use crate::hook::{Hook, HookTarget};
use crate::outcome::{LONGEST_REASON, MOST_BYTES, RunOutcome, printable};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, LOCATION};
use hyper::{Method, Request, Response, StatusCode};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use percent_encoding::percent_decode_str;
use program::causes::in_full;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use url::Url;

/// Why webhooks cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WebError {
    /// An invalid file of certificate authorities.
    #[error("cannot use {} as the CA file for https:// hooks (certificates as PEM): {why}", path.display())]
    Authorities {
        /// The file.
        path: PathBuf,
        /// The cause.
        why: String,
    },
    /// TLS cannot be set up.
    #[error("cannot set up TLS for https:// hooks: {0}")]
    Tls(#[from] rustls::Error),
}

/// The HTTP client. Clones share it.
#[derive(Clone, Debug)]
pub struct WebSender {
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    /// There are no certificate authorities, so no server can prove its identity.
    has_no_roots: bool,
}

impl WebSender {
    /// Creates the client for these hooks. It trusts the authorities of the file, or by default those of this host.
    /// They are loaded only if there is an `https://` hook.
    pub fn new(hooks: &[Hook], authorities: Option<&Path>) -> Result<Self, WebError> {
        Self::trusting(match authorities {
            Some(path) => authorities_in(path)?,
            None if hooks.iter().any(is_https) => authorities_of_this_host(),
            None => RootCertStore::empty(),
        })
    }

    fn trusting(roots: RootCertStore) -> Result<Self, WebError> {
        let has_no_roots = roots.is_empty();
        let protocol = ClientConfig::builder_with_provider(Arc::new(program::tls::provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(protocol)
            .https_or_http()
            .enable_http1()
            .build();
        // Events are rare, so connections are not kept open.
        let client =
            Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector);
        Ok(Self { client, has_no_roots })
    }

    /// Sends one POST request. Dropping the future cancels it.
    pub(crate) async fn post(&self, url: &Url, id: &str, body: String) -> RunOutcome {
        if self.has_no_roots && url.scheme() == "https" {
            let why = "this host has no CA certificates: install the package ca-certificates, or name a file with --hook-ca-file";
            return RunOutcome::Failed(why.to_owned());
        }
        let request = match request(url, id, body) {
            Ok(request) => request,
            Err(error) => return RunOutcome::Failed(format!("its URL is invalid: {error}")),
        };
        match self.client.request(request).await {
            Ok(answer) => outcome(answer).await,
            Err(error) => RunOutcome::Failed(with_hint(in_full(&error))),
        }
    }
}

fn is_https(hook: &Hook) -> bool {
    match &hook.target {
        HookTarget::Webhook(url) => url.scheme() == "https",
        HookTarget::Command { .. } => false,
    }
}

fn authorities_in(path: &Path) -> Result<RootCertStore, WebError> {
    let failed = |why: String| WebError::Authorities { path: path.to_owned(), why };
    let content = program::input::read(path).map_err(|error| failed(in_full(&error)))?;
    let found = CertificateDer::pem_slice_iter(&content);
    let mut roots = RootCertStore::empty();
    for certificate in found {
        let certificate = certificate.map_err(|error| failed(in_full(&error)))?;
        roots.add(certificate).map_err(|error| failed(in_full(&error)))?;
    }
    if roots.is_empty() { Err(failed("it has no certificate".to_owned())) } else { Ok(roots) }
}

/// The authorities in the host's default location, or in `SSL_CERT_FILE` and `SSL_CERT_DIR`.
fn authorities_of_this_host() -> RootCertStore {
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::warn!("cannot read some CA certificates: {}", in_full(error));
    }
    let mut roots = RootCertStore::empty();
    // Old certificates that cannot be parsed are skipped.
    roots.add_parsable_certificates(found.certs);
    roots
}

fn request(url: &Url, id: &str, body: String) -> Result<Request<Full<Bytes>>, hyper::http::Error> {
    let mut bare = url.clone();
    // This only fails for URLs without a host.
    let _ = (bare.set_username(""), bare.set_password(None));
    bare.set_fragment(None);
    let mut request = Request::builder()
        .method(Method::POST)
        .uri(bare.as_str())
        .header(CONTENT_TYPE, "application/json")
        .header("Idempotency-Key", id);
    if !url.username().is_empty() || url.password().is_some() {
        let decoded = |text: &str| percent_decode_str(text).collect::<Vec<u8>>();
        let password = decoded(url.password().unwrap_or_default());
        let pair = [decoded(url.username()), password].join(&b':');
        request = request.header(AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(pair)));
    }
    request.body(Full::new(body.into()))
}

async fn outcome(answer: Response<Incoming>) -> RunOutcome {
    let status = answer.status();
    if status.is_success() {
        RunOutcome::Done
    } else if status == StatusCode::CONFLICT {
        // Only for a rejection is the body needed as well.
        let answer_text = beginning(answer.into_body()).await;
        let answer_text = String::from_utf8_lossy(&answer_text);
        let last = answer_text.lines().map(printable).rfind(|line| !line.is_empty());
        let last = last.unwrap_or_else(|| "409 Conflict".to_owned());
        RunOutcome::Refused(last.chars().take(LONGEST_REASON).collect())
    } else if answer.headers().contains_key(LOCATION) {
        RunOutcome::Failed(format!(
            "the answer was {status}; redirects are not followed: use the URL that it leads to"
        ))
    } else {
        RunOutcome::Failed(format!("the answer was {status}"))
    }
}

/// The first part of a body, up to the limit for hooks. A broken connection ends it.
async fn beginning(mut body: Incoming) -> Vec<u8> {
    let mut answer_text = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        answer_text.extend(frame.into_data().unwrap_or_default());
        if answer_text.len() >= MOST_BYTES {
            answer_text.truncate(MOST_BYTES);
            break;
        }
    }
    answer_text
}

/// Adds a hint for the most common error.
fn with_hint(why: String) -> String {
    if why.contains("UnknownIssuer") {
        format!("{why}: its certificate is signed by an unknown CA; add that with --hook-ca-file")
    } else {
        why
    }
}

#[cfg(test)]
mod tests;
