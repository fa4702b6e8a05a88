//! Which monitors there are, and which of them vote: one, three or five. An even number tolerates no further loss.
//!
//! A new monitor joins as a learner. Its predecessor loses its name and its URL, but counts as a voter until the new
//! one can vote.

use super::RaftMonitor;
use super::state::ReplicaState;
use super::types::RaftEngine;
use crate::error::{not_leader, unavailable};
use crate::peers::free_name;
use crate::store::replica::{MonitorAddress, MonitorId};
use openraft::ChangeMembers;
use shared::api::{ApiError, ErrorReason, MonitorState};
use std::collections::BTreeSet;

const MOST_VOTERS: usize = 5;
/// Keepers send each report to all monitors.
const MOST_MONITORS: usize = 7;
/// A learner gets a vote once it is no more rows behind.
const NEARLY_APPLIED: u64 = 10;

type MemberChange = ChangeMembers<MonitorId, MonitorAddress>;

impl ReplicaState {
    fn voters(&self) -> BTreeSet<MonitorId> {
        self.members().membership().get_joint_config().last().cloned().unwrap_or_default()
    }

    /// Whether the last message to a monitor was answered, or has failed.
    fn has_tried(&self, id: MonitorId) -> bool {
        self.report_of(id).is_some() || self.is_down(id)
    }

    fn is_ready(&self, id: MonitorId) -> bool {
        let applied = self.applied.map(|applied| applied.index.saturating_sub(NEARLY_APPLIED));
        let report = self.report_of(id);
        id == self.id
            || report.is_some_and(|it| it.state == MonitorState::Ok && it.applied >= applied)
    }

    /// Whether another monitor is taking its place. It has no URL, and keeps its vote until that one can have it, so the
    /// majority does not shrink meanwhile.
    fn is_retired(&self, id: MonitorId) -> bool {
        id != self.id && self.address_of(id).urls.is_empty()
    }

    /// A voter that is down keeps its vote until a monitor is removed.
    fn wanted_voters(&self, removed: Option<MonitorId>) -> BTreeSet<MonitorId> {
        let voters = self.voters();
        let mut able = self.others();
        able.retain(|id| Some(*id) != removed && (voters.contains(id) || self.is_ready(*id)));
        able.sort_by_key(|id| (self.is_retired(*id), !voters.contains(id), !self.is_ready(*id)));
        able.truncate((able.len() / 2 * 2).min(MOST_VOTERS - 1));
        able.into_iter().chain([self.id]).collect()
    }

    /// The change that the leader makes by itself: a new address, new voters, or the removal of a retired monitor.
    fn due_change(&self, own_urls: &[String]) -> Option<MemberChange> {
        if !self.is_established() {
            return None;
        }
        let members = self.members();
        let moved = members.nodes().find_map(|(id, stored)| {
            let urls = if *id == self.id { own_urls } else { &self.peers.get(id)?.urls };
            let address = || MonitorAddress { name: stored.name.clone(), urls: urls.to_vec() };
            (!urls.is_empty() && urls != stored.urls && !self.is_retired(*id))
                .then(|| [(*id, address())].into())
        });
        if let Some(moved) = moved {
            return Some(ChangeMembers::SetNodes(moved));
        }
        let wanted = self.wanted_voters(None);
        let is_due = members.membership().get_joint_config() != std::slice::from_ref(&wanted);
        if is_due {
            return Some(ChangeMembers::ReplaceAllVoters(wanted));
        }
        let mut others = self.others().into_iter();
        let replaced = others.find(|id| self.is_retired(*id) && !wanted.contains(id))?;
        Some(ChangeMembers::RemoveNodes([replaced].into()))
    }
}

impl RaftMonitor {
    pub(super) async fn run_members_loop(&self, engine: &RaftEngine) -> ! {
        let due = |state: &ReplicaState| state.due_change(&self.context.urls);
        loop {
            self.until(|state| due(state).is_some()).await;
            let changing = self.changing.lock().await;
            let Some(change) = self.with_state(due) else { continue };
            if let Err(error) = self.change_members(engine, change).await {
                drop(changing);
                tracing::debug!("{error}");
                tokio::time::sleep(self.peer_timeout()).await;
            }
        }
    }

    async fn change_members(
        &self,
        engine: &RaftEngine,
        change: MemberChange,
    ) -> Result<(), ApiError> {
        // A leader that was alone needs confirmations before another monitor gets a vote.
        self.update(|_| ());
        let changed = async {
            let written = engine.raft.change_membership(change, true).await;
            let written = written
                .map_err(|error| unavailable(&format!("cannot change the monitors: {error}")))?;
            self.until(|state| *state.members().log_id() >= Some(written.log_id)).await;
            Ok::<_, ApiError>(())
        };
        self.in_this_term(changed).await.ok_or_else(not_leader)??;
        let (members, voters) = self.with_state(|state| (state.members(), state.voters()));
        let describe = |(id, address): (&MonitorId, &MonitorAddress)| {
            let role = if voters.contains(id) { "voter" } else { "learner" };
            format!("{} at {} ({role})", address.name, address.url())
        };
        let all: BTreeSet<_> = members.nodes().map(describe).collect();
        tracing::info!("the monitors are {}", Vec::from_iter(all).join(", "));
        Ok(())
    }

    pub(super) fn member_named(&self, name: &str) -> Result<MonitorId, ApiError> {
        let members = self.with_state(ReplicaState::members);
        let found = members.nodes().find(|(_, address)| address.name == name).map(|(id, _)| *id);
        found.ok_or_else(|| {
            ApiError::new(ErrorReason::UnknownMonitor, format!("there is no monitor {name}"))
        })
    }

