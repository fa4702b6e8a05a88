//! When an election is held: after the peer timeout without a heartbeat.
//!
//! A monitor first asks the others whether it could win. So one that was cut off does not replace a working leader
//! when it returns.

use super::RaftMonitor;
use super::messages::{PeerAnswer, PeerMessage, PreVote};
use super::state::ReplicaState;
use super::types::RaftEngine;
use crate::peers::ExcludedMonitor;
use crate::store::replica::MonitorId;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use program::tasks::spawn_to_end;
use shared::api::MonitorState;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// A message of this size fills the largest packet of usual networks.
const JUMBO_FRAME_BYTES: usize = 9000;

impl RaftMonitor {
    pub(super) async fn run_election_loop(self: &Arc<Self>, engine: &RaftEngine) -> ! {
        self.detect_original().await;
        let mut tried = self.started;
        loop {
            self.until(|state| !state.has_majority(self.peer_timeout())).await;
            if self
                .with_state(|state| self.may_lead(state) && state.of_majority(|id| id == state.id))
            {
                drop(engine.elect().await);
            }
            let quiet_since = self.with_state(|state| state.quiet_since);
            let max_wait = self.with_state(|state| state.gaps.max_wait(self.peer_timeout()));
            let max_wait = max_wait.mul_f64(rand::random_range(0.75..1.25));
            // Restarting the timer at each heartbeat is cheaper than being woken by it.
            tokio::select! {
                () = sleep_until(quiet_since.max(tried) + max_wait) => {}
                () = self.until(|state| state.has_heard_after(quiet_since)) => {}
            }
            let is_quiet = |state: &ReplicaState| state.quiet_since == quiet_since;
            if !self.with_state(is_quiet) {
                continue;
            }
            tried = Instant::now();
            if self.with_state(|state| state.has_majority(self.peer_timeout())) {
                continue;
            }
            // The engine of a replaced leader holds no election before one of its messages was rejected.
            drop(engine.raft.trigger().heartbeat().await);
            // If all monitors were paused together, the next heartbeat arrives meanwhile.
            let (could_win, ()) = tokio::join!(self.could_win(), sleep(self.peer_timeout() / 4));
            // An election right after a vote would replace the winner, and fail for the lack of its first entry.
            let _voting = self.voting.lock().await;
            if could_win && self.with_state(|state| is_quiet(state) && self.may_lead(state)) {
                let silence = quiet_since.elapsed().as_millis();
                tracing::info!("no heartbeat of a leader for {silence} ms: starting an election");
                drop(engine.elect().await);
            }
        }
    }

    fn may_lead(&self, state: &ReplicaState) -> bool {
        state.own_state(self.peer_timeout()) == MonitorState::Ok
            && state.members().voter_ids().any(|id| id == state.id)
            && state.own_term().is_none()
            && state.writing_since.is_none()
            && state.excluded.is_none()
    }

    /// A leader that sends heartbeats is replaced only by monitors between which large messages pass.
    fn pre_vote(&self) -> PeerMessage {
        if self.with_state(|state| state.cannot_call_leader(self.peer_timeout())) {
            return self.large_pre_vote();
        }
        self.pre_vote_with(String::new())
    }

    pub(super) fn large_pre_vote(&self) -> PeerMessage {
        self.pre_vote_with(" ".repeat(JUMBO_FRAME_BYTES))
    }

    fn pre_vote_with(&self, padding: String) -> PeerMessage {
        PeerMessage::PreVote(PreVote {
            padding,
            last: self.with_state(|state| state.last),
            process: self.process,
            uptime: self.started.elapsed(),
            urls: self.context.urls.clone(),
        })
    }

    /// If another process answers at the stored URL of this monitor, the directory is a copy.
    async fn detect_original(&self) {
        if let Ok(PeerAnswer { excluded, .. }) = self.ask(self.context.id, self.pre_vote()).await {
            self.update(|state| state.excluded = excluded);
        }
    }

    async fn could_win(self: &Arc<Self>) -> bool {
        // Late answers still count for the list of monitors, and keep their connections open.
        let ask = |to| {
            let monitor = Arc::clone(self);
            spawn_to_end(async move {
                let answer: Result<PeerAnswer, _> = monitor.ask(to, monitor.pre_vote()).await;
                let agrees = answer.as_ref().is_ok_and(|answer| answer.agrees);
                monitor.update(|state| state.handle_answer(to, answer));
                agrees.then_some(to)
            })
        };
        let mut answers: FuturesUnordered<_> =
            self.with_state(ReplicaState::others).into_iter().map(ask).collect();
        let mut agreed = BTreeSet::from([self.context.id]);
        let counted = async {
            while let Some(answer) = answers.next().await {
                agreed.extend(answer.ok().flatten());
                if self.with_state(|state| state.of_majority(|id| agreed.contains(&id))) {
                    return true;
                }
            }
            false
        };
        timeout(self.peer_timeout(), counted).await.unwrap_or(false)
    }

    pub(super) fn answer_pre_vote(&self, from: MonitorId, asked: PreVote) -> PeerAnswer {
        let excluded = self.with_state(|state| self.why_excluded(state, from, &asked));
        let agrees = self.with_state(|state| {
            // A write may be the vote of an election that is still running.
            let can_vote =
                state.engine.is_some() && state.writing_since.is_none() && !state.went_back;
            let has_leader = state.has_majority(self.peer_timeout())
                || state.quiet_since.elapsed() < self.peer_timeout() * 2 / 3;
            can_vote
                && !has_leader
                && asked.last >= state.last
                && !state.passes_over(from, self.peer_timeout())
        });
        if excluded.is_none() && self.with_state(|state| state.is_down(from)) {
            self.update(|state| state.peers.entry(from).or_default().urls = asked.urls);
        }
        PeerAnswer { padding: asked.padding, ..self.own_answer(agrees, excluded) }
    }

    fn why_excluded(
        &self,
        state: &ReplicaState,
        from: MonitorId,
        asked: &PreVote,
    ) -> Option<ExcludedMonitor> {
        if from == state.id {
            return (asked.process != self.process).then_some(ExcludedMonitor::Copy);
        }
        self.context.leadership.period()?;
        // A monitor with a longer log may have joined under a later leader.
        if !state.others().contains(&from) && asked.last <= state.applied {
            return Some(ExcludedMonitor::Removed);
        }
        let peer = state.peers.get(&from)?;
        let ran_together = peer.acknowledged?.elapsed() < asked.uptime / 2;
        let is_other = peer.report.as_ref()?.process != asked.process;
        (ran_together && is_other).then_some(ExcludedMonitor::Copy)
    }
}
