//! The client of the monitor's API, with one method for each request.
//!
//! The client has a list of URLs of the monitor, and prefers the one that answered last. It tries the next URL if
//! there is no answer, if the status is 502 or 503, or if an error does not have the monitor's format. That is safe
//! because every request can be repeated: it only reads, or is idempotent, or has an idempotency key. Later retries
//! are left to the caller.

mod answer;
mod credentials;
mod error;
mod monitor_url;
mod monitors;
mod reports;
mod stream;
mod transport;

pub use credentials::ClientCredentials;
pub use error::ClientError;
pub use monitor_url::{DEFAULT_PORT, InvalidMonitorUrl, MonitorUrl, parse_monitor_urls};
pub use reports::ReportCopy;
pub use stream::{EventStream, StreamItem};
pub use transport::ClientOptions;

use reqwest::Method;
use shared::api::{
    AccessToken, AuthorityCertificate, AuthorityChange, BackupList, CertificateRequest,
    CreateFormation, CreateToken, FollowSite, FormationSettings, FormationSummary,
    GroupExplanation, GroupReadiness, GroupStatus, GroupTimelines, HttpsRequired,
    IssuedCertificate, JoinAnswer, JoinRequest, MemberAddresses, NodeIdentity, OperationResult,
    OperatorAction, PasswordChange, Prediction, ReadyStatus, RotatePasswords,
};
use shared::event::GroupEvent;
use shared::ids::{FormationId, Revision};
use shared::pgsettings::PostgresConfig;
use std::sync::Arc;
use std::time::Duration;
use transport::{CallLimit, ClientCall, ClientTransport};

/// A client of the monitor. Clones share their connections.
#[derive(Clone, Debug)]
pub struct MonitorClient {
    transport: Arc<ClientTransport>,
    channels: Arc<reports::ReportChannels>,
}

/// A key that allows a request to be repeated without being executed twice.
pub fn idempotency_key() -> String {
    format!("{:032x}", rand::random::<u128>())
}

impl MonitorClient {
    /// Creates a client that tries these URLs in order. It does not connect yet.
    pub fn new(
        monitors: Vec<MonitorUrl>,
        options: ClientOptions,
        credentials: ClientCredentials,
    ) -> Result<Self, ClientError> {
        let transport = ClientTransport::new(monitors, options, credentials)?;
        Ok(Self { transport: Arc::new(transport), channels: Arc::default() })
    }

    /// The URLs of the monitor, in the given order.
    pub fn monitors(&self) -> Vec<MonitorUrl> {
        self.transport.monitors()
    }

    /// What the client identifies itself with, and the authorities that it trusts.
    pub fn credentials(&self) -> &ClientCredentials {
        self.transport.credentials()
    }

    /// Replaces the URLs, as an answer may request; an empty list changes nothing. The URL that answered last stays
    /// preferred if the new list contains it.
    pub fn set_monitors(&self, monitors: Vec<MonitorUrl>) {
        self.transport.set_monitors(monitors);
        self.channels.keep_only(&self.monitors());
    }

    /// Registers a node, or reports its new address.
    pub async fn join(&self, request: &JoinRequest) -> Result<JoinAnswer, ClientError> {
        let call = ClientCall::new(Method::POST, &["v1", "join"])
            .idempotency_key(&idempotency_key())
            .body(request)?;
        self.send(call).await?.dropped_if_gone()?.json()
    }

    /// Requests a certificate for a node's key.
    pub async fn certify(
        &self,
        identity: &NodeIdentity,
        request: &CertificateRequest,
    ) -> Result<IssuedCertificate, ClientError> {
        let node = identity.node_id.to_string();
        let call = ClientCall::new(Method::POST, &["v1", "nodes", &node, "certificate"])
            .query("formation", &identity.formation)
            .bearer(&identity.secret)
            .body(request)?;
        self.send(call).await?.json()
    }

    /// Requests an action. A repeated `idempotency_key` returns the same operation.
    pub async fn action(
        &self,
        formation: &FormationId,
        action: &OperatorAction,
        idempotency_key: &str,
    ) -> Result<OperationResult, ClientError> {
        let path = ["v1", "formations", formation.as_str(), "actions"];
        let call =
            ClientCall::new(Method::POST, &path).idempotency_key(idempotency_key).body(action)?;
        self.send(call).await?.json()
    }

    /// The state of an operation; waits up to `wait_ms` for its end.
    pub async fn operation(
        &self,
        formation: &FormationId,
        id: u64,
        wait_ms: u64,
    ) -> Result<OperationResult, ClientError> {
        let id = id.to_string();
        let call = ClientCall::new(
            Method::GET,
            &["v1", "formations", formation.as_str(), "operations", &id],
        );
        self.send(self.waiting(call, wait_ms)).await?.json()
    }

    /// The status; with `wait_revision`, waits up to `wait_ms` for a newer one.
    pub async fn status(
        &self,
        formation: &FormationId,
        wait_revision: Option<Revision>,
        wait_ms: u64,
    ) -> Result<GroupStatus, ClientError> {
        let call =
            ClientCall::new(Method::GET, &["v1", "formations", formation.as_str(), "status"])
                .query_if("wait_revision", wait_revision);
        self.send(self.waiting(call, wait_ms)).await?.json()
    }

