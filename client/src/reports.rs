//! A keeper's reports: on one channel to each monitor, or as HTTP requests if a proxy opens none.

use crate::answer::RawAnswer;
use crate::transport::{CallLimit, ClientCall, NoAnswer};
use crate::{ClientError, MonitorClient, MonitorUrl};
use net::channel::{ChannelClient, ChannelError, ChannelLimits, ChannelTarget};
use reqwest::header::HeaderMap;
use reqwest::{Method, StatusCode};
use shared::api::NodeIdentity;
use shared::report::{
    FailedReport, NodeReport, ReportAnswer, ReportCall, ReportOutcome, TaggedAssignment,
};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The shortest delay of TCP's retransmissions. Before that would double, a new connection is tried.
const UNACKNOWLEDGED: Duration = Duration::from_millis(200);
/// After this time, a URL without a channel is tried again: the monitor may have been upgraded.
const HTTP_SPAN: Duration = Duration::from_secs(10);

type OwnCall<'a> = ReportCall<&'a NodeIdentity, &'a NodeReport>;
/// An answer from a channel, or one to be read like that to an HTTP request.
type EitherAnswer = Result<ReportAnswer, RawAnswer>;

/// Where a copy of a report is sent, and how long it may be held there.
#[derive(Clone, Debug)]
pub struct ReportCopy {
    /// The monitor.
    pub to: MonitorUrl,
    /// If the monitor leads.
    pub wait: Duration,
    /// If the monitor follows.
    pub follower: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct ReportChannels(Mutex<Vec<Arc<ReportChannel>>>);

#[derive(Debug)]
struct ReportChannel {
    url: MonitorUrl,
    client: ChannelClient,
    /// The last assignment that arrived here.
    known: Mutex<Option<TaggedAssignment>>,
    refused_at: Mutex<Option<Instant>>,
}

impl ReportChannels {
    pub(crate) fn keep_only(&self, urls: &[MonitorUrl]) {
        lock(&self.0).retain(|channel| urls.contains(&channel.url));
    }
}

impl MonitorClient {
    /// Sends a report and waits up to `wait_ms` for a new goal. `timeout` limits the whole call, including connecting
    /// and trying other URLs.
    pub async fn report(
        &self,
        identity: &NodeIdentity,
        report: &NodeReport,
        wait_ms: u64,
        timeout: Duration,
    ) -> Result<ReportAnswer, ClientError> {
        let call = &ReportCall { identity, wait_ms, follower_ms: None, known: None, report };
        let attempt =
            |monitor, timeout| async move { self.report_to(&monitor, call, timeout).await };
        let answer = self.transport.try_each(CallLimit::Overall(timeout), attempt).await?;
        answer.or_else(|raw| raw.dropped_if_gone()?.json())
    }

    /// Sends a report to one monitor, which does not forward it. Only a leader answers.
    pub async fn report_copy(
        &self,
        identity: &NodeIdentity,
        report: &NodeReport,
        copy: &ReportCopy,
    ) -> Result<ReportAnswer, ClientError> {
        let ms = |span: Duration| u64::try_from(span.as_millis()).unwrap_or_default();
        let (wait_ms, follower_ms) = (ms(copy.wait), Some(ms(copy.follower)));
        let call = ReportCall { identity, wait_ms, follower_ms, known: None, report };
        let answer = self.report_to(&copy.to, &call, copy.follower * 2).await;
        answer.map_err(|no_answer| no_answer.of(&copy.to))?.or_else(RawAnswer::json)
    }

    async fn report_to(
        &self,
        monitor: &MonitorUrl,
        call: &OwnCall<'_>,
        limit: Duration,
    ) -> Result<EitherAnswer, NoAnswer> {
        let (channel, begun) = (self.channel(monitor), Instant::now());
        if lock(&channel.refused_at).is_none_or(|at| begun > at + HTTP_SPAN) {
            match tokio::time::timeout(limit, channel.call(call)).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(ChannelError::Unsupported)) => *lock(&channel.refused_at) = Some(begun),
                Ok(Err(error)) => {
                    return Err(NoAnswer { why: error.to_string(), maybe_delivered: true });
                }
                Err(_) => return Err(NoAnswer::late(limit)),
            }
        }
        Box::pin(self.post_report(monitor, call, limit.saturating_sub(begun.elapsed())))
            .await
            .map(Err)
    }

    async fn post_report(
        &self,
        monitor: &MonitorUrl,
        call: &OwnCall<'_>,
        limit: Duration,
    ) -> Result<RawAnswer, NoAnswer> {
        let node = call.identity.node_id.to_string();
        let request = ClientCall::new(Method::POST, &["v1", "nodes", &node, "report"])
            .query("formation", &call.identity.formation)
            .query("wait_ms", &call.wait_ms)
            .query_if("follower_ms", call.follower_ms)
            .bearer(&call.identity.secret)
            .body(call.report)
            .map_err(|error| NoAnswer { why: error.to_string(), maybe_delivered: false })?;
        self.transport.attempt(monitor, &request, limit).await
    }

    fn channel(&self, monitor: &MonitorUrl) -> Arc<ReportChannel> {
        let mut channels = lock(&self.channels.0);
        if let Some(channel) = channels.iter().find(|channel| channel.url == *monitor) {
            return Arc::clone(channel);
        }
        let options = self.transport.options();
        let (connect, silence) = (options.connect_timeout, options.silence_timeout);
        let client = ChannelClient::new(ChannelTarget {
            url: monitor.request(&["v1", "reports"], &[]).into(),
            headers: HeaderMap::new(),
            trusted: self.credentials().trusted.clone(),
            limits: ChannelLimits { connect, unacknowledged: UNACKNOWLEDGED, silence },
        });
        let (known, refused_at) = (Mutex::default(), Mutex::default());
        let channel = Arc::new(ReportChannel { url: monitor.clone(), client, known, refused_at });
        channels.push(Arc::clone(&channel));
        channel
    }
}

impl ReportChannel {
    async fn call(&self, call: &OwnCall<'_>) -> Result<EitherAnswer, ChannelError> {
        let known = lock(&self.known).clone();
        let call = ReportCall { known: known.as_ref().map(|known| known.tag), ..*call };
        let held = call.follower_ms.is_none().then_some(Duration::from_millis(call.wait_ms));
        let answer = match self.client.call::<ReportOutcome>(&call, held).await? {
            Ok(answer) => answer,
            Err(FailedReport { status, error }) => {
                let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
                let body = serde_json::json!(error).to_string().into_bytes();
                return Ok(Err(RawAnswer { url: self.url.to_string(), status, body }));
            }
        };
        let tagged = known.filter(|known| known.tag == answer.assignment.tag);
        let tagged = tagged.unwrap_or_else(|| answer.assignment.clone());
        let Some(assignment) = tagged.whole.clone() else {
            return Err(ChannelError::Invalid("the assignment is missing".to_owned()));
        };
        *lock(&self.known) = Some(tagged);
        Ok(Ok(answer.with(assignment)))
    }
}

fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}
