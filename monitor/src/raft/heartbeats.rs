//! The leader's heartbeats. They keep the others from electing, and confirm the leader (docs/internals/safety.md, rule
//! 15): a voter that acknowledges one has not voted for a later leader yet.

use super::RaftMonitor;
use super::messages::{LeaderHeartbeat, PeerAnswer, PeerMessage};
use super::state::{KnownLeader, ReplicaState};
use super::types::RaftEngine;
use crate::error::store_failed;
use crate::store::replica::{LeaderTerm, LogChange, MonitorId};
use futures::future::join_all;
use shared::api::{ApiError, MonitorState};
use tokio::time::Instant;

impl RaftMonitor {
    pub(super) async fn run_heartbeat_loop(&self, engine: &RaftEngine) -> ! {
        let wanted = |state: &ReplicaState| Some((state.own_term()?, state.others()));
        loop {
            let present = self.with_state(wanted);
            let sending = async {
                if let Some((term, others)) = &present {
                    join_all(others.iter().map(|to| self.beat(engine, *term, *to))).await;
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = sending => {}
                () = self.until(|state| wanted(state) != present) => {}
            }
        }
    }

    async fn beat(&self, engine: &RaftEngine, term: LeaderTerm, to: MonitorId) {
        let leadership = &self.context.leadership;
        loop {
            let sent = Instant::now();
            let applied = self.with_state(|state| state.applied.map(|applied| applied.index));
            let message = PeerMessage::Heartbeat(self.heartbeat(term, to));
            let answer: Result<PeerAnswer, _> = self.ask(to, message).await;
            let agrees = answer.as_ref().is_ok_and(|answer| answer.agrees);
            // By a message of the engine, the follower learns what is committed, and this monitor of a later term.
            if answer.as_ref().is_ok_and(|answer| !agrees || answer.report.applied < applied) {
                drop(engine.raft.trigger().heartbeat().await);
            }
            self.update(|state| {
                state.handle_answer(to, answer);
                if agrees && state.vote == term {
                    state.peers.entry(to).or_default().acknowledged = Some(sent);
                }
            });
            if agrees {
                leadership.next_heartbeat(sent).await;
            } else {
                tokio::time::sleep_until(sent + leadership.heartbeat_interval()).await;
            }
        }
    }

    fn heartbeat(&self, term: LeaderTerm, to: MonitorId) -> LeaderHeartbeat {
        self.with_state(|state| LeaderHeartbeat {
            term,
            url: state.address_of(state.id).url().to_owned(),
            has_majority: state.has_majority(self.peer_timeout()),
            went_back: state.peers.get(&to).is_some_and(|peer| peer.went_back),
        })
    }

    pub(super) async fn answer_heartbeat(
        &self,
        heartbeat: LeaderHeartbeat,
    ) -> Result<PeerAnswer, ApiError> {
        let LeaderHeartbeat { term, url, has_majority, went_back } = heartbeat;
        if went_back && !self.with_state(|state| state.went_back) {
            let stored = self.engine()?.storage.write(LogChange::WentBack).await;
            stored.map_err(|error| store_failed(&error))?;
            self.update(|state| state.went_back = true);
            tracing::warn!("this monitor {}", MonitorState::WentBack.description());
        }
        let mut agrees = false;
        self.update(|state| {
            let is_newest = term >= state.newest_term();
            agrees = is_newest && state.is_loaded && !state.went_back;
            if is_newest && has_majority {
                if let Some(last) = state.known_leader.as_ref().filter(|last| last.term == term) {
                    state.gaps.note(last.at.elapsed(), self.peer_timeout());
                }
                let (at, was_usable) = (Instant::now(), state.unusable_leader != Some(term));
                if was_usable {
                    state.quiet_since = at;
                }
                state.known_leader = Some(KnownLeader { term, url, at, was_usable });
            }
        });
        Ok(self.own_answer(agrees, None))
    }
}
