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

    /// The table in the document is generated from the rules: if it differs, replace it with the output of this test.
    #[test]
    fn the_document_has_the_rules_that_the_program_has() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/internals/state-machine.md");
        let document = std::fs::read_to_string(path).unwrap();
        let mut table = String::from("| | rule | phase | when | next |\n|---|---|---|---|---|\n");
        for (index, rule) in RULES.iter().enumerate() {
            let (name, phase, when, next) =
                (rule.name, &String::from(rule.phase), rule.conditions, rule.next);
            table += &format!("| {} | `{name}` | {phase} | {when} | {next} |\n", index + 1);
        }
        assert!(document.contains(&table), "docs/internals/state-machine.md should have:\n{table}");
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
