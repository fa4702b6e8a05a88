//! Sends the engine's messages. Whether a monitor can be reached is known from the heartbeats, so nothing is repeated to
//! one that is down.

use super::RaftMonitor;
use super::engine::MESSAGE_LIMIT;
use super::machine::EngineSnapshot;
use super::messages::{AppendAnswer, PeerMessage};
use super::state::{PeerState, ReplicaState};
use super::types::{EngineTypes, EngineVote};
use crate::error::{store_failed, unavailable};
use crate::store::replica::{LeaderTerm, MonitorAddress, MonitorId, NewestEvents, TableCopy};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use serde::de::DeserializeOwned;
use shared::api::{ApiError, MonitorState};
use shared::backoff::RetryDelays;
use std::sync::Arc;

/// The events in one message.
const EVENT_PAGE: i64 = 1000;
/// The delays after failed messages: initial and maximum.
const RETRY: RetryDelays = RetryDelays::from_millis(10, 500);

type CallResult<T> = Result<T, RPCError<EngineTypes>>;

pub(super) struct EngineNetwork(pub Arc<RaftMonitor>);

pub(super) struct PeerConnection {
    monitor: Arc<RaftMonitor>,
    to: MonitorId,
    url: String,
}

impl RaftNetworkFactory<EngineTypes> for EngineNetwork {
    type Network = PeerConnection;

    async fn new_client(&mut self, to: MonitorId, address: &MonitorAddress) -> PeerConnection {
        PeerConnection { monitor: Arc::clone(&self.0), to, url: address.url().to_owned() }
    }
}

impl PeerConnection {
    fn is_lost(&self, state: &ReplicaState) -> bool {
        let reported = state.report_of(self.to).map(|report| report.state);
        state.is_down(self.to) || reported == Some(MonitorState::WentBack)
    }

    /// Sends a message once the monitor can be reached, and fails if it is lost meanwhile.
    async fn send<T: DeserializeOwned>(&self, message: PeerMessage) -> Result<T, ApiError> {
        self.monitor.until(|state| !self.is_lost(state)).await;
        tokio::select! {
            answer = self.monitor.send(self.to, &self.url, message) => answer,
            () = self.monitor.until(|state| self.is_lost(state)) => Err(unavailable("it is down")),
        }
    }

    /// Records an answer, unless the term has ended.
    fn note(&self, vote: EngineVote, change: impl FnOnce(&mut PeerState)) {
        self.monitor.update(|state| {
            if state.vote == LeaderTerm::from(vote.leader_id) {
                change(state.peers.entry(self.to).or_default());
            }
        });
    }

    async fn send_copy(
        &self,
        vote: EngineVote,
        copy: TableCopy,
    ) -> Result<SnapshotResponse<EngineTypes>, ApiError> {
        let known: NewestEvents = self.send(PeerMessage::NewestEvents).await?;
        let storage = self.monitor.engine()?.storage;
        for (formation, newest) in &copy.events {
            let mut next = known.get(formation).map_or(1, |known| known + 1);
            while next <= *newest {
                let end = (next + EVENT_PAGE).min(newest + 1);
                let page = storage.read_events(formation, next..end).await;
                self.send::<()>(PeerMessage::Events(page.map_err(|it| store_failed(&it))?)).await?;
                next = end;
            }
        }
        let last = copy.applied.last.map(|last| last.index);
        let answer: SnapshotResponse<_> = self.send(PeerMessage::Snapshot { vote, copy }).await?;
        if answer.vote == vote {
            self.note(vote, |peer| peer.matched = peer.matched.max(last));
        }
        Ok(answer)
    }
}

impl RaftNetworkV2<EngineTypes> for PeerConnection {
    type SnapshotData = TableCopy;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<EngineTypes>,
        _: RPCOption,
    ) -> CallResult<AppendResult<EngineTypes>> {
        let (vote, previous, last) = (request.vote, request.prev_log_id, request.last_log_id());
        let matched = self.monitor.with_state(|state| state.peers.get(&self.to)?.matched);
        match within_limit(self.send(PeerMessage::Append(request))).await? {
            AppendAnswer::Success => {
                self.note(vote, |peer| peer.matched = peer.matched.max(last.map(|id| id.index)));
                Ok(Ok(last))
            }
            AppendAnswer::HigherVote(vote) => Ok(Err(AppendError::HigherVote(vote))),
            AppendAnswer::Conflict => {
                if let Some(log_id) = previous.filter(|id| Some(id.index) > matched) {
                    return Ok(Err(AppendError::Conflict { log_id, hint: None }));
                }
                // The engine assumes that no acknowledged entry is lost.
                self.note(vote, |peer| peer.went_back = true);
                Err(Unreachable::from_string("it has lost entries").into())
            }
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<EngineTypes>,
        _: RPCOption,
    ) -> CallResult<VoteResponse<EngineTypes>> {
        within_limit(self.monitor.send(self.to, &self.url, PeerMessage::Vote(request))).await
    }

    async fn full_snapshot(
        &mut self,
        vote: EngineVote,
        snapshot: EngineSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<EngineTypes>, StreamingError<EngineTypes>> {
        let sent = async {
            let sent = self.send_copy(vote, snapshot.snapshot).await;
            if let Err(error) = &sent {
                tracing::debug!("cannot send a copy of the data to {}: {error}", self.url);
                // Each attempt reads all tables.
                tokio::time::sleep(RETRY.longest()).await;
            }
            sent
        };
        tokio::select! {
            sent = sent => Ok(sent.map_err(|error| Unreachable::new(&error))?),
            closed = cancel => Err(closed.into()),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new((1..=u32::MAX).map(|failures| RETRY.after(failures))))
    }
}

/// The engine does not limit the time of its messages.
async fn within_limit<T>(call: impl Future<Output = Result<T, ApiError>>) -> CallResult<T> {
    let answer = tokio::time::timeout(MESSAGE_LIMIT, call).await;
    let answer = answer.map_err(|late| Unreachable::new(&late))?;
    Ok(answer.map_err(|error| Unreachable::new(&error))?)
}
