//! The tables of the file. Options of keeper and monitor are passed on, and checked by those programs.

use super::{ClusterFile, ClusterOptions};
use crate::setup::values::{self, NodeValue};
use clap::Args as _;
use program::file::TableEntry;
use shared::settings::{FormationKey, NodeKey};
use std::collections::BTreeMap;

/// The options that follow from `hosts`, `monitors` and the secrets, or whose defaults `setup` relies on.
const DERIVED: [&str; 15] = [
    "name",
    "host",
    "monitor",
    "advertise",
    "peers",
    "join",
    "join-token",
    "secrets",
    "replace",
    "config",
    "formation",
    "state-dir",
    "data-dir",
    "database-url",
    "shared-database",
];

/// The tables whose entries only the hosts apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionTable {
    Keeper,
    Monitor,
    Environment,
}

/// An entry of such a table.
#[derive(Clone, Debug)]
pub struct ProgramOption {
    pub table: OptionTable,
    /// `None`: for all hosts.
    pub host: Option<String>,
    pub key: String,
    pub values: Vec<String>,
}

impl OptionTable {
    pub fn name(self) -> &'static str {
        match self {
            Self::Keeper => "keeper",
            Self::Monitor => "monitor",
            Self::Environment => "environment",
        }
    }
}

impl ClusterOptions {
    /// The entries for one host. Its own replace those for all hosts, and those of both files add up.
    pub fn table_on(&self, table: OptionTable, host: &str) -> BTreeMap<&str, Vec<String>> {
        let scoped = |host: Option<&str>| {
            let mut all = BTreeMap::<_, Vec<_>>::new();
            for option in self
                .programs
                .iter()
                .filter(|option| option.table == table && option.host.as_deref() == host)
            {
                all.entry(option.key.as_str()).or_default().extend(option.values.clone());
            }
            all
        };
        scoped(None).into_iter().chain(scoped(Some(host))).collect()
    }

    pub(super) fn add_entries(&mut self, entries: &[TableEntry]) -> Result<(), String> {
        entries
            .iter()
            .try_for_each(|entry| self.add(entry).map_err(|why| format!("{}: {why}", entry.place)))
    }

    /// Names of hosts and parameters may have dots, with or without quotes.
    fn add(&mut self, entry: &TableEntry) -> Result<(), String> {
        let [table, between @ .., key] = entry.path.as_slice() else { return Ok(()) };
        let name = [between, std::slice::from_ref(key)].concat().join(".");
        let value = match entry.values.as_slice() {
            [one] => Ok(one.as_str()),
            _ => Err("expected one value"),
        };
        let is_own = table == "nodes"
            || table == "monitor" && key == "bin-dir"
            || table == "parameters" && name != *key;
        if !is_own && !DERIVED.contains(&key.as_str()) && is_top_level(key) {
            return Err("this key belongs above the first [table]".to_owned());
        }
        match table.as_str() {
            "settings" => {
                self.settings.push(values::setting(&format!("{name}={}", entry.values.join(",")))?);
            }
            "parameters" => self.parameters.push(parameter(&name, &entry.values)?),
            "pgbackrest" => {
                for value in &entry.values {
                    let value =
                        value.parse().map_or(value.as_str(), |is_on| if is_on { "y" } else { "n" });
                    self.pgbackrest.push(values::pgbackrest_option(&format!("{name}={value}"))?);
                }
            }
            "nodes" => match name.split_once(".parameters.") {
                Some((node, name)) => {
                    let (key, value) = parameter(name, &entry.values)?;
                    self.node_parameters.push(NodeValue {
                        node: values::node_name(node)?,
                        key,
                        value,
                    });
                }
                None => self.nodes.push(values::node_value(&format!("{name}={}", value?))?),
            },
            "keeper" => {
                self.add_option(OptionTable::Keeper, between, key.replace('_', "-"), entry)?;
            }
            "monitor" => {
                self.add_option(OptionTable::Monitor, between, key.replace('_', "-"), entry)?;
            }
            "environment" => {
                value?;
                self.add_option(OptionTable::Environment, between, key.clone(), entry)?;
            }
            _ => {
                return Err(format!(
                    "there is no table [{}]; there are settings, parameters, nodes, pgbackrest, keeper, monitor and environment",
                    table.escape_debug()
                ));
            }
        }
        Ok(())
    }

    fn add_option(
        &mut self,
        table: OptionTable,
        scope: &[String],
        key: String,
        entry: &TableEntry,
    ) -> Result<(), String> {
        check_key(table, &key)?;
        let port = match key.as_str() {
            "rest-listen" => Some(self.ports().1),
            "listen" => Some(super::MONITOR_PORT),
            _ => None,
        };
        if let Some(port) = port
            && !entry.values.concat().ends_with(&format!(":{port}"))
        {
            return Err(format!("it must end with :{port}, where the other hosts connect"));
        }
        let scope = scope.join(".");
        let of_node =
            self.members().into_iter().find(|(name, _)| *name == scope).map(|(_, host)| host);
        let host = of_node.or(self.all_hosts().get(scope.as_str()).copied()).map(str::to_owned);
        if host.is_none() && !scope.is_empty() {
            return Err(format!("{} is none of the hosts", scope.escape_debug()));
        }
        self.programs.push(ProgramOption { table, host, key, values: entry.values.clone() });
        Ok(())
    }
}

fn parameter(name: &str, list: &[String]) -> Result<(String, String), String> {
    values::parameter(&values::parameter_text(name, &list.join(", ")))
}

fn is_top_level(key: &str) -> bool {
    let command = ClusterFile::augment_args(clap::Command::new("file"));
    command.get_arguments().any(|option| option.get_long() == Some(&key.replace('_', "-")))
}

/// Each value has one place in the file.
fn check_key(table: OptionTable, key: &str) -> Result<(), &'static str> {
    if table == OptionTable::Environment {
        let is_name = key.starts_with(|c: char| !c.is_ascii_digit())
            && key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if key.starts_with("PGTANDEM_") && key != "PGTANDEM_LOG" {
            return Err("write it as an option in [keeper] or [monitor]");
        }
        return if is_name {
            Ok(())
        } else {
            Err("the name of a variable has letters, digits and _")
        };
    }
    if DERIVED.contains(&key) {
        return Err("`setup` decides this option itself: remove it");
    }
    if key.parse::<FormationKey>().is_ok() {
        return Err("this key belongs into [settings]");
    }
    if table == OptionTable::Keeper && key.parse::<NodeKey>().is_ok() {
        return Err("this key belongs into [nodes.NAME]");
    }
    Ok(())
}
