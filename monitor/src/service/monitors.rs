//! This monitor among several: their list, their warnings, and planned changes of the leader.

use super::MonitorService;
use crate::error::not_leader;
use crate::group::{GroupHandle, GroupLoad};
use crate::hooks::HookAudience;
use crate::leadership::LeaderRole;
use crate::peers::{
    ExcludedMonitor, MemberView, MonitorFacts, MonitorPeers, PeersView, free_name, is_same_address,
};
use crate::raft::RaftMonitor;
use crate::store::MonitorAddress;
use sha2::{Digest as _, Sha256};
use shared::api::{ApiError, ErrorReason, MonitorList, MonitorRole, MonitorState};
use shared::ids::NodeName;
use shared::settings::GroupTimers;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::sync::{OnceCell, SetOnce, watch};
use tokio::time::{sleep, timeout};

/// How often the groups are counted.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// After so many counts in which far more keepers reach a follower, the leader hands over.
const CUT_OFF_COUNTS: u32 = 5;
/// The longest planned change of the leader.
pub(crate) const TRANSFER_LIMIT: Duration = Duration::from_secs(5);

/// Empty for a single monitor.
#[derive(Debug, Default)]
pub(super) struct SeveralMonitors {
    pub peers: SetOnce<Arc<dyn MonitorPeers>>,
    /// The same, if they replicate a log.
    pub raft: OnceCell<Arc<RaftMonitor>>,
    facts: watch::Sender<MonitorFacts>,
    /// What the disk of its database has left, if that is little.
    pub shortage: watch::Sender<Option<String>>,
    /// While this monitor is empty: the one that may found the set.
    pub founder: watch::Sender<Option<String>>,
    /// Why it cannot join yet; empty otherwise.
    pub obstacle: watch::Sender<String>,
}

impl SeveralMonitors {
    pub(super) fn facts(&self) -> MonitorFacts {
        self.facts.borrow().clone()
    }
}

impl MonitorService {
    /// Whether another monitor can lead.
    pub fn is_one_of_several(&self) -> bool {
        self.several.peers.initialized()
    }

    /// Leads or follows once there are several monitors, for as long as it is polled.
    pub async fn run_peers_loop(self: Arc<Self>) -> ExcludedMonitor {
        let peers = self.several.peers.wait().await;
        tokio::select! {
            excluded = Arc::clone(peers).run() => excluded,
            never = self.run_count_loop() => never,
        }
    }

    async fn run_count_loop(&self) -> ! {
        let (mut role, mut cut_off) = (self.leadership.role(), 0);
        loop {
            self.count_groups();
            self.advertise_monitors();
            cut_off = if is_cut_off(&self.monitor_list()) { cut_off + 1 } else { 0 };
            if cut_off >= CUT_OFF_COUNTS && self.leadership.period().is_some() {
                tracing::warn!("most keepers reach only the other monitors: handing over");
                self.hand_over().await;
                cut_off = 0;
            }
            tokio::select! {
                () = sleep(COUNT_INTERVAL) => {}
                _ = role.changed() => cut_off = 0,
            }
        }
    }

    /// Updates the facts of this monitor, and the peer timeout.
    pub(super) fn count_groups(&self) {
        let groups = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        let loads: Vec<GroupLoad> = groups.values().map(GroupHandle::load).collect();
        drop(groups);
        self.stretch.update(loads.iter().map(|load| load.reports_per_minute).sum());
        // An unused formation, such as the first one, counts only if there is no other.
        if let Some(load) = loads.iter().min_by_key(|it| (it.nodes == 0, it.node_timeout_ms)) {
            self.leadership.set_node_timeout(load.node_timeout_ms);
        }
        let hooks: BTreeSet<_> = self.identity.hooks.iter().map(HookAudience::key).collect();
        self.several.facts.send_replace(MonitorFacts {
            cannot_call_leader: false,
            shortage: self.several.shortage.borrow().clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            is_store_away: !self.store_up.load(Ordering::Relaxed),
            keepers: loads.iter().map(|load| load.keepers).sum(),
            nodes: loads.iter().map(|load| load.nodes).sum(),
            hooks: hex::encode(Sha256::digest(String::from_iter(hooks))),
            needs_tokens: self.identity.access.needs_tokens,
            zone: self.identity.platform.zone.clone(),
            machine: self.identity.platform.machine.clone(),
            authority: self.certificate.fingerprints().into_iter().next().unwrap_or_default(),
        });
    }

    /// Updates the URLs for keepers.
    pub(super) fn advertise_monitors(&self) {
        let mut members = self.view().members;
        members.sort_by(|one, other| one.address.name.cmp(&other.address.name));
        self.https.set_monitors(members.into_iter().map(|member| member.address.urls).collect());
    }

    /// The name and the URLs of this monitor, if it is the first.
    pub(super) fn first_address(&self) -> MonitorAddress {
        let name = self.identity.name.as_ref().map_or_else(|| free_name(&[]), ToString::to_string);
        MonitorAddress { name, urls: self.identity.monitors.clone() }
    }

