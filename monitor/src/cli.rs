//! The command line: arguments in, exit code out.

mod service;

use crate::config::{MonitorConfig, MonitorConfigError, MonitorOptions};
use crate::http::health::rules_json;
use crate::run::{self, MonitorRunError, PreparedMonitor};
use clap::{Args, CommandFactory as _, Parser, Subcommand};
use program::arguments::showing;
use program::file::OtherKeys;
use program::logging::{self, LogFormat};
use program::manual::{self, CompletionOptions, ManualOptions};
use program::unit::UnitError;
use shared::api::ApiError;
use shared::version::ProgramVersion;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

/// The default log levels; `PGTANDEM_LOG` overrides them.
const LOG_LEVELS: &str = "info,sqlx=warn,hyper=warn,reqwest=warn,openraft=off";

/// The options by which a command finds the monitor's data.
const OF_THE_DATABASE: &[&str] = &["config", "data-dir", "database-url", "bin-dir", "run-as"];

/// The monitor of pgtandem: decides which PostgreSQL server is the primary
#[derive(Debug, Parser)]
#[command(name = "pgtandem-monitor", disable_version_flag = true, arg_required_else_help = true)]
struct MonitorCli {
    /// Prints the versions of product, protocol and schema
    #[arg(long, short = 'V')]
    version: bool,
    /// Prints JSON, errors included
    #[arg(long, global = true)]
    json: bool,
    /// Format of the logs on standard error [default: text]
    #[arg(long, global = true, env = "PGTANDEM_LOG_FORMAT", value_enum)]
    log_format: Option<LogFormat>,
    #[command(subcommand)]
    command: Option<MonitorCommand>,
}

#[derive(Debug, Subcommand)]
enum MonitorCommand {
    /// Runs the monitor; sets up what is missing
    Run(RunOptions),
    /// Sets up the data directory, without running
    Init(GivenOptions),
    /// Makes a stopped monitor the only one, if the majority is lost for good or only an old copy is left
    #[command(mut_args = showing(&[OF_THE_DATABASE, &["yes"]]))]
    Rescue(RescueOptions),
    /// Shows the rules of the state machine
    Rules,
    /// Prints a systemd unit that runs the monitor with the same options, or with those of its file
    Systemd(MonitorUnit),
    /// Prints the completions of a shell
    Completions(CompletionOptions),
    /// Prints the manual page, or writes one for each command
    Man(ManualOptions),
}

#[derive(Debug, Args)]
struct RunOptions {
    /// Rebuilds a lost monitor in an empty directory, from the state that the keepers have saved
    #[arg(long)]
    adopt: bool,
    #[command(flatten)]
    given: GivenOptions,
}

#[derive(Debug, Args)]
struct RescueOptions {
    /// Confirms that all other monitors are stopped, and will not be started on their directories again
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    given: GivenOptions,
}

#[derive(Debug, Args)]
struct MonitorUnit {
    /// The user that runs the monitor and its own PostgreSQL [default: root runs the monitor]
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    #[command(flatten)]
    given: GivenOptions,
}

#[derive(Debug, Args)]
struct GivenOptions {
    #[command(flatten)]
    options: MonitorOptions,
    /// A TOML file with the same options [default: /etc/pgtandem/monitor.toml, unless --data-dir is given]
    #[arg(long, env = "PGTANDEM_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
}

/// What a file of options has
#[derive(Debug, Default, Args)]
struct MonitorFile {
    #[command(flatten)]
    options: MonitorOptions,
    /// As the flag of all commands
    #[arg(long, value_enum)]
    log_format: Option<LogFormat>,
}

