//! The messages between monitors.

use super::RaftMonitor;
use super::types::{EngineTypes, EngineVote};
use crate::error::{internal, unavailable};
use crate::peers::client::PeerClient;
use crate::peers::{ExcludedMonitor, MonitorFacts};
use crate::store::replica::{EntryId, LeaderTerm, LogHistory, MonitorId, TableCopy};
use async_trait::async_trait;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shared::api::{ApiError, MonitorState};
use std::time::Duration;

/// The shortest time limit of a message that needs no disk. A new connection has to fit in.
const SHORTEST_LIMIT: Duration = Duration::from_secs(1);

/// Delivers requests. Tests of elections have a network in memory.
#[async_trait]
pub(crate) trait PeerNetwork: Send + Sync + std::fmt::Debug {
    async fn send(&self, url: &str, request: PeerRequest) -> Result<serde_json::Value, ApiError>;
}

#[derive(Serialize, Deserialize)]
pub(crate) struct PeerRequest {
    pub(super) from: MonitorId,
    /// Another monitor at the same URL refuses the request.
    pub(super) to: MonitorId,
    pub(super) message: PeerMessage,
    /// What the sender has applied. A leader omits it once the receiver has answered a heartbeat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) history: Option<LogHistory>,
}

impl PeerRequest {
    pub(crate) fn is_heartbeat(&self) -> bool {
        matches!(self.message, PeerMessage::Heartbeat(_))
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PeerMessage {
    Heartbeat(LeaderHeartbeat),
    PreVote(PreVote),
    Vote(VoteRequest<EngineTypes>),
    Append(AppendEntriesRequest<EngineTypes>),
    /// Which events the receiver has.
    NewestEvents,
    /// A page of those that it lacks.
    Events(String),
    Snapshot {
        vote: EngineVote,
        copy: TableCopy,
    },
    /// Answered after a write to the disk.
    CheckDisk,
    /// This leader requests an election.
    TakeOver(LeaderTerm),
}

/// The answer to [`PeerMessage::Append`].
#[derive(Serialize, Deserialize)]
pub(super) enum AppendAnswer {
    /// All entries are stored.
    Success,
    /// The receiver lacks the entry before them.
    Conflict,
    HigherVote(EngineVote),
}

impl From<AppendResult<EngineTypes>> for AppendAnswer {
    fn from(result: AppendResult<EngineTypes>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct LeaderHeartbeat {
    pub term: LeaderTerm,
    pub url: String,
    /// A leader without a majority must not keep the others from electing one.
    pub has_majority: bool,
    /// The receiver lacks entries that it has acknowledged.
    pub went_back: bool,
}

/// The sender receives no heartbeats, and asks whether it could win an election.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct PreVote {
    pub last: Option<EntryId>,
    pub process: u64,
    pub uptime: Duration,
    /// The leader may be calling a former address.
    pub urls: Vec<String>,
    /// Makes the request and its answer large.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub padding: String,
}

/// The answer to a heartbeat or a pre-vote.
#[derive(Serialize, Deserialize)]
pub(super) struct PeerAnswer {
    pub agrees: bool,
    /// The sender of the request must end.
    pub excluded: Option<ExcludedMonitor>,
    pub report: PeerReport,
    /// That of the pre-vote.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub padding: String,
}

/// What a monitor reports about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PeerReport {
    pub process: u64,
    pub urls: Vec<String>,
    pub state: MonitorState,
    pub applied: Option<u64>,
    pub facts: MonitorFacts,
}

impl RaftMonitor {
    pub(super) fn own_answer(&self, agrees: bool, excluded: Option<ExcludedMonitor>) -> PeerAnswer {
        PeerAnswer { agrees, excluded, report: self.own_report(), padding: String::new() }
    }

    pub(super) fn own_report(&self) -> PeerReport {
        let facts = self.context.local.facts();
        self.with_state(|state| PeerReport {
            process: self.process,
            urls: self.context.urls.clone(),
            state: state.own_state(self.peer_timeout()),
            applied: state.applied.map(|applied| applied.index),
            facts: MonitorFacts {
                cannot_call_leader: state.cannot_call_leader(self.peer_timeout()),
                ..facts
            },
        })
    }

    /// Sends a message without a time limit.
    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        to: MonitorId,
        url: &str,
        message: PeerMessage,
    ) -> Result<T, ApiError> {
        let history = self.with_state(|state| {
            let is_compared = state.own_term().is_some() && state.report_of(to).is_some();
            (!is_compared).then(|| state.history.clone())
        });
        let request = PeerRequest { from: self.context.id, to, message, history };
        let detour = self.with_state(|state| state.detours.get(&to).cloned());
        let answer = self.context.network.send(detour.as_deref().unwrap_or(url), request).await?;
        serde_json::from_value(answer)
            .map_err(|error| internal(&format!("invalid answer: {error}")))
    }

    /// Sends a message that a member answers at once.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        to: MonitorId,
        message: PeerMessage,
    ) -> Result<T, ApiError> {
        let address = self.with_state(|state| state.address_of(to));
        let limit = SHORTEST_LIMIT.max(self.peer_timeout() * 2);
        let answer = tokio::time::timeout(limit, self.send(to, address.url(), message)).await;
        let late = |_| Err(unavailable(&format!("no answer within {} ms", limit.as_millis())));
        answer.unwrap_or_else(late).inspect_err(|_| self.try_elsewhere(to))
    }

    /// If this monitor has moved, the others may have too. Then each URL of its options is tried in turn.
    fn try_elsewhere(&self, to: MonitorId) {
        let (own, others) = (self.context.id, &self.context.others);
        let (stored, tried) =
            self.with_state(|it| (it.address_of(own), it.detours.get(&to).cloned()));
        let has_moved =
            to != own && self.context.urls.first().is_some_and(|url| url != stored.url());
        let position = others.iter().position(|url| Some(url) == tried.as_ref());
        let next = if has_moved { others.get(position.map_or(0, |at| at + 1)) } else { None };
        if next != tried.as_ref() {
            self.update(|state| match next {
                Some(url) => drop(state.detours.insert(to, url.clone())),
                None => drop(state.detours.remove(&to)),
            });
        }
    }
}

#[async_trait]
impl PeerNetwork for PeerClient {
    async fn send(&self, url: &str, request: PeerRequest) -> Result<serde_json::Value, ApiError> {
        self.send_raft(url, &request, request.is_heartbeat()).await
    }
}
