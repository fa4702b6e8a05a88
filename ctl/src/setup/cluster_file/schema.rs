//! The JSON schema of the file, for editors.

use super::{ClusterOptions, FileSecrets};
use fsm::requests::values::default_of;
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Map, Value, json};
use shared::settings::{FormationKey, NodeKey};

/// A cluster of pgtandem
#[derive(JsonSchema)]
#[schemars(title = "cluster.toml", deny_unknown_fields)]
#[expect(dead_code, reason = "only its schema is used")]
struct WholeFile {
    #[serde(flatten)]
    options: ClusterOptions,
    #[serde(flatten)]
    secrets: FileSecrets,
}

/// In the draft that the extensions of editors for TOML read.
pub fn of_file() -> Value {
    // The descriptions have the defaults, which are not the empty values of the types.
    let without_defaults = RecursiveTransform(|schema: &mut Schema| drop(schema.remove("default")));
    SchemaSettings::draft07()
        .with_transform(without_defaults)
        .into_generator()
        .into_root_schema_for::<WholeFile>()
        .to_value()
}

pub(super) fn settings(_: &mut SchemaGenerator) -> Schema {
    let keys = FormationKey::ALL.iter().filter(|key| **key != FormationKey::Balancer);
    let keys = described(keys.map(|key| (key.as_str(), key.description())));
    json_schema!({ "type": "object", "properties": keys, "additionalProperties": false })
}

pub(super) fn nodes(generator: &mut SchemaGenerator) -> Schema {
    let settings = NodeKey::ALL.iter().filter(|key| default_of(**key).is_some());
    let mut keys = described(settings.map(|key| (key.as_str(), key.description())).chain([
        ("pgdata", "Its data directory"),
        ("waldir", "Its directory of WAL"),
        ("bin-dir", "Its directory of PostgreSQL's binaries"),
        ("serve-reads", "Whether load balancers send reads to it: true or false"),
    ]));
    keys.insert("parameters".to_owned(), any_keys(generator).to_value());
    let node = json!({ "type": "object", "properties": keys, "additionalProperties": false });
    json_schema!({ "type": "object", "additionalProperties": node })
}

/// A table whose keys another program checks.
pub(super) fn any_keys(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "object" })
}

fn described<'a>(keys: impl Iterator<Item = (&'a str, &'a str)>) -> Map<String, Value> {
    let types = ["string", "number", "boolean", "array"];
    keys.map(|(key, text)| (key.to_owned(), json!({ "description": text, "type": types })))
        .collect()
}