    fn view(&self) -> PeersView {
        if let Some(peers) = self.several.peers.get() {
            return peers.view();
        }
        self.count_groups();
        let facts = self.several.facts();
        let state =
            if facts.is_store_away { MonitorState::StoreUnavailable } else { MonitorState::Ok };
        let (address, role) = (self.first_address(), MonitorRole::Leader);
        let only = MemberView { address, role, state, applied: None, facts: Some(facts) };
        PeersView {
            term: 0,
            needed: 1,
            is_changing: false,
            members: vec![only],
            other_history: Vec::new(),
        }
    }

    /// All monitors.
    pub fn monitor_list(&self) -> MonitorList {
        self.view().list()
    }

    /// A warning for each monitor whose disk is nearly full.
    pub(crate) fn room_warnings(&self) -> Vec<String> {
        self.view().room_warnings()
    }

    /// The monitors for the status of a group with these timers; `None` for a single one.
    pub fn monitors_for(&self, timers: &GroupTimers, has_nodes: bool) -> Option<MonitorList> {
        let mut list = self.several.peers.get()?.view().list();
        let margin_ms = (timers.lease_ms * 95 / 100).saturating_sub(timers.fresh_report_ms());
        // The peer timeout follows a formation only once that has nodes.
        let is_short = Duration::from_millis(margin_ms) < self.leadership.peer_timeout() * 2;
        if list.voters > 1 && has_nodes && is_short {
            let warning = "a change of the leading monitor can outlast the lease, and then stops a primary without synchronous standbys: raise lease, or lower report-interval";
            list.warnings.push(warning.to_owned());
        }
        Some(list)
    }

    /// A warning for `status` if `--peers` has more monitors than this set.
    pub(super) fn missing_peers(&self) -> Option<String> {
        let peers = &self.identity.peers;
        let members = if peers.len() > 1 { self.view().members } else { return None };
        let is_member =
            |url: &&String| members.iter().any(|it| is_same_address(it.address.url(), url));
        if members.len() >= peers.len() {
            return None;
        }
        let missing = peers.iter().find(|url| !is_member(url))?;
        Some(format!(
            "the monitor at {missing} is in --peers, but has not joined: start it on an empty directory, or remove it from that list"
        ))
    }

    /// The monitors that are not known to have the present authority.
    pub(super) fn monitors_with_former_authority(&self) -> Vec<NodeName> {
        self.count_groups();
        let present = self.several.facts().authority;
        let mut members = self.view().members;
        members.retain(|it| it.facts.as_ref().is_none_or(|facts| facts.authority != present));
        members.into_iter().filter_map(|member| member.address.name.parse().ok()).collect()
    }

    /// Makes another monitor the leader.
    pub async fn transfer(&self, to: Option<&NodeName>) -> Result<(), ApiError> {
        let list = self.monitor_list();
        let next = to.map_or_else(|| list.successor(), |name| list.named(name))?;
        let (name, mut role) = (&next.name, self.leadership.role());
        if next.role == MonitorRole::Leader {
            return Ok(());
        }
        if !next.can_take_over() {
            let is_ok = next.state == MonitorState::Ok;
            let why = if is_ok { "is a learner, without a vote" } else { next.state.description() };
            let message = format!("monitor {name} cannot lead: it {why}");
            return Err(ApiError::new(ErrorReason::NotACandidate, message));
        }
        let transferred = async {
            tracing::info!("handing over to monitor {name}");
            self.several.peers.get().ok_or_else(not_leader)?.transfer(name.as_str()).await?;
            let wanted = LeaderRole::Following(next.url.clone().unwrap_or_default());
            drop(role.wait_for(|role| *role == wanted).await);
            Ok(())
        };
        timeout(TRANSFER_LIMIT, transferred).await.unwrap_or_else(|_| {
            let message = format!("monitor {name} has not taken over: see its log, and try again");
            Err(ApiError::new(ErrorReason::Busy, message))
        })
    }

    /// Makes another monitor the leader, if this one leads and another one can.
    pub async fn hand_over(&self) {
        if self.leadership.period().is_some()
            && self.monitor_list().successor().is_ok()
            && let Err(error) = self.transfer(None).await
        {
            tracing::warn!("cannot hand over: {error}");
        }
    }

    /// Removes a monitor. `is_confirmed`: even if the others tolerate no loss.
    pub async fn remove_monitor(
        &self,
        name: &NodeName,
        is_confirmed: bool,
    ) -> Result<(), ApiError> {
        self.monitor_list().named(name)?;
        let peers = self.several.peers.get().ok_or_else(|| {
            ApiError::new(ErrorReason::TooFewMonitors, format!("{name} is the only monitor"))
        })?;
        peers.remove(name.as_str(), is_confirmed).await?;
        self.advertise_monitors();
        Ok(())
    }
}

/// Whether far more keepers reach a follower than the leader, whose probes then fail as well.
fn is_cut_off(list: &MonitorList) -> bool {
    let leader = list.monitors.iter().find(|monitor| monitor.role == MonitorRole::Leader);
    let own = leader.and_then(|leader| leader.keepers);
    let best = list.successor().ok().and_then(|follower| follower.keepers);
    own.zip(best).is_some_and(|(own, best)| own * 2 < best)
}
