//! The keys of `cluster.toml`, with their types. Their comments are the help of `setup new`, and that of editors.

use super::{schema, texts};
use crate::setup::values::{self, ListedHost};
use schemars::JsonSchema;
use serde::Deserialize;
use shared::balancer::BalancerAddress;
use shared::ids::NodeName;
use shared::settings::{FormationKey, NodeKey};
use shared::virtual_ip::VirtualIp;
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Debug, Default, clap::Args, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct ClusterOptions {
    /// The addresses or names of the data hosts, separated by commas. Without a NAME, they are node1, node2 and so on
    #[arg(long, value_name = "[NAME=]HOST", value_delimiter = ',', value_parser = values::listed_host)]
    #[serde(deserialize_with = "texts::listed_hosts")]
    #[schemars(with = "Vec<String>")]
    pub hosts: Vec<ListedHost>,
    /// The hosts that run a monitor: one, or three and more; they need not have data [default: the first three hosts]
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = values::host)]
    #[serde(deserialize_with = "texts::hosts")]
    pub monitors: Vec<String>,
    /// Runs HAProxy on each host, which applications reach by this name. The next port is for reads [default port: 5000]
    #[arg(long, value_name = "HOST[:PORT]")]
    #[serde(deserialize_with = "texts::parsed")]
    #[schemars(with = "String")]
    pub balancer: Option<BalancerAddress>,
    /// A free address that moves with the primary, if all data hosts are in its network
    #[arg(long, value_name = "ADDRESS[/PREFIX]")]
    #[serde(deserialize_with = "texts::parsed")]
    #[schemars(with = "String")]
    pub virtual_ip: Option<VirtualIp>,
    /// The data directory [default: /var/lib/postgresql/tandem]
    #[arg(long, value_name = "DIR", value_parser = values::path)]
    #[serde(deserialize_with = "texts::path")]
    pub pgdata: Option<PathBuf>,
    /// The directory of WAL [default: in the data directory]
    #[arg(long, value_name = "DIR", value_parser = values::path)]
    #[serde(deserialize_with = "texts::path")]
    pub waldir: Option<PathBuf>,
    /// The data directories have a primary and its standbys already. No new cluster is created
    #[arg(long)]
    pub adopt: bool,
    /// The cluster begins as a standby cluster of this outside primary, such as 'host=db1 user=replicator'
    #[arg(long, value_name = "CONNINFO", conflicts_with = "adopt")]
    pub follow: Option<String>,
    /// The directory of PostgreSQL's binaries [default: those of the data's version, else the newest]
    #[arg(long, value_name = "DIR", value_parser = values::path)]
    #[serde(deserialize_with = "texts::path")]
    pub bin_dir: Option<PathBuf>,
    /// The port of PostgreSQL [default: that of an adopted cluster, else 5432]
    #[arg(long)]
    pub port: Option<u16>,
    /// The port of the keepers, for load balancers [default: 8008]
    #[arg(long, value_name = "PORT")]
    pub rest_port: Option<u16>,
    /// The superuser of the cluster [default: postgres]
    #[arg(long, value_name = "NAME")]
    pub superuser: Option<String>,
    /// The locale of a new cluster [default: C.UTF-8]
    #[arg(long)]
    pub locale: Option<String>,
    /// The encoding of a new cluster [default: UTF8]
    #[arg(long)]
    pub encoding: Option<String>,
    /// A line of `pg_hba.conf` for all nodes; may be given several times
    #[arg(long, value_name = "RULE", value_parser = fsm::pgsettings::access_rules::check_rule)]
    #[serde(deserialize_with = "texts::rules")]
    pub access_rules: Vec<String>,
    /// With --adopt: the replication slots of the standbys, which are dropped once all hosts have a keeper
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub former_slots: Vec<String>,
    /// Takes Patroni over although the things with these names are in the way
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub waive: Vec<String>,
    /// The configuration of the Patroni that each host is taken over from
    #[arg(skip)]
    #[serde(deserialize_with = "texts::path")]
    pub patroni: Option<PathBuf>,
    /// In place of the table pgbackrest: a stanza in your own configuration of pgBackRest
    #[arg(skip)]
    pub pgbackrest_stanza: Option<String>,
    /// The file with that stanza
    #[arg(skip)]
    #[serde(deserialize_with = "texts::path")]
    pub pgbackrest_config: Option<PathBuf>,
    /// The file of the secrets, from the directory of this one
    #[arg(skip)]
    #[serde(rename = "secrets")]
    pub secrets_file: Option<PathBuf>,

    /// The settings of the cluster
    #[arg(skip)]
    #[schemars(schema_with = "schema::settings")]
    pub settings: BTreeMap<FormationKey, String>,
    /// The parameters of PostgreSQL for all nodes
    #[arg(skip)]
    #[schemars(schema_with = "schema::any_keys")]
    pub parameters: BTreeMap<String, String>,
    /// The values of single nodes, by their names
    #[arg(skip)]
    #[schemars(schema_with = "schema::nodes")]
    pub nodes: BTreeMap<NodeName, NodeTable>,
    /// The options of pgBackRest, for a repository that all hosts share
    #[arg(skip)]
    #[schemars(schema_with = "schema::any_keys")]
    pub pgbackrest: Vec<(String, String)>,
    /// The options of `pgtandem-keeper run`; a table within is for one host
    #[arg(skip)]
    #[schemars(schema_with = "schema::any_keys")]
    pub keeper: HostOptions,
    /// The options of `pgtandem-monitor run`; a table within is for one host
    #[arg(skip)]
    #[schemars(schema_with = "schema::any_keys")]
    pub monitor: HostOptions,
    /// Variables for both programs and for PostgreSQL; a table within is for one host
    #[arg(skip)]
    #[schemars(schema_with = "schema::any_keys")]
    pub environment: HostOptions,
}

