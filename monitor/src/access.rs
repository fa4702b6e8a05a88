//! Who may request what: the tokens of keepers, operators and programs.
//!
//! A monitor requires tokens from its start, unless it advertises an `http://` address or listens only on loopback. Those are
//! open, as long as there is no token for operators. All tokens are in memory, so a request costs no query.

mod inherited;

use crate::clock;
use crate::error::store_failed;
use crate::store::{RecordStore, StoreEntry, StoreError, StoredToken};
use chrono::Datelike as _;
use fsm::group::ActionOrigin;
use net::fingerprint::Fingerprint;
use net::server::{ClientConnection, ConnectedClient};
use net::token::{TokenText, hash};
use shared::Timestamp;
use shared::api::{AccessToken, ApiError, CreateToken, ErrorReason, TokenRole};
use shared::ids::{FormationId, NodeName};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Uses within this time are stored once.
const USE_PRECISION: chrono::TimeDelta = chrono::TimeDelta::minutes(1);
/// The time between the answers to failed logins from one address, and the longest delay of an answer.
const LOGIN_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// The number of addresses whose failed logins are delayed.
const MOST_ADDRESSES: usize = 10_000;

/// What requests over plain HTTP may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum PlainHttp {
    /// Everything.
    All,
    /// Only health checks.
    Health,
    /// Nothing.
    None,
}

impl PlainHttp {
    /// Whether this path may be used.
    pub fn allows(self, path: &str) -> bool {
        match self {
            Self::All => true,
            Self::Health => matches!(path, "/healthz" | "/readyz"),
            Self::None => false,
        }
    }
}

/// What the monitor requires of its clients.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct AccessPolicy {
    /// What requests over plain HTTP may do, if an operator has set that.
    pub plain_http: Option<PlainHttp>,
    /// Tokens are required from the start.
    pub needs_tokens: bool,
    /// The monitor advertises an `https://` address.
    pub is_secure: bool,
    /// `/metrics` needs no token.
    pub open_metrics: bool,
    /// Other hosts can reach the API.
    pub is_reachable: bool,
}

/// Who sent a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requester {
    /// What it may do.
    pub role: TokenRole,
    /// The name that an operator has given.
    pub by: Option<String>,
    /// How the monitor knows the operator: a token, the socket on its host, or only an address.
    pub via: Option<String>,
    /// The node whose secret is its only credential.
    pub node: Option<(FormationId, NodeName)>,
}

impl Requester {
    /// For the events of an action.
    pub fn origin(self) -> ActionOrigin {
        ActionOrigin { by: self.by, via: self.via }
    }

    /// In one text.
    pub fn describe(self) -> Option<String> {
        let via = self.via.map(|via| format!("via {via}"));
        let all: Vec<_> = self.by.into_iter().chain(via).collect();
        (!all.is_empty()).then(|| all.join(" "))
    }
}

/// What a request says about its sender.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestOrigin<'a> {
    /// The connection; `None` in tests without a server.
    pub connection: Option<ClientConnection>,
    /// The token.
    pub token: Option<&'a str>,
    /// The name that the operator has given.
    pub by: Option<&'a str>,
}

/// A token that is to be created.
#[derive(Debug)]
pub struct NewToken {
    /// The formation of a token for keepers.
    pub formation: FormationId,
    /// The role, and when it expires.
    pub wanted: CreateToken,
    /// Who requested it.
    pub by: Option<String>,
    /// The authority of the monitor's certificate.
    pub authority: Fingerprint,
}

/// The tokens, and what is required of clients.
#[derive(Debug)]
pub struct AccessControl {
    policy: AccessPolicy,
    tokens: Mutex<Vec<StoredToken>>,
    /// The IDs of the tokens that were revoked here because a lost monitor had revoked them.
    inherited: Mutex<Vec<String>>,
    failures: Mutex<BTreeMap<IpAddr, Instant>>,
    /// Notified when a use of a token is to be stored.
    used: Notify,
}

impl AccessControl {
    /// Knows no tokens yet.
    pub fn new(policy: AccessPolicy) -> Self {
        let (tokens, failures) = (Mutex::default(), Mutex::default());
        Self { policy, tokens, inherited: Mutex::default(), failures, used: Notify::new() }
    }

    /// What the monitor requires of its clients.
    pub fn policy(&self) -> AccessPolicy {
        self.policy
    }

    /// Loads the stored tokens.
    pub async fn open(&self, store: &RecordStore) -> Result<(), StoreError> {
        *self.lock() = store.access_tokens().await?;
        Ok(())
    }

    /// Whether everyone may send operators' requests.
    pub fn is_open(&self) -> bool {
        let closes = |token: &StoredToken| token.role.includes(TokenRole::Operator);
        !self.policy.needs_tokens && !self.lock().iter().any(closes)
    }

    /// A warning for `status` if everyone who reaches the API may change the cluster.
    pub fn warning(&self) -> Option<String> {
        let is_risk = self.policy.is_reachable && self.is_open();
        is_risk.then(|| {
            "every host that reaches the monitor's port may change this cluster: create a token with 'pgtandem token create --role admin', or advertise an https:// address".to_owned()
        })
    }