    /// Frees the name and the URL of the lost monitor whose place `new` takes, and returns that name. Like each change, this
    /// needs a majority of the voters.
    pub(crate) async fn retire_member(
        &self,
        new: MonitorId,
        name: Option<&str>,
        url: &str,
    ) -> Result<Option<String>, ApiError> {
        self.until(ReplicaState::is_established).await;
        let _changing = self.changing.lock().await;
        let members = self.with_state(ReplicaState::members);
        let is_meant = |it: &MonitorAddress| {
            Some(it.name.as_str()) == name || crate::peers::is_same_address(it.url(), url)
        };
        let former = members.nodes().find(|(id, address)| **id != new && is_meant(address));
        let Some((id, address)) = former else { return Ok(None) };
        if !self.with_state(|state| state.is_down(*id)) {
            let message = format!("monitor {} cannot be replaced: it still answers", address.name);
            return Err(ApiError::new(ErrorReason::NotReplaceable, message));
        }
        tracing::warn!("monitor {} is lost, and a new one takes its place", address.name);
        let retired = MonitorAddress { name: format!("replaced-{id}"), urls: Vec::new() };
        self.change_members(&self.engine()?, ChangeMembers::SetNodes([(*id, retired)].into()))
            .await?;
        Ok(Some(address.name.clone()))
    }

    /// Adds a learner, and returns its name. The request may be repeated, also with other URLs.
    pub(crate) async fn add_member(
        &self,
        id: MonitorId,
        name: Option<String>,
        urls: Vec<String>,
    ) -> Result<String, ApiError> {
        self.until(ReplicaState::is_established).await;
        let _changing = self.changing.lock().await;
        let members = self.with_state(ReplicaState::members);
        let others: Vec<_> = members.nodes().filter(|it| *it.0 != id).map(|it| it.1).collect();
        let names: Vec<_> = others.iter().map(|other| other.name.as_str()).collect();
        let address = MonitorAddress { name: name.unwrap_or_else(|| free_name(&names)), urls };
        check_new(&address, &others)?;
        let name = address.name.clone();
        self.change_members(&self.engine()?, ChangeMembers::SetNodes([(id, address)].into()))
            .await?;
        Ok(name)
    }

    pub(super) async fn remove_member(
        &self,
        name: &str,
        is_confirmed: bool,
    ) -> Result<(), ApiError> {
        // A new leader has not heard from all monitors yet. Each heartbeat has a time limit.
        let tried = self.until(|state| state.others().into_iter().all(|id| state.has_tried(id)));
        self.in_this_term(tried).await.ok_or_else(not_leader)?;
        let _changing = self.changing.lock().await;
        let id = self.member_named(name)?;
        let wanted = self.with_state(|state| check_removal(state, id, is_confirmed))?;
        let engine = self.engine()?;
        if wanted != self.with_state(ReplicaState::voters) {
            self.change_members(&engine, ChangeMembers::ReplaceAllVoters(wanted)).await?;
        }
        self.change_members(&engine, ChangeMembers::RemoveNodes([id].into())).await
    }
}

fn check_new(new: &MonitorAddress, others: &[&MonitorAddress]) -> Result<(), ApiError> {
    let refuse = |reason, problem: String, other: &str| {
        let message = format!(
            "{problem}; if this monitor replaces it, add --replace, or first run 'pgtandem monitors remove {other}'"
        );
        Err(ApiError::new(reason, message))
    };
    for other in others {
        let name = &other.name;
        if crate::peers::is_same_address(other.url(), new.url()) {
            let problem = format!("monitor {name} has the URL {}", other.url());
            return refuse(ErrorReason::DuplicateAddress, problem, name);
        }
        if *name == new.name {
            return refuse(ErrorReason::DuplicateName, format!("there is a monitor {name}"), name);
        }
    }
    if others.iter().filter(|other| !other.urls.is_empty()).count() >= MOST_MONITORS {
        let message =
            format!("there are {MOST_MONITORS} monitors, which is the limit: remove one first");
        return Err(ApiError::new(ErrorReason::Exists, message));
    }
    Ok(())
}

/// Returns the remaining voters.
fn check_removal(
    state: &ReplicaState,
    id: MonitorId,
    is_confirmed: bool,
) -> Result<BTreeSet<MonitorId>, ApiError> {
    let (name, voters) = (state.address_of(id).name, state.voters());
    let too_few = |message| Err(ApiError::new(ErrorReason::TooFewMonitors, message));
    if voters == [id].into() {
        return too_few(format!(
            "{name} is the only monitor with a vote: add monitors until there are three"
        ));
    }
    let able = state.others().into_iter().filter(|it| voters.contains(it) || state.is_ready(*it));
    if voters.contains(&id) && able.count() < 3 && !is_confirmed {
        return too_few(format!(
            "without {name}, one monitor has a vote, and its loss stops failover: add another monitor first, or use --yes"
        ));
    }
    if id == state.id {
        let message = format!("{name} is the leader: use 'pgtandem monitors transfer' first");
        return Err(ApiError::new(ErrorReason::IsLeader, message));
    }
    let wanted = state.wanted_voters(Some(id));
    if wanted.iter().filter(|id| state.is_ready(**id)).count() <= wanted.len() / 2 {
        return too_few(format!(
            "without {name}, no majority works: remove the failed monitors first"
        ));
    }
    Ok(wanted)
}