/// `[nodes.NAME]`.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct NodeTable {
    pub pgdata: Option<PathBuf>,
    pub waldir: Option<PathBuf>,
    pub bin_dir: Option<PathBuf>,
    pub serve_reads: Option<bool>,
    pub parameters: BTreeMap<String, String>,
    #[serde(flatten)]
    pub settings: BTreeMap<NodeKey, String>,
}

/// The values of each option, by the node or host that they are for. [`ALL_HOSTS`] stands for all.
pub type HostOptions = BTreeMap<String, BTreeMap<String, Vec<String>>>;
pub const ALL_HOSTS: &str = "";

#[derive(Debug, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct FileSecrets {
    /// From `pgtandem-keeper site-key` at the other site
    pub site_key: Option<String>,
    /// Lets a keeper join
    pub join_token: String,
    /// Lets `setup apply` change the cluster
    pub admin_token: Option<String>,
    /// The first CA and the first tokens of the monitors
    pub monitor_secrets: String,
}

impl NodeTable {
    /// Sets a value that has passed [`values::node_value`].
    pub fn set(&mut self, key: &str, value: &str) {
        match key {
            "pgdata" => self.pgdata = Some(value.into()),
            "waldir" => self.waldir = Some(value.into()),
            "bin-dir" => self.bin_dir = Some(value.into()),
            "serve-reads" => self.serve_reads = value.parse().ok(),
            _ => self.settings.extend(key.parse().map(|key| (key, value.to_owned()))),
        }
    }

    /// The values that are options of its keeper.
    pub fn of_keeper(&self) -> BTreeMap<&'static str, String> {
        let paths =
            [("pgdata", &self.pgdata), ("waldir", &self.waldir), ("bin-dir", &self.bin_dir)];
        let paths = paths.map(|(key, path)| Some((key, path.as_ref()?.display().to_string())));
        let reads = self.serve_reads.map(|serves| ("serve-reads", serves.to_string()));
        paths.into_iter().flatten().chain(reads).collect()
    }
}
