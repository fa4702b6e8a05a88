//! The file that describes a cluster, and the hosts that follow from it.

use super::values::{self, ListedHost, NodeValue};
use super::{refused, unusable};
use crate::failure::CommandFailure;
use crate::text::host_port;
use net::secrets::{MonitorSecrets, NewSecrets};
use postgres::datadir::DataDir;
use postgres::outside::OutsidePrimary;
use program::file::{self, OtherKeys};
use serde_json::{Value, json};
use shared::balancer::BalancerAddress;
use shared::settings::{FormationKey, GroupSettings};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The least number of monitors, and the default.
pub const MONITORS: usize = 3;
pub const MONITOR_PORT: u16 = 7432;
pub const PGDATA: &str = "/var/lib/postgresql/tandem";

#[derive(Debug, Default, clap::Args)]
pub struct ClusterOptions {
    /// The addresses or names of the data hosts, separated by commas. Without a NAME, they are node1, node2 and so on
    #[arg(long, value_name = "[NAME=]HOST", value_delimiter = ',', value_parser = values::listed_host)]
    pub hosts: Vec<ListedHost>,
    /// The hosts that run a monitor, three or more; they need not have data [default: the first three hosts]
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = values::host)]
    pub monitors: Vec<String>,
    /// Runs HAProxy on each host, which applications reach by this name. The next port is for reads [default port: 5000]
    #[arg(long, value_name = "HOST[:PORT]")]
    pub balancer: Option<BalancerAddress>,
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
    /// With --adopt: the replication slots of the standbys, which are dropped once all hosts have a keeper
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub former_slots: Vec<String>,
}

#[derive(Debug, clap::Args)]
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
        let mut all = GroupSettings::default();
        self.settings.iter().try_for_each(|(key, value)| values::set(&mut all, *key, value))?;
        all.validate().map(|()| all).map_err(|error| error.to_string())
    }

    /// Writes a new file, with `more` lines.
    pub fn create(&self, path: &Path, more: &str) -> Result<(), CommandFailure> {
        self.check().map_err(CommandFailure::bad_value)?;
        super::preflight::check_pgbackrest(&self.pgbackrest).map_err(CommandFailure::bad_value)?;
        if path.symlink_metadata().is_ok() {
            let message = format!(
                "{} exists, and a cluster may depend on its secrets: edit it, or choose another file",
                path.display()
            );
            return Err(refused("exists", message));
        }
        let new = NewSecrets::create().map_err(|error| unusable(error.to_string()))?;
        crate::user_file::create(path, self.text(more, &new).as_bytes(), 0o600)
            .map_err(|error| unusable(format!("cannot write {}: {}", path.display(), error.kind())))
    }

    fn text(&self, more: &str, new: &NewSecrets) -> String {
        let settings = self.settings.iter().map(|(key, value)| format!("{key}={value}"));
        let parameters =
            self.parameters.iter().map(|(name, value)| values::parameter_text(name, value));
        let balancer = json!(self.balancer.as_ref().map(ToString::to_string));
        format!(
            include_str!("cluster.txt"),
            hosts = texts(&self.hosts),
            monitors = lines(&[("monitors", texts(&self.monitors), r#"["a", "b", "c"]"#)]),
            balancer = lines(&[("balancer", balancer, r#""db.example.org:5000""#)]),
            pgbackrest = json!(self.pgbackrest),
            directories = lines(&[
                ("pgdata", json!(self.pgdata), &json!(PGDATA).to_string()),
                ("waldir", json!(self.waldir), r#""/mnt/wal/tandem""#),
                ("adopt", json!(self.adopt.then_some(true)), "true"),
                ("follow", json!(self.follow), ""),
                ("former-slots", texts(&self.former_slots), ""),
                ("bin-dir", json!(self.bin_dir), ""),
                ("port", json!(self.port), ""),
                ("rest-port", json!(self.rest_port), ""),
                ("superuser", json!(self.superuser), ""),
            ]),
            language = lines(&[
                ("locale", json!(self.locale), r#""C.UTF-8""#),
                ("encoding", json!(self.encoding), r#""UTF8""#),
            ]),
            values = lines(&[
                ("settings", texts(settings), r#"["node-timeout=5s"]"#),
                ("nodes", texts(&self.nodes), r#"["node1.zone=a", "node3.candidate-priority=0"]"#),
                ("parameters", texts(parameters), r#"["max_connections=300"]"#),
            ]),
            more = more,
            join_token = new.join_token,
            admin_token = new.admin_token,
            monitor_secrets = json!(new.monitors),
        )
    }

    fn check(&self) -> Result<(), String> {
        self.check_hosts()?;
        self.group_settings()?;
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
        if monitors.len() < MONITORS || has_twice(&monitors) {
            return Err(
                "a cluster needs three or more hosts with a monitor, each once: add hosts, or name some without data in monitors; docs/start/install.md has other layouts".to_owned(),
            );
        }
        if has_twice(members.iter().map(|it| &it.0)) {
            return Err("two hosts have the same name: write each as NAME=HOST".to_owned());
        }
        let upstreams =
            self.nodes.iter().filter(|it| it.key == "replicate-from" && it.value != "none");
        let named = self.nodes.iter().map(|it| it.node.as_str());
        let mut named = named.chain(upstreams.map(|it| it.value.as_str()));
        match named.find(|name| members.iter().all(|it| it.0 != *name)) {
            Some(name) => Err(format!("nodes names {name}, which is none of the hosts")),
            None => Ok(()),
        }
    }
}

impl ClusterFile {
    pub fn read(path: &Path) -> Result<Self, CommandFailure> {
        let read: Self = file::read(path, OtherKeys::Rejected).map_err(unusable)?;
        let wrong = |why: String| unusable(format!("cannot use {}: {why}", path.display()));
        let fits = |secrets: MonitorSecrets| {
            let admin = read.admin_token.as_deref().map(net::token::hash);
            secrets.join_token.sha256 == net::token::hash(&read.join_token)
                && admin.is_none_or(|it| it == secrets.admin_token.sha256)
        };
        if !MonitorSecrets::parse(read.monitor_secrets.as_bytes()).is_some_and(fits) {
            return Err(wrong(
                "its secrets are not as `pgtandem setup new` wrote them; copy the file again"
                    .to_owned(),
            ));
        }
        read.options.check().map_err(wrong)?;
        Ok(read)
    }
}

fn has_twice<T: Ord>(all: impl IntoIterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    all.into_iter().any(|it| !seen.insert(it))
}

fn texts(all: impl IntoIterator<Item = impl ToString>) -> Value {
    all.into_iter().map(|it| it.to_string()).collect()
}

/// Each key with its value, or else as a comment with its example, if it has one.
fn lines(keys: &[(&str, Value, &str)]) -> String {
    let line = |(key, value, example): &(&str, Value, &str)| {
        if value.is_null() || *value == json!([]) {
            return (!example.is_empty()).then(|| format!("#{key} = {example}"));
        }
        Some(format!("{key} = {value:#}"))
    };
    keys.iter().filter_map(line).collect::<Vec<_>>().join("\n")
}
