//! Sends the engine's messages. Whether a monitor can be reached is known from the heartbeats, so nothing is repeated to
//! one that is down.

use super::RaftMonitor;
use super::messages::PeerMessage;
use super::state::{PeerState, ReplicaState};
use super::types::EngineTypes;
use crate::error::{store_failed, unavailable};
use crate::store::replica::{LeaderTerm, MonitorAddress, MonitorId, NewestEvents, TableCopy};
use openraft::error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetwork, RaftNetworkFactory, Snapshot, Vote};
use serde::de::DeserializeOwned;
use shared::api::{ApiError, MonitorState};
use shared::backoff::RetryDelays;
use std::sync::Arc;

/// The events in one message.
const EVENT_PAGE: i64 = 1000;
/// The delays after failed messages: initial and maximum.
const RETRY: RetryDelays = RetryDelays::from_millis(10, 500);

type CallResult<T> = Result<T, RPCError<MonitorId, MonitorAddress, RaftError<MonitorId>>>;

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
    fn note(&self, vote: Vote<MonitorId>, change: impl FnOnce(&mut PeerState)) {
        self.monitor.update(|state| {
            if state.vote == LeaderTerm::from(vote.leader_id) {
                change(state.peers.entry(self.to).or_default());
            }
        });
    }

    async fn send_copy(
        &self,
        vote: Vote<MonitorId>,
        copy: TableCopy,
    ) -> Result<SnapshotResponse<MonitorId>, ApiError> {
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

impl RaftNetwork<EngineTypes> for PeerConnection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<EngineTypes>,
        _: RPCOption,
    ) -> CallResult<AppendEntriesResponse<MonitorId>> {
        let (vote, previous) = (request.vote, request.prev_log_id.map(|id| id.index));
        let last = request.entries.last().map(|entry| entry.log_id.index).or(previous);
        let matched = self.monitor.with_state(|state| state.peers.get(&self.to)?.matched);
        let answer = self.send(PeerMessage::Append(request)).await;
        let answer: AppendEntriesResponse<_> = answer.map_err(|error| Unreachable::new(&error))?;
        if answer.is_success() {
            self.note(vote, |peer| peer.matched = peer.matched.max(last));
        }
        // The engine assumes that this cannot happen.
        if answer.is_conflict() && previous <= matched {
            self.note(vote, |peer| peer.went_back = true);
            return Err(Unreachable::new(&unavailable("it has lost entries")).into());
        }
        Ok(answer)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<MonitorId>,
        _: RPCOption,
    ) -> CallResult<VoteResponse<MonitorId>> {
        let answer = self.monitor.send(self.to, &self.url, PeerMessage::Vote(request)).await;
        Ok(answer.map_err(|error| Unreachable::new(&error))?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<MonitorId>,
        snapshot: Snapshot<EngineTypes>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<MonitorId>, StreamingError<EngineTypes, Fatal<MonitorId>>> {
        let sent = async {
            let sent = self.send_copy(vote, *snapshot.snapshot).await;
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

    fn backoff(&self) -> Backoff {
        Backoff::new((1..=u32::MAX).map(|failures| RETRY.after(failures)))
    }
}
