//! The file that describes a cluster, and the hosts that follow from it.

mod declared;
mod tables;
mod text;

pub use tables::{OptionTable, ProgramOption};

use super::unusable;
use super::values::{self, ListedHost, NodeValue};
use crate::failure::CommandFailure;
use crate::text::host_port;
use net::secrets::{HashedToken, MonitorSecrets};
use net::token::TokenText;
use postgres::datadir::DataDir;
use postgres::outside::OutsidePrimary;
use program::file;
use shared::balancer::BalancerAddress;
use shared::settings::{FormationKey, GroupSettings};
use shared::virtual_ip::VirtualIp;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The least number of monitors that survives the loss of one, and the default.
pub const MONITORS: usize = 3;
pub const MONITOR_PORT: u16 = 7432;
pub const PGDATA: &str = "/var/lib/postgresql/tandem";

#[derive(Debug, Default, clap::Args)]
pub struct ClusterOptions {
    /// The addresses or names of the data hosts, separated by commas. Without a NAME, they are node1, node2 and so on
    #[arg(long, value_name = "[NAME=]HOST", value_delimiter = ',', value_parser = values::listed_host)]
    pub hosts: Vec<ListedHost>,
    /// The hosts that run a monitor: one, or three and more; they need not have data [default: the first three hosts]
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = values::host)]
    pub monitors: Vec<String>,
    /// Runs HAProxy on each host, which applications reach by this name. The next port is for reads [default port: 5000]
    #[arg(long, value_name = "HOST[:PORT]")]
    pub balancer: Option<BalancerAddress>,
    /// A free address that moves with the primary, if all data hosts are in its network
    #[arg(long, value_name = "ADDRESS[/PREFIX]")]
    pub virtual_ip: Option<VirtualIp>,
    /// Takes backups with pgBackRest, with this line of its configuration, such as repo1-path=/mnt/backups; may be given
    /// several times
    #[arg(long, value_name = "OPTION=VALUE", value_parser = values::pgbackrest_option, hide_env_values = true)]
    pub pgbackrest: Vec<String>,
    /// The data directory [default: /var/lib/postgresql/tandem]
    #[arg(long, value_name = "DIR", value_parser = values::path)]
    pub pgdata: Option<PathBuf>,
    /// The directory of WAL [default: in the data directory]
    #[arg(long, value_name = "DIR", value_parser = values::path)]
    pub waldir: Option<PathBuf>,
    /// The data directories have a primary and its standbys already. No new cluster is created
    #[arg(long)]
    pub adopt: bool,
    /// The cluster begins as a standby cluster of this outside primary, such as 'host=db1 user=replicator'
    #[arg(long, value_name = "CONNINFO", conflicts_with = "adopt")]
    pub follow: Option<String>,
    /// The directory of PostgreSQL's binaries [default: those of the data's version, else the newest]
    #[arg(long, value_name = "DIR", value_parser = values::path)]
    pub bin_dir: Option<PathBuf>,
    /// The port of PostgreSQL [default: 5432]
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
    /// A setting of the formation, such as node-timeout=5s; may be given several times
    #[arg(long, value_name = "KEY=VALUE", value_parser = values::setting)]
    pub settings: Vec<(FormationKey, String)>,
    /// A setting of a node, such as node3.zone=b, or its pgdata, waldir, bin-dir or serve-reads; may be given several times
    #[arg(long, value_name = "NODE.KEY=VALUE", value_parser = values::node_value)]
    pub nodes: Vec<NodeValue>,
    /// A parameter of PostgreSQL for all nodes, such as `work_mem=8MB`; may be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = values::parameter)]
    pub parameters: Vec<(String, String)>,
    /// A line of `pg_hba.conf` for all nodes; may be given several times
    #[arg(long, value_name = "RULE", value_parser = fsm::pgsettings::access_rules::check_rule)]
    pub access_rules: Vec<String>,
    /// The parameters of single nodes.
    #[arg(skip)]
    pub node_parameters: Vec<NodeValue>,
    /// The options and the environment of keepers and monitors.
    #[arg(skip)]
    pub programs: Vec<ProgramOption>,
    /// With --adopt: the replication slots of the standbys, which are dropped once all hosts have a keeper
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub former_slots: Vec<String>,
    /// Takes Patroni over although the things with these names are in the way
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub waive: Vec<String>,
}

