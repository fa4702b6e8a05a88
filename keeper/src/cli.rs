//! The command line: arguments in, exit code out.

use crate::commands::{attach, drop_node, service, site_key, status, wal};
use crate::failure::KeeperFailure;
use crate::options::{KeeperOptions, missing};
use crate::output::{complain, say, wants_json};
use crate::run;
use clap::{Args, CommandFactory as _, Parser, Subcommand};
use program::arguments::showing;
use program::logging::{self, LogFormat};
use program::manual::{self, CompletionOptions, ManualOptions};
use shared::api::ApiError;
use shared::version::ProgramVersion;
use std::ffi::OsString;
use std::process::ExitCode;

/// The options by which a command finds the node of this host.
const OF_THE_HOST: &[&str] = &["config", "pgdata", "state-dir", "rest-listen"];

/// The keeper of pgtandem: supervises one PostgreSQL and carries out what the monitor decides.
#[derive(Debug, Parser)]
#[command(name = "pgtandem-keeper", disable_version_flag = true, arg_required_else_help = true)]
pub(crate) struct KeeperCli {
    /// Prints the versions of product, protocol and schema.
    #[arg(long, short = 'V', global = true)]
    version: bool,
    /// Prints JSON, errors included.
    #[arg(long, global = true)]
    json: bool,
    /// Format of the logs on standard error [default: text].
    #[arg(long, global = true, env = "PGTANDEM_LOG_FORMAT")]
    log_format: Option<LogFormat>,
    #[command(subcommand)]
    command: Option<KeeperCommand>,
}

#[derive(Debug, Subcommand)]
enum KeeperCommand {
    /// Checks the data directory before the first `run`: what it has, what will be changed, and what to fix first.
    /// Changes nothing; needs only `--pgdata`.
    Check(Box<KeeperOptions>),
    /// Runs the keeper: registers the node if needed, and runs its PostgreSQL.
    Run(Box<KeeperOptions>),
    /// Registers the node and sets up its PostgreSQL once, then stops both.
    Create(Box<KeeperOptions>),
    /// Shows this node, also when the monitor or the keeper is down.
    #[command(mut_args = showing(&[OF_THE_HOST]))]
    Status(Box<KeeperOptions>),
    /// Detaches from a lost monitor without stopping PostgreSQL, until `attach`.
    #[command(mut_args = showing(&[OF_THE_HOST, &["force", "fenced", "monitor"]]))]
    Detach(Box<DetachOptions>),
    /// Connects to another monitor, without a clone and without stopping PostgreSQL.
    #[command(mut_args = showing(&[OF_THE_HOST, &["monitor", "join-token"]]))]
    Attach(Box<KeeperOptions>),
    /// Removes this node from its cluster, also when the monitor is down.
    #[command(mut_args = showing(&[OF_THE_HOST, &["destroy", "monitor"]]))]
    Drop(Box<DropOptions>),
    /// Prints the key with which a cluster at another site follows this one. It contains passwords.
    #[command(mut_args = showing(&[OF_THE_HOST, &["site"]]))]
    SiteKey(Box<SiteKeyOptions>),
    /// For `archive_command`: stores a WAL file in the archive, if the keeper allows it.
    WalPush(wal::PushOptions),
    /// For `restore_command`: fetches a WAL file from the archive, if the keeper allows it.
    WalGet(wal::GetOptions),
    /// Shows the steps of the keeper for each goal.
    Rules,
    /// Prints a systemd unit that runs the keeper with the same options, or with those of its file.
    Systemd(Box<KeeperUnit>),
    /// Prints the completions of a shell.
    Completions(CompletionOptions),
    /// Prints the manual page, or writes one for each command.
    Man(ManualOptions),
}

impl KeeperCommand {
    /// What it was told of the node.
    fn options(&self) -> Option<&KeeperOptions> {
        match self {
            Self::Check(options)
            | Self::Run(options)
            | Self::Create(options)
            | Self::Status(options)
            | Self::Attach(options) => Some(options),
            Self::Detach(detach) => Some(&detach.options),
            Self::Drop(drop) => Some(&drop.options),
            Self::SiteKey(key) => Some(&key.options),
            Self::Systemd(_)
            | Self::WalPush(_)
            | Self::WalGet(_)
            | Self::Rules
            | Self::Completions(_)
            | Self::Man(_) => None,
        }
    }
}

/// Leave the formation.
#[derive(Debug, Args)]
struct DropOptions {
    /// Also deletes the data directory, its WAL and the keeper's state.
    #[arg(long)]
    destroy: bool,
    #[command(flatten)]
    options: KeeperOptions,
}

/// What another site needs to follow this one.
#[derive(Debug, Args)]
struct SiteKeyOptions {
    /// The name of this cluster at the other site [default: its own name].
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    #[command(flatten)]
    options: KeeperOptions,
}

/// Leave a lost monitor.
#[derive(Debug, Args)]
struct DetachOptions {
    #[command(flatten)]
    statements: attach::DetachStatements,
    #[command(flatten)]
    options: KeeperOptions,
}

/// A unit of systemd.
#[derive(Debug, Args)]
pub(crate) struct KeeperUnit {
    /// The user that runs the keeper and its PostgreSQL [default: root runs the keeper].
    #[arg(long, value_name = "USER")]
    pub(crate) user: Option<String>,
    #[command(flatten)]
    pub(crate) options: KeeperOptions,
}

