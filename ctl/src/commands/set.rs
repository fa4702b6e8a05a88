//! `pgtandem set`. The monitor validates the values. Only booleans are converted here; other values are sent
//! unchanged.

use super::get::{formation_key, node_key};
use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{self, WaitOptions};
use crate::output;
use shared::api::OperatorAction;
use shared::ids::NodeName;
use shared::settings::{FormationKey, NodeKey};
use shared::size::ByteSize;

/// The risk of `max-data-loss` that its limit does not cover.
pub const UNFENCED_PRIMARY: &str = "a primary that loses both its keeper and its network can commit beside its successor, unless it has a watchdog: see docs/start/plan.md#watchdog";

/// Changes a setting of a node or of the cluster
#[derive(Debug, clap::Args)]
pub struct SetCommand {
    #[command(subcommand)]
    of: SetScope,
}

#[derive(Debug, clap::Subcommand)]
enum SetScope {
    /// Changes a setting of a node
    Node {
        /// The node's name
        node: NodeName,
        /// The setting
        #[arg(value_parser = node_key())]
        key: NodeKey,
        /// Its new value
        #[arg(allow_negative_numbers = true)]
        value: String,
        #[command(flatten)]
        wait: WaitOptions,
    },
    /// Changes a setting of the cluster
    Formation {
        /// The setting
        #[arg(value_parser = formation_key())]
        key: FormationKey,
        /// Its new value; durations with a unit, such as 500ms, 3s, 1min; "default" resets it
        #[arg(allow_negative_numbers = true)]
        value: String,
        /// Accepts an outage: a number-sync-standbys that needs standbys which are down, or another name of the balancer
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        wait: WaitOptions,
    },
}

impl SetCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let (action, wait) = match self.of {
            SetScope::Node { node, key, value, wait } => {
                let value = spelled(key, value);
                (OperatorAction::SetNode { node, key: key.as_str().to_owned(), value }, wait)
            }
            SetScope::Formation { key, value, force, wait } => {
                if key == FormationKey::MaxDataLoss
                    && value.parse::<ByteSize>().is_ok()
                    && !context.json
                {
                    output::note(&format!("warning: with max-data-loss, {UNFENCED_PRIMARY}"));
                }
                (OperatorAction::SetFormation { key: key.as_str().to_owned(), value, force }, wait)
            }
        };
        operation::perform(context, &action, &wait).await
    }
}

/// Accepts the same words for booleans as PostgreSQL.
fn spelled(key: NodeKey, value: String) -> String {
    if !matches!(key, NodeKey::ReplicationQuorum | NodeKey::WarmCache) {
        return value;
    }
    match value.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => "true".to_owned(),
        "false" | "f" | "no" | "n" | "off" | "0" => "false".to_owned(),
        _ => value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn booleans_in_all_spellings() {
        let quorum = |value: &str| spelled(NodeKey::ReplicationQuorum, value.to_owned());
        assert_eq!(["True", "on", "yes", "1"].map(quorum), ["true"; 4]);
        assert_eq!(["FALSE", "off", "No", "0"].map(quorum), ["false"; 4]);
        assert_eq!(quorum("maybe"), "maybe");
        assert_eq!(spelled(NodeKey::Zone, "off".to_owned()), "off");
    }
}
