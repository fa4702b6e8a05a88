//! Answers the messages of other monitors.

use super::RaftMonitor;
use super::machine::snapshot_of;
use super::messages::{AppendAnswer, PeerMessage, PeerRequest};
use super::types::{EngineTypes, EngineVote, RaftEngine};
use crate::error::{store_unavailable, unavailable};
use crate::peers::ExcludedMonitor;
use crate::store::replica::{LogChange, TableCopy};
use openraft::raft::VoteRequest;
use serde::Serialize;
use serde_json::{Value, json};
use shared::api::{ApiError, ErrorReason, MonitorState};
use shared::version::SCHEMA;

impl RaftMonitor {
    pub(crate) async fn answer(&self, request: PeerRequest) -> Result<Value, ApiError> {
        if matches!(request.message, PeerMessage::Heartbeat(_) | PeerMessage::PreVote(_))
            && self.with_state(|state| state.replaced.contains(&request.from))
        {
            tracing::warn!("a monitor from before the rescue runs: telling it to end");
            let excluded = Some(ExcludedMonitor::Removed);
            return Ok(json!(self.own_answer(false, excluded)));
        }
        self.check_sender(&request)?;
        match request.message {
            PeerMessage::Heartbeat(heartbeat) => as_json(self.answer_heartbeat(heartbeat).await),
            PeerMessage::PreVote(asked) => Ok(json!(self.answer_pre_vote(request.from, asked))),
            PeerMessage::Vote(request) => self.answer_vote(request).await,
            PeerMessage::Append(rows) => as_json(
                self.trusted_engine()?.raft.append_entries(rows).await.map(AppendAnswer::from),
            ),
            PeerMessage::NewestEvents => {
                as_json(self.trusted_engine()?.storage.newest_events().await)
            }
            PeerMessage::Events(page) => {
                as_json(self.trusted_engine()?.storage.receive_events(&page).await)
            }
            PeerMessage::Snapshot { vote, copy } => self.install(vote, copy).await,
            PeerMessage::CheckDisk => {
                as_json(self.trusted_engine()?.storage.write(LogChange::Nothing).await)
            }
            PeerMessage::TakeOver(term) => {
                if self.with_state(|state| state.newest_term() != term || state.is_outdated) {
                    return Err(unavailable("this monitor cannot take over at the moment"));
                }
                tracing::info!("the leader hands over: starting an election");
                as_json(self.trusted_engine()?.elect().await)
            }
        }
    }

    /// Refuses a message for another directory, or of another history. Before the stored history has been read,
    /// nothing can be compared.
    fn check_sender(&self, request: &PeerRequest) -> Result<(), ApiError> {
        if request.to != self.context.id {
            return Err(unavailable("the monitor at this URL has another data directory"));
        }
        if !self.with_state(|state| state.is_loaded) {
            return Err(store_unavailable());
        }
        let contradicts = |history| self.with_state(|state| state.history.contradicts(history));
        if request.history.as_ref().is_some_and(contradicts) {
            let message = "it has applied other entries than this monitor: see 'pgtandem monitors'";
            return Err(ApiError::new(ErrorReason::OtherCluster, message));
        }
        Ok(())
    }

    /// The engine, unless this monitor has lost entries, and perhaps votes.
    fn trusted_engine(&self) -> Result<RaftEngine, ApiError> {
        if self.with_state(|state| state.went_back) {
            return Err(unavailable(&format!("it {}", MonitorState::WentBack.description())));
        }
        self.engine()
    }

    /// The engine's lease has no end, so each election counts as a handover by the present leader. The pre-vote has
    /// decided that it is due.
    async fn answer_vote(&self, mut request: VoteRequest<EngineTypes>) -> Result<Value, ApiError> {
        let _voting = self.voting.lock().await;
        let raft = self.trusted_engine()?.raft;
        let answer = async {
            let present = raft.with_raft_state(|state| *state.vote_ref()).await?;
            request.leadership_transfer_from = Some(present);
            raft.vote(request).await
        };
        as_json(answer.await)
    }

    async fn install(&self, vote: EngineVote, copy: TableCopy) -> Result<Value, ApiError> {
        if copy.schema > SCHEMA {
            self.update(|state| state.is_outdated = true);
            return Err(unavailable(&format!("it {}", MonitorState::Outdated.description())));
        }
        let snapshot = snapshot_of(copy).map_err(|error| unavailable(&error.to_string()))?;
        as_json(self.trusted_engine()?.raft.install_full_snapshot(vote, snapshot).await)
    }
}

fn as_json(result: Result<impl Serialize, impl ToString>) -> Result<Value, ApiError> {
    result.map(|value| json!(value)).map_err(|error| unavailable(&error.to_string()))
}