#[derive(Debug, Default, clap::Args)]
pub struct ClusterFile {
    #[command(flatten)]
    pub options: ClusterOptions,
    /// The configuration of the Patroni that each host is taken over from.
    #[arg(long, value_parser = values::path)]
    pub patroni: Option<PathBuf>,
    /// A stanza in the operator's own configuration of pgBackRest.
    #[arg(long, conflicts_with = "pgbackrest")]
    pub pgbackrest_stanza: Option<String>,
    #[arg(long, value_parser = values::path)]
    pub pgbackrest_config: Option<PathBuf>,
    /// The file of the secrets, from the directory of this one.
    #[arg(long = "secrets")]
    pub secrets_file: Option<PathBuf>,
    #[command(flatten)]
    pub secrets: FileSecrets,
}

/// What the file of the secrets has beside tables.
#[derive(Debug, clap::Args)]
struct SecretsFile {
    #[arg(long, hide_env_values = true)]
    follow: Option<String>,
    #[arg(long, value_parser = fsm::pgsettings::access_rules::check_rule)]
    access_rules: Vec<String>,
    #[command(flatten)]
    secrets: FileSecrets,
}

#[derive(Debug, Default, PartialEq, clap::Args)]
pub struct FileSecrets {
    /// From `pgtandem-keeper site-key` at the other site.
    #[arg(long, hide_env_values = true)]
    pub site_key: Option<String>,
    #[arg(long, default_value = "", hide_env_values = true)]
    pub join_token: String,
    /// Files of 0.3.0 lack it.
    #[arg(long, hide_env_values = true)]
    pub admin_token: Option<String>,
    #[arg(long, default_value = "", hide_env_values = true)]
    pub monitor_secrets: String,
}

pub fn monitor_url(host: &str) -> String {
    format!("https://{}", host_port(host, MONITOR_PORT))
}

impl ClusterOptions {
    /// The name and the address of each data host.
    pub fn members(&self) -> Vec<(String, &str)> {
        let name = |number: usize, listed: &ListedHost| {
            listed.name.as_ref().map_or_else(|| format!("node{number}"), ToString::to_string)
        };
        (1..).zip(&self.hosts).map(|(number, it)| (name(number, it), it.host.as_str())).collect()
    }

    pub fn node_on(&self, host: &str) -> Option<String> {
        self.members().into_iter().find(|it| it.1 == host).map(|it| it.0)
    }

    pub fn monitor_hosts(&self) -> Vec<&str> {
        if self.monitors.is_empty() {
            return self.hosts.iter().take(MONITORS).map(|it| it.host.as_str()).collect();
        }
        self.monitors.iter().map(String::as_str).collect()
    }

    /// Those with data, with a monitor, or with both.
    pub fn all_hosts(&self) -> BTreeSet<&str> {
        self.hosts.iter().map(|it| it.host.as_str()).chain(self.monitor_hosts()).collect()
    }

    pub fn value_of(&self, node: &str, key: &str) -> Option<&str> {
        let found = self.nodes.iter().rfind(|it| it.node.as_str() == node && it.key == key);
        found.map(|it| it.value.as_str())
    }

    pub fn pgdata_of(&self, node: &str) -> PathBuf {
        let own = self.value_of(node, "pgdata").map(PathBuf::from);
        own.or_else(|| self.pgdata.clone()).unwrap_or_else(|| PGDATA.into())
    }