    /// At most `count` events after `after`, oldest first; waits up to `wait_ms` for the first. Without `after`: the
    /// newest `count`.
    pub async fn events(
        &self,
        formation: &FormationId,
        after: Option<u64>,
        count: Option<u32>,
        wait_ms: u64,
    ) -> Result<Vec<GroupEvent>, ClientError> {
        let call =
            ClientCall::new(Method::GET, &["v1", "formations", formation.as_str(), "events"])
                .query_if("after", after)
                .query_if("count", count);
        self.send(self.waiting(call, wait_ms)).await?.json()
    }

    /// Follows the events after `after`, or from the present on; optionally also the status, at once and after each
    /// change. Only the URL that answered last is tried, so the caller should have made another request before.
    pub async fn stream(
        &self,
        formation: &FormationId,
        after: Option<u64>,
    ) -> Result<EventStream, ClientError> {
        let call =
            ClientCall::new(Method::GET, &["v1", "formations", formation.as_str(), "stream"])
                .query_if("after", after)
                .query("status", &true);
        let (url, response) = self.transport.open(&call).await?;
        Ok(EventStream::new(url, response))
    }

    /// Explains the state of the formation or of one node.
    pub async fn explain(
        &self,
        formation: &FormationId,
        node: Option<&str>,
    ) -> Result<GroupExplanation, ClientError> {
        let call =
            ClientCall::new(Method::GET, &["v1", "formations", formation.as_str(), "explain"])
                .query_if("node", node);
        self.send(call).await?.json()
    }

    /// The same, with a prediction of what would happen if these nodes failed now.
    pub async fn explain_if_dies(
        &self,
        formation: &FormationId,
        nodes: &[String],
    ) -> Result<GroupExplanation, ClientError> {
        let call =
            ClientCall::new(Method::GET, &["v1", "formations", formation.as_str(), "explain"])
                .query("if_dies", &nodes.join(","));
        self.send(call).await?.json()
    }

    /// Whether a failover would work, and which nodes have not completed the check with this number.
    pub async fn checks(
        &self,
        formation: &FormationId,
        check: Option<u64>,
    ) -> Result<GroupReadiness, ClientError> {
        let path = ["v1", "formations", formation.as_str(), "checks"];
        let check = check.map(|number| number.to_string());
        self.send(ClientCall::new(Method::GET, &path).query_if("check", check.as_deref()))
            .await?
            .json()
    }

    /// Requests a new check from the keepers.
    pub async fn begin_check(
        &self,
        formation: &FormationId,
    ) -> Result<GroupReadiness, ClientError> {
        let path = ["v1", "formations", formation.as_str(), "checks"];
        self.send(ClientCall::new(Method::POST, &path)).await?.json()
    }

    /// The group's backups.
    pub async fn backups(&self, formation: &FormationId) -> Result<BackupList, ClientError> {
        let path = ["v1", "formations", formation.as_str(), "backups"];
        self.send(ClientCall::new(Method::GET, &path)).await?.json()
    }

    /// The group's timelines.
    pub async fn timelines(&self, formation: &FormationId) -> Result<GroupTimelines, ClientError> {
        let path = ["v1", "formations", formation.as_str(), "timelines"];
        self.send(ClientCall::new(Method::GET, &path)).await?.json()
    }

    /// Predicts the result of an action; nothing is changed.
    pub async fn predict(
        &self,
        formation: &FormationId,
        action: &OperatorAction,
    ) -> Result<Prediction, ClientError> {
        let path = ["v1", "formations", formation.as_str(), "predictions"];
        self.send(ClientCall::new(Method::POST, &path).body(action)?).await?.json()
    }

    /// The formation's settings, stored and in force.
    pub async fn settings(
        &self,
        formation: &FormationId,
    ) -> Result<FormationSettings, ClientError> {
        let path = ["v1", "formations", formation.as_str(), "settings"];
        self.send(ClientCall::new(Method::GET, &path)).await?.json()
    }

    /// The settings of PostgreSQL that operators have set, and the state of each node.
    pub async fn postgres_settings(
        &self,
        formation: &FormationId,
    ) -> Result<PostgresConfig, ClientError> {
        let path = ["v1", "formations", formation.as_str(), "postgres-settings"];
        self.send(ClientCall::new(Method::GET, &path)).await?.json()
    }

    /// The addresses that clients connect to.
    pub async fn members(&self, formation: &FormationId) -> Result<MemberAddresses, ClientError> {
        let path = ["v1", "formations", formation.as_str(), "members"];
        self.send(ClientCall::new(Method::GET, &path)).await?.json()
    }

    /// All formations.
    pub async fn formations(&self) -> Result<Vec<FormationSummary>, ClientError> {
        self.send(ClientCall::new(Method::GET, &["v1", "formations"])).await?.json()
    }

