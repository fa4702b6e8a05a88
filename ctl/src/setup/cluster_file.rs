//! The file that describes a cluster, and the hosts that follow from it.

mod declared;
mod document;
pub mod schema;
mod stored;
mod syntax;
mod tables;
#[cfg(test)]
mod tests;
mod text;
mod texts;

pub use document::{ALL_HOSTS, ClusterOptions, FileSecrets, HostOptions, NodeTable};
pub use tables::OptionTable;

use super::unusable;
use super::values::{ListedHost, NodeValue};
use crate::failure::CommandFailure;
use crate::text::host_port;
use net::secrets::{HashedToken, MonitorSecrets};
use net::token::TokenText;
use postgres::datadir::DataDir;
use postgres::outside::OutsidePrimary;
use program::file;
use shared::settings::{FormationKey, GroupSettings, NodeKey};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use tables::FileEntries;

/// The least number of monitors that survives the loss of one, and the default.
pub const MONITORS: usize = 3;
pub const MONITOR_PORT: u16 = 7432;
pub const PGDATA: &str = "/var/lib/postgresql/tandem";

/// The plain keys that the file of the secrets may have.
const OF_SECRETS: [&str; 6] =
    ["follow", "access-rules", "site-key", "join-token", "admin-token", "monitor-secrets"];

#[derive(Debug, Default)]
pub struct ClusterFile {
    pub options: ClusterOptions,
    pub secrets: FileSecrets,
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

    /// The host with this address, or that of the node with this name.
    fn host_named(&self, name: &str) -> Option<&str> {
        let of_node = self.members().into_iter().find(|(node, _)| node == name);
        of_node.map(|(_, host)| host).or(self.all_hosts().get(name).copied())
    }

    pub fn node(&self, name: &str) -> Option<&NodeTable> {
        self.nodes.iter().find(|(own, _)| own.as_str() == name).map(|(_, table)| table)
    }

    pub fn setting_of(&self, node: &str, key: NodeKey) -> Option<&str> {
        self.node(node)?.settings.get(&key).map(String::as_str)
    }

    pub fn set_node_value(&mut self, given: &NodeValue) {
        self.nodes.entry(given.node.clone()).or_default().set(&given.key, &given.value);
    }

    pub fn table(&self, table: OptionTable) -> &HostOptions {
        match table {
            OptionTable::Keeper => &self.keeper,
            OptionTable::Monitor => &self.monitor,
            OptionTable::Environment => &self.environment,
        }
    }

    /// The entries for one host. Its own replace those for all hosts.
    pub fn table_on(&self, table: OptionTable, host: &str) -> BTreeMap<&str, Vec<String>> {
        let scopes = self.table(table).iter();
        let own =
            scopes.filter(|(scope, _)| *scope == ALL_HOSTS || self.host_named(scope) == Some(host));
        own.flat_map(|(_, all)| all).map(|(key, values)| (key.as_str(), values.clone())).collect()
    }

    pub fn pgdata_of(&self, node: &str) -> PathBuf {
        let own = self.node(node).and_then(|table| table.pgdata.clone());
        own.or_else(|| self.pgdata.clone()).unwrap_or_else(|| PGDATA.into())
    }

    pub fn data_dir_on(&self, host: &str) -> DataDir {
        DataDir::new(self.pgdata_of(&self.node_on(host).unwrap_or_default()))
    }

    pub fn waldir_of(&self, node: &str) -> Option<PathBuf> {
        self.node(node).and_then(|table| table.waldir.clone()).or_else(|| self.waldir.clone())
    }

