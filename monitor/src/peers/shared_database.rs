//! Several monitors on one database, which is kept available by other means.
//!
//! One row names the leader, which raises a counter in it. Another monitor takes the row once the counter has not
//! changed for the peer timeout on its own clock. Each commit checks the row's term, and each stored beat confirms the
//! leader for the requests that arrived before it (docs/internals/safety.md, rule 15).

use super::{ExcludedMonitor, LocalMonitor, MemberView, MonitorPeers, PeersView};
use crate::error::store_failed;
use crate::leadership::{ConfirmedLead, Leadership};
use crate::store::{
    LeaderRow, MonitorAddress, RecordStore, SharedMember, StoreEntry, StoreError, StoreWriter,
};
use async_trait::async_trait;
use shared::api::{ApiError, ErrorReason, MonitorRole, MonitorState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How often a monitor stores its facts and reads those of the others.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct SharedDatabase {
    address: MonitorAddress,
    store: RecordStore,
    local: Arc<dyn LocalMonitor>,
    leadership: Arc<Leadership>,
    /// The leader's row while its counter moves.
    leader: watch::Sender<LeaderRow>,
    members: watch::Sender<Vec<SharedMember>>,
}

impl SharedDatabase {
    pub(crate) fn new(
        address: MonitorAddress,
        store: RecordStore,
        local: Arc<dyn LocalMonitor>,
        leadership: Arc<Leadership>,
    ) -> Self {
        leadership.set_name(&address.name);
        let (leader, members) = (watch::Sender::default(), watch::Sender::default());
        Self { address, store, local, leadership, leader, members }
    }

    async fn run_role_loop(&self) -> ! {
        let mut has_warned = false;
        loop {
            match self.follow_then_lead().await {
                Ok(()) => has_warned = false,
                Err(error) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::warn!("{error}: this monitor cannot lead until it is back");
                }
                Err(_) => {}
            }
            self.leader.send_modify(|leader| leader.name = None);
            self.leadership.lose_leader();
            sleep(self.leadership.heartbeat_interval()).await;
        }
    }

    async fn follow_then_lead(&self) -> Result<(), StoreError> {
        let row = tokio::select! {
            taken = self.take_row() => taken?,
            Err(error) = self.follow_changes() => return Err(error),
        };
        self.leader.send_replace(row.clone());
        // The beat continues while all that earlier leaders have stored is read (rule 17).
        tokio::select! {
            ended = self.beat(&row, |_| ()) => return ended,
            loaded = self.local.reload(None) => loaded?,
        }
        self.beat(&row, |sent| self.leadership.lead(ConfirmedLead::Before(sent))).await
    }

    /// Follows the leader until this monitor has replaced it.
    async fn take_row(&self) -> Result<LeaderRow, StoreError> {
        let (mut seen, mut since) = (self.store.leader_row().await?, Instant::now());
        loop {
            let is_invited =
                seen.name.is_none() || seen.successor.as_ref() == Some(&self.address.name);
            if (is_invited || since.elapsed() >= self.leadership.peer_timeout())
                && let Some(taken) = self.store.take_leader_row(&seen, &self.address).await?
            {
                return Ok(taken);
            }
            sleep(self.leadership.heartbeat_interval()).await;
            let row = self.store.leader_row().await?;
            if row != seen {
                self.leadership.follow(row.url.as_deref().unwrap_or_default());
                self.leader.send_replace(row.clone());
                (seen, since) = (row, Instant::now());
            }
        }
    }

    async fn follow_changes(&self) -> Result<!, StoreError> {
        let mut changes = self.store.listen().await?;
        self.local.reload(None).await?;
        loop {
            self.local.reload(changes.next().await?.as_ref()).await?;
        }
    }

    /// Raises the counter until another monitor has the row.
    async fn beat(&self, own: &LeaderRow, stored: impl Fn(Instant)) -> Result<(), StoreError> {
        loop {
            let sent = Instant::now();
            if !self.store.beat(own).await? {
                return Ok(());
            }
            stored(sent);
            self.leadership.next_heartbeat(sent).await;
        }
    }

    async fn run_report_loop(&self) -> ! {
        loop {
            if self.report().await.is_err() {
                self.members.send_modify(|all| all.iter_mut().for_each(|it| it.report = None));
            }
            sleep(REPORT_INTERVAL).await;
        }
    }

    async fn report(&self) -> Result<(), StoreError> {
        self.store.report_member(&self.address, serde_json::json!(self.local.facts())).await?;
        self.members.send_replace(self.store.shared_members().await?);
        Ok(())
    }
}

#[async_trait]
impl StoreWriter for SharedDatabase {
    async fn apply(&self, entry: &StoreEntry) -> Result<bool, StoreError> {
        let row = self.leader.borrow().clone();
        if row.name.as_ref() != Some(&self.address.name) || self.leadership.period().is_none() {
            return Err(StoreError::NotLeader);
        }
        self.store.apply_in_term(entry, &row, self.leadership.peer_timeout() * 2).await
    }
}

#[async_trait]
impl MonitorPeers for SharedDatabase {
    async fn run(self: Arc<Self>) -> ExcludedMonitor {
        tokio::select! {
            never = self.run_role_loop() => never,
            never = self.run_report_loop() => never,
        }
    }

    fn view(&self) -> PeersView {
        let leader = self.leader.borrow().clone();
        let view = |member: &SharedMember| {
            let facts = member.report.clone().and_then(|it| serde_json::from_value(it).ok());
            let is_leader = leader.name.as_ref() == Some(&member.name);
            MemberView {
                address: MonitorAddress { name: member.name.clone(), urls: member.urls.clone() },
                role: if is_leader { MonitorRole::Leader } else { MonitorRole::Follower },
                state: match &facts {
                    Some(_) => MonitorState::Ok,
                    None if member.name == self.address.name => MonitorState::StoreUnavailable,
                    None => MonitorState::Unreachable,
                },
                applied: None,
                facts,
            }
        };
        let members = self.members.borrow().iter().map(view).collect();
        PeersView {
            term: leader.term.unsigned_abs(),
            needed: 1,
            is_changing: false,
            members,
            other_history: Vec::new(),
        }
    }

    async fn transfer(&self, to: &str) -> Result<(), ApiError> {
        let term = self.leader.borrow().term;
        self.store.name_successor(term, to).await.map_err(|error| store_failed(&error))
    }

    async fn remove(&self, name: &str, _: bool) -> Result<(), ApiError> {
        if self.members.borrow().iter().any(|it| it.name == name && it.report.is_some()) {
            let message = format!("monitor {name} still uses the shared database: stop it first");
            return Err(ApiError::new(ErrorReason::NodeIsReporting, message));
        }
        let removed = async {
            self.store.remove_member(name).await?;
            self.report().await
        };
        removed.await.map_err(|error| store_failed(&error))
    }
}
