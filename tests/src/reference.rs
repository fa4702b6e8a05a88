//! `docs/reference/commands.md`: all commands and options, as the programs define them.

use clap::{Arg, ArgAction, Command};
use std::collections::BTreeSet;

/// Where the page is.
pub const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/commands.md");

const BEGINNING: &str = "\
# Commands

`make reference` writes this page from the programs' definitions. `--help` and the manual pages have the same texts.

The options of `run` can also be given as variables (`--node-timeout` is `PGTANDEM_NODE_TIMEOUT`) or in a file:
[Settings](settings.md#options-of-the-programs). `...` stands for the options of the program's `run`.

## Exit codes

| code | |
|---|---|
| 0 | done |
| 1 | invalid arguments or value |
| 2 | configuration: files, directories, ports, programs |
| 3 | rejected by a rule, or ended with another result than requested |
| 4 | the monitor cannot be reached |
| 5 | timeout; the request stays recorded |
| 6 | busy, retry |
| 7 | PostgreSQL failed |
| 8 | internal error |

With `--json` an error is `{\"code\", \"reason\", \"message\", \"nodes\"}` on standard output.

PostgreSQL calls `pgtandem-keeper wal-push` and `wal-get`: 0 stored or fetched, 1 not in the archive, 3 not yet, 4 no
keeper responds, 7 pgBackRest or the command failed, 126 the server is stopping.
";

/// The whole page.
pub fn page() -> String {
    let mut page = BEGINNING.to_owned();
    for program in [ctl::cli::definition(), keeper::cli::definition(), monitor::cli::definition()] {
        add_program(&mut page, program);
    }
    page
}

fn add_program(page: &mut String, mut program: Command) {
    program.build();
    let name = program.get_name().to_owned();
    let run = program.find_subcommand("run").map(|run| options(run).cloned().collect());
    let run: Vec<Arg> = run.unwrap_or_default();
    let global: Vec<_> = options(&program).cloned().collect();
    let shared = run.iter().chain(&global).map(|option| option.get_id().to_string()).collect();
    page.push_str(&format!("\n## {name}\n\n| command | |\n|---|---|\n"));
    add_commands(page, &program, &name, &shared);
    add_options(page, &format!("Options of `{name}`"), &global);
    add_options(page, &format!("Options of `{name} run`"), &run);
}

fn add_commands(page: &mut String, parent: &Command, path: &str, shared: &BTreeSet<String>) {
    for command in parent.get_subcommands().filter(|command| command.get_name() != "help") {
        let path = format!("{path} {}", command.get_name());
        add_commands(page, command, &path, shared);
        if command.is_subcommand_required_set() {
            continue;
        }
        let mut usage = path;
        let has_shared = options(command).any(|option| option.get_long() == Some("pgdata"))
            || options(command).any(|option| option.get_long() == Some("data-dir"));
        for argument in command.get_positionals() {
            let value = value_name(argument);
            let value = if argument.is_required_set() { value } else { format!("[{value}]") };
            let more = if matches!(argument.get_action(), ArgAction::Append) { "..." } else { "" };
            usage.push_str(&format!(" {value}{more}"));
        }
        for option in options(command).filter(|option| !shared.contains(option.get_id().as_str())) {
            usage.push_str(&format!(" [{}]", flag(option)));
        }
        if has_shared {
            usage.push_str(" ...");
        }
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        page.push_str(&format!("| `{}` | {} |\n", usage.replace('|', "\\|"), cell(&about)));
    }
}

fn add_options(page: &mut String, title: &str, options: &[Arg]) {
    if options.is_empty() {
        return;
    }
    page.push_str(&format!("\n### {title}\n\n| option | |\n|---|---|\n"));
    for option in options {
        let help = option.get_help().map(ToString::to_string).unwrap_or_default();
        page.push_str(&format!("| `{}` | {} |\n", cell(&flag(option)), cell(&help)));
    }
}

fn options(command: &Command) -> impl Iterator<Item = &Arg> {
    let usual = ["help", "version"];
    command
        .get_opts()
        .chain(command.get_arguments().filter(|argument| is_switch(argument)))
        .filter(move |option| !option.is_hide_set() && !usual.contains(&option.get_id().as_str()))
}

fn is_switch(argument: &Arg) -> bool {
    !argument.is_positional() && !argument.get_action().takes_values()
}

fn flag(option: &Arg) -> String {
    let name = option.get_long().unwrap_or_default();
    if is_switch(option) { format!("--{name}") } else { format!("--{name} {}", value_name(option)) }
}

fn value_name(argument: &Arg) -> String {
    let names = argument.get_value_names().unwrap_or_default();
    let name = names.first().map(ToString::to_string);
    name.unwrap_or_else(|| argument.get_id().as_str().to_uppercase())
}

fn cell(text: &str) -> String {
    text.replace('|', "\\|").trim_end_matches('.').replace('\n', " ")
}
