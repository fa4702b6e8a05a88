//! Waiting while the node has reached its goal. No event reports that a standby starts streaming, so while the streams
//! change, the keeper queries PostgreSQL four times in each report interval, with cheap statements. The end of an
//! established stream is that of its process. A complete observation, with files and a plan, follows only after a difference
//! other than in positions, or shortly before the next report.
//!
//! An idle server is queried once for each answer of the monitor. Its complete observation follows after a difference, or
//! after some intervals.
//!
//! What must hold: the proof of the lease is as fresh as rule 12 of docs/internals/safety.md requires. While the
//! monitor grants the lease, the replies of the standbys add nothing to it.

use super::KeeperAgent;
use crate::clock;
use crate::limits::QUERY_LIMIT;
use crate::server::LocalServer;
use crate::server::facts::NodeObservation;
use fsm::Millis;
use fsm::node::NodePlan;
use fsm::node::right::RightSource;
use futures::stream::{FuturesUnordered, StreamExt as _};
use postgres::process::ProcessHandle;
use postgres::session::SessionError;
use postgres::session::overview::{ServerOverview, ServerRole};
use postgres::session::primary::WalsenderRow;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The time between the complete observations of an idle node, which detect changes of its files.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// What has ended a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WakeCause {
    Time,
    /// An answer of the monitor, or the lack of one.
    Answer,
    Event,
}

/// What the positions in the log do on a server that counts as unchanged.
#[derive(Clone, Copy, Debug)]
enum Positions {
    Stand,
    Move,
}

/// The streams and the overview of a server that has reached its goal.
#[derive(Clone, Debug, Default)]
pub struct SteadyServer {
    streams: LastChange<Vec<i32>>,
    overview: LastChange<ServerOverview>,
}

/// A value, and when it was first observed.
#[derive(Clone, Debug)]
struct LastChange<T>(Option<(T, Millis)>);

impl<T> Default for LastChange<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: PartialEq> LastChange<T> {
    /// For how long the value has been this one.
    fn age(&mut self, value: T, now: Millis) -> Duration {
        self.0.take_if(|(known, _)| *known != value);
        Duration::from_millis(now.since(self.0.get_or_insert((value, now)).1))
    }
}

impl KeeperAgent {
    /// Whether the node only has to continue as it is. A primary that holds its lease only by its standbys needs
    /// complete observations.
    pub(super) fn is_steady(&self) -> bool {
        let is_granted = !self.lease.serves() || self.lease.right().is_by(RightSource::Lease);
        let is_asked_to_reload = self.channels.reload.has_changed().unwrap_or(false);
        is_granted && !is_asked_to_reload && !self.needs_proof() && self.leaving_since.is_none()
    }

    /// Waits until the next complete observation is due.
    pub(super) async fn wait_while_steady(
        &mut self,
        observed: &NodeObservation,
        plan: &NodePlan,
        pause: Duration,
    ) {
        let (Some(overview), now) = (observed.overview.clone(), clock::now()) else { return };
        let is_idle = self.steady.overview.age(overview, now) >= self.interval();
        let Some(streams) = self.established_streams(observed) else {
            return self.wait_for_report(pause, Some(observed)).await;
        };
        let mut ends: FuturesUnordered<_> = streams.iter().map(ProcessHandle::exited).collect();
        let waited = async {
            if is_idle {
                self.wait_while_idle(observed, plan).await;
            } else {
                self.wait_for_report(pause, None).await;
            }
        };
        tokio::select! {
            Some(()) = ends.next() => *self.steady = SteadyServer::default(),
            () = waited => {}
        }
    }