    pub fn data_dir_on(&self, host: &str) -> DataDir {
        DataDir::new(self.pgdata_of(&self.node_on(host).unwrap_or_default()))
    }

    pub fn waldir_of(&self, node: &str) -> Option<PathBuf> {
        self.value_of(node, "waldir").map(PathBuf::from).or_else(|| self.waldir.clone())
    }

    pub fn bin_dir_of(&self, node: &str) -> Option<PathBuf> {
        self.value_of(node, "bin-dir").map(PathBuf::from).or_else(|| self.bin_dir.clone())
    }

    /// Those of PostgreSQL and of the keeper.
    pub fn ports(&self) -> (u16, u16) {
        (self.port.unwrap_or(5432), self.rest_port.unwrap_or(8008))
    }

    pub fn group_settings(&self) -> Result<GroupSettings, String> {
        fsm::requests::check_declaration(&self.declaration()?).map_err(|error| error.message)
    }

    /// Not a part of reading: 0.4.0 accepted such files, and `undo` must still work with them.
    pub fn check_parameter_names(&self) -> Result<(), String> {
        let of_nodes = self.node_parameters.iter().map(|it| &it.key);
        let names = self.parameters.iter().map(|it| &it.0).chain(of_nodes);
        for name in names.filter(|name| name.contains('.')) {
            fsm::pgsettings::extension_name(name).map_err(|refusal| refusal.text)?;
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        self.check_hosts()?;
        self.group_settings()?;
        if self.settings.iter().any(|(key, _)| *key == FormationKey::Balancer) {
            return Err("balancer has a line of its own".to_owned());
        }
        if self.adopt && self.pgdata.is_none() {
            return Err("adopt needs pgdata, the directory of the existing data".to_owned());
        }
        if let Some(Err(why)) = self.follow.as_deref().map(str::parse::<OutsidePrimary>) {
            return Err(format!("cannot use follow: {why}"));
        }
        // pgBackRest would use a directory of each host.
        let is_place = |option: &String| {
            let key = option.strip_prefix("repo").map(|it| it.trim_start_matches(char::is_numeric));
            key.is_some_and(|it| {
                ["-path=", "-host=", "-type="].iter().any(|key| it.starts_with(key))
            })
        };
        if !self.pgbackrest.is_empty() && !self.pgbackrest.iter().any(is_place) {
            return Err(
                "the options of pgBackRest name no repository: give repo1-path, repo1-host or repo1-type".to_owned(),
            );
        }
        let (port, rest_port) = self.ports();
        let balancer = self.balancer.iter().flat_map(|it| [it.port, it.port.wrapping_add(1)]);
        if has_twice(balancer.chain([0, port, MONITOR_PORT, rest_port])) {
            return Err(format!(
                "the balancer needs its port and the next one, and the hosts use {port}, {MONITOR_PORT} and {rest_port}: choose another"
            ));
        }
        Ok(())
    }

    fn check_hosts(&self) -> Result<(), String> {
        let (members, monitors) = (self.members(), self.monitor_hosts());
        if members.is_empty() || has_twice(members.iter().map(|it| it.1)) {
            return Err("hosts must name the data hosts, each once".to_owned());
        }
        if monitors.len() < MONITORS && self.monitors.len() != 1 || has_twice(&monitors) {
            return Err(
                "a cluster needs three or more hosts with a monitor, each once: add hosts, or name some without data in monitors, or there the host of a single monitor".to_owned(),
            );
        }
        if self
            .virtual_ip
            .is_some_and(|ip| self.all_hosts().contains(ip.address.to_string().as_str()))
        {
            return Err("virtual-ip is the address of a host: choose a free one".to_owned());
        }
        if has_twice(members.iter().map(|it| &it.0)) {
            return Err("two hosts have the same name: write each as NAME=HOST".to_owned());
        }
        let mut named =
            self.nodes.iter().chain(&self.node_parameters).map(|value| value.node.as_str());
        match named.find(|name| members.iter().all(|it| it.0 != *name)) {
            Some(name) => Err(format!("nodes names {name}, which is none of the hosts")),
            None => Ok(()),
        }
    }
}

impl ClusterFile {
    pub fn read(path: &Path) -> Result<Self, CommandFailure> {
        let wrong = |why: &str| unusable(format!("cannot use {}: {why}", path.display()));
        let mut read = file::read_as(path, Self::parse).map_err(unusable)?;
        read.secrets_file = read.secrets_file.map(|name| path.with_file_name("").join(name));
        if let Some(secrets) = read.secrets_file.clone() {
            if read.secrets != FileSecrets::default() {
                return Err(wrong(
                    "it names a file of secrets, and has some itself: move them there",
                ));
            }
            file::read_as(&secrets, |text| read.add_secrets(text)).map_err(unusable)?;
        }
        if read.secrets.first_tokens().is_none() {
            return Err(wrong(
                "its secrets are not as `pgtandem setup new` wrote them; copy the file again",
            ));
        }
        if read.pgbackrest_stanza.is_some() && !read.options.pgbackrest.is_empty() {
            return Err(wrong("it has pgbackrest-stanza and [pgbackrest]: remove one"));
        }
        read.options.check().map_err(|why| wrong(&why))?;
        Ok(read)
    }

