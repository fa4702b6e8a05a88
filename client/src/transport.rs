//! Sends a request over HTTP to the first URL of the monitor that answers, or opens a stream.
//!
//! Connections are kept alive and reused. There are limits for connecting, for data that is not acknowledged, for the
//! answer, and for its size.

use crate::answer::RawAnswer;
use crate::credentials::ClientCredentials;
use crate::error::ClientError;
use crate::monitor_url::MonitorUrl;
use program::names;
use reqwest::{Method, RequestBuilder, Response, header, redirect};
use serde::Serialize;
use shared::api::ApiError;
use shared::span::format_duration;
use std::error::Error as _;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The maximum size of an answer: the largest, a page of events, has some megabytes.
const MAX_BODY_BYTES: usize = 64 << 20;

/// How long a client that has fallen back to plain HTTP stays with it.
const HTTPS_PAUSE: Duration = Duration::from_secs(10);

/// The limit for the first lookup of a name. The C library gives each of two dead name servers 5 s.
const LOOKUP_LIMIT: Duration = Duration::from_secs(12);

/// Time limits of the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientOptions {
    /// The limit for connecting.
    pub connect_timeout: Duration,
    /// The limit for an answer, in addition to the `wait_ms` of the request.
    pub answer_margin: Duration,
    /// The limit for unacknowledged data, which detects a broken network.
    pub silence_timeout: Duration,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(2),
            answer_margin: Duration::from_secs(5),
            silence_timeout: Duration::from_secs(5),
        }
    }
}

/// The time limit of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CallLimit {
    /// For each URL.
    Each(Duration),
    /// For all URLs together.
    Overall(Duration),
}

/// A request that is not bound to a URL.
#[derive(Debug)]
pub(crate) struct ClientCall<'a> {
    method: Method,
    path: Vec<&'a str>,
    query: Vec<(&'static str, String)>,
    bearer: Option<&'a str>,
    idempotency_key: Option<String>,
    body: Option<Vec<u8>>,
    limit: Option<CallLimit>,
    take_unavailable: bool,
}

impl<'a> ClientCall<'a> {
    pub(crate) fn new(method: Method, path: &[&'a str]) -> Self {
        Self {
            method,
            path: path.to_vec(),
            query: Vec::new(),
            bearer: None,
            idempotency_key: None,
            body: None,
            limit: None,
            take_unavailable: false,
        }
    }

    pub(crate) fn query(mut self, name: &'static str, value: &impl ToString) -> Self {
        self.query.push((name, value.to_string()));
        self
    }

    pub(crate) fn query_if(self, name: &'static str, value: Option<impl ToString>) -> Self {
        match value {
            Some(value) => self.query(name, &value),
            None => self,
        }
    }

    pub(crate) fn bearer(mut self, secret: &'a str) -> Self {
        self.bearer = Some(secret);
        self
    }

    pub(crate) fn idempotency_key(mut self, key: &str) -> Self {
        self.idempotency_key = Some(key.to_owned());
        self
    }

    pub(crate) fn body(mut self, value: &impl Serialize) -> Result<Self, ClientError> {
        let body = serde_json::to_vec(value);
        self.body = Some(body.map_err(|error| ClientError::Setup(error.to_string()))?);
        Ok(self)
    }

    pub(crate) fn limit(mut self, limit: CallLimit) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Accepts status 503 as an answer instead of trying the next URL.
    pub(crate) fn take_unavailable(mut self) -> Self {
        self.take_unavailable = true;
        self
    }
}

/// The connections, and the URLs of the monitor.
#[derive(Debug)]
pub(crate) struct ClientTransport {
    http: reqwest::Client,
    credentials: ClientCredentials,
    options: ClientOptions,
    monitors: Mutex<MonitorUrls>,
}

#[derive(Debug)]
struct MonitorUrls {
    urls: Vec<MonitorUrl>,
    /// The URL that the next request tries first.
    first: usize,
    /// When a request last preferred the `https://` form of the URL that answers.
    tried_https: Instant,
    /// Why the last answer may be out of date.
    warning: Option<String>,
}

impl MonitorUrls {
    fn new(urls: Vec<MonitorUrl>, first: usize) -> Self {
        Self { urls, first, tried_https: Instant::now(), warning: None }
    }

