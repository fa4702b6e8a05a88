//! The values in the file of a cluster. Each parser accepts what its `Display` writes.

use fsm::requests::values::{default_of, set_preference, set_setting};
use shared::host::HostAddress;
use shared::ids::NodeName;
use shared::settings::{FormationKey, GroupSettings, NodeKey, NodePreferences};
use std::fmt;
use std::path::PathBuf;

/// The keys of `nodes` that are options of the keeper. All others are settings of the node.
const OF_KEEPER: [&str; 4] = ["pgdata", "waldir", "bin-dir", "serve-reads"];

const PGBACKREST_FORM: &str = "write one option like repo1-path=/mnt/backups";
const NODE_FORM: &str = "write one value like node3.candidate-priority=0";

/// `HOST` or `NAME=HOST`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedHost {
    pub name: Option<NodeName>,
    pub host: String,
}

/// `NODE.KEY=VALUE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeValue {
    pub node: NodeName,
    pub key: String,
    pub value: String,
}

impl fmt::Display for ListedHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{name}={}", self.host),
            None => f.write_str(&self.host),
        }
    }
}

impl fmt::Display for NodeValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}={}", self.node, self.key, self.value)
    }
}

pub fn host(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    if HostAddress::parse(text).is_none() || text.contains('%') {
        return Err("it is neither a host name nor an address");
    }
    if text == "localhost" {
        return Err("the other hosts cannot reach it by that name");
    }
    Ok(text.to_owned())
}

pub fn listed_host(text: &str) -> Result<ListedHost, String> {
    let (name, address) = text.split_once('=').map_or((None, text), |it| (Some(it.0), it.1));
    Ok(ListedHost { name: name.map(node_name).transpose()?, host: host(address)? })
}

pub fn pgbackrest_option(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or(PGBACKREST_FORM)?;
    checked_pgbackrest_option(key, value)
}

pub fn checked_pgbackrest_option(key: &str, value: &str) -> Result<(String, String), &'static str> {
    if key.trim().ends_with("-path") && !value.trim().starts_with('/') {
        return Err("a path must begin with /");
    }
    if [key, value].concat().contains(char::is_control) {
        return Err(PGBACKREST_FORM);
    }
    Ok((key.trim().trim_start_matches('-').to_owned(), value.trim().to_owned()))
}

pub fn path(text: &str) -> Result<PathBuf, &'static str> {
    if !text.starts_with('/') || text.contains(char::is_control) {
        return Err("a path must begin with /");
    }
    Ok(PathBuf::from(text).components().collect())
}

pub fn setting(text: &str) -> Result<(FormationKey, String), String> {
    let (key, value) = text.split_once('=').ok_or("write one setting like node-timeout=5s")?;
    checked_setting(key, value)
}

pub fn checked_setting(key: &str, value: &str) -> Result<(FormationKey, String), String> {
    let key = key.trim().replace('_', "-").parse().map_err(|error| format!("{error}"))?;
    set_setting(&mut GroupSettings::default(), key, value.trim()).map_err(|error| error.message)?;
    Ok((key, value.trim().to_owned()))
}

pub fn parameter(text: &str) -> Result<(String, String), String> {
    let (name, value) = postgres::config::assignment(text)?;
    Ok((parameter_name(&name)?, value))
}

/// The name in lower case, if the file may set it.
pub fn parameter_name(name: &str) -> Result<String, String> {
    let name = name.trim().to_ascii_lowercase();
    if name.is_empty() || name.contains(|c: char| !c.is_ascii_alphanumeric() && !"_.".contains(c)) {
        return Err("the name of a parameter has letters, digits, _ and a dot".to_owned());
    }
    match fsm::pgsettings::managed::why_refused(&name) {
        Some(why) => Err(format!("{name} cannot be set: {why}")),
        None => Ok(name),
    }
}

pub fn node_value(text: &str) -> Result<NodeValue, String> {
    let (place, value) = text.split_once('=').ok_or(NODE_FORM)?;
    checked_node_value(place, value)
}

/// `place` is `NODE.KEY`.
pub fn checked_node_value(place: &str, value: &str) -> Result<NodeValue, String> {
    let (node, key) = place.rsplit_once('.').ok_or(NODE_FORM)?;
    let (key, value) = (key.trim().replace('_', "-"), value.trim());
    match key.parse() {
        Ok(setting) if default_of(setting).is_some() => {
            set_preference(&mut NodePreferences::default(), setting, value)
                .map_err(|error| error.message)?;
        }
        _ if key == "serve-reads" => {
            value.parse::<bool>().map_err(|_| "serve-reads must be true or false")?;
        }
        _ if OF_KEEPER.contains(&key.as_str()) => drop(path(value)?),
        Ok(_) | Err(_) => {
            let settings = NodeKey::ALL.iter().filter(|key| default_of(**key).is_some());
            let known: Vec<_> = settings.map(|key| key.as_str()).chain(OF_KEEPER).collect();
            return Err(format!(
                "a node has no {key}; there are {}; parameters go into [nodes.{node}.parameters], and other options of its keeper into [keeper.{node}]",
                known.join(", ")
            ));
        }
    }
    Ok(NodeValue { node: node_name(node)?, key, value: value.to_owned() })
}

pub fn node_name(text: &str) -> Result<NodeName, String> {
    text.trim().parse().map_err(|error| format!("{error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn damaged_values_are_rejected_or_round_trip(
            text in damage::near(&["db.1=10.0.0.1", "fd00::1", "db.1.zone=a", "a.pgdata=/srv/a b"]),
        ) {
            if let Ok(read) = listed_host(&text) {
                prop_assert_eq!(listed_host(&read.to_string()), Ok(read));
            }
            if let Ok(read) = node_value(&text) {
                prop_assert_eq!(node_value(&read.to_string()), Ok(read));
            }
        }
    }
}