    /// Checks the token of a joining keeper. A formation whose tokens were all revoked accepts every keeper.
    pub fn admit(&self, formation: &FormationId, token: Option<&str>) -> Result<(), ApiError> {
        let (now, hash) = (clock::wall(), token.map(hash));
        let mut tokens = self.lock();
        let mut of_formation = tokens
            .iter_mut()
            .filter(|known| {
                known.formation.as_ref() == Some(formation) && known.revoked_at.is_none()
            })
            .peekable();
        if of_formation.peek().is_none() && !self.policy.needs_tokens {
            return Ok(());
        }
        let Some(known) = of_formation.find(|known| Some(&known.hash) == hash.as_ref()) else {
            let message = format!(
                "this cluster requires a join token, and this is not one of them: create one with 'pgtandem token create --formation {formation}'"
            );
            return Err(ApiError::new(ErrorReason::BadToken, message));
        };
        known.check_age(now)?;
        self.record_use(known, now);
        Ok(())
    }

    /// Checks the token of a joining monitor, which needs one also while the API is open.
    pub fn admit_monitor(&self, token: Option<&str>) -> Result<(), ApiError> {
        let (now, hash) = (clock::wall(), token.map(hash));
        let mut tokens = self.lock();
        let mut valid =
            tokens.iter_mut().filter(|it| it.role == TokenRole::Monitor && it.revoked_at.is_none());
        let Some(known) = valid.find(|known| Some(&known.hash) == hash.as_ref()) else {
            let message = "this is not a token for monitors, or it was revoked: create one with 'pgtandem token create --role monitor'";
            return Err(ApiError::new(ErrorReason::BadToken, message));
        };
        known.check_age(now)?;
        self.record_use(known, now);
        Ok(())
    }

    /// Who sent an operator's request.
    pub fn requester(&self, origin: RequestOrigin<'_>) -> Result<Requester, ApiError> {
        let by = origin.by.map(ToOwned::to_owned);
        let address = match origin.connection.map(|connection| connection.client) {
            Some(ConnectedClient::Local(user)) => return local(user, by),
            Some(ConnectedClient::Network(address)) => Some(address.ip().to_canonical()),
            None => None,
        };
        match origin.token {
            Some(token) => {
                let (id, role) = self.holder(token)?;
                Ok(Requester { role, by, via: Some(format!("token {id}")), node: None })
            }
            None if self.is_open() => {
                let via = address.map(|address| address.to_string());
                Ok(Requester { role: TokenRole::Admin, by, via, node: None })
            }
            None => {
                let message = "this monitor requires a token: use 'pgtandem login URL', or PGTANDEM_TOKEN; root on the monitor's host needs none";
                Err(ApiError::new(ErrorReason::LoginRequired, message))
            }
        }
    }

    fn holder(&self, token: &str) -> Result<(String, TokenRole), ApiError> {
        let (now, hash) = (clock::wall(), hash(token));
        let mut tokens = self.lock();
        let mut valid = tokens.iter_mut().filter(|known| known.revoked_at.is_none());
        let known = valid.find(|known| known.hash == hash);
        let Some(known) = known.filter(|known| known.role.includes(TokenRole::Viewer)) else {
            let message = "the monitor does not accept this token: it was revoked, or is not one for operators";
            return Err(ApiError::new(ErrorReason::BadToken, message));
        };
        known.check_age(now)?;
        self.record_use(known, now);
        Ok((known.id.clone(), known.role))
    }

    fn record_use(&self, token: &mut StoredToken, now: Timestamp) {
        if token.last_used_at.is_none_or(|last| now - last > USE_PRECISION) {
            token.last_used_at = Some(now);
            self.used.notify_one();
        }
    }

    /// Stores the uses of tokens, for as long as it is polled.
    pub async fn run_uses_loop(&self, store: &RecordStore) {
        let mut stored = clock::wall();
        loop {
            self.used.notified().await;
            let now = clock::wall();
            let new_use = |token: &StoredToken| {
                let at = token.last_used_at.filter(|at| *at >= stored)?;
                Some(StoreEntry::TokenUsed { id: token.id.clone(), at })
            };
            let uses: Vec<_> = self.lock().iter().filter_map(new_use).collect();
            for entry in uses {
                // It is only for display, and the next use is stored again.
                if let Err(error) = store.apply(&entry).await {
                    tracing::debug!("cannot store the use of a token: {error}");
                }
            }
            stored = now;
        }
    }

    /// The tokens of a formation and those of operators, without their secrets.
    pub fn list(&self, formation: &FormationId) -> Vec<AccessToken> {
        let shown = |token: &&StoredToken| token.revoked_at.is_none() && token.is_of(formation);
        self.lock().iter().filter(shown).map(|token| token.shown(None)).collect()
    }

