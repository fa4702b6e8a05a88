//! Requests to other monitors. They always use TLS, which shows that the server is a monitor of this authority. The
//! client shows the same by a hash of the authority's private key, which only monitors have.

use super::PEER_PROTOCOL;
use crate::raft::{PeerNetwork, PeerRequest};
use crate::secret;
use async_trait::async_trait;
use reqwest::header::{HeaderMap, HeaderValue};
use reqwest::{Method, RequestBuilder, Response, redirect};
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};
use shared::api::{ApiError, ErrorReason};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tls::TlsError;
use tls::authority::StoredAuthority;
use tls::trust::TrustedAuthorities;

/// The header with the proofs.
const PROOF_HEADER: &str = "pgtandem-peer";
/// The limit for connecting, and for data that is not acknowledged.
const SILENCE: Duration = Duration::from_secs(3);

/// The connections to other monitors. Clones share them.
#[derive(Clone)]
pub(crate) struct PeerClient {
    http: reqwest::Client,
    /// One for each authority: there are two while one is replaced.
    proofs: Arc<RwLock<Vec<String>>>,
}

impl std::fmt::Debug for PeerClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PeerClient")
    }
}

impl PeerClient {
    pub(crate) fn new(trusted: &TrustedAuthorities) -> Result<Self, TlsError> {
        let http = trusted
            .web_client()?
            .connect_timeout(SILENCE)
            .tcp_user_timeout(SILENCE)
            .tcp_keepalive(SILENCE)
            .tcp_nodelay(true)
            .pool_max_idle_per_host(4)
            .redirect(redirect::Policy::none())
            .no_proxy();
        let http = http.build().map_err(|error| rustls::Error::General(error.to_string()))?;
        Ok(Self { http, proofs: Arc::default() })
    }

    pub(crate) fn set_authorities(
        &self,
        present: &StoredAuthority,
        former: Option<&StoredAuthority>,
    ) {
        let proof = |authority: &StoredAuthority| {
            secret::hex(&Sha256::digest(format!("{PROOF_HEADER}{}", authority.private_key)))
        };
        let proofs = former.into_iter().chain([present]).map(proof).collect();
        *self.proofs.write().unwrap_or_else(PoisonError::into_inner) = proofs;
    }

    /// Rejects a request that is not from a monitor.
    pub(crate) fn check_sender(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        let known = self.proofs.read().unwrap_or_else(PoisonError::into_inner);
        let mut given = headers.get_all(PROOF_HEADER).iter().filter_map(|it| it.to_str().ok());
        if given.any(|given| known.iter().any(|known| secret::equal(given, known))) {
            return Ok(());
        }
        let message = "only a monitor with the same certificate authority may send this request";
        Err(ApiError::new(ErrorReason::BadSecret, message))
    }

    /// A request to the monitor at this URL, whose port has both protocols.
    pub(crate) fn request(&self, method: Method, url: &str, path: &str) -> RequestBuilder {
        let url = url.replacen("http://", "https://", 1);
        let mut request = self.http.request(method, format!("{url}{path}"));
        let proofs = self.proofs.read().unwrap_or_else(PoisonError::into_inner);
        for mut proof in proofs.iter().filter_map(|proof| HeaderValue::from_str(proof).ok()) {
            proof.set_sensitive(true);
            request = request.header(PROOF_HEADER, proof);
        }
        request
    }
}

/// The value or the error of a monitor's answer.
pub(crate) async fn read_answer<T: DeserializeOwned>(
    sent: reqwest::Result<Response>,
) -> Result<T, ApiError> {
    let failed = |error: reqwest::Error| {
        if let Some(refusal) = tls::trust::refusal(&error) {
            return ApiError::new(ErrorReason::BadToken, refusal);
        }
        ApiError::new(ErrorReason::Unavailable, anyhow::Error::from(error).root_cause().to_string())
    };
    let response = sent.map_err(failed)?;
    if response.status().is_success() {
        return response.json().await.map_err(failed);
    }
    Err(response.json().await.map_err(failed)?)
}

#[async_trait]
impl PeerNetwork for PeerClient {
    async fn send(&self, url: &str, request: PeerRequest) -> Result<serde_json::Value, ApiError> {
        let call = self.request(Method::POST, url, &format!("/v1/peer/{PEER_PROTOCOL}"));
        read_answer(call.json(&request).send().await).await
    }
}
