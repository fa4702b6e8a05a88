//! Brings the entries of a file into one spelling, and checks those of tables while their lines are known. Options of
//! keeper and monitor are passed on, and checked by those programs.

use super::{ALL_HOSTS, ClusterOptions, MONITOR_PORT, schema, stored, syntax};
use crate::setup::values;
use program::file::{self, TableEntry};
use serde::de::DeserializeOwned;
use shared::settings::{FormationKey, NodeKey};
use toml::{Table, Value};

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
const TABLES: [&str; 7] =
    ["settings", "parameters", "nodes", "pgbackrest", "keeper", "monitor", "environment"];

/// The tables whose entries only the hosts apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionTable {
    Keeper,
    Monitor,
    Environment,
}

/// The entries of a file, with the paths and values that its document has.
#[derive(Debug, Default)]
pub(super) struct FileEntries(pub(super) Vec<TableEntry>);

impl OptionTable {
    pub const ALL: [Self; 3] = [Self::Keeper, Self::Monitor, Self::Environment];

    pub fn name(self) -> &'static str {
        match self {
            Self::Keeper => "keeper",
            Self::Monitor => "monitor",
            Self::Environment => "environment",
        }
    }
}

impl FileEntries {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        syntax::check(text)?;
        let schema = schema::of_file();
        let keys = schema.get("properties").and_then(serde_json::Value::as_object);
        let plain_keys: Vec<_> = keys.into_iter().flatten().map(|(key, _)| key.as_str()).collect();
        let mut all: Vec<TableEntry> = Vec::new();
        for written in file::entries(text)? {
            let at_line = |why: String| format!("{}: {why}", written.place);
            for mut entry in stored::migrate(&written).map_err(at_line)? {
                respell(&mut entry, &plain_keys).map_err(at_line)?;
                let is_same =
                    |other: &TableEntry| other.path == entry.path && other.place != entry.place;
                if entry.path != ["pgbackrest"] && all.iter().any(is_same) {
                    return Err(at_line("this key is there twice".to_owned()));
                }
                all.push(entry);
            }
        }
        Ok(Self(all))
    }

    /// Of two values the later one counts, but lists in tables add up.
    pub(super) fn document<T: DeserializeOwned>(&self) -> Result<T, String> {
        let mut document = Table::new();
        for entry in &self.0 {
            insert(&mut document, &entry.path, entry.value.clone());
        }
        serde_path_to_error::deserialize(document).map_err(|error| {
            let key = error.path().iter().next().map_or_default(ToString::to_string);
            let entry = self.0.iter().rfind(|entry| entry.path.first() == Some(&key));
            format!("{}: {}", entry.map_or(&key, |entry| &entry.place), error.inner().message())
        })
    }

    /// Checks the options of single hosts against the hosts and ports of the file.
    pub(super) fn check_hosts(&self, options: &ClusterOptions) -> Result<(), String> {
        for TableEntry { path, values, place, .. } in &self.0 {
            let [table, scope, key] = path.as_slice() else { continue };
            let port = match key.as_str() {
                _ if table == "nodes" => continue,
                "rest-listen" => Some(options.ports().1),
                "listen" => Some(MONITOR_PORT),
                _ => None,
            };
            if let Some(port) = port.filter(|port| !values.concat().ends_with(&format!(":{port}")))
            {
                return Err(format!(
                    "{place}: it must end with :{port}, where the other hosts connect"
                ));
            }
            if scope != ALL_HOSTS && options.host_named(scope).is_none() {
                return Err(format!("{place}: {} is none of the hosts", scope.escape_debug()));
            }
        }
        Ok(())
    }
}

