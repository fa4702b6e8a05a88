//! What operators can request, and the results.

use super::access::TokenRole;
use super::declaration::{ClusterDifference, DeclarationRequest};
use crate::Timestamp;
use crate::application::ApplicationLogin;
use crate::backup::{BackupKind, RestoreTarget};
use crate::ids::{NodeName, Revision, SystemIdentifier, TimelineId};
use crate::pgsettings::is_privileged;
use crate::site::SiteHost;
use crate::upgrade::UpgradeOptions;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// `POST /v1/formations/{f}/actions`: the operator's requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum OperatorAction {
    /// Hands over to `to`, or to the best candidate.
    Switchover {
        /// The new primary.
        to: Option<NodeName>,
    },
    /// Elects a new primary without waiting for the detector.
    Failover {
        /// Allows the election to promote a node that may lack acknowledged commits.
        allow_data_loss: bool,
        /// The operator states that clients can no longer reach the old primary.
        fenced: bool,
    },
    /// Makes this node the primary, whatever its priority.
    Promote {
        /// The new primary.
        node: NodeName,
    },
    /// Excludes a node from the keeper's control, or returns it.
    Maintenance {
        /// The node.
        node: NodeName,
        /// Whether maintenance begins or ends.
        on: bool,
        /// If the node is the primary, another node takes over first.
        allow_failover: bool,
    },
    /// Changes a setting of a node.
    SetNode {
        /// The node.
        node: NodeName,
        /// The setting, such as candidate-priority.
        key: String,
        /// The value, as text.
        value: String,
    },
    /// Changes a setting of the formation.
    SetFormation {
        /// The setting, such as node-timeout.
        key: String,
        /// The value, as text; "default" resets it.
        value: String,
        /// Accepts that writes wait for standbys that are down.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Creates a role, its database and its access rules.
    CreateApplication {
        /// The role and the database.
        login: Box<ApplicationLogin>,
        /// The addresses of the access rules, such as 10.0.0.0/24; none: the networks of each node.
        #[serde(default)]
        from: Vec<String>,
    },
    /// Changes settings of PostgreSQL.
    Configure {
        /// For this node only; `None`: for all nodes without a value of their own.
        #[serde(default)]
        node: Option<NodeName>,
        /// The new values; `None` resets a setting.
        changes: BTreeMap<String, Option<String>>,
        /// Only if nothing has been changed since this revision.
        #[serde(default)]
        if_revision: Option<Revision>,
        /// The operator's name, for the events.
        #[serde(default)]
        by: Option<String>,
    },
    /// Replaces the access rules that all nodes have in `pg_hba.conf`.
    SetAccessRules {
        /// The lines, in order.
        rules: Vec<String>,
        /// Only if neither they nor the settings of PostgreSQL have been changed since this revision.
        #[serde(default)]
        if_revision: Option<Revision>,
        /// The operator's name, for the events.
        #[serde(default)]
        by: Option<String>,
    },
    /// Puts all values of a declaration in force at once, or none.
    Declare {
        /// The declaration, and how it is applied.
        #[serde(flatten)]
        request: Box<DeclarationRequest>,
    },
    /// Takes or returns the turn to restart or remove a monitor. Only one host has it, and it does not expire.
    MonitorTurn {
        /// The host.
        host: String,
        /// Whether its turn begins or ends.
        on: bool,
    },
    /// Restarts a node's PostgreSQL; the restart does not count as a failure.
    Restart {
        /// The node.
        node: NodeName,
    },
    /// Makes a new copy of the primary's data on a standby.
    Reinit {
        /// The node.
        node: NodeName,
    },
    /// Suspends automatic failover: only an operator's request promotes a node.
    Pause,
    /// Ends the pause.
    Resume,
    /// Begins or ends a pause in which the keepers leave their servers to another manager, so that no other request is safe.
    WayBack {
        /// To end it, the operator states that the primary still has its keeper, or is stopped for good.
        on: bool,
    },
    /// Removes a node for good.
    Drop {
        /// The node.
        node: NodeName,
        /// Without the keeper's confirmation, for a node that is dead.
        force: bool,
        /// Its keeper removes the data once the node has left.
        #[serde(default)]
        destroy: bool,
        /// The operator states that the node's PostgreSQL is stopped, and stays so. Needed after a rescue.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        fenced: bool,
    },
    /// Declares this site active in the archive, so that a standby cluster at another site can take over.
    InitSite {
        /// The name of the site.
        name: String,
        /// The lease of its turn in milliseconds; 0 or `None`: no lease.
        #[serde(default)]
        lease_ms: Option<u64>,
    },
    /// Sets the servers of the other site from which this one also streams while it is a standby cluster.
    SetSiteLink {
        /// The servers; none: only the archive.
        hosts: Vec<SiteHost>,
    },
    /// Sets whether this site takes over automatically if the other one is lost.
    SetSiteFailover {
        /// Whether it does.
        automatic: bool,
    },
    /// Ends the turn of this site: stops its primary and hands over to the other site.
    DemoteSite,
    /// Begins the turn of this site, which is a standby cluster; or a new turn of an active one, with another lease.
    PromoteSite {
        /// Accepts that commits of the other site may be missing.
        allow_data_loss: bool,
        /// The operator states that clients can no longer reach the other site.
        fenced: bool,
        /// The lease of the turn in milliseconds; 0: no lease, `None`: that of the turn before.
        #[serde(default)]
        lease_ms: Option<u64>,
        /// The archive is lost: the turn begins without it, and is declared in the one that the keepers have.
        #[serde(default)]
        new_archive: bool,
    },
    /// Ends the turn of this site like `DemoteSite`, and asks the other site to begin its own.
    SwitchSite,
    /// Stops PostgreSQL on all nodes of a standby cluster.
    ShutDownSite,
    /// Starts it again.
    StartSite,
    /// Lets clients write to a restored copy at a standby site.
    BeginDrill {
        /// The node beside which the copy runs.
        #[serde(default)]
        node: Option<NodeName>,
        /// The port of the copy.
        port: u16,
    },
    /// Removes that copy.
    EndDrill,
    /// Takes a backup of the primary.
    Backup {
        /// What it contains.
        kind: BackupKind,
    },
    /// Restores the newest backup beside a node, starts it and removes it.
    VerifyBackup {
        /// The node; `None`: a standby, if there is one.
        #[serde(default)]
        node: Option<NodeName>,
    },
    /// Sets the whole group back to an earlier state.
    Restore {
        /// That state.
        target: RestoreTarget,
        /// The timeline whose history has it; `None`: the one that the group had then.
        #[serde(default)]
        timeline: Option<TimelineId>,
        /// Only describes what would be done.
        #[serde(default)]
        dry_run: bool,
        /// A standby, or the only node, gives up its data first to make room.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        in_place: bool,
    },
    /// Lets the primary discard WAL until the archive works again.
    AcceptGap,
    /// Makes this group the owner of its archive, which another group has used.
    AcceptArchive,
    /// Upgrades PostgreSQL to a new major version.
    Upgrade {
        /// The version, and the limits.
        #[serde(flatten)]
        options: UpgradeOptions,
        /// The standby that stays on the old version, or "none"; `None`: one, if enough remain.
        #[serde(default)]
        keep: Option<String>,
    },
    /// Upgrades the standby that was kept on the old version.
    FinishUpgrade,
    /// Elects a node that still has the old version.
    RollBackUpgrade {
        /// Accepts that all commits since the upgrade are given up.
        #[serde(default)]
        allow_data_loss: bool,
    },
    /// Replaces the data of a standby cluster by a backup of the other site, which has another major version.
    FollowUpgrade {
        /// That version.
        to: u32,
        /// The name of the other site, from its key.
        site: String,
        /// The identifier of its cluster, from its key.
        system_identifier: SystemIdentifier,
    },
    /// Ends an operation before it is complete.
    Cancel {
        /// Its id; `None`: the one that is in progress.
        #[serde(default)]
        id: Option<u64>,
    },
    /// Accepts the timeline of a manual promotion as the group's, whatever WAL the other nodes have.
    AcceptTimeline {
        /// The timeline.
        timeline: TimelineId,
        /// The operator's reason, for the events.
        reason: String,
        /// The operator states that clients can no longer reach the old primary.
        #[serde(default)]
        fenced: bool,
    },
}