/// Why the program failed.
#[derive(Debug, thiserror::Error)]
enum MonitorFailure {
    #[error(transparent)]
    Config(#[from] MonitorConfigError),
    #[error(transparent)]
    Run(#[from] MonitorRunError),
    #[error(transparent)]
    Unit(#[from] UnitError),
    #[error("{}", program::arguments::wrong(.0))]
    Arguments(clap::Error),
    #[error("missing subcommand; see `pgtandem-monitor --help`")]
    NoCommand,
    #[error(
        "a rescue makes this the only monitor: make sure that all others are stopped for good, then repeat it with --yes"
    )]
    Unconfirmed,
    #[error("{0}")]
    Pages(io::Error),
    #[error("{0}")]
    System(#[from] io::Error),
}

impl MonitorFailure {
    fn to_api_error(&self) -> ApiError {
        let (code, reason) = match self {
            Self::Config(MonitorConfigError::Value(_)) | Self::Unit(_) => (1, "bad_value"),
            Self::Config(MonitorConfigError::Missing(..)) => (2, "missing_option"),
            Self::Config(MonitorConfigError::File(_)) => (2, "bad_configuration"),
            Self::Run(error) => (error.code(), error.reason()),
            Self::Arguments(_) => (1, "bad_arguments"),
            Self::NoCommand => (1, "no_command"),
            Self::Unconfirmed => (3, "unconfirmed"),
            Self::Pages(_) => (2, "directory"),
            Self::System(_) => (8, "internal"),
        };
        let message = self.to_string();
        ApiError { code, reason: reason.to_owned(), message, nodes: Vec::new() }
    }
}

/// Runs the program. `protocol` is the newest protocol version that it supports for keepers.
pub fn main(protocol: u32, arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let cli = match MonitorCli::try_parse_from(arguments) {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() && std::env::args().any(|word| word == "--json") => {
            return end(&MonitorFailure::Arguments(error), true);
        }
        Err(error) => {
            program::arguments::print(&error);
            return ExitCode::from(u8::from(error.use_stderr()));
        }
    };
    let as_json = cli.json;
    start(cli, protocol).unwrap_or_else(|failure| end(&failure, as_json))
}

/// Writes one line to standard error, and the error as JSON to standard output if `--json` was given.
fn end(failure: &MonitorFailure, as_json: bool) -> ExitCode {
    let error = failure.to_api_error();
    drop(writeln!(io::stderr(), "pgtandem-monitor: {}", error.message));
    if as_json && let Ok(text) = serde_json::to_string(&error) {
        drop(writeln!(io::stdout(), "{text}"));
    }
    ExitCode::from(error.code)
}

/// The definition of the command line.
pub fn definition() -> clap::Command {
    MonitorCli::command().version(env!("CARGO_PKG_VERSION"))
}

fn start(cli: MonitorCli, protocol: u32) -> Result<ExitCode, MonitorFailure> {
    let command = if cli.version { None } else { cli.command };
    let Some(command) = command else {
        if !cli.version {
            return Err(MonitorFailure::NoCommand);
        }
        return Ok(print_version(cli.json, protocol)?);
    };
    match command {
        MonitorCommand::Rules => Ok(print_rules(cli.json)?),
        MonitorCommand::Run(run) => {
            let config = run.given.config(cli.log_format, protocol)?;
            if run.adopt && config.several.peers.is_empty() && !config.several.join.is_empty() {
                let message = "--adopt is for the loss of all monitors, and --join needs a running one: leave out one of them";
                return Err(MonitorConfigError::Value(message.to_owned()).into());
            }
            let config = MonitorConfig { adopt: run.adopt, ..config };
            if let Some(code) = program::pid1::serve()? {
                return Ok(code);
            }
            program::tasks::run_main(&runtime()?, run::run(config))?;
            Ok(ExitCode::SUCCESS)
        }
        MonitorCommand::Init(given) => {
            let config = given.config(cli.log_format, protocol)?;
            let prepared = runtime()?.block_on(run::prepare(&config))?;
            Ok(print_prepared(cli.json, &config, prepared)?)
        }
        MonitorCommand::Rescue(rescue) => {
            let config = rescue.given.config(cli.log_format, protocol)?;
            if !rescue.yes {
                return Err(MonitorFailure::Unconfirmed);
            }
            let formations = runtime()?.block_on(run::rescue(&config))?;
            Ok(print_rescued(cli.json, &config, formations)?)
        }
        MonitorCommand::Systemd(unit) => {
            // Without a directory, the unit runs the monitor that the host's file configures at that time.
            let mut directories = Vec::new();
            if unit.given.options.data_dir.is_some() || unit.given.config.is_some() {
                directories.push(unit.given.config(cli.log_format, protocol)?.data_dir);
            }
            Ok(print(&service::unit(unit.user, directories)?)?)
        }
        MonitorCommand::Completions(wanted) => {
            Ok(print(&manual::completions(definition(), wanted.shell))?)
        }
        MonitorCommand::Man(wanted) => {
            let made = wanted.make(definition(), cli.json);
            Ok(print(&made.map_err(MonitorFailure::Pages)?)?)
        }
    }
}

impl GivenOptions {
    /// Reads the configuration and sets up logging.
    fn config(
        self,
        format: Option<LogFormat>,
        protocol: u32,
    ) -> Result<MonitorConfig, MonitorConfigError> {
        let file = self.file()?;
        logging::start(format.or(file.log_format).unwrap_or_default(), LOG_LEVELS);
        Ok(MonitorConfig { protocol, ..self.options.or(file.options).check()? })
    }

    /// The host's file configures one monitor, so it is ignored for any other data directory.
    fn file(&self) -> Result<MonitorFile, MonitorConfigError> {
        let path = match (&self.config, &self.options.data_dir) {
            (Some(path), _) => Some(path.clone()),
            (None, None) => program::file::of_host("monitor.toml"),
            (None, Some(_)) => None,
        };
        let Some(path) = path else { return Ok(MonitorFile::default()) };
        program::file::read(&path, OtherKeys::Rejected).map_err(MonitorConfigError::File)
    }
}

fn runtime() -> io::Result<tokio::runtime::Runtime> {
    // After a burst of reports, tasks wait in the global queue. By default newer ones overtake them for long.
    tokio::runtime::Builder::new_multi_thread().global_queue_interval(8).enable_all().build()
}

fn print(text: &str) -> io::Result<ExitCode> {
    writeln!(io::stdout(), "{}", text.trim_end())?;
    Ok(ExitCode::SUCCESS)
}

fn print_version(as_json: bool, protocol: u32) -> io::Result<ExitCode> {
    let version = ProgramVersion { protocol, ..ProgramVersion::of("pgtandem-monitor") };
    print(&if as_json { serde_json::json!(version).to_string() } else { version.to_string() })
}

fn print_prepared(
    as_json: bool,
    config: &MonitorConfig,
    prepared: PreparedMonitor,
) -> io::Result<ExitCode> {
    let result = match prepared {
        PreparedMonitor::New => "initialised",
        PreparedMonitor::Already => "already initialised",
    };
    let dir = config.data_dir.display();
    if as_json {
        let new = prepared == PreparedMonitor::New;
        return print(&serde_json::json!({ "data_dir": config.data_dir, "new": new }).to_string());
    }
    print(&format!("{dir}: {result}"))
}

fn print_rescued(as_json: bool, config: &MonitorConfig, formations: usize) -> io::Result<ExitCode> {
    let dir = &config.data_dir;
    if as_json {
        return print(
            &serde_json::json!({ "data_dir": dir, "formations": formations }).to_string(),
        );
    }
    print(&format!(
        "{}: rescued; start this monitor, and it rebuilds its clusters ({formations}) from the keepers' saved state",
        dir.display()
    ))
}

fn print_rules(as_json: bool) -> io::Result<ExitCode> {
    if as_json {
        return print(&format!("{:#}", rules_json()));
    }
    let rules = fsm::rules::RULES.iter().map(|rule| {
        format!(
            "{} [{} -> {}]: {}",
            rule.name,
            String::from(rule.phase),
            rule.next,
            rule.conditions
        )
    });
    print(&rules.collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use program::arguments::unlike;

    /// Each option has the same name as flag, variable and key of the file.
    #[test]
    fn every_option_has_a_variable_and_a_place_in_the_file() {
        let definition = definition();
        definition.clone().debug_assert();
        let in_file =
            |line: &str| program::file::parse::<MonitorFile>(line, OtherKeys::Rejected).is_ok();
        assert_eq!(unlike(&definition, "run", in_file), [""; 0]);
        assert!(!in_file("no-such-option = 1"));
    }

    #[test]
    fn the_example_of_the_file_is_valid() {
        let text = program::file::uncommented(include_str!("../../deploy/etc/monitor.toml"));
        let file: MonitorFile = program::file::parse(&text, OtherKeys::Rejected).unwrap();
        assert!(file.options.check().is_ok());
    }
}
