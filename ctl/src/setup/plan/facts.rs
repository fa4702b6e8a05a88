//! What one round has observed of this host and its cluster.

use super::NodeProgress;
use super::patroni_member::PatroniMember;
use crate::setup::cluster_file::monitor_url;
pub use crate::setup::host_service::HostService;
use serde::{Deserialize, Serialize};
use shared::api::{ApiError, ClusterDifference, HealthLevel};
use shared::ids::{Epoch, NodeName};
use shared::pgsettings::NodeConfig;
use std::path::PathBuf;

#[derive(Debug)]
pub struct HostFacts {
    pub host: String,
    pub stage: HostStage,
    /// Its files would change, and the operator has not said `--replace`.
    pub changes_files: bool,
    pub files: FileFacts,
    pub past: HostPast,
    /// The services that the file gives it, in the order of their start.
    pub services: Vec<ServiceFacts>,
    /// Those that an earlier file gave it.
    pub former_services: Vec<HostService>,
    pub former_manager: Option<FormerManager>,
    pub is_standby: bool,
    pub cluster: Result<ClusterFacts, NoCluster>,
}

/// The files of a host, when the run began.
#[derive(Clone, Debug, Default)]
pub struct FileFacts {
    pub data: HostData,
    /// The port of its PostgreSQL, if that is known and the file does not decide it.
    pub port: Option<u16>,
    /// The operator's files that would be replaced without `--replace`.
    pub foreign: Vec<String>,
    pub keeper: Option<KeeperFileChange>,
    /// HAProxy's file changes, and has had another port for the nodes.
    pub haproxy_gets_port: bool,
}

#[derive(Clone, Debug, Default)]
pub struct KeeperFileChange {
    /// The operator has written the present file.
    pub is_foreign: bool,
    pub before: KeeperPlaces,
    pub after: KeeperPlaces,
    /// The data directory of the present file has a node.
    pub has_former_node: bool,
}

#[derive(Clone, Debug, Default)]
pub struct KeeperPlaces {
    pub name: Option<String>,
    pub pgdata: Option<String>,
    pub port: Option<u16>,
    pub rest_port: u16,
}

/// What a host has had before this run.
#[derive(Clone, Debug, Default)]
pub struct HostPast {
    pub stage: HostStage,
    pub has_had_keeper: bool,
    /// The operator has given up data that are gone.
    pub may_be_cloned: bool,
    /// Another cluster with data, unless the operator knows of it.
    pub other_cluster: Option<PathBuf>,
}

/// What the data directory of a host has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HostData {
    /// No cluster, or the host has no node.
    #[default]
    None,
    /// A cluster without a keeper.
    Unmanaged,
    /// A cluster and the state of its keeper.
    Node,
}

/// How far the node of a host has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostStage {
    #[default]
    Untouched,
    /// It has had no data yet, or there is no node.
    Empty,
    /// Its data have what a former manager has left.
    Adopting,
    Member,
    /// `setup undo` has ended its keeper.
    Undone,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ServiceFacts {
    pub unit: HostService,
    pub state: UnitState,
    pub is_enabled: bool,
    /// It had no data when this run began.
    pub is_new: bool,
    /// It has not read its newest files.
    pub is_outdated: bool,
    /// How many files it has worked with and can get back.
    pub former_files: usize,
    pub mark: Option<JoinMark>,
    /// Its last line in the journal if systemd is about to start it again after an error, else empty.
    pub last_error: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum UnitState {
    #[default]
    Inactive,
    /// It starts or stops.
    Changing,
    Active,
    /// With its last line in the journal.
    Failed(String),
}

/// How a program without data joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum JoinMark {
    Adding,
    /// It may take the place of the one on a dead machine.
    Replacing,
}

/// The manager that the keeper replaces, with its unit.
#[derive(Clone, Debug)]
pub enum FormerManager {
    /// It is read only once the monitors run.
    Patroni(String, Option<PatroniFacts>),
    AutoFailover(String),
}

#[derive(Clone, Debug)]
pub struct PatroniFacts {
    pub is_paused: bool,
    pub members: Vec<PatroniMember>,
}

/// Why no monitor has answered.
#[derive(Debug, Default)]
pub struct NoCluster {
    pub cause: String,
    /// They run, and have rejected the credentials.
    pub is_rejected: bool,
    /// The other hosts on which no monitor listens, unless one monitor has a cluster already.
    pub absent: Vec<String>,
    /// A host whose monitor listens, and cannot be verified with the file's token.
    pub unverified: Option<String>,
    /// A host whose keeper has joined a cluster.
    pub member: Option<String>,
    /// The tokens of the file are later ones, which a new cluster would not accept.
    pub has_later_tokens: bool,
}

#[derive(Debug)]
pub struct ClusterFacts {
    pub primary: Option<NodeName>,
    pub epoch: Epoch,
    pub is_writable: bool,
    /// The cluster has never had a primary.
    pub is_forming: bool,
    pub nodes: Vec<MemberFacts>,
    pub monitors: Vec<MonitorFacts>,
    pub parameters: Vec<NodeConfig>,
    pub answer: DeclarationAnswer,
    /// A token of the file is revoked, or names a CA that was replaced.
    pub has_stale_tokens: bool,
}

#[derive(Debug)]
pub struct MemberFacts {
    pub name: NodeName,
    pub host: String,
    pub health: HealthLevel,
    /// It keeps data that the others lack.
    pub keeps_data: bool,
    /// `None` if it works.
    pub progress: Option<NodeProgress>,
    pub warning: String,
    pub other_slots: Option<Vec<String>>,
}

#[derive(Debug)]
pub struct MonitorFacts {
    pub name: NodeName,
    pub url: Option<String>,
    pub works: bool,
    pub votes: bool,
    pub leads: bool,
}

/// What the monitors answer to a dry run of the file's declaration.
#[derive(Debug)]
pub enum DeclarationAnswer {
    Accepted(ClusterDifference),
    Refused(ApiError),
    /// They cannot decide now, for this cause.
    Later(String),
    /// This host has no credentials of an admin.
    Forbidden,
}

impl UnitState {
    pub fn runs(&self) -> bool {
        matches!(self, Self::Active | Self::Changing)
    }
}

impl HostFacts {
    pub fn service(&self, unit: HostService) -> Option<&ServiceFacts> {
        self.services.iter().find(|service| service.unit == unit)
    }

    pub fn has_new_service(&self) -> bool {
        self.services.iter().any(|service| service.is_new)
    }
}

impl ClusterFacts {
    pub fn node(&self, name: &str) -> Option<&MemberFacts> {
        self.nodes.iter().find(|node| node.name.as_str() == name)
    }

    pub fn node_on(&self, host: &str) -> Option<&MemberFacts> {
        self.nodes.iter().find(|node| node.host == host)
    }

    pub fn monitor_on(&self, host: &str) -> Option<&MonitorFacts> {
        self.monitors.iter().find(|monitor| monitor.url == Some(monitor_url(host)))
    }

    pub fn monitor_works_on(&self, host: &str) -> bool {
        self.monitor_on(host).is_some_and(|monitor| monitor.works)
    }
}
