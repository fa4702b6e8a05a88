//! The forms of earlier files, and their migration: lists in place of tables, and plain values of another type.

use crate::setup::values;
use clap::builder::{BoolishValueParser, TypedValueParser as _};
use program::file::TableEntry;
use toml::Value;

/// The entries of today's file that mean the same as this one.
pub(super) fn migrate(entry: &TableEntry) -> Result<Vec<TableEntry>, String> {
    let [key] = entry.path.as_slice() else { return Ok(vec![entry.clone()]) };
    let key = key.replace('_', "-");
    let text = entry.value.as_str().map_or_else(|| entry.value.to_string(), str::to_owned);
    let value = match key.as_str() {
        "settings" | "parameters" | "nodes" | "pgbackrest" => {
            return entry.values.iter().map(|item| of_list(entry, &key, item)).collect();
        }
        "hosts" | "monitors" | "former-slots" | "waive" => {
            Some(Vec::from_iter(entry.values.iter().flat_map(|list| list.split(','))).into())
        }
        "access-rules" => Some(entry.values.clone().into()),
        "port" | "rest-port" => text.parse().ok().map(Value::Integer),
        "adopt" => {
            let read =
                BoolishValueParser::new().parse_ref(&clap::Command::new(""), None, text.as_ref());
            read.ok().map(Value::Boolean)
        }
        _ => None,
    };
    let value = value.unwrap_or_else(|| entry.value.clone());
    Ok(vec![TableEntry { path: vec![key], value, ..entry.clone() }])
}

/// An item such as `"node3.zone=b"`, which has the form of an option of `setup new`.
fn of_list(list: &TableEntry, table: &str, item: &str) -> Result<TableEntry, String> {
    let (names, value) = match table {
        "settings" => values::setting(item).map(|(key, value)| (vec![key.to_string()], value))?,
        "parameters" => values::parameter(item).map(|(name, value)| (vec![name], value))?,
        "nodes" => values::node_value(item)
            .map(|given| (vec![given.node.to_string(), given.key], given.value))?,
        _ => values::pgbackrest_option(item).map(|(key, value)| (vec![key], value))?,
    };
    let path = [vec![table.to_owned()], names].concat();
    Ok(TableEntry {
        path,
        value: value.clone().into(),
        values: vec![value],
        place: list.place.clone(),
    })
}
