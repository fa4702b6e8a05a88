//! `pgtandem fsm`. Prints the rules of this version, without a request to the monitor.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use crate::text::TextTable;
use fsm::rules::RULES;
use serde_json::{Value, json};
use shared::state::NodeState;

/// Shows the rules of the state machine and the states of nodes
#[derive(Debug, clap::Args)]
pub struct FsmCommand {}

impl FsmCommand {
    #[expect(clippy::unused_async, reason = "all commands are run alike")]
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        if context.json {
            output::json(&as_json())?;
        } else {
            output::text(&render())?;
        }
        Ok(CommandExit::Done)
    }
}

fn as_json() -> Value {
    let states = NodeState::ALL.iter().map(|state| state.as_str());
    json!({ "rules": RULES, "states": states.collect::<Vec<_>>() })
}

fn render() -> String {
    let mut table = TextTable::new(&["Rule", "Phase", "Next", "Conditions"]);
    for rule in RULES {
        table.row(
            [rule.name, &String::from(rule.phase), rule.next, rule.conditions]
                .map(str::to_owned)
                .to_vec(),
        );
    }
    let states: Vec<_> = NodeState::ALL.iter().map(|state| state.as_str()).collect();
    format!("{}\nStates of a node: {}\n", table.render(), states.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_every_rule_and_state() {
        let value = as_json();
        assert_eq!(value["rules"].as_array().unwrap().len(), RULES.len());
        assert!(render().contains("catchingup"));
    }

    #[test]
    fn the_manual_names_each_state() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/states.md");
        let states = std::fs::read_to_string(path).unwrap();
        for state in NodeState::ALL {
            assert!(
                states.contains(&format!("`{state}`")),
                "docs/reference/states.md lacks {state}"
            );
        }
    }
}