/// Runs the program to its end. `protocol` is what it speaks with the monitor.
pub fn main(protocol: u32, arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let cli = match KeeperCli::try_parse_from(arguments) {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() && wants_json() => {
            complain(&KeeperFailure::BadArguments.error(program::arguments::wrong(&error)));
            return ExitCode::from(1);
        }
        Err(error) => {
            program::arguments::print(&error);
            return ExitCode::from(u8::from(error.use_stderr()));
        }
    };
    match cli.execute(protocol) {
        Ok(code) => code,
        Err(failure) => {
            complain(&failure);
            ExitCode::from(failure.code)
        }
    }
}

/// The command line, as defined.
pub fn definition() -> clap::Command {
    KeeperCli::command().version(env!("CARGO_PKG_VERSION"))
}

impl KeeperCli {
    fn execute(self, protocol: u32) -> Result<ExitCode, ApiError> {
        if self.version {
            let version = ProgramVersion { protocol, ..ProgramVersion::of("pgtandem-keeper") };
            say(&if self.json {
                serde_json::json!(version).to_string()
            } else {
                version.to_string()
            });
            return Ok(ExitCode::SUCCESS);
        }
        let options = self.command.as_ref().and_then(KeeperCommand::options);
        let in_file =
            options.map(KeeperOptions::merged).transpose()?.and_then(|all| all.log_format);
        logging::start(self.log_format.or(in_file).unwrap_or_default(), "info");
        match self.command {
            None => {
                Err(KeeperFailure::NoCommand
                    .error("missing subcommand; see `pgtandem-keeper --help`"))
            }
            Some(KeeperCommand::Check(options)) => {
                run::check(&options.for_a_look()?.validate(protocol)?, self.json)
            }
            Some(KeeperCommand::Run(options)) => {
                run::run(options.validate(protocol)?, run::RunUntil::Ended)
            }
            Some(KeeperCommand::Create(options)) => {
                run::run(options.validate(protocol)?, run::RunUntil::Reached)
            }
            Some(KeeperCommand::Status(options)) => status::show(&options.local()?, self.json),
            Some(KeeperCommand::Detach(detach)) => {
                attach::detach(&detach.options.local()?, detach.statements, self.json)
            }
            Some(KeeperCommand::Attach(options)) => {
                // What the file of --config says is the monitor that was lost.
                let monitor = options.monitor.clone().ok_or_else(|| {
                    let message = "--monitor is missing: attach does not take it from a file, which may name a lost monitor".to_owned();
                    ApiError { message, ..missing("--monitor") }
                })?;
                let token = options.join_token.clone();
                attach::attach(&options.local()?, &monitor, token, self.json)
            }
            Some(KeeperCommand::Drop(drop)) => {
                let local = drop.options.local()?;
                drop_node::leave(&local, drop.destroy, self.json)
            }
            Some(KeeperCommand::SiteKey(key)) => site_key::print(&key.options.local()?, key.site),
            Some(KeeperCommand::WalPush(push)) => wal::push(&push),
            Some(KeeperCommand::WalGet(get)) => wal::get(&get),
            Some(KeeperCommand::Rules) => Ok(shown(&status::rules(self.json))),
            Some(KeeperCommand::Systemd(unit)) => {
                // Without a node, the unit is for the one that the host's file describes when it starts.
                let has_node = unit.options.pgdata.is_some() || unit.options.config.is_some();
                let directories = if has_node {
                    unit.options.validate(protocol)?.directories()
                } else {
                    Vec::new()
                };
                Ok(shown(&service::unit(definition(), unit.user, directories)?))
            }
            Some(KeeperCommand::Completions(wanted)) => {
                Ok(shown(&manual::completions(definition(), wanted.shell)))
            }
            Some(KeeperCommand::Man(wanted)) => {
                let text = wanted.make(definition(), self.json);
                Ok(shown(&text.map_err(|error| KeeperFailure::Directory.error(error.to_string()))?))
            }
        }
    }
}

fn shown(text: &str) -> ExitCode {
    say(text.trim_end());
    ExitCode::SUCCESS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::KeeperFile;
    use program::arguments::unlike;
    use program::file::OtherKeys;

    /// Flag, variable and key of the file have one name.
    #[test]
    fn every_option_has_a_variable_and_a_place_in_the_file() {
        let definition = definition();
        definition.clone().debug_assert();
        let in_file =
            |line: &str| program::file::parse::<KeeperFile>(line, OtherKeys::Rejected).is_ok();
        assert_eq!(unlike(&definition, "run", in_file), [""; 0]);
        assert!(!in_file("no-such-option = 1"));
    }

    #[test]
    fn the_help_of_a_command_has_its_own_options() {
        let detach = definition().find_subcommand("detach").cloned().unwrap();
        let shown = detach.get_arguments().filter(|option| !option.is_hide_set());
        let names: Vec<_> = shown.filter_map(clap::Arg::get_long).collect();
        let own = ["force", "fenced", "config", "monitor", "pgdata", "state-dir", "rest-listen"];
        assert_eq!(names, own);
        assert!(detach.try_get_matches_from(["detach", "--name", "node1"]).is_ok());
    }

    #[test]
    fn damaged_files_are_rejected_in_one_line() {
        damage::check_text("keeper.toml", |text| {
            match program::file::parse::<KeeperFile>(text, OtherKeys::Rejected) {
                Ok(file) => file.options.validate(shared::PROTOCOL).is_ok(),
                Err(why) => {
                    assert!(why.starts_with("line ") && !why.contains(['\n', '\r']), "{why:?}");
                    false
                }
            }
        });
    }

    #[test]
    fn the_example_of_the_file_is_valid() {
        let text = program::file::uncommented(include_str!("../../deploy/etc/keeper.toml"));
        let file: KeeperFile = program::file::parse(&text, OtherKeys::Rejected).unwrap();
        assert!(file.options.validate(shared::PROTOCOL).is_ok() && file.options.hook.is_some());
    }
}