    pub fn bin_dir_of(&self, node: &str) -> Option<PathBuf> {
        self.node(node).and_then(|table| table.bin_dir.clone()).or_else(|| self.bin_dir.clone())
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
        let of_nodes = self.nodes.values().flat_map(|table| table.parameters.keys());
        let names = self.parameters.keys().chain(of_nodes);
        for name in names.filter(|name| name.contains('.')) {
            fsm::pgsettings::extension_name(name).map_err(|refusal| refusal.text)?;
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        self.check_hosts()?;
        self.group_settings()?;
        if self.settings.contains_key(&FormationKey::Balancer) {
            return Err("balancer has a line of its own".to_owned());
        }
        if self.adopt && self.pgdata.is_none() {
            return Err("adopt needs pgdata, the directory of the existing data".to_owned());
        }
        if self.adopt && self.follow.is_some() {
            return Err("it has adopt and follow: remove one".to_owned());
        }
        if self.pgbackrest_stanza.is_some() && !self.pgbackrest.is_empty() {
            return Err("it has pgbackrest-stanza and [pgbackrest]: remove one".to_owned());
        }
        if let Some(Err(why)) = self.follow.as_deref().map(str::parse::<OutsidePrimary>) {
            return Err(format!("cannot use follow: {why}"));
        }
        // pgBackRest would use a directory of each host.
        let is_place = |(key, _): &(String, String)| {
            let key =
                key.strip_prefix("repo").map(|rest| rest.trim_start_matches(char::is_numeric));
            matches!(key, Some("-path" | "-host" | "-type"))
        };
        if !self.pgbackrest.is_empty() && !self.pgbackrest.iter().any(is_place) {
            return Err(
                "the options of pgBackRest name no repository: give repo1-path, repo1-host or repo1-type".to_owned(),
            );
        }
        let (port, rest_port) = self.ports();
        if has_twice([0, port, MONITOR_PORT, rest_port]) {
            return Err(format!(
                "port and rest-port must differ from each other, from 0 and from {MONITOR_PORT}"
            ));
        }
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
        let is_name =
            |monitor: &&&str| self.host_named(monitor).is_some_and(|host| host != **monitor);
        if let Some(name) =
            monitors.iter().find(|monitor| self.node_on(monitor).is_none() && is_name(monitor))
        {
            return Err(format!("monitors has the name of the node {name}: write its host"));
        }
        if has_twice(members.iter().map(|it| &it.0)) {
            return Err("two hosts have the same name: write each as NAME=HOST".to_owned());
        }
        let mut named = self.nodes.keys().map(shared::ids::NodeName::as_str);
        match named.find(|name| members.iter().all(|it| it.0 != *name)) {
            Some(name) => Err(format!("nodes names {name}, which is none of the hosts")),
            None => Ok(()),
        }
    }
}

impl ClusterFile {
    pub fn read(path: &Path) -> Result<Self, CommandFailure> {
        let wrong = |why: &str| unusable(format!("cannot use {}: {why}", path.display()));
        let mut entries = file::read_as(path, FileEntries::parse).map_err(unusable)?;
        let mut read = Self::of_entries(&entries).map_err(|why| wrong(&why))?;
        if let Some(secrets) =
            read.options.secrets_file.as_ref().map(|name| path.with_file_name("").join(name))
        {
            if read.secrets != FileSecrets::default() {
                return Err(wrong(
                    "it names a file of secrets, and has some itself: move them there",
                ));
            }
            let both = file::read_as(&secrets, |text| Self::with_secrets(&mut entries, text));
            read = both.map_err(unusable)?;
            read.options.secrets_file = Some(secrets);
        }
        if read.secrets.first_tokens().is_none() {
            return Err(wrong(
                "its secrets are not as `pgtandem setup new` wrote them; copy the file again",
            ));
        }
        read.options.check().map_err(|why| wrong(&why))?;
        Ok(read)
    }

    #[cfg(test)]
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::of_entries(&FileEntries::parse(text)?)
    }

    fn of_entries(entries: &FileEntries) -> Result<Self, String> {
        let read = Self { options: entries.document()?, secrets: entries.document()? };
        entries.check_hosts(&read.options).map(|()| read)
    }

    fn with_secrets(entries: &mut FileEntries, text: &str) -> Result<Self, String> {
        for entry in FileEntries::parse(text)?.0 {
            let is_filled =
                |own: &file::TableEntry| own.path == entry.path && !own.values.is_empty();
            match entry.path.as_slice() {
                [key]
                    if key == "access-rules"
                        && is_filled(&entry)
                        && entries.0.iter().any(is_filled) =>
                {
                    return Err(
                        "both files have access-rules: move all rules into this one".to_owned()
                    );
                }
                [key] if key != "pgbackrest" && !OF_SECRETS.contains(&key.as_str()) => {
                    return Err(format!("{}: this key belongs into the other file", entry.place));
                }
                _ => entries.0.push(entry),
            }
        }
        Self::of_entries(entries)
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
