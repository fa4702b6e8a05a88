//! The members that stream from this primary.

use crate::server::LocalServer;
use crate::server::facts::NodeObservation;
use crate::{clock, roles};
use fsm::Millis;
use shared::ids::NodeId;
use shared::lsn::Lsn;
use shared::report::ReplicaRow;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct ReplicaWatch {
    /// Each standby's flush position, and when it last advanced or was up to date.
    moved: BTreeMap<NodeId, (Lsn, Millis)>,
}

impl ReplicaWatch {
    /// The group members that replicate from this primary, for the report.
    pub fn rows(&mut self, observed: &NodeObservation) -> Vec<ReplicaRow> {
        let now = clock::now();
        let end = observed.postgres.lsn.unwrap_or_default();
        let mut replicas = Vec::new();
        for sender in &observed.walsenders {
            let Some(node) = roles::member_of(&sender.application_name) else { continue };
            let flushed = sender.flush_lsn.unwrap_or_default();
            let moved = self.moved.entry(node).or_insert((flushed, now));
            if flushed > moved.0 || flushed >= end {
                *moved = (flushed, now);
            }
            replicas.push(ReplicaRow {
                node,
                state: sender.state.clone(),
                slot: sender.slot_name.clone(),
                flushed: sender.flush_lsn,
                replayed: sender.replay_lsn,
                sync_state: sender.sync_state.clone(),
                stalled_ms: now.since(moved.1),
                replay_lag_ms: sender.replay_lag_ms.and_then(|ms| u64::try_from(ms).ok()),
            });
        }
        replicas
    }
}

/// Requests a reply from the standbys. They reply to an idle primary only once per second, which is longer than a
/// short lease.
pub async fn request_replies(server: &mut LocalServer) {
    let asked = async { server.session().await?.write_record().await };
    if let Err(error) = asked.await {
        tracing::debug!("cannot query the standbys: {error}");
    }
}
