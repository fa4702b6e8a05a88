//! With several monitors, each report is also sent to those that the link does not call. A follower holds its copy,
//! and answers it if it becomes the leader. So a new leader has the newest report, and the keeper need not search for it.

use super::CallResult;
use crate::clock;
use ctl::client::{MonitorClient, MonitorUrl, ReportCopy};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use shared::api::NodeIdentity;
use shared::report::NodeReport;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// Simultaneous copies for one monitor. One that works ends each copy when the next arrives.
const MOST_COPIES: usize = 4;

/// The monitors of the last answer, and the copies that they hold.
#[derive(Default)]
pub(super) struct ReportCopies {
    pub(super) monitors: Vec<MonitorUrl>,
    calls: FuturesUnordered<BoxFuture<'static, (MonitorUrl, Option<CallResult>)>>,
    open: HashMap<MonitorUrl, usize>,
    sent: Option<Instant>,
}

impl ReportCopies {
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
        for to in self.monitors.iter().filter(|monitor| !client.prefers(monitor)) {
            let open = self.open.entry(to.clone()).or_default();
            if *open >= MOST_COPIES {
                continue;
            }
            *open += 1;
            let copy = ReportCopy { to: to.clone(), wait: times.wait, follower: times.limit() };
            let (client, identity, report) = (client.clone(), identity.clone(), report.clone());
            self.calls.push(Box::pin(async move {
                let (sent, says_end) = (clock::now(), report.end.is_some());
                let answer = client.report_copy(&identity, &report, &copy).await.ok();
                let answer = answer.filter(|answer| answer.nonce == report.nonce);
                (copy.to, answer.map(|answer| CallResult { sent, says_end, outcome: Ok(answer) }))
            }));
        }
    }

    /// Waits until a monitor answers as the leader. Errors are ignored: the record of a follower may be old. Cancel-safe.
    pub(super) async fn answered(&mut self) -> (MonitorUrl, CallResult) {
        while let Some((monitor, called)) = self.calls.next().await {
            self.open.entry(monitor.clone()).and_modify(|open| *open -= 1);
            if let Some(called) = called {
                return (monitor, called);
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