    /// Creates a token; only this result contains it.
    pub async fn create(
        &self,
        store: &RecordStore,
        new: NewToken,
    ) -> Result<AccessToken, ApiError> {
        let now = clock::wall();
        let text = TokenText::create(new.authority);
        let created = StoredToken {
            id: text.id.clone(),
            formation: (new.wanted.role == TokenRole::Join).then_some(new.formation),
            role: new.wanted.role,
            hash: hash(&text.to_string()),
            created_at: now,
            created_by: new.by,
            expires_at: new.wanted.expires_in_s.map(|seconds| after(now, seconds)).transpose()?,
            last_used_at: None,
            revoked_at: None,
        };
        let entry = StoreEntry::TokenCreated(created.clone());
        store.apply(&entry).await.map_err(|error| store_failed(&error))?;
        let shown = created.shown(Some(text.to_string()));
        self.add(created);
        Ok(shown)
    }

    /// Revokes a token; `false` if there is none with this id.
    pub async fn revoke(
        &self,
        store: &RecordStore,
        formation: &FormationId,
        id: &str,
    ) -> Result<bool, ApiError> {
        if !self.list(formation).iter().any(|token| token.id == id) {
            return Ok(false);
        }
        self.store_revocation(store, id).await?;
        Ok(true)
    }

    /// Revokes all tokens with which a monitor could join.
    pub async fn revoke_those_of_monitors(&self, store: &RecordStore) -> Result<(), ApiError> {
        let is_meant = |it: &&StoredToken| it.role == TokenRole::Monitor && it.revoked_at.is_none();
        let ids: Vec<_> = self.lock().iter().filter(is_meant).map(|it| it.id.clone()).collect();
        for id in ids {
            self.store_revocation(store, &id).await?;
        }
        Ok(())
    }

    async fn store_revocation(&self, store: &RecordStore, id: &str) -> Result<(), ApiError> {
        let now = clock::wall();
        let entry = StoreEntry::TokenRevoked { id: id.to_owned(), at: now };
        store.apply(&entry).await.map_err(|error| store_failed(&error))?;
        self.change(id, |token| token.revoked_at = Some(now));
        Ok(())
    }

    /// Adds a stored token, unless it is known.
    pub(crate) fn add(&self, token: StoredToken) {
        let mut tokens = self.lock();
        if !tokens.iter().any(|known| known.id == token.id) {
            tokens.push(token);
        }
    }

    /// Repeats a stored change of a token.
    pub(crate) fn change(&self, id: &str, change: impl FnOnce(&mut StoredToken)) {
        if let Some(token) = self.lock().iter_mut().find(|token| token.id == id) {
            change(token);
        }
    }

    /// Removes the tokens of a dropped formation, whose rows are gone.
    pub fn forget(&self, formation: &FormationId) {
        self.lock().retain(|token| token.formation.as_ref() != Some(formation));
    }

    /// Delays the answer to a failed login, so that only few tokens can be tried from one address.
    pub async fn delay(&self, address: IpAddr) {
        tokio::time::sleep_until(self.next_answer(address, Instant::now())).await;
    }

    fn next_answer(&self, address: IpAddr, now: Instant) -> Instant {
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        failures.retain(|_, last| *last > now);
        let last = failures.get(&address).copied().unwrap_or(now);
        let next = (last + LOGIN_PAUSE).min(now + LONGEST_PAUSE);
        if failures.len() < MOST_ADDRESSES || failures.contains_key(&address) {
            failures.insert(address, next);
        }
        next
    }

    fn lock(&self) -> MutexGuard<'_, Vec<StoredToken>> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StoredToken {
    fn check_age(&self, now: Timestamp) -> Result<(), ApiError> {
        if self.expires_at.is_none_or(|end| now < end) {
            return Ok(());
        }
        let message = format!("token {} has expired: create a new one", self.id);
        Err(ApiError::new(ErrorReason::ExpiredToken, message))
    }

    fn is_of(&self, formation: &FormationId) -> bool {
        self.formation.as_ref().is_none_or(|of| of == formation)
    }

    fn shown(&self, token: Option<String>) -> AccessToken {
        AccessToken {
            id: self.id.clone(),
            token,
            role: self.role,
            created_at: self.created_at,
            created_by: self.created_by.clone(),
            expires_at: self.expires_at,
            last_used_at: self.last_used_at,
        }
    }
}

fn after(now: Timestamp, seconds: u64) -> Result<Timestamp, ApiError> {
    let age = i64::try_from(seconds).ok().and_then(chrono::TimeDelta::try_seconds);
    let end = age.and_then(|age| now.checked_add_signed(age));
    end.filter(|end| *end > now && end.year() < 10_000).ok_or_else(|| {
        let message = format!("a token cannot expire in {seconds} seconds");
        ApiError::new(ErrorReason::BadValue, message)
    })
}

/// The requests of root and of the monitor's own user need no token on its host.
pub(crate) fn is_privileged(user: u32) -> bool {
    user == 0 || user == rustix::process::geteuid().as_raw()
}

fn local(user: u32, by: Option<String>) -> Result<Requester, ApiError> {
    if !is_privileged(user) {
        let message = "only root and the monitor's user may use its socket; other users need a token: 'pgtandem login URL'";
        return Err(ApiError::new(ErrorReason::LoginRequired, message));
    }
    let via = Some("the monitor's host".to_owned());
    Ok(Requester { role: TokenRole::Admin, by, via, node: None })
}

#[cfg(test)]
mod tests;
