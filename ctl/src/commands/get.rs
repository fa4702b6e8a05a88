//! `pgtandem get`, and the parsers for the names of settings.

use super::settings::{self, formation_value, plain};
use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::{output, text};
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use serde_json::{Map, Value, json};
use shared::api::NodeStatus;
use shared::ids::NodeName;
use shared::named::UnknownName;
use shared::settings::{FormationKey, NodeKey, duration_text};
use std::str::FromStr;

/// Shows the settings of a node or of the cluster
#[derive(Debug, clap::Args)]
pub struct GetCommand {
    #[command(subcommand)]
    of: GetScope,
}

#[derive(Debug, clap::Subcommand)]
enum GetScope {
    /// Shows a node's settings, or one of them
    Node {
        /// The node's name
        node: NodeName,
        /// Only this setting
        #[arg(value_parser = node_key())]
        key: Option<NodeKey>,
    },
    /// Shows the cluster's settings, or one of them, with the values in force
    Formation {
        /// Only this setting
        #[arg(value_parser = formation_key())]
        key: Option<FormationKey>,
    },
}

impl GetCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        match self.of {
            GetScope::Node { node, key } => get_node(context, &node, key).await,
            GetScope::Formation { key: None } => settings::SettingsCommand {}.run(context).await,
            GetScope::Formation { key: Some(key) } => {
                let settings = context.client()?.settings(&context.formation).await?;
                show_one(context, key.as_str(), &formation_value(&settings, key))
            }
        }
    }
}

/// Parses the name of a node's setting; `--help` and completions list the names.
pub fn node_key() -> impl TypedValueParser<Value = NodeKey> {
    one_of(NodeKey::ALL.iter().map(|key| (key.as_str(), key.description())))
}

/// Parses the name of a formation's setting.
pub fn formation_key() -> impl TypedValueParser<Value = FormationKey> {
    one_of(FormationKey::ALL.iter().map(|key| (key.as_str(), key.description())))
}

fn one_of<T>(
    names: impl Iterator<Item = (&'static str, &'static str)>,
) -> impl TypedValueParser<Value = T>
where
    T: FromStr<Err = UnknownName> + Clone + Send + Sync + 'static,
{
    let known = names.map(|(name, help)| PossibleValue::new(name).help(help));
    PossibleValuesParser::new(known).try_map(|name| name.parse::<T>())
}

pub(super) fn node_value(node: &NodeStatus, key: NodeKey) -> Value {
    match key {
        NodeKey::CandidatePriority => json!(node.candidate_priority),
        NodeKey::ReplicationQuorum => json!(node.replication_quorum),
        NodeKey::ReplicateFrom => {
            node.replicate_from.as_ref().map_or_else(|| json!("none"), |name| json!(name))
        }
        NodeKey::ReplayDelay => json!(duration_text(node.replay_delay_ms.unwrap_or_default())),
        NodeKey::WarmCache => json!(node.warm_cache.unwrap_or_default()),
        NodeKey::Zone => json!(node.zone),
        NodeKey::Name => json!(node.name),
        NodeKey::Host => json!(node.host),
        NodeKey::Port => json!(node.port),
    }
}

async fn get_node(
    context: &CommandContext,
    name: &NodeName,
    key: Option<NodeKey>,
) -> Result<CommandExit, CommandFailure> {
    let status = context.client()?.status(&context.formation, None, 0).await?;
    let Some(node) = status.nodes.iter().find(|node| node.name == *name) else {
        let message = format!("cluster {} has no node {name}", context.formation);
        return Err(CommandFailure::new(CommandExit::BadArguments, "unknown_node", message));
    };
    match key {
        Some(key) => show_one(context, key.as_str(), &node_value(node, key)),
        None => show_all(context, node),
    }
}

fn show_one(
    context: &CommandContext,
    key: &str,
    value: &Value,
) -> Result<CommandExit, CommandFailure> {
    if context.json {
        output::json(&json!({ "key": key, "value": value }))?;
    } else {
        output::text(&plain(value))?;
    }
    Ok(CommandExit::Done)
}

fn show_all(context: &CommandContext, node: &NodeStatus) -> Result<CommandExit, CommandFailure> {
    let keys = NodeKey::ALL.iter();
    if context.json {
        let pairs = keys.map(|key| (key.as_str().replace('-', "_"), node_value(node, *key)));
        output::json(&pairs.collect::<Map<_, _>>())?;
    } else {
        let mut table = text::TextTable::new(&["Setting", "Value"]);
        keys.for_each(|key| {
            table.row(vec![key.as_str().to_owned(), plain(&node_value(node, *key))]);
        });
        output::text(&table.render())?;
    }
    Ok(CommandExit::Done)
}
