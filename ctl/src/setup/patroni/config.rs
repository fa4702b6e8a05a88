//! The configuration of this host's Patroni: a file or a directory, overridden by variables.

use super::process::ServiceProcess;
use crate::failure::CommandFailure;
use crate::setup::applied::AppliedRecord;
use crate::setup::unusable;
use postgres::datadir::DataDir;
use postgres::sync_names::required_by;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

pub const PREFIX: &str = "PATRONI_";
pub const SYNC_NAMES: &str = "synchronous_standby_names";
/// It has a whole file.
const WHOLE: &str = "PATRONI_CONFIGURATION";

/// Those of the running Patroni, or of the one that was taken over.
pub fn variables(config: &Path) -> BTreeMap<String, String> {
    let Some(mut process) = ServiceProcess::of_patroni(config) else {
        return AppliedRecord::read(Path::new("/")).unwrap_or_default().patroni_variables;
    };
    process.variables.retain(|name, _| name.starts_with(PREFIX));
    process.variables
}

pub fn local_config(config: &Path) -> Result<Value, CommandFailure> {
    read(config, &variables(config)).map_err(unusable)
}

/// For how many standbys commits wait by the files of a server. That needs no `synchronous_mode`.
pub fn awaited_standbys(pgdata: &Path) -> Option<usize> {
    let names = postgres::layout::setting(&DataDir::new(pgdata), SYNC_NAMES)?;
    (!names.trim().is_empty()).then(|| required_by(&names))
}

fn read(config: &Path, variables: &BTreeMap<String, String>) -> Result<Value, String> {
    let mut files = vec![config.to_owned()];
    if let Ok(entries) = std::fs::read_dir(config) {
        files = entries.flatten().map(|entry| entry.path()).collect();
        files.retain(|path| path.extension().is_some_and(|end| end == "yml" || end == "yaml"));
        files.sort();
    }
    let mut all = yaml(variables.get(WHOLE).map_or("{}", String::as_str))
        .map_err(|why| format!("cannot use {WHOLE}: {why}"))?;
    for path in files {
        let text = program::input::read(&path).map_err(|error| error.to_string());
        let part = text.and_then(|text| yaml(&program::input::text(&text)));
        merge(&mut all, part.map_err(|why| format!("cannot use {}: {why}", path.display()))?);
    }
    for (name, value) in
        variables.iter().filter(|(name, value)| *name != WHOLE && !value.is_empty())
    {
        let name = name.trim_start_matches(PREFIX).to_lowercase();
        let part = match name.split_once('_') {
            Some((role @ ("superuser" | "replication" | "rewind"), key)) => {
                json!({ "postgresql": { "authentication": { role: { key: value } } } })
            }
            Some((section, key)) => json!({ section: { key: value } }),
            None => json!({ name: value }),
        };
        merge(&mut all, part);
    }
    Ok(all)
}

pub fn merge(all: &mut Value, later: Value) {
    match (all, later) {
        (_, Value::Null) => {}
        (Value::Object(all), Value::Object(later)) => {
            for (key, value) in later {
                merge(all.entry(key).or_insert(Value::Null), value);
            }
        }
        (all, later) => *all = later,
    }
}

/// Of a key that is given twice the last counts, as for Patroni. Only the type of JSON allows that.
pub fn yaml(text: &str) -> Result<Value, String> {
    let merged = || {
        let read: Value = serde_yaml_ng::from_str(text)?;
        let mut value = serde_yaml_ng::to_value(read)?;
        value.apply_merge()?;
        serde_yaml_ng::from_value(value)
    };
    merged().map_err(|error| error.to_string())
}

pub fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The value of a key such as `restapi.listen`.
pub fn text(config: &Value, key: &str) -> Option<String> {
    let value = key.split('.').try_fold(config, |table, key| table.get(key))?;
    (!value.is_null()).then(|| plain(value)).filter(|text| !text.is_empty())
}

pub fn is_off(text: &str) -> bool {
    ["false", "off", "no", "0"].contains(&text.to_lowercase().as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_keys_files_and_variables_override_earlier_ones() {
        let dir = tempfile::tempdir().unwrap();
        for (name, content) in [
            (
                "1.yml",
                "scope: a\nscope: b\nname: a\nctl: &tls {certfile: a, keyfile: a}\nrestapi: {<<: *tls}",
            ),
            ("2.yaml", "name: b"),
            ("3.yml", "# empty"),
            ("4.yml.old", "name: c"),
        ] {
            std::fs::write(dir.path().join(name), content).unwrap();
        }
        let variables = ["PATRONI_RESTAPI_KEYFILE", "PATRONI_SUPERUSER_USERNAME"]
            .map(|name| (name.to_owned(), "b".to_owned()));
        let all = read(dir.path(), &variables.into()).unwrap();
        let keys = [
            "scope",
            "name",
            "restapi.certfile",
            "restapi.keyfile",
            "postgresql.authentication.superuser.username",
        ];
        assert_eq!(keys.map(|key| text(&all, key).unwrap()), ["b", "b", "a", "b", "b"]);
    }
}