    /// Waits until shortly before the next report. Meanwhile the server is compared with `polled`.
    async fn wait_for_report(&mut self, pause: Duration, polled: Option<&NodeObservation>) {
        let interval = self.interval().min(self.line.pause());
        let (mut until, mut is_answered) = (Instant::now() + interval, false);
        loop {
            match self.wait(pause).await {
                WakeCause::Answer if !is_answered && self.is_answer_known() => {
                    (until, is_answered) = (Instant::now() + interval * 2 / 3, true);
                }
                WakeCause::Time if Instant::now() < until && self.is_steady() => {
                    if let Some(observed) = polled
                        && !self.is_unchanged(observed, Positions::Move).await
                    {
                        return;
                    }
                }
                WakeCause::Time | WakeCause::Answer | WakeCause::Event => return,
            }
        }
    }

    async fn wait_while_idle(&mut self, observed: &NodeObservation, plan: &NodePlan) {
        let until = Instant::now() + IDLE_INTERVAL.min(self.line.pause());
        while self.wait(self.interval() * 5 / 4).await != WakeCause::Event
            && Instant::now() < until
            && self.is_answer_known()
            && self.is_unchanged(observed, Positions::Stand).await
        {
            self.send_report(observed, plan);
            self.line.alive();
        }
    }

    /// Whether the last answer only renews the lease.
    fn is_answer_known(&self) -> bool {
        let link_state = self.channels.link.borrow();
        let both = link_state.answer.as_ref().zip(self.node.persisted());
        let is_known = both.is_some_and(|(answer, known)| {
            *answer.assignment == known.assignment
                && answer.monitors.is_empty()
                && answer.passwords.is_none()
                && !answer.wants_catalogue
                && !self.node.is_check_due(answer.check)
        });
        is_known
            && link_state.unreachable.is_none()
            && !link_state.dropped
            && !(self.stored_right().has_claimed() && self.node.local().is_primary())
    }

    /// If the server is slow, a complete observation follows and reports it.
    async fn is_unchanged(&mut self, observed: &NodeObservation, positions: Positions) -> bool {
        if !self.is_steady() {
            return false;
        }
        let (began, limit) = (clock::now(), (self.interval() / 4).min(QUERY_LIMIT));
        let Ok(Ok(Some(walsenders))) =
            timeout(limit, ask_again(self.node.server_mut(), observed, positions)).await
        else {
            return false;
        };
        self.record_replies(&walsenders);
        self.channels.observed_at.send_replace(began);
        true
    }

    /// The processes of the streams, if all are established and have been the same for an interval.
    fn established_streams(&mut self, observed: &NodeObservation) -> Option<Vec<ProcessHandle>> {
        let mut streams: Vec<_> = observed.streaming().map(|(_, sender)| sender.pid).collect();
        if observed.walsenders.iter().any(|it| it.state != "streaming") {
            return None;
        }
        if let ServerRole::Standby(standby) = &observed.overview.as_ref()?.role {
            streams.push(standby.receiver?);
        }
        if self.steady.streams.age(streams.clone(), clock::now()) < self.interval() {
            return None;
        }
        streams.into_iter().map(|pid| ProcessHandle::open(pid).ok()?).collect()
    }
}

/// The walsenders if the server is unchanged since `observed`, else `None`.
async fn ask_again(
    server: &mut LocalServer,
    observed: &NodeObservation,
    positions: Positions,
) -> Result<Option<Vec<WalsenderRow>>, SessionError> {
    let session = server.session().await?;
    let was_primary = observed.view.is_primary();
    let walsenders =
        async { if was_primary { session.replication().await } else { Ok(Vec::new()) } };
    // Both queries are sent together, so that the backend wakes up only once.
    let (overview, walsenders) = tokio::try_join!(session.overview(), walsenders)?;
    let Some(before) = &observed.overview else { return Ok(None) };
    let mut senders = observed.walsenders.iter().zip(&walsenders);
    let is_same = observed.walsenders.len() == walsenders.len()
        && match positions {
            Positions::Stand => overview == *before && senders.all(|(was, is)| is.stands_as(was)),
            Positions::Move => {
                overview.continues(before) && senders.all(|(was, is)| is.continues(was))
            }
        };
    Ok(is_same.then_some(walsenders))
}