/// What a request acts on. That decides where it is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActionScope {
    /// Only the monitor's record, so it is also accepted while nodes report to another monitor.
    Record,
    /// Nodes of any role.
    Nodes,
    /// The primary, so a standby cluster refuses it.
    Primary,
}

impl OperatorAction {
    /// The role that a request needs. What cannot be undone, or gives access to the data, needs an admin.
    pub fn needed_role(&self) -> TokenRole {
        self.facts().0
    }

    /// What the request acts on.
    pub fn scope(&self) -> ActionScope {
        self.facts().1
    }

    /// The first setting in the request that only an admin may change.
    pub fn privileged_setting(&self) -> Option<&str> {
        let Self::Configure { changes, .. } = self else { return None };
        changes.keys().map(String::as_str).find(|name| is_privileged(name))
    }

    fn facts(&self) -> (TokenRole, ActionScope) {
        use ActionScope::{Nodes, Primary, Record};
        use TokenRole::{Admin, Operator};
        let admin_if = |condition: bool| if condition { Admin } else { Operator };
        match self {
            Self::Configure { .. } => (admin_if(self.privileged_setting().is_some()), Record),
            Self::SetAccessRules { .. }
            | Self::Declare { .. }
            | Self::MonitorTurn { .. }
            | Self::SetSiteLink { .. } => (Admin, Record),
            Self::SetNode { .. }
            | Self::SetFormation { .. }
            | Self::SetSiteFailover { .. }
            | Self::WayBack { .. }
            | Self::Pause
            | Self::Resume => (Operator, Record),
            Self::Drop { force, .. } => (Admin, if *force { Record } else { Nodes }),
            Self::PromoteSite { allow_data_loss, .. } => (admin_if(*allow_data_loss), Nodes),
            Self::Maintenance { .. }
            | Self::Restart { .. }
            | Self::Reinit { .. }
            | Self::InitSite { .. }
            | Self::DemoteSite
            | Self::SwitchSite
            | Self::ShutDownSite
            | Self::StartSite
            | Self::BeginDrill { .. }
            | Self::EndDrill
            | Self::VerifyBackup { .. }
            | Self::Cancel { .. } => (Operator, Nodes),
            Self::AcceptTimeline { .. }
            | Self::AcceptArchive
            | Self::AcceptGap
            | Self::CreateApplication { .. } => (Admin, Primary),
            Self::Failover { allow_data_loss, .. } => (admin_if(*allow_data_loss), Primary),
            Self::Restore { dry_run, .. } => (admin_if(!dry_run), Primary),
            Self::Upgrade { options, .. } => (admin_if(!options.dry_run), Nodes),
            Self::FinishUpgrade | Self::RollBackUpgrade { .. } | Self::FollowUpgrade { .. } => {
                (Admin, Nodes)
            }
            Self::Switchover { .. } | Self::Promote { .. } | Self::Backup { .. } => {
                (Operator, Primary)
            }
        }
    }
}

/// The result of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum OperationOutcome {
    /// Completed as requested.
    Done,
    /// Recorded; still running.
    Accepted,
    /// Rejected by a rule; nothing was changed.
    Refused,
    /// The caller's time limit has expired; the operation continues.
    Timeout,
    /// It ended differently from what was requested.
    Failed,
}

/// `GET /v1/formations/{f}/operations/{id}`, and the answer to an action.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OperationResult {
    /// Per formation; 0 if it was completed at once, or if there was nothing to do.
    pub id: u64,
    /// How it went.
    pub outcome: OperationOutcome,
    /// A sentence for the operator.
    pub reason: String,
    /// The primary before.
    pub old_primary: Option<NodeName>,
    /// The primary after.
    pub new_primary: Option<NodeName>,
    /// Its timeline.
    pub timeline: Option<TimelineId>,
    /// When it was requested.
    pub started_at: Timestamp,
    /// When it ended.
    pub finished_at: Option<Timestamp>,
    /// What a declaration changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub difference: Option<Box<ClusterDifference>>,
}
