//! With several monitors, each report is also sent to those that the link does not call. A follower holds its copy,
//! and answers it if it becomes the leader. So a new leader has the newest report, and the keeper need not search for it.

use super::CallResult;
use crate::clock;
use client::{MonitorClient, MonitorUrl, ReportCopy};
use futures::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use shared::api::NodeIdentity;
use shared::report::NodeReport;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// A follower answers no copy, so only the newest ones are waited for.
const MOST_COPIES: usize = 2;

/// The monitors of the last answer, and the copies that they hold.
#[derive(Default)]
pub(super) struct ReportCopies {
    listed: Vec<String>,
    open: Vec<(MonitorUrl, VecDeque<AbortHandle>)>,
    calls: FuturesUnordered<Abortable<BoxFuture<'static, Option<AnsweredCopy>>>>,
    sent: Option<Instant>,
}

type AnsweredCopy = (MonitorUrl, CallResult);

impl ReportCopies {
    pub(super) fn monitors(&self) -> Vec<MonitorUrl> {
        self.open.iter().map(|(monitor, _)| monitor.clone()).collect()
    }

    /// Returns whether they have changed.
    pub(super) fn set_monitors(&mut self, listed: &[String]) -> bool {
        if self.listed == listed {
            return false;
        }
        self.listed = listed.to_vec();
        self.open =
            listed.iter().filter_map(|url| Some((url.parse().ok()?, VecDeque::new()))).collect();
        true
    }

    /// Retries need no copies of their own, which would multiply the load of monitors that are late already.
    pub(super) fn are_older_than(&self, age: Duration) -> bool {
        self.sent.is_none_or(|sent| sent.elapsed() >= age)
    }

    /// Sends a report to all monitors except the one that the client prefers.
    pub(super) fn send(
        &mut self,
        client: &MonitorClient,
        identity: &NodeIdentity,
        report: &NodeReport,
        times: CallTimes,
    ) {
        self.sent = Some(Instant::now());
        for (to, open) in self.open.iter_mut().filter(|(monitor, _)| !client.prefers(monitor)) {
            if open.len() >= MOST_COPIES
                && let Some(oldest) = open.pop_front()
            {
                oldest.abort();
            }
            let copy = ReportCopy { to: to.clone(), wait: times.wait, follower: times.limit() };
            let (client, identity, report) = (client.clone(), identity.clone(), report.clone());
            let call = async move {
                let (seq, sent, says_end) = (report.seq, clock::now(), report.end.is_some());
                let answer = client.report_copy(&identity, &report, &copy).await.ok();
                let answer = answer.filter(|answer| answer.nonce == report.nonce)?;
                Some((copy.to, CallResult { seq, sent, says_end, outcome: Ok(answer) }))
            };
            let (call, handle) = abortable(call.boxed());
            self.calls.push(call);
            open.push_back(handle);
        }
    }

    /// Waits until a monitor answers as the leader. Errors are ignored: the record of a follower may be old. Cancel-safe.
    pub(super) async fn answered(&mut self) -> AnsweredCopy {
        while let Some(ended) = self.calls.next().await {
            if let Ok(Some(answered)) = ended {
                return answered;
            }
        }
        std::future::pending().await
    }
}

/// The times of a call.
#[derive(Clone, Copy)]
pub(super) struct CallTimes {
    /// How long the leader may hold the report.
    pub(super) wait: Duration,
    pub(super) interval: Duration,
}

impl CallTimes {
    /// A call that takes longer than its wait and another interval is lost. Others may succeed before the lease (four
    /// intervals) ends.
    pub(super) fn limit(self) -> Duration {
        self.interval * 2
    }
}