    /// Creates a formation.
    pub async fn create_formation(
        &self,
        request: &CreateFormation,
    ) -> Result<FormationSummary, ClientError> {
        let call = ClientCall::new(Method::POST, &["v1", "formations"])
            .idempotency_key(&idempotency_key())
            .body(request)?;
        self.send(call).await?.json()
    }

    /// Makes a formation without nodes a standby cluster.
    pub async fn follow_site(
        &self,
        formation: &FormationId,
        follow: &FollowSite,
    ) -> Result<FormationSummary, ClientError> {
        let path = ["v1", "formations", formation.as_str(), "follow"];
        let call = ClientCall::new(Method::POST, &path).idempotency_key(&idempotency_key());
        self.send(call.body(follow)?).await?.json()
    }

    /// Gives the roles of a formation new passwords.
    pub async fn rotate_passwords(
        &self,
        formation: &FormationId,
        wanted: &RotatePasswords,
    ) -> Result<PasswordChange, ClientError> {
        let path = ["v1", "formations", formation.as_str(), "passwords"];
        let call = ClientCall::new(Method::POST, &path).idempotency_key(&idempotency_key());
        self.send(call.body(wanted)?).await?.json()
    }

    /// Which nodes lack the present passwords.
    pub async fn password_change(
        &self,
        formation: &FormationId,
    ) -> Result<PasswordChange, ClientError> {
        let path = ["v1", "formations", formation.as_str(), "passwords"];
        self.send(ClientCall::new(Method::GET, &path)).await?.json()
    }

    /// Removes a formation that has no nodes.
    pub async fn drop_formation(&self, formation: &FormationId) -> Result<(), ClientError> {
        let call = ClientCall::new(Method::DELETE, &["v1", "formations", formation.as_str()])
            .idempotency_key(&idempotency_key());
        self.send(call).await?.nothing()
    }

    /// The tokens of keepers and operators, without their secrets.
    pub async fn tokens(&self, formation: &FormationId) -> Result<Vec<AccessToken>, ClientError> {
        let path = ["v1", "formations", formation.as_str(), "tokens"];
        self.send(ClientCall::new(Method::GET, &path)).await?.json()
    }

    /// Creates a token; only this answer contains it.
    pub async fn create_token(
        &self,
        formation: &FormationId,
        wanted: &CreateToken,
    ) -> Result<AccessToken, ClientError> {
        let path = ["v1", "formations", formation.as_str(), "tokens"];
        let call = ClientCall::new(Method::POST, &path)
            .idempotency_key(&idempotency_key())
            .body(wanted)?;
        self.send(call).await?.json()
    }

    /// Revokes the token with this id.
    pub async fn revoke_token(&self, formation: &FormationId, id: &str) -> Result<(), ClientError> {
        let path = ["v1", "formations", formation.as_str(), "tokens", id];
        let call = ClientCall::new(Method::DELETE, &path).idempotency_key(&idempotency_key());
        self.send(call).await?.nothing()
    }

    /// Ends plain HTTP if all keepers use HTTPS; otherwise the monitor sends them its `https://` address.
    pub async fn require_https(&self) -> Result<HttpsRequired, ClientError> {
        let call = ClientCall::new(Method::POST, &["v1", "https", "require"])
            .idempotency_key(&idempotency_key());
        self.send(call).await?.json()
    }

    /// Begins to replace the monitor's authority.
    pub async fn replace_authority(&self) -> Result<AuthorityChange, ClientError> {
        let call = ClientCall::new(Method::POST, &["v1", "authority", "replace"])
            .idempotency_key(&idempotency_key());
        self.send(call).await?.json()
    }

    /// Ends the trust in the former authority, if no node needs it any more.
    pub async fn end_former_authority(&self) -> Result<AuthorityChange, ClientError> {
        let call = ClientCall::new(Method::DELETE, &["v1", "authority", "former"])
            .idempotency_key(&idempotency_key());
        self.send(call).await?.json()
    }

    /// The certificates (PEM) of the authorities that certify the monitor and the nodes.
    pub async fn authority(&self) -> Result<String, ClientError> {
        let call = ClientCall::new(Method::GET, &["v1", "authority"]);
        let authority: AuthorityCertificate = self.send(call).await?.json()?;
        Ok(authority.certificate)
    }

    /// Whether the monitor serves requests. "Not ready" is an answer too, not an error.
    pub async fn ready(&self) -> Result<ReadyStatus, ClientError> {
        let call = ClientCall::new(Method::GET, &["readyz"]).take_unavailable();
        self.send(call).await?.json_whatever_the_status()
    }

    fn waiting<'a>(&self, call: ClientCall<'a>, wait_ms: u64) -> ClientCall<'a> {
        let margin = self.transport.options().answer_margin;
        let call =
            call.limit(CallLimit::Each(Duration::from_millis(wait_ms).saturating_add(margin)));
        if wait_ms == 0 { call } else { call.query("wait_ms", &wait_ms) }
    }

    async fn send(&self, call: ClientCall<'_>) -> Result<answer::RawAnswer, ClientError> {
        self.transport.send(&call).await
    }
}
