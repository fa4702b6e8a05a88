//! The leader hands over: on request, or because its disk has stalled. It leads until a majority has voted for the next.

use super::RaftMonitor;
use super::messages::PeerMessage;
use super::state::ReplicaState;
use super::types::RaftEngine;
use crate::store::StoreError;
use crate::store::replica::MonitorId;
use futures::future::join_all;
use shared::api::{ApiError, ErrorReason};
use tokio::time::{sleep, timeout};

impl RaftMonitor {
    /// Lets a follower hold an election. It wins only with the whole log, so nothing is proposed meanwhile.
    pub(super) async fn hand_over(&self, to: MonitorId) -> Result<(), ApiError> {
        let limit = self.peer_timeout();
        let _paused = timeout(limit, self.proposals.pause()).await;
        let has_log = |state: &ReplicaState| {
            state.peers.get(&to).and_then(|peer| peer.matched) >= state.last.map(|last| last.index)
        };
        if timeout(limit, self.until(has_log)).await.is_err() {
            let name = self.with_state(|state| state.address_of(to).name);
            let message = format!("monitor {name} lacks the newest entries of the log: try again");
            return Err(ApiError::new(ErrorReason::Busy, message));
        }
        let term = self.with_state(|state| state.vote);
        self.ask::<()>(to, PeerMessage::TakeOver(term)).await?;
        tokio::select! {
            () = self.until(|state| state.own_term() != Some(term)) => {}
            () = sleep(limit * 3) => {}
        }
        Ok(())
    }

    /// Hands over if the disk of this leader has stalled and those of a majority work. Returns if the database is lost.
    pub(super) async fn watch_disk(&self, engine: &RaftEngine) -> StoreError {
        loop {
            sleep(self.peer_timeout() * 2).await;
            // An idle engine does not use the database.
            if self.context.local.facts().is_store_away {
                match timeout(self.peer_timeout(), engine.storage.stored()).await {
                    Ok(Ok(_)) => {}
                    Ok(Err(error)) => return error,
                    Err(_) => self.leave_stalled(|| self.context.local.facts().is_store_away).await,
                }
            }
            self.leave_stalled(|| self.with_state(|state| state.has_stalled(self.peer_timeout())))
                .await;
        }
    }

    async fn leave_stalled(&self, has_stalled: impl Fn() -> bool) {
        if self.with_state(ReplicaState::own_term).is_none() || !has_stalled() {
            return;
        }
        let check = |to| async move {
            let written = timeout(self.peer_timeout(), self.ask(to, PeerMessage::CheckDisk)).await;
            matches!(written, Ok(Ok(()))).then_some(to)
        };
        let checked = join_all(self.with_state(ReplicaState::others).into_iter().map(check)).await;
        let working: Vec<_> = checked.into_iter().flatten().collect();
        let successor = self.with_state(|state| {
            let voter = state.members().voter_ids().find(|id| working.contains(id))?;
            state.of_majority(|id| working.contains(&id)).then_some(voter)
        });
        // Disks that were busy together also recover together.
        sleep(self.peer_timeout()).await;
        if let Some(to) = successor
            && has_stalled()
        {
            tracing::warn!("the database of this monitor has stalled: handing over");
            if let Err(error) = self.hand_over(to).await {
                tracing::warn!("cannot hand over: {error}");
            }
        }
    }
}