/// Names of hosts and parameters may have dots, with or without quotes. Keys may have `_` for `-`.
fn respell(entry: &mut TableEntry, plain_keys: &[&str]) -> Result<(), String> {
    let [table, between @ .., last] = entry.path.as_slice() else {
        return check_plain_key(&entry.path.concat(), plain_keys);
    };
    let name = [between, std::slice::from_ref(last)].concat().join(".");
    let key = last.replace('_', "-");
    let is_own = table == "nodes"
        || table == "monitor" && key == "bin-dir"
        || table == "parameters" && name != *last;
    if !is_own && !DERIVED.contains(&last.as_str()) && plain_keys.contains(&key.as_str()) {
        return Err("this key belongs above the first [table]".to_owned());
    }
    let (names, value) = match table.as_str() {
        "settings" => {
            let (key, value) = values::checked_setting(&name, &entry.values.join(","))?;
            (vec![key.to_string()], value.into())
        }
        "parameters" => (vec![values::parameter_name(&name)?], entry.values.join(", ").into()),
        "nodes" => of_node(&name, entry)?,
        "pgbackrest" => (Vec::new(), pgbackrest_lines(&name, &entry.values)?),
        "keeper" | "monitor" => {
            check_option(table, &key)?;
            (vec![between.join("."), key], entry.values.clone().into())
        }
        "environment" => {
            check_variable(last)?;
            (vec![between.join("."), last.clone()], vec![one_value(entry)?].into())
        }
        _ => {
            let table = table.escape_debug();
            return Err(format!("there is no table [{table}]; there are {}", TABLES.join(", ")));
        }
    };
    entry.value = value;
    entry.path.splice(1.., names);
    Ok(())
}

fn check_plain_key(key: &str, known: &[&str]) -> Result<(), String> {
    if TABLES.contains(&key) {
        return Err(format!("this is a table: write [{key}]"));
    }
    if known.contains(&key) {
        return Ok(());
    }
    let meant = known.iter().find(|known| file::is_slip(key, known));
    Err(format!("there is no such option{}", meant.map_or_default(|key| format!("; is it {key}?"))))
}

fn of_node(name: &str, entry: &TableEntry) -> Result<(Vec<String>, Value), String> {
    if let Some((node, name)) = name.split_once(".parameters.") {
        let node = values::node_name(node)?.to_string();
        let names = vec![node, "parameters".to_owned(), values::parameter_name(name)?];
        return Ok((names, entry.values.join(", ").into()));
    }
    let given = values::checked_node_value(name, one_value(entry)?)?;
    let serves = given.value.parse().ok().filter(|_| given.key == "serve-reads");
    Ok((vec![given.node.to_string(), given.key], serves.map_or(given.value.into(), Value::Boolean)))
}

/// The pairs of a key and a value. They keep their order, as the lines of pgBackRest's file.
fn pgbackrest_lines(key: &str, all: &[String]) -> Result<Value, String> {
    let pair = |value: &String| {
        let value = value.parse().map_or(value.as_str(), |is_on| if is_on { "y" } else { "n" });
        let (key, value) = values::checked_pgbackrest_option(key, value)?;
        Ok(Value::from(vec![key, value]))
    };
    all.iter().map(pair).collect::<Result<_, String>>().map(Value::Array)
}

fn one_value(entry: &TableEntry) -> Result<&str, &'static str> {
    match entry.values.as_slice() {
        [one] => Ok(one),
        _ => Err("expected one value"),
    }
}

fn check_variable(name: &str) -> Result<(), &'static str> {
    if name.starts_with("PGTANDEM_") && name != "PGTANDEM_LOG" {
        return Err("write it as an option in [keeper] or [monitor]");
    }
    let is_name = name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if is_name { Ok(()) } else { Err("the name of a variable has letters, digits and _") }
}

/// Each value has one place in the file.
fn check_option(table: &str, key: &str) -> Result<(), &'static str> {
    if DERIVED.contains(&key) {
        return Err("`setup` decides this option itself: remove it");
    }
    if key.parse::<FormationKey>().is_ok() {
        return Err("this key belongs into [settings]");
    }
    if table == "keeper" && key.parse::<NodeKey>().is_ok() {
        return Err("this key belongs into [nodes.NAME]");
    }
    Ok(())
}

fn insert(table: &mut Table, path: &[String], value: Value) {
    let Some((name, below)) = path.split_first() else { return };
    match (table.entry(name).or_insert_with(|| Table::new().into()), value) {
        (Value::Table(inner), value) if !below.is_empty() => insert(inner, below, value),
        (Value::Array(list), Value::Array(more)) => list.extend(more),
        (place, value) => *place = value,
    }
}