    pub fn parse(text: &str) -> Result<Self, String> {
        let (mut read, entries): (Self, _) = file::parse_with_tables(text)?;
        read.options.add_entries(&entries)?;
        Ok(read)
    }

    fn add_secrets(&mut self, text: &str) -> Result<(), String> {
        let (SecretsFile { follow, access_rules, secrets }, entries) =
            file::parse_with_tables(text)?;
        if !access_rules.is_empty() && !self.options.access_rules.is_empty() {
            return Err("both files have access-rules: move all rules into this one".to_owned());
        }
        self.options.access_rules.extend(access_rules);
        self.secrets = secrets;
        self.options.follow = follow.or(self.options.follow.take());
        self.options.add_entries(&entries)
    }
}

impl FileSecrets {
    /// Whether the tokens are those with which a new cluster begins; `None` if a secret is damaged.
    pub fn first_tokens(&self) -> Option<bool> {
        let first = MonitorSecrets::parse(self.monitor_secrets.as_bytes())?;
        let is_first = |text: &str, known: &HashedToken| {
            let is_same = net::token::hash(text) == known.sha256;
            (is_same || text.parse::<TokenText>().ok()?.id != known.id).then_some(is_same)
        };
        let admin = self
            .admin_token
            .as_ref()
            .map_or(Some(true), |text| is_first(text, &first.admin_token))?;
        Some(is_first(&self.join_token, &first.join_token)? && admin)
    }

    /// What monitors begin with. It names the present tokens, so that monitors which lose their data accept no former one.
    pub fn of_monitors(&self) -> String {
        let with_present_tokens = || {
            let mut secrets = MonitorSecrets::parse(self.monitor_secrets.as_bytes())?;
            secrets.join_token = (&self.join_token.parse::<TokenText>().ok()?).into();
            if let Some(token) = &self.admin_token {
                secrets.admin_token = (&token.parse::<TokenText>().ok()?).into();
            }
            serde_json::to_string(&secrets).ok()
        };
        let changed = if self.first_tokens() == Some(false) { with_present_tokens() } else { None };
        changed.unwrap_or_else(|| self.monitor_secrets.clone())
    }

    /// The join token, and that of the admin.
    pub fn tokens(&self) -> Vec<TokenText> {
        let texts = [&self.join_token].into_iter().chain(&self.admin_token);
        texts.filter_map(|text| text.parse().ok()).collect()
    }
}

fn has_twice<T: Ord>(all: impl IntoIterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    all.into_iter().any(|it| !seen.insert(it))
}
