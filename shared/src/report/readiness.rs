//! What a keeper has found out about the conditions of a failover, and what it has restored.

use crate::application::ApplicationReport;
use crate::ids::NodeId;
use crate::lsn::Lsn;
use crate::named::named;
use serde::{Deserialize, Serialize};

named! {
    /// What a node needs to take over, or to follow the next primary.
    ReadyCondition {
        /// PostgreSQL can reload its configuration.
        Reload => "reload",
        /// PostgreSQL would start with its configuration.
        Start => "start",
        /// The keeper can log in, and pgtandem's roles are intact.
        Roles => "roles",
        /// PostgreSQL can start a process, and none of its own is stopped.
        Processes => "processes",
        /// PostgreSQL can write to its directories, and run its `recovery_end_command`.
        Promotion => "promotion",
        /// The other nodes can log in at its registered address.
        Logins => "logins",
        /// The keeper can store its state.
        State => "state",
        /// The programs of PostgreSQL are installed.
        Programs => "programs",
        /// Each database has the files that a login needs.
        Files => "files",
        /// The libraries and extensions that the databases use are installed.
        Libraries => "libraries",
        /// Its collations have the versions that sorted the indexes.
        Collations => "collations",
        /// It has the primary's settings for archiving, logical replication and preloading.
        Settings => "settings",
        /// It has the access rules of the primary.
        AccessRules => "access-rules",
        /// It can read and write the archive.
        Archive => "archive",
        /// A load balancer that checks other nodes also checks this one.
        Balancer => "balancer",
        /// No other program manages its PostgreSQL, now or after a reboot.
        Manager => "manager",
        /// Its keeper can take the virtual IP.
        VirtualIp => "virtual-ip",
        /// The sessions of applications load the library that holds commits.
        Commits => "commits",
    }
}

/// A condition that a node does not meet.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FailedCondition {
    /// A [`ReadyCondition`], or one of a newer release.
    pub condition: String,
    /// The cause and the remedy, in a sentence.
    pub text: String,
}

impl ReadyCondition {
    /// This condition fails for this reason.
    pub fn fails(self, text: impl Into<String>) -> FailedCondition {
        FailedCondition { condition: self.as_str().to_owned(), text: text.into() }
    }
}

/// The findings of a keeper. Empty parts are not sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent findings")]
pub struct NodeReadiness {
    /// What it can determine alone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed: Vec<FailedCondition>,
    /// The members at which it cannot log in.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub logins: Vec<FailedLogin>,
    /// What the monitor compares with the primary; `None` until the server has answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub features: Option<ServerFeatures>,
    /// The replication slots of other programs; `None` until the server has answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<Vec<ForeignSlot>>,
    /// The progress of the operator's own `archive_command` on a primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archiver: Option<OwnArchiver>,
    /// Another program streams WAL from it without a slot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_streamed: bool,
    /// What it has restored lately, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub repairs: Vec<NodeRepair>,
    /// The number of the newest requested check that it has completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checked: Option<u64>,
    /// The passwords of the roles that it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passwords: Option<HeldPasswords>,
    /// The result of the application in its assignment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub application: Option<ApplicationReport>,
    /// The checks of load balancers at its keeper.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub balancers: Option<BalancerSeries>,
    /// For how many standbys the commits of a primary still wait as they did before its adoption.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub adopted_standbys: Option<usize>,
    /// Fewer than these stream.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_adopted_standbys: bool,
    /// PostgreSQL rejects applications until its log is confirmed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_closed: bool,
    /// PostgreSQL refuses writes to avoid a wraparound.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_transaction_ids: bool,
    /// The machine that its container runs on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The outside primary that it follows, or is to follow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outside: Option<super::OutsideReport>,
}

/// How far the operator's own `archive_command` has come. The locations are the starts of segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OwnArchiver {
    /// The oldest segment that is not archived.
    pub next: Lsn,
    /// Where the newest backup has begun.
    pub backup: Option<Lsn>,
    /// The newest segment of a former primary that the command has rejected, as if the archive had it.
    pub skipped: Option<Lsn>,
}

/// When load balancers have checked a node, counted from the sending of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct BalancerSeries {
    /// The agent checks of HAProxy.
    pub agent: CheckSeries,
    /// All requests for the primary.
    pub health: CheckSeries,
}

/// The milliseconds since the last check, or else since the keeper's start; and for how many milliseconds the checks had
/// been regular then, or 0 if they have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CheckSeries(pub u64, pub u64);

/// The newest passwords that a keeper has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HeldPasswords {
    /// See [`crate::api::RolePasswords::tag`].
    pub tag: u32,
    /// Its server may still have former ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pending: bool,
}

/// A login of the replication role that has failed twice.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FailedLogin {
    /// The member.
    pub at: NodeId,
    /// The last error.
    pub error: String,
    /// The time since the first of the two attempts began.
    pub age_ms: u64,
}

/// What applications and tools get from a server if it is the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ServerFeatures {
    /// It runs with `wal_level = logical`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub decodes: bool,
    /// It runs with `archive_mode`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub archives: bool,
    /// Its files set `default_transaction_read_only`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// Its `shared_preload_libraries`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub preloads: Vec<String>,
    /// Its `max_logical_replication_workers`.
    pub workers: u32,
    /// The access rules for roles other than pgtandem's, in order, without those for physical replication.
    pub rules: Vec<RuleDigest>,
}

/// The line of an access rule, and a hash of its meaning. Its options are left out, since they may contain passwords.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RuleDigest(pub u32, pub u32);

/// A replication slot that pgtandem does not use itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ForeignSlot {
    /// Its name.
    pub name: String,
    /// How it can follow the primary.
    pub kind: SlotKind,
    /// From where it retains WAL.
    pub from: Lsn,
    /// A consumer is connected.
    pub active: bool,
    /// It was created on a primary, or is a copy of such a slot.
    pub shared: bool,
}

/// The kinds of replication slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum SlotKind {
    /// The keepers copy it.
    Physical,
    /// It stays on its node.
    Logical,
    /// A logical slot that PostgreSQL copies, from version 17 on.
    Failover,
}

/// Something that another program had changed, and that the keeper has put right.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeRepair {
    /// A random number.
    pub id: u32,
    /// What was done and why, for an event.
    pub text: String,
}
