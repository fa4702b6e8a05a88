//! Requests to other monitors. They always use TLS, which shows that the server is a monitor of this authority. The
//! client shows the same by a hash of the authority's private key, which only monitors have.

use super::PEER_PROTOCOL;
use super::forwarded::forwarded;
use crate::error::unavailable;
use crate::secret;
use net::TlsError;
use net::authority::StoredAuthority;
use net::channel::{ChannelClient, ChannelError, ChannelLimits, ChannelTarget};
use net::trust::TrustedAuthorities;
use reqwest::header::{HeaderMap, HeaderValue};
use reqwest::{Method, RequestBuilder, Response, redirect};
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};
use shared::api::{ApiError, ErrorReason};
use shared::report::{FailedReport, ReportCall, ReportOutcome};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

/// The header with the proofs.
const PROOF_HEADER: &str = "pgtandem-peer";
/// The limit for connecting, and for data that is not acknowledged.
const SILENCE: Duration = Duration::from_secs(3);

/// The same for channels, where it decides how soon heartbeats resume.
const CHANNEL_LIMITS: ChannelLimits = ChannelLimits {
    connect: Duration::from_secs(1),
    unacknowledged: Duration::from_millis(500),
    silence: SILENCE,
};

/// A call on a channel between monitors.
#[derive(serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerCall<Request, Call = ReportCall> {
    Raft(Request),
    Report { call: Call, is_private: bool },
}

/// The connections to other monitors. Clones share them.
#[derive(Clone)]
pub(crate) struct PeerClient {
    http: reqwest::Client,
    /// One for each authority: there are two while one is replaced.
    proofs: Arc<RwLock<Vec<String>>>,
    trusted: TrustedAuthorities,
    /// By URL. A leader sends heartbeats on them, and a follower reports.
    channels: Arc<Mutex<BTreeMap<String, Arc<ChannelClient>>>>,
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
        Ok(Self {
            http,
            proofs: Arc::default(),
            trusted: trusted.clone(),
            channels: Arc::default(),
        })
    }

    pub(crate) fn set_authorities(
        &self,
        present: &StoredAuthority,
        former: Option<&StoredAuthority>,
    ) {
        let proof = |authority: &StoredAuthority| {
            hex::encode(Sha256::digest(format!("{PROOF_HEADER}{}", authority.private_key)))
        };
        let proofs: Vec<_> = former.into_iter().chain([present]).map(proof).collect();
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        let mut known = self.proofs.write().unwrap_or_else(PoisonError::into_inner);
        if *known != proofs {
            *known = proofs;
            channels.clear();
        }
    }

    /// Rejects a request that is not from a monitor.
    pub(crate) fn check_sender(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        let known = self.proofs.read().unwrap_or_else(PoisonError::into_inner);
        let mut given = headers.get_all(PROOF_HEADER).iter().filter_map(|it| it.to_str().ok());
        if given.any(|given| known.iter().any(|known| secret::equal(given, known))) {
            return Ok(());
        }
        let message = "only a monitor with the same CA may send this request";
        Err(ApiError::new(ErrorReason::BadSecret, message))
    }

    /// A request to the monitor at this URL, whose port has both protocols.
    pub(crate) fn request(&self, method: Method, url: &str, path: &str) -> RequestBuilder {
        self.http.request(method, secure_url(url, path)).headers(self.proof_headers())
    }

    pub(crate) async fn forward_report(
        &self,
        url: &str,
        call: ReportCall,
        is_private: bool,
    ) -> ReportOutcome {
        let held = Duration::from_millis(call.wait_ms).min(SILENCE);
        let call: PeerCall<(), _> = PeerCall::Report { call: forwarded(call), is_private };
        self.channel(url).call(&call, Some(held)).await.unwrap_or_else(|error| {
            Err(FailedReport {
                status: 503,
                error: unavailable(&format!("cannot reach the leader: {error}")),
            })
        })
    }

    fn channel(&self, url: &str) -> Arc<ChannelClient> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(channels.entry(url.to_owned()).or_insert_with(|| {
            Arc::new(ChannelClient::new(ChannelTarget {
                url: secure_url(url, &peer_path()),
                headers: self.proof_headers(),
                trusted: self.trusted.clone(),
                limits: CHANNEL_LIMITS,
            }))
        }))
    }

    fn proof_headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        let proofs = self.proofs.read().unwrap_or_else(PoisonError::into_inner);
        for mut proof in proofs.iter().filter_map(|proof| HeaderValue::from_str(proof).ok()) {
            proof.set_sensitive(true);
            headers.append(PROOF_HEADER, proof);
        }
        headers
    }

    pub(crate) async fn send_raft(
        &self,
        url: &str,
        request: impl serde::Serialize + Sync,
        is_heartbeat: bool,
    ) -> Result<serde_json::Value, ApiError> {
        if is_heartbeat {
            match self.channel(url).call(&PeerCall::<_>::Raft(&request), Some(Duration::ZERO)).await
            {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(FailedReport { error, .. })) => return Err(error),
                // The answer to a request has the reason.
                Err(ChannelError::Unsupported) => {}
                Err(error) => return Err(unavailable(&error.to_string())),
            }
        }
        let call = self.request(Method::POST, url, &peer_path());
        read_answer(call.json(&request).send().await).await
    }
}

fn secure_url(url: &str, path: &str) -> String {
    url.replacen("http://", "https://", 1) + path
}

fn peer_path() -> String {
    format!("/v1/peer/{PEER_PROTOCOL}")
}

/// The value or the error of a monitor's answer.
pub(crate) async fn read_answer<T: DeserializeOwned>(
    sent: reqwest::Result<Response>,
) -> Result<T, ApiError> {
    let failed = |error: reqwest::Error| {
        if let Some(refusal) = net::trust::refusal(&error) {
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
