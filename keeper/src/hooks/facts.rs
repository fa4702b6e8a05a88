//! The state of this node for hooks, and the events that a change of it causes. Pure functions.

use crate::options::hook_events::{ON_ROLE_CHANGE, POST_PROMOTE};
use fsm::node::view::PersistedState;
use fsm::node::{LocalView, PostmasterState};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use shared::goal::GroupMember;
use shared::ids::{Epoch, NodeId};

/// The role of a node for its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientRole {
    /// PostgreSQL is not running.
    #[default]
    None,
    /// PostgreSQL is running and accepts no writes.
    Standby,
    /// The primary of its epoch.
    Primary,
}

impl ClientRole {
    /// The role according to an observation. `None` if PostgreSQL is starting, does not answer, or has not completed a
    /// promotion: the last role then stays valid.
    pub fn of(view: &LocalView, persisted: &PersistedState) -> Option<Self> {
        match (view.process, &view.server) {
            (PostmasterState::Stopped, _) => Some(Self::None),
            (PostmasterState::Starting | PostmasterState::Running, Some(server))
                if server.in_recovery =>
            {
                Some(Self::Standby)
            }
            (PostmasterState::Starting | PostmasterState::Running, Some(_)) => {
                persisted.is_promoted().then_some(Self::Primary)
            }
            (PostmasterState::Starting | PostmasterState::Running, None) => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookPeer {
    pub name: String,
    pub host: String,
    pub port: u16,
}

impl From<&GroupMember> for HookPeer {
    fn from(member: &GroupMember) -> Self {
        Self { name: member.name.to_string(), host: member.host.clone(), port: member.port }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HookFacts {
    pub role: ClientRole,
    /// The node is the primary, and the required standbys confirm its commits.
    pub takes_writes: bool,
    /// The epoch of the last assignment.
    pub epoch: Epoch,
    pub timeline: Option<u32>,
    pub own: Option<HookPeer>,
    pub primary: Option<HookPeer>,
}

impl HookFacts {
    /// Collects the facts for a node with this role.
    pub fn of(
        (id, role): (NodeId, ClientRole),
        view: &LocalView,
        persisted: &PersistedState,
        takes_writes: bool,
    ) -> Self {
        let assignment = &persisted.assignment;
        let own = (role == ClientRole::Primary).then_some(id);
        let primary = own.or(assignment.goal.primary());
        let peer = |id: NodeId| assignment.member(id).map(HookPeer::from);
        Self {
            role,
            takes_writes: role == ClientRole::Primary && takes_writes,
            epoch: assignment.epoch,
            timeline: view.server.as_ref().map(|server| server.history.timeline.0),
            own: peer(id),
            primary: primary.and_then(peer),
        }
    }

    /// The fields of a notification in addition to those of its event.
    pub fn fields(&self) -> Map<String, Value> {
        let peer = |peer: &Option<HookPeer>| match peer {
            Some(HookPeer { name, host, port }) => (json!(name), json!(host), json!(port)),
            None => (Value::Null, Value::Null, Value::Null),
        };
        let ((node, host, port), (primary, primary_host, primary_port)) =
            (peer(&self.own), peer(&self.primary));
        let fields = [
            ("role", json!(self.role)),
            ("epoch", json!(self.epoch)),
            ("timeline", json!(self.timeline)),
            ("node", node),
            ("host", host),
            ("port", port),
            ("primary", primary),
            ("primary_host", primary_host),
            ("primary_port", primary_port),
        ];
        fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// The facts that the runner has last stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HookMemory {
    /// The last role that caused an event.
    pub role: ClientRole,
    /// The last epoch with a `post_promote` event.
    pub promoted: Option<Epoch>,
}

impl HookMemory {
    /// Returns the events for the change to these facts, in order, with their additional fields. A restart in between
    /// loses none, since the stored facts are those of the last events.
    pub fn events(&mut self, facts: &HookFacts) -> Vec<(&'static str, Map<String, Value>)> {
        let mut events = Vec::new();
        let old_role = ("old_role".to_owned(), json!(self.role));
        if self.role != facts.role {
            events.push((ON_ROLE_CHANGE, Map::from_iter([old_role.clone()])));
        }
        if facts.takes_writes && self.promoted != Some(facts.epoch) {
            self.promoted = Some(facts.epoch);
            events.push((POST_PROMOTE, Map::from_iter([old_role])));
        }
        self.role = facts.role;
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A restarted keeper must not cause an event while the server is too busy to answer.
    #[test]
    fn an_unknown_role_causes_no_event() {
        let mut persisted: PersistedState = serde_json::from_value(json!({
            "own": 1, "sealed": null, "admitted": null, "promoted": null,
            "assignment": {
                "order": { "ticket": 3, "generation": 1 }, "epoch": 2, "goal_state": "primary",
                "goal": { "kind": "wait" }, "members": [], "lineage": [],
                "system_identifier": null, "may_stop": false,
                "timers": shared::settings::GroupSettings::default().timers(),
            },
        }))
        .unwrap();
        let server = |in_recovery| fsm::node::ServerState {
            in_recovery,
            history: shared::history::ServerHistory {
                ancestors: Vec::new(),
                timeline: shared::ids::TimelineId(3),
            },
            end: None,
            streaming: false,
        };
        let view = |process, server| LocalView { process, server, ..view_of_nothing() };
        let observe = |persisted: &PersistedState, process, server| {
            ClientRole::of(&view(process, server), persisted)
        };
        assert_eq!(observe(&persisted, PostmasterState::Stopped, None), Some(ClientRole::None));
        assert_eq!(observe(&persisted, PostmasterState::Starting, None), None);
        assert_eq!(observe(&persisted, PostmasterState::Running, None), None);
        assert_eq!(
            observe(&persisted, PostmasterState::Running, Some(server(true))),
            Some(ClientRole::Standby)
        );
        assert_eq!(observe(&persisted, PostmasterState::Running, Some(server(false))), None);
        persisted.promoted = Some(shared::report::VerifiedPromotion {
            epoch: Epoch(2),
            timeline: shared::ids::TimelineId(3),
            parent: None,
            start: shared::lsn::Lsn(1),
            ancestors: Vec::new(),
        });
        let primary = observe(&persisted, PostmasterState::Running, Some(server(false)));
        assert_eq!(primary, Some(ClientRole::Primary));
    }

    fn view_of_nothing() -> LocalView {
        LocalView {
            upgrade: fsm::node::UpgradeView::default(),
            data: fsm::node::LocalData::Unusable,
            process: PostmasterState::Stopped,
            server: None,
            file: fsm::node::ManagedFile {
                upstream: None,
                spec: None,
                restore: false,
                current: true,
            },
            sync: fsm::node::SyncProgress::Unknown,
            settled: false,
            returning: false,
            fault: None,
            end: fsm::node::LogEnd::Open,
            stall: fsm::node::ReplayStall::default(),
            receiver: None,
            is_far_behind: false,
            promoting: false,
            stop_checkpoint: fsm::node::StopCheckpoint::Done,
            checkpointed: false,
            heard: true,
            may_write: false,
            stored_assignment: fsm::node::word::StoredAssignment::default(),
            is_bound_by_promise: false,
            end_on_disk: None,
            awaits_archive: false,
            least_replayed: None,
            stopping: false,
            adopted: true,
            broken: false,
            upstream_lacks: None,
            due: None,
            hook: fsm::node::HookAnswer::Clear,
            archive: fsm::node::ArchiveState::None,
        }
    }

    #[test]
    fn each_change_causes_one_event() {
        let mut known = HookMemory::default();
        let mut observed = |role, takes_writes, epoch| {
            let facts =
                HookFacts { role, takes_writes, epoch: Epoch(epoch), ..HookFacts::default() };
            let events = known.events(&facts);
            let observed =
                events.iter().map(|(event, fields)| format!("{event} {}", fields["old_role"]));
            observed.collect::<Vec<_>>()
        };
        assert_eq!(observed(ClientRole::None, false, 1), [""; 0]);
        assert_eq!(observed(ClientRole::Standby, false, 1), ["on_role_change \"none\""]);
        assert_eq!(observed(ClientRole::Standby, false, 2), [""; 0]);
        assert_eq!(observed(ClientRole::Primary, false, 3), ["on_role_change \"standby\""]);
        assert_eq!(observed(ClientRole::Primary, true, 3), ["post_promote \"primary\""]);
        // A change of the sync set, then a restart.
        assert_eq!(observed(ClientRole::Primary, false, 3), [""; 0]);
        assert_eq!(observed(ClientRole::None, false, 3), ["on_role_change \"primary\""]);
        assert_eq!(observed(ClientRole::Primary, true, 3), ["on_role_change \"none\""]);
        // Elected again without another role in between.
        assert_eq!(observed(ClientRole::Primary, true, 5), ["post_promote \"primary\""]);
    }
}