    /// Returns from plain HTTP, which answered while HTTPS failed, to HTTPS.
    fn prefer_https(&mut self) {
        let preferred = self.urls.get(self.first).filter(|url| !url.is_https());
        if let Some(secure) = preferred.map(MonitorUrl::as_https)
            && self.tried_https.elapsed() > HTTPS_PAUSE
            && let Some(index) = self.urls.iter().position(|url| *url == secure)
        {
            self.first = index;
            self.tried_https = Instant::now();
        }
    }
}

/// Why a URL gave no answer.
pub(crate) struct NoAnswer {
    pub(crate) why: String,
    pub(crate) maybe_delivered: bool,
}

impl ClientTransport {
    pub(crate) fn new(
        urls: Vec<MonitorUrl>,
        options: ClientOptions,
        credentials: ClientCredentials,
    ) -> Result<Self, ClientError> {
        if urls.is_empty() {
            return Err(ClientError::Setup("no monitor URL was given".to_owned()));
        }
        let setup = |error: &dyn std::error::Error| ClientError::Setup(error.to_string());
        let http = credentials.trusted.web_client().map_err(|error| setup(&error))?;
        let mut http = http
            .user_agent(concat!("pgtandem/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(options.connect_timeout)
            .tcp_nodelay(true)
            .tcp_keepalive(options.silence_timeout)
            .tcp_keepalive_interval(options.silence_timeout / 3)
            .tcp_user_timeout(options.silence_timeout)
            .pool_max_idle_per_host(4)
            .redirect(redirect::Policy::none())
            .no_proxy();
        if let Some(socket) = &credentials.socket {
            http = http.unix_socket(socket.clone());
        }
        let http = http.build().map_err(|error| setup(&error))?;
        let monitors = Mutex::new(MonitorUrls::new(urls, 0));
        Ok(Self { http, credentials, options, monitors })
    }

    pub(crate) fn options(&self) -> ClientOptions {
        self.options
    }

    pub(crate) fn credentials(&self) -> &ClientCredentials {
        &self.credentials
    }

    pub(crate) fn monitors(&self) -> Vec<MonitorUrl> {
        self.lock().urls.clone()
    }

    pub(crate) fn set_monitors(&self, urls: Vec<MonitorUrl>) {
        if urls.is_empty() {
            return;
        }
        let mut monitors = self.lock();
        let preferred = monitors.urls.get(monitors.first);
        let at = |wanted: &MonitorUrl| urls.iter().position(|url| url == wanted);
        let first = preferred.and_then(|url| at(&url.as_https()).or_else(|| at(url))).unwrap_or(0);
        *monitors = MonitorUrls::new(urls, first);
    }

    /// Tries one URL after the other until one answers.
    pub(crate) async fn send(&self, call: &ClientCall<'_>) -> Result<RawAnswer, ClientError> {
        let limit = call.limit.unwrap_or(CallLimit::Each(self.options.answer_margin));
        let attempt = |monitor, timeout| async move {
            let answer = self.attempt(&monitor, call, timeout).await?;
            Ok(if call.take_unavailable { Ok(answer) } else { Err(answer) })
        };
        Ok(self.try_each(limit, attempt).await?.unwrap_or_else(|answer| answer))
    }

    /// The same for any kind of request. An attempt yields a final value, or an answer that another URL may improve on.
    pub(crate) async fn try_each<T, F: Future<Output = Result<Result<T, RawAnswer>, NoAnswer>>>(
        &self,
        limit: CallLimit,
        attempt: impl Fn(MonitorUrl, Duration) -> F,
    ) -> Result<Result<T, RawAnswer>, ClientError> {
        let started = Instant::now();
        let (mut tried, mut why, mut maybe_delivered) = (Vec::new(), Vec::new(), false);
        let mut no_use = None;
        for monitor in self.in_order() {
            let timeout = match limit {
                CallLimit::Each(timeout) => {
                    self.await_address(&monitor, LOOKUP_LIMIT.saturating_sub(started.elapsed()))
                        .await;
                    timeout
                }
                CallLimit::Overall(timeout) => timeout.saturating_sub(started.elapsed()),
            };
            if timeout.is_zero() {
                break;
            }
            match attempt(monitor.clone(), timeout).await {
                Ok(Err(answer)) if answer.may_be_better_elsewhere() => {
                    self.avoid(&monitor);
                    no_use = no_use.or(Some(Err(answer)));
                }
                Ok(answer) => {
                    self.stay_with(&monitor);
                    return Ok(answer);
                }
                Err(no_answer) => {
                    tracing::debug!(monitor.url = %monitor, error = no_answer.why, "no answer");
                    self.avoid(&monitor);
                    tried.push(monitor.to_string());
                    why.push(format!("{monitor}: {}", no_answer.why));
                    maybe_delivered |= no_answer.maybe_delivered;
                }
            }
        }
        if why.is_empty() {
            why.push("the time limit was reached before the attempt".to_owned());
        }
        let unreachable = ClientError::Unreachable { tried, why: why.join("; "), maybe_delivered };
        no_use.ok_or(unreachable)
    }

    /// A slow resolver must not use up the limit for connecting. The attempt reports an error.
    async fn await_address(&self, monitor: &MonitorUrl, limit: Duration) {
        let host = monitor.host();
        if self.credentials.socket.is_none()
            && names::is_name(host)
            && names::known(host).is_empty()
        {
            for other in self.monitors() {
                names::refresh(other.host(), LOOKUP_LIMIT);
            }
            drop(tokio::time::timeout(limit, names::lookup(host, 0)).await);
        }
    }

    pub(crate) async fn attempt(
        &self,
        monitor: &MonitorUrl,
        call: &ClientCall<'_>,
        timeout: Duration,
    ) -> Result<RawAnswer, NoAnswer> {
        let request = self.request(monitor, call).timeout(timeout);
        let response = request.send().await.map_err(|error| NoAnswer::new(&error, timeout))?;
        let warning = response.headers().get(ApiError::WARNING_HEADER);
        self.lock().warning = warning.and_then(|text| text.to_str().ok()).map(ToOwned::to_owned);
        whole(monitor, response, timeout).await
    }

    /// Opens a stream, without a time limit for the whole of it. It tries only the URL that answered last: the caller
    /// has just made another request, which found that URL.
    pub(crate) async fn open(
        &self,
        call: &ClientCall<'_>,
    ) -> Result<(String, Response), ClientError> {
        let setup = || ClientError::Setup("no monitor URL was given".to_owned());
        let monitor = self.in_order().into_iter().next().ok_or_else(setup)?;
        let margin = self.options.answer_margin;
        let begun = async {
            let late = |_| NoAnswer::late(margin);
            let sent = tokio::time::timeout(margin, self.request(&monitor, call).send()).await;
            let response = sent.map_err(late)?.map_err(|error| NoAnswer::new(&error, margin))?;
            if response.status().is_success() {
                return Ok(Ok(response));
            }
            let refusal = tokio::time::timeout(margin, whole(&monitor, response, margin)).await;
            refusal.map_err(late)?.map(Err)
        };
        match begun.await {
            Ok(Ok(response)) => Ok((monitor.to_string(), response)),
            Ok(Err(refusal)) => Err(refusal.error()),
            Err(no_answer) => {
                self.avoid(&monitor);
                Err(no_answer.of(&monitor))
            }
        }
    }

    fn request(&self, monitor: &MonitorUrl, call: &ClientCall<'_>) -> RequestBuilder {
        let url = monitor.request(&call.path, &call.query);
        let mut request = self.http.request(call.method.clone(), url);
        if let Some(secret) = call.bearer.or(self.credentials.token.as_deref()) {
            request = request.bearer_auth(secret);
        }
        if let Some(user) = &self.credentials.user {
            let name: String = user.chars().filter(char::is_ascii_graphic).collect();
            request = request.header(ApiError::USER_HEADER, name);
        }
        if let Some(key) = &call.idempotency_key {
            request = request.header("Idempotency-Key", key);
        }
        if let Some(body) = &call.body {
            request = request.header(header::CONTENT_TYPE, "application/json").body(body.clone());
        }
        request
    }

    /// All URLs, the preferred one first.
    pub(crate) fn in_order(&self) -> Vec<MonitorUrl> {
        let mut monitors = self.lock();
        monitors.prefer_https();
        let all = monitors.urls.iter().cycle().skip(monitors.first);
        all.take(monitors.urls.len()).cloned().collect()
    }

    pub(crate) fn warning(&self) -> Option<String> {
        self.lock().warning.clone()
    }

    pub(crate) fn stay_with(&self, monitor: &MonitorUrl) {
        let mut monitors = self.lock();
        if let Some(index) = monitors.urls.iter().position(|url| url == monitor) {
            monitors.first = index;
        }
    }

    /// Makes the next request start with another URL, so that it does not spend its time on the same silent one.
    pub(crate) fn avoid(&self, monitor: &MonitorUrl) {
        let mut monitors = self.lock();
        if monitors.urls.get(monitors.first) == Some(monitor) {
            monitors.first = (monitors.first + 1) % monitors.urls.len().max(1);
        }
    }

    fn lock(&self) -> MutexGuard<'_, MonitorUrls> {
        self.monitors.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads a complete answer.
async fn whole(
    monitor: &MonitorUrl,
    mut response: Response,
    timeout: Duration,
) -> Result<RawAnswer, NoAnswer> {
    let mut body = Vec::new();
    let describe = |error| NoAnswer::new(&error, timeout);
    while let Some(chunk) = response.chunk().await.map_err(describe)? {
        if body.len() + chunk.len() > MAX_BODY_BYTES {
            let why = format!("an answer of more than {} MB", MAX_BODY_BYTES >> 20);
            return Err(NoAnswer { why, maybe_delivered: true });
        }
        body.extend_from_slice(&chunk);
    }
    Ok(RawAnswer { url: monitor.to_string(), status: response.status(), body })
}

impl NoAnswer {
    pub(crate) fn late(limit: Duration) -> Self {
        Self { why: format!("no answer within {}", format_duration(limit)), maybe_delivered: true }
    }

    pub(crate) fn of(self, monitor: &MonitorUrl) -> ClientError {
        let (tried, why) = (vec![monitor.to_string()], format!("{monitor}: {}", self.why));
        ClientError::Unreachable { tried, why, maybe_delivered: self.maybe_delivered }
    }

    fn new(error: &reqwest::Error, timeout: Duration) -> Self {
        let why = match (error.is_connect(), error.is_timeout()) {
            (true, true) => "no connection in time".to_owned(),
            (false, true) => return Self::late(timeout),
            (true | false, false) => root_cause(error),
        };
        Self { why, maybe_delivered: !error.is_connect() }
    }
}

pub(crate) fn root_cause(error: &reqwest::Error) -> String {
    if let Some(refusal) = net::trust::refusal(error) {
        return refusal;
    }
    let mut cause = error.source();
    let mut text = error.to_string();
    while let Some(deeper) = cause {
        text = deeper.to_string();
        cause = deeper.source();
    }
    text
}
