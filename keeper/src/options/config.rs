//! The validated options of a keeper.

use super::create::CopyMethod;
use crate::engine::ArchiveConfig;
use client::MonitorUrl;
use hooks::{Hook, WebSender};
use shared::ids::{FormationId, NodeName};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct KeeperConfig {
    /// The protocol version for the monitor: [`shared::PROTOCOL`], except in test builds.
    pub protocol: u32,
    pub monitors: Vec<MonitorUrl>,
    pub formation: FormationId,
    pub name: NodeName,
    /// The address at which other hosts reach PostgreSQL.
    pub host: String,
    /// The port of PostgreSQL.
    pub port: u16,
    /// The value of `listen_addresses`.
    pub listen_addresses: String,
    /// Neither an option nor the data at the start have chosen that value.
    pub listens_by_default: bool,
    pub pgdata: PathBuf,
    /// The WAL directory if it is outside the data directory.
    pub waldir: Option<PathBuf>,
    /// The directory of the Unix socket.
    pub socket_dir: PathBuf,
    /// The directory of the keeper's own state.
    pub state_dir: PathBuf,
    /// The directory of PostgreSQL's programs.
    pub bin_dir: Option<PathBuf>,
    pub rest_listen: SocketAddr,
    pub reach: super::reach::ReachOptions,
    /// From 0 to 100.
    pub candidate_priority: u8,
    /// Whether the node may be in the sync set.
    pub replication_quorum: bool,
    pub zone: Option<String>,
    pub machine: Option<String>,
    /// The node may take the place of a lost member, and joins again if it was given up.
    pub replaces: bool,
    pub forwards_postgres_log: bool,
    pub join_token: Option<String>,
    /// A database to create in a new cluster.
    pub dbname: Option<String>,
    pub new_cluster: super::new_cluster::NewClusterOptions,
    /// Whether load balancers may send reads to this node as a standby.
    pub serves_reads: bool,
    pub hba: HbaOptions,
    /// `None`: managed if the keeper reaches the monitor by https://, and the cluster has no certificate of its own.
    pub postgres_tls: Option<PostgresTls>,
    /// The authentication method for initdb's HBA lines.
    pub auth: Option<String>,
    /// The transfer limit of a copy.
    pub max_rate: Option<String>,
    /// The value of `max_slot_wal_keep_size`.
    pub max_slot_wal_keep_size: Option<String>,
    /// The superuser of an adopted or new cluster.
    pub superuser: String,
    /// The system user that runs PostgreSQL.
    pub run_as: Option<String>,
    /// The device that resets the host unless it is written to in time.
    pub watchdog: Option<PathBuf>,
    /// `None` if WAL is not archived.
    pub archive: Option<ArchiveConfig>,
    /// What a new group begins with; `None`: an empty cluster.
    pub origin: Option<super::restore::GroupOrigin>,
    /// What a new group follows in place of creating a cluster.
    pub follow: Option<postgres::outside::OutsidePrimary>,
    pub hooks: Vec<Hook>,
    /// The time limit of each hook.
    pub hook_timeout: Duration,
    /// Sends the hooks that are URLs.
    pub hook_web: WebSender,
    /// The methods to make a copy, in order of preference.
    pub create_replica: Vec<CopyMethod>,
    /// How long a copy may make no progress.
    pub create_replica_timeout: Duration,
    /// Created with a new cluster.
    pub application: Option<super::application::FirstApplication>,
}

/// Contents of the managed block of `pg_hba.conf`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum HbaOptions {
    /// A line for each node.
    #[default]
    Manage,
    /// Lines for the networks that the host is in.
    Lan,
    /// None: the operator writes them.
    Skip,
}

/// Who configures the encryption of connections to PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum PostgresTls {
    /// pgtandem, with certificates of the monitor's CA.
    Manage,
    /// The operator, in `postgresql.conf`.
    Own,
    /// Connections are not encrypted.
    Off,
}

impl KeeperConfig {
    /// The directories whose disks must be mounted before the keeper starts.
    pub(crate) fn directories(&self) -> Vec<PathBuf> {
        [&self.pgdata, &self.state_dir].into_iter().chain(&self.waldir).cloned().collect()
    }
}
