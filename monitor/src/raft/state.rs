//! What a replica has stored and observed, and the role that follows from it.

use super::messages::{PeerAnswer, PeerReport};
use super::types::{EngineTypes, RaftEngine, StoredMembers};
use crate::leadership::{ConfirmedLead, Leadership};
use crate::peers::{ExcludedMonitor, MemberView, PeersView};
use crate::store::replica::{
    AppliedLog, EntryId, LeaderTerm, LogHistory, MonitorAddress, MonitorId, StoredReplica,
};
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use shared::api::{ApiError, ErrorReason, MonitorRole, MonitorState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// For how long a late heartbeat makes a follower more patient.
const GAP_MEMORY: Duration = Duration::from_secs(10);
/// A write that takes this number of peer timeouts, which is one `node-timeout`, has stalled.
const STALL_TIMEOUTS: u32 = 10;
/// After this number of peer timeouts without a majority, or without a heartbeat, there is no leader. Safety does not
/// depend on it, and each new period costs a decision in every group.
const LOST_TIMEOUTS: u32 = 4;
/// For this number of peer timeouts after its last heartbeat, a leader that could not be used gets no pre-vote. That is
/// time for several elections among the others.
const PASSED_OVER_TIMEOUTS: u32 = 8;

pub(super) struct ReplicaState {
    pub id: MonitorId,
    /// `None` while the database is unavailable.
    pub engine: Option<RaftEngine>,
    /// Has the members; that of the last engine stays.
    pub metrics: Option<WatchReceiverOf<EngineTypes, RaftServerMetrics<EngineTypes>>>,
    pub vote: LeaderTerm,
    /// When this monitor won the election of `vote`.
    elected_at: Option<Instant>,
    /// The term of the present period of [`Leadership`].
    led: LeaderTerm,
    pub last: Option<EntryId>,
    pub applied: Option<EntryId>,
    pub history: LogHistory,
    /// The index of the newest applied change of the members.
    members_since: u64,
    /// The members before a rescue.
    pub replaced: BTreeSet<MonitorId>,
    pub writing_since: Option<Instant>,
    pub applying_since: Option<Instant>,
    /// The newest heartbeat of a leader with a majority.
    pub known_leader: Option<KnownLeader>,
    /// The last heartbeat or vote. The time until an election counts from it.
    pub quiet_since: Instant,
    /// The leader that has not answered the last large request.
    pub unusable_leader: Option<LeaderTerm>,
    pub gaps: HeartbeatGaps,
    /// The vote has been read, so heartbeats can be acknowledged.
    pub is_loaded: bool,
    pub went_back: bool,
    pub is_outdated: bool,
    pub excluded: Option<ExcludedMonitor>,
    pub peers: BTreeMap<MonitorId, PeerState>,
    /// The URLs that are tried in place of the stored ones, after a move.
    pub detours: BTreeMap<MonitorId, String>,
    /// When the role was last derived from this state.
    pub published: Instant,
}

pub(super) struct KnownLeader {
    pub term: LeaderTerm,
    pub url: String,
    pub at: Instant,
    /// No large request to it had failed at that time.
    pub was_usable: bool,
}

/// What was observed of another monitor since the last vote.
#[derive(Default)]
pub(super) struct PeerState {
    /// Its last answer, unless a later message has failed.
    pub report: Option<PeerReport>,
    /// The last message has failed.
    pub is_down: bool,
    /// It has failed since that monitor has applied other entries.
    pub has_other_history: bool,
    /// When the newest heartbeat that it has acknowledged was sent.
    pub acknowledged: Option<Instant>,
    /// The newest entry that it has acknowledged.
    pub matched: Option<u64>,
    pub went_back: bool,
    /// The URLs that it advertises.
    pub urls: Vec<String>,
}

impl ReplicaState {
    pub(super) fn new(id: MonitorId) -> Self {
        Self {
            id,
            engine: None,
            metrics: None,
            vote: LeaderTerm::default(),
            elected_at: None,
            led: LeaderTerm::default(),
            last: None,
            applied: None,
            history: LogHistory::default(),
            members_since: 0,
            replaced: BTreeSet::new(),
            writing_since: None,
            applying_since: None,
            known_leader: None,
            quiet_since: Instant::now(),
            unusable_leader: None,
            gaps: HeartbeatGaps::default(),
            is_loaded: false,
            went_back: false,
            is_outdated: false,
            excluded: None,
            peers: BTreeMap::new(),
            detours: BTreeMap::new(),
            published: Instant::now(),
        }
    }

    pub(super) fn load(&mut self, stored: &StoredReplica) {
        self.set_vote(stored.vote.unwrap_or_default(), false);
        self.last = stored.last;
        self.set_applied(&stored.applied);
        (self.writing_since, self.applying_since) = (None, None);
        (self.went_back, self.is_loaded) = (stored.went_back, true);
    }

    pub(super) fn set_applied(&mut self, applied: &AppliedLog) {
        self.applied = applied.last;
        self.history.clone_from(&applied.history);
        self.members_since = applied.members_since.map_or(0, |since| since.index);
        self.replaced.clone_from(&applied.replaced);
    }

    pub(super) fn set_vote(&mut self, vote: LeaderTerm, has_won: bool) {
        (self.vote, self.quiet_since) = (vote, Instant::now());
        self.elected_at = (has_won && vote.leader == self.id).then_some(self.quiet_since);
        self.peers.clear();
    }

    pub(super) fn members(&self) -> Arc<StoredMembers> {
        self.metrics
            .as_ref()
            .map_or_default(|it| Arc::clone(&it.borrow_watched().membership_config))
    }

    /// Whether an election may still need the former voters.
    fn is_changing_members(&self) -> bool {
        let members = self.members();
        members.membership().get_joint_config().len() > 1
            || members.log_id().map(EntryId::from) > self.applied
    }

    pub(super) fn address_of(&self, id: MonitorId) -> MonitorAddress {
        self.members().membership().get_node(&id).cloned().unwrap_or_default()
    }

    /// All members except this one.
    pub(super) fn others(&self) -> Vec<MonitorId> {
        self.members().nodes().map(|(id, _)| *id).filter(|id| *id != self.id).collect()
    }

    /// The highest value that a majority of each set of voters has reached.
    pub(super) fn of_majority<T: Ord + Default>(&self, value: impl Fn(MonitorId) -> T) -> T {
        let of_set = |voters: &BTreeSet<MonitorId>| {
            let mut values: Vec<_> = voters.iter().map(|id| value(*id)).collect();
            values.sort();
            values.into_iter().nth_back(voters.len() / 2).unwrap_or_default()
        };
        self.members().membership().get_joint_config().iter().map(of_set).min().unwrap_or_default()
    }

    /// The newest leader or candidate. A heartbeat may be ahead of the vote, which waits for the disk.
    pub(super) fn newest_term(&self) -> LeaderTerm {
        self.known_leader
            .as_ref()
            .map_or(self.vote, |known_leader| known_leader.term.max(self.vote))
    }

    /// The term that this monitor has won, unless a later one is known or it cannot lead.
    pub(super) fn own_term(&self) -> Option<LeaderTerm> {
        let can_lead = self.engine.is_some() && !self.is_outdated;
        (can_lead && self.elected_at.is_some() && self.newest_term() == self.vote)
            .then_some(self.vote)
    }

    /// Whether it is elected, and has applied all entries of earlier leaders (rule 17).
    pub(super) fn is_established(&self) -> bool {
        self.own_term().is_some() && self.applied.map(|applied| applied.by) == Some(self.vote)
    }

    /// When the newest heartbeats that a majority has acknowledged were sent.
    fn acknowledged(&self) -> Option<Instant> {
        let now = Instant::now();
        self.of_majority(
            |id| if id == self.id { Some(now) } else { self.peers.get(&id)?.acknowledged },
        )
    }

    /// Whether it is elected, and a majority has confirmed that recently (rule 16).
    pub(super) fn has_majority(&self, timeout: Duration) -> bool {
        let is_recent = |at: Instant| at.elapsed() < timeout * LOST_TIMEOUTS;
        self.own_term().is_some() && self.acknowledged().max(self.elected_at).is_some_and(is_recent)
    }

    /// Whether no other monitor can get a vote: that needs three.
    fn is_alone(&self) -> bool {
        let members = self.members();
        members.nodes().count() < 3 && members.voter_ids().all(|id| id == self.id)
    }

    pub(super) fn has_heard_after(&self, time: Instant) -> bool {
        self.quiet_since > time
            && self.known_leader.as_ref().is_some_and(|known_leader| known_leader.at > time)
    }

    pub(super) fn cannot_call_leader(&self, timeout: Duration) -> bool {
        self.followed(timeout).is_some_and(|leader| self.unusable_leader == Some(leader.term))
    }

    /// Whether other candidates come first. The refusal ends, since that monitor may be the only one that can win.
    pub(super) fn passes_over(&self, candidate: MonitorId, timeout: Duration) -> bool {
        self.known_leader.as_ref().is_some_and(|last| {
            last.term.leader == candidate
                && !last.was_usable
                && last.at.elapsed() < timeout * PASSED_OVER_TIMEOUTS
        })
    }

    pub(super) fn followed(&self, timeout: Duration) -> Option<&KnownLeader> {
        self.known_leader
            .as_ref()
            .filter(|it| it.term >= self.vote && it.at.elapsed() < timeout * LOST_TIMEOUTS)
    }

    /// Sets the role of this process.
    pub(super) fn publish(&mut self, leadership: &Leadership) {
        self.published = Instant::now();
        leadership.set_members_since(self.members_since);
        if let Some(address) = self.members().membership().get_node(&self.id) {
            leadership.set_name(&address.name);
        }
        let timeout = leadership.peer_timeout();
        let is_leading = leadership.period().is_some();
        if self.is_alone() && (is_leading || self.is_established()) {
            // Like a single monitor, it answers keepers while its database is unavailable.
            self.led = self.vote;
            leadership.lead(ConfirmedLead::Always);
        } else if self.is_established() && self.has_majority(timeout) {
            if std::mem::replace(&mut self.led, self.vote) != self.vote && is_leading {
                leadership.lose_leader();
            }
            leadership
                .lead(self.acknowledged().map_or(ConfirmedLead::Never, ConfirmedLead::Before));
        } else if let Some(leader) = self.followed(timeout) {
            leadership.follow(&leader.url);
        } else {
            leadership.lose_leader();
        }
    }

    pub(super) fn has_stalled(&self, timeout: Duration) -> bool {
        let mut begun = self.writing_since.into_iter().chain(self.applying_since);
        begun.any(|since| since.elapsed() > timeout * STALL_TIMEOUTS)
    }

    pub(super) fn own_state(&self, timeout: Duration) -> MonitorState {
        if self.went_back {
            MonitorState::WentBack
        } else if self.is_outdated {
            MonitorState::Outdated
        } else if self.applied.is_none() {
            MonitorState::Joining
        } else if self.engine.is_none() || self.has_stalled(timeout) {
            MonitorState::StoreUnavailable
        } else {
            MonitorState::Ok
        }
    }

    pub(super) fn report_of(&self, id: MonitorId) -> Option<&PeerReport> {
        self.peers.get(&id)?.report.as_ref()
    }

    pub(super) fn is_down(&self, id: MonitorId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.is_down)
    }

    /// Records the result of a heartbeat or a pre-vote.
    pub(super) fn handle_answer(&mut self, from: MonitorId, answer: Result<PeerAnswer, ApiError>) {
        if answer.is_err() != self.is_down(from) {
            let address = self.address_of(from);
            let (name, url) = (&address.name, address.url());
            match &answer {
                Ok(_) => tracing::info!("monitor {name} is connected"),
                Err(error) => tracing::warn!("cannot reach monitor {name} at {url}: {error}"),
            }
        }
        let peer = self.peers.entry(from).or_default();
        (peer.is_down, peer.report) = (answer.is_err(), None);
        peer.has_other_history = answer.as_ref().is_err_and(|it| it.is(ErrorReason::OtherCluster));
        if let Ok(answer) = answer {
            self.excluded = self.excluded.or(answer.excluded);
            peer.urls.clone_from(&answer.report.urls);
            peer.report = Some(answer.report);
        }
    }

    pub(super) fn view(&self, own: &PeerReport, leadership: &Leadership) -> PeersView {
        let followed =
            self.followed(leadership.peer_timeout()).map(|known_leader| known_leader.term.leader);
        let leader = leadership.period().map(|_| self.id).or(followed);
        let members = self.members();
        let voters: BTreeSet<_> = members.voter_ids().collect();
        let view = |(id, address): (&MonitorId, &MonitorAddress)| {
            let report = if *id == self.id { Some(own) } else { self.report_of(*id) };
            let other =
                if voters.contains(id) { MonitorRole::Follower } else { MonitorRole::Learner };
            MemberView {
                address: address.clone(),
                role: if leader == Some(*id) { MonitorRole::Leader } else { other },
                state: report.map_or(MonitorState::Unreachable, |report| report.state),
                applied: report.and_then(|report| report.applied),
                facts: report.map(|report| report.facts.clone()),
            }
        };
        let members = members.nodes().map(view).collect();
        let differs = |id: &MonitorId| self.peers.get(id).is_some_and(|it| it.has_other_history);
        let other_history = self.others().into_iter().filter(differs);
        let other_history = other_history.map(|id| self.address_of(id).name).collect();
        let is_changing = self.is_changing_members();
        PeersView {
            term: self.vote.term,
            needed: voters.len() / 2 + 1,
            is_changing,
            members,
            other_history,
        }
    }
}

/// The longest recent time between two heartbeats, and when it ended.
#[derive(Default)]
pub(super) struct HeartbeatGaps(Option<(Duration, Instant)>);

impl HeartbeatGaps {
    fn longest(&self) -> Duration {
        self.0.filter(|(_, at)| at.elapsed() < GAP_MEMORY).map_or(Duration::ZERO, |(gap, _)| gap)
    }

    /// A gap of several timeouts was a lost connection, not a delay.
    pub(super) fn note(&mut self, gap: Duration, timeout: Duration) {
        if gap >= self.longest() && gap < timeout * 3 {
            self.0 = Some((gap, Instant::now()));
        }
    }

    /// The silence after which the leader counts as lost. On overloaded hosts an election would only add to the load.
    pub(super) fn max_wait(&self, timeout: Duration) -> Duration {
        (self.longest() * 2).clamp(timeout, timeout * 3)
    }
}
