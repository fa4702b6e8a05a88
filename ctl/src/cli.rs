//! Parses the command line, runs the command and returns its exit code.

use crate::commands::Command;
use crate::config::CommonArgs;
use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::target::TypedTarget;
use crate::{help, other_tools, output, version};
use clap::error::ErrorKind;
use clap::{CommandFactory as _, FromArgMatches as _, Parser};
use program::logging;
use std::ffi::OsString;
use std::process::ExitCode;

/// Operates PostgreSQL clusters that pgtandem keeps available
#[derive(Debug, Parser)]
#[command(name = "pgtandem", disable_version_flag = true, max_term_width = 100)]
struct PgtandemCli {
    #[command(flatten)]
    common: CommonArgs,
    /// Prints the versions of product, protocol and schema
    #[arg(long, short = 'V')]
    version: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    ExitCode::from(run(std::env::args_os()).code())
}

/// The definition of the command line.
pub fn definition() -> clap::Command {
    help::arranged(PgtandemCli::command()).version(env!("CARGO_PKG_VERSION"))
}

/// Runs the command that the arguments name.
fn run(args: impl Iterator<Item = OsString>) -> CommandExit {
    let args: Vec<OsString> = args.collect();
    let matches = help::arranged(PgtandemCli::command()).try_get_matches_from(&args);
    let parsed = matches.and_then(|it| Ok((PgtandemCli::from_arg_matches(&it)?, it)));
    let (cli, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => {
            let as_json = args.iter().any(|arg| arg == "--json");
            return match other_tools::equivalent(&definition(), &error, &args) {
                Some(message) => fail(
                    &CommandFailure::new(CommandExit::BadArguments, "bad_arguments", message),
                    as_json,
                ),
                None => usage(&error, as_json),
            };
        }
    };
    let mut as_json = cli.common.json;
    let result = match cli.command {
        _ if cli.version => version::print(as_json).map(|()| CommandExit::Done),
        Some(command) => TypedTarget::of(&matches).and_then(|target| {
            let mut context = CommandContext::new(cli.common)?;
            output::set_target(target.for_advice(&context.formation));
            context.target = target;
            as_json = context.json;
            run_command(command, &context).map_err(|failure| context.with_remedy(failure))
        }),
        None => Err(no_command()),
    };
    result.unwrap_or_else(|failure| fail(&failure, as_json))
}

fn run_command(command: Command, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
    logging::start(context.log_format, "warn");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        CommandFailure::new(CommandExit::Internal, "runtime", error.to_string())
    })?;
    let result = runtime.block_on(command.run(context));
    if let (Ok(_), Some(warning)) = (&result, context.warning()) {
        output::note(&format!("warning: {warning}"));
    }
    // A pending DNS query blocks its thread, so shutdown does not wait for it.
    runtime.shutdown_background();
    result
}

/// Help goes to standard output and exits with 0; errors in the arguments exit with 1.
fn usage(error: &clap::Error, as_json: bool) -> CommandExit {
    if matches!(error.kind(), ErrorKind::DisplayHelp) {
        program::arguments::print(error);
        return CommandExit::Done;
    }
    if as_json {
        let message = program::arguments::wrong(error);
        return fail(
            &CommandFailure::new(CommandExit::BadArguments, "bad_arguments", message),
            true,
        );
    }
    program::arguments::print(error);
    CommandExit::BadArguments
}

fn no_command() -> CommandFailure {
    let message = "missing subcommand; see `pgtandem --help`";
    CommandFailure::new(CommandExit::BadArguments, "bad_arguments", message)
}

fn fail(failure: &CommandFailure, as_json: bool) -> CommandExit {
    if failure.is_closed_output() {
        return CommandExit::Done;
    }
    let error = failure.to_api_error();
    output::error(&error, as_json);
    CommandExit::of_error(error.code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definition_is_sound() {
        PgtandemCli::command().debug_assert();
    }

    #[test]
    fn the_help_has_all_commands_and_valid_examples() {
        let help = definition().render_help().to_string();
        for command in definition().get_subcommands() {
            assert!(help.contains(&format!("\n  {} ", command.get_name())), "{help}");
            for line in command.get_after_help().unwrap_or_default().to_string().lines().skip(1) {
                PgtandemCli::try_parse_from(line.split_whitespace()).unwrap();
            }
        }
    }

    #[test]
    fn every_command_and_option_has_help() {
        fn check(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            let about = command.get_about().map_or_default(ToString::to_string);
            assert!(!about.is_empty(), "{path} has no help");
            for argument in command.get_arguments() {
                let help = argument.get_help().map_or_default(ToString::to_string);
                assert!(!help.is_empty(), "{path}: {} has no help", argument.get_id());
            }
            for subcommand in command.get_subcommands() {
                check(subcommand, &path);
            }
        }
        check(&PgtandemCli::command(), "");
    }

    #[test]
    fn commands_are_those_of_the_interface() {
        let line = |text: &str| PgtandemCli::try_parse_from(text.split(' ')).map(|_| ());
        for text in [
            "pgtandem status --json --wait-revision 4",
            "pgtandem --monitor a:1,b:2 events --follow --after 3 --count 5",
            "pgtandem explain",
            "pgtandem explain node1",
            "pgtandem explain --if-dies node1,node2 --json",
            "pgtandem switchover --dry-run --to node2",
            "pgtandem failover --allow-data-loss --dry-run",
            "pgtandem promote node2 --dry-run",
            "pgtandem uri --role standby --dbname d --user u",
            "pgtandem uri --role read-write --client sqlx --sslmode verify-full --sslrootcert /a",
            "pgtandem switchover --to node2 --no-wait",
            "pgtandem switchover node2 --dry-run",
            "pgtandem switchover --timeout 5",
            "pgtandem failover --allow-data-loss --fenced",
            "pgtandem promote node2",
            "pgtandem maintenance on node1 --allow-failover",
            "pgtandem maintenance off node1",
            "pgtandem set node node1 candidate-priority 0",
            "pgtandem set formation number-sync-standbys 1 --json",
            "pgtandem set node node1 candidate-priority -1",
            "pgtandem get node node1 zone",
            "pgtandem get formation",
            "pgtandem config show",
            "pgtandem config show node1 --json",
            "pgtandem config set work_mem=8MB random_page_cost=1.1 --node node1 --no-wait",
            "pgtandem config unset work_mem --timeout 5",
            "pgtandem config edit --node node1",
            "pgtandem drop node node1 --force",
            "pgtandem drop node node1 --destroy --dry-run",
            "pgtandem maintenance on node1 --dry-run",
            "pgtandem timelines --json",
            "pgtandem accept timeline 2 --reason because --fenced --no-wait",
            "pgtandem formation create f2",
            "pgtandem token revoke abc",
            "pgtandem fsm --json",
        ] {
            line(text).unwrap();
        }
        assert!(line("pgtandem drop node node1 --destroy --force").is_err());
        assert!(line("pgtandem accept timeline 2").is_err());
        assert!(line("pgtandem config set").is_err());
        assert!(line("pgtandem config set work_mem").is_err());
        assert!(line("pgtandem set node node1 no-such-key 1").is_err());
        assert!(line("pgtandem set node node1 zone --json").is_err());
        assert!(line("pgtandem status --monitor ftp://m1").is_err());
        assert!(line("pgtandem explain node1 --if-dies node2").is_err());
        assert!(line("pgtandem switchover --dry-run --no-wait").is_err());
        assert!(line("pgtandem switchover node2 --to node3").is_err());
    }
}
