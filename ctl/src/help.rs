//! The help: commands in groups, and their examples.

use crate::commands::GROUPS;
use clap::Command;

const EXAMPLES: &str =
    "Examples:\n  pgtandem status\n  pgtandem switchover --to node2\n  pgtandem help app create";

pub fn arranged(mut program: Command) -> Command {
    let mut list = String::new();
    for (heading, commands) in GROUPS {
        list += &format!("{heading}:\n");
        for (name, examples) in *commands {
            let name = name.to_lowercase();
            program = program.mut_subcommand(&name, |command| {
                list += &format!("  {name:<13}{}\n", command.get_about().unwrap_or_default());
                if examples.is_empty() {
                    return command;
                }
                let lines: Vec<_> =
                    examples.iter().map(|words| format!("  pgtandem {name} {words}")).collect();
                command.after_help(format!("Examples:\n{}", lines.join("\n")))
            });
        }
        list.push('\n');
    }
    program
        .help_template(format!(
            "{{about}}\n\nUsage: {{usage}}\n\n{list}Options:\n{{options}}{{after-help}}"
        ))
        .after_help(EXAMPLES)
}
