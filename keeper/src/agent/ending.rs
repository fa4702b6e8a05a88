//! The ways in which the keeper ends.

use super::{AgentEnd, KeeperAgent, STOP_TIMEOUT_MS, StopMode};
use crate::disk::disk;
use crate::member::LocalMember;
use crate::{clock, destroy};
use fsm::node::PlanStep;
use fsm::node::archive::stores_after_stop;
use postgres::datadir::DataDir;
use std::time::Duration;

impl KeeperAgent {
    pub(super) async fn should_end(&mut self) -> Option<AgentEnd> {
        let ending = *self.channels.ending.borrow_and_update();
        if ending != StopMode::No {
            self.line.stopping();
            if self.node.local().is_restoring_origin() {
                return Some(AgentEnd::Requested);
            }
        }
        match ending {
            StopMode::LeavePostgres => return Some(AgentEnd::Requested),
            StopMode::Immediate => {
                self.node.find_and_stop(self.lease.fenced()).await;
                self.hooks.record_end();
                return Some(AgentEnd::Requested);
            }
            StopMode::Planned if self.node.is_preparing_stop() => {
                self.leaving_since = Some(clock::now());
            }
            StopMode::Planned if self.leaving_since.is_none() => {
                let seconds = STOP_TIMEOUT_MS / 1000;
                tracing::info!("waiting up to {seconds} s until no commit needs this node");
                self.leaving_since = Some(clock::now());
            }
            StopMode::Planned | StopMode::No | StopMode::Fast => {}
        }
        if self.channels.link.borrow().dropped {
            drop(self.node.carry_out(&PlanStep::StopFast).await);
            self.hooks.record_end();
            // The hooks may need files that are about to be deleted.
            self.hooks.flush().await;
            let data_dir = self.node.server().instance().data_dir.clone();
            return Some(handle_drop(self.node.local_mut(), &data_dir));
        }
        None
    }

    /// PostgreSQL has stopped as requested.
    pub(super) async fn complete_stop(&mut self) {
        self.node.server().await_exit().await;
        if self.has_served && self.node.persisted().is_some_and(stores_after_stop) {
            self.store_final_wal().await;
        }
    }

    /// A request for an immediate stop ends this.
    pub(super) async fn store_final_wal(&mut self) {
        let Some(archive) = &self.archive else { return };
        let mut ending = self.channels.ending.clone();
        tokio::select! {
            () = self.line.alive_during(Duration::MAX, archive.store_final_wal()) => {}
            Ok(_) = ending.wait_for(|ending| *ending == StopMode::Immediate) => {}
        }
    }
}

/// Handles the drop of this node by the monitor: stores it, and deletes the data if that was requested.
pub(super) fn handle_drop(local: &mut LocalMember, data_dir: &DataDir) -> AgentEnd {
    let ordered = destroy::is_ordered(local.state());
    if let Err(error) = local.persist(|state| state.dropped = true) {
        tracing::error!("{error}");
        return AgentEnd::Dropped;
    }
    if ordered {
        let state_dir = &local.config().state_dir;
        match disk(|| destroy::everything(data_dir, state_dir, local.state())) {
            Ok(()) => return AgentEnd::Destroyed,
            Err(error) => tracing::error!("{error}; the next start of the keeper retries"),
        }
    }
    AgentEnd::Dropped
}
