//! `pgtandem config`: the settings of PostgreSQL. The monitor validates and stores them; this module sends the
//! request and waits for the nodes.
//!
//! A change is valid as soon as the monitor has stored it, so it is not an operation. The command then waits until
//! every reachable node has loaded it, or until `--timeout` expires.

mod edit;
mod show;

pub(super) use show::notes;

use crate::context::{self, CommandContext};
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{self, WaitOptions, deadline_after, is_passing};
use crate::output;
use crate::progress::PAUSE;
use client::MonitorClient;
use shared::api::{OperationOutcome, OperationResult, OperatorAction};
use shared::ids::{NodeName, Revision};
use shared::pgsettings::{NodeConfig, PostgresConfig};
use std::collections::BTreeMap;
use std::str::FromStr;
use tokio::time::{Instant, sleep};

/// Shows and changes the settings of PostgreSQL on all nodes
#[derive(Debug, clap::Args)]
pub struct ConfigCommand {
    #[command(subcommand)]
    what: ConfigAction,
}

#[derive(Debug, clap::Subcommand)]
enum ConfigAction {
    /// Shows what is set, what is in force on each node, and what waits for a restart
    Show {
        /// Only this node
        node: Option<NodeName>,
    },
    /// Sets settings for all nodes, or for one
    Set {
        /// Names and values
        #[arg(required = true, value_name = "NAME=VALUE")]
        settings: Vec<AssignedSetting>,
        #[command(flatten)]
        place: ConfigScope,
        #[command(flatten)]
        wait: WaitOptions,
    },
    /// Removes settings, so that postgresql.conf applies again
    Unset {
        /// Their names
        #[arg(required = true, value_name = "NAME")]
        settings: Vec<String>,
        #[command(flatten)]
        place: ConfigScope,
        #[command(flatten)]
        wait: WaitOptions,
    },
    /// Opens the settings in $VISUAL or $EDITOR, and applies the changes
    Edit {
        #[command(flatten)]
        place: ConfigScope,
        #[command(flatten)]
        wait: WaitOptions,
    },
}

/// For whom.
#[derive(Debug, clap::Args)]
struct ConfigScope {
    /// Only for this node
    #[arg(long, value_name = "NODE")]
    node: Option<NodeName>,
}

/// `NAME=VALUE`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct AssignedSetting {
    name: String,
    value: String,
}

impl FromStr for AssignedSetting {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((name, value)) if !name.trim().is_empty() => {
                // Only the name is trimmed: a log_line_prefix may end with a space.
                Ok(Self { name: name.trim().to_owned(), value: value.to_owned() })
            }
            Some(_) | None => Err("write it as NAME=VALUE".to_owned()),
        }
    }
}

/// New values by name; `None` resets a setting.
type SettingChanges = BTreeMap<String, Option<String>>;

impl ConfigCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        match self.what {
            ConfigAction::Show { node } => show::show(context, node.as_ref()).await,
            ConfigAction::Set { settings, place, wait } => {
                let changes = once(settings.into_iter().map(|it| (it.name, Some(it.value))))?;
                apply(context, &ConfigRequest::new(place.node, changes).action(), &wait).await
            }
            ConfigAction::Unset { settings, place, wait } => {
                let changes = once(settings.into_iter().map(|name| (name, None)))?;
                apply(context, &ConfigRequest::new(place.node, changes).action(), &wait).await
            }
            ConfigAction::Edit { place, wait } => edit::edit(context, place.node, &wait).await,
        }
    }
}

/// The changes, if each setting is named only once. Names are case-insensitive, as in PostgreSQL.
fn once(
    given: impl Iterator<Item = (String, Option<String>)>,
) -> Result<SettingChanges, CommandFailure> {
    let mut changes = SettingChanges::new();
    for (name, value) in given {
        if changes.keys().any(|known| known.eq_ignore_ascii_case(&name)) {
            let message = format!("{name} is given twice: remove one of them");
            return Err(CommandFailure::new(CommandExit::BadArguments, "bad_arguments", message));
        }
        changes.insert(name, value);
    }
    Ok(changes)
}

/// The requested changes.
#[derive(Debug)]
struct ConfigRequest {
    node: Option<NodeName>,
    changes: SettingChanges,
    if_revision: Option<Revision>,
}

impl ConfigRequest {
    fn new(node: Option<NodeName>, changes: SettingChanges) -> Self {
        Self { node, changes, if_revision: None }
    }

    fn action(self) -> OperatorAction {
        let Self { node, changes, if_revision } = self;
        OperatorAction::Configure { node, changes, if_revision, by: context::user() }
    }
}

/// Requests the changes, waits for the nodes, and prints the result.
pub(super) async fn apply(
    context: &CommandContext,
    action: &OperatorAction,
    wait: &WaitOptions,
) -> Result<CommandExit, CommandFailure> {
    let client = context.client()?;
    let deadline = deadline_after(wait.timeout);
    let mut result = operation::submit(&client, &context.formation, action, deadline).await?;
    if !wait.no_wait {
        result = until_applied(context, &client, result, deadline).await?;
    }
    operation::show(context, &result)?;
    Ok(CommandExit::of_outcome(result.outcome))
}

/// Waits until all reachable nodes have loaded or rejected the newest settings. There is no event for that, since the
/// record does not change.
pub(super) async fn until_applied(
    context: &CommandContext,
    client: &MonitorClient,
    done: OperationResult,
    deadline: Instant,
) -> Result<OperationResult, CommandFailure> {
    loop {
        match client.postgres_settings(&context.formation).await {
            Ok(config) if missing(&config).is_empty() => {
                print_next_steps(context, &config);
                return Ok(with_refusals(done, &config));
            }
            Ok(config) if Instant::now() >= deadline => {
                let names: Vec<_> = missing(&config).iter().map(ToString::to_string).collect();
                print_next_steps(context, &config);
                let why = format!("not applied yet by {}", names.join(", "));
                return Ok(timed_out(done, &why));
            }
            Err(error) if is_passing(&error) && Instant::now() >= deadline => {
                return Ok(timed_out(done, &error.to_string()));
            }
            Ok(_) => {}
            Err(error) if is_passing(&error) => {}
            Err(error) => return Err(error.into()),
        }
        sleep(PAUSE).await;
    }
}

/// The change is stored even if the nodes have not confirmed it.
fn timed_out(done: OperationResult, why: &str) -> OperationResult {
    let reason = format!("{}; recorded, and {why}: see `pgtandem config show`", done.reason);
    OperationResult { outcome: OperationOutcome::Timeout, reason, ..done }
}

/// The reachable nodes that have not loaded the newest settings.
fn missing(config: &PostgresConfig) -> Vec<&NodeName> {
    let waits = |node: &&NodeConfig| node.reachable && !node.applied && node.refused.is_none();
    config.nodes.iter().filter(waits).map(|node| &node.name).collect()
}

/// The monitor accepted the change, but a server rejected it.
fn with_refusals(done: OperationResult, config: &PostgresConfig) -> OperationResult {
    let refused: Vec<_> = config
        .nodes
        .iter()
        .filter_map(|node| {
            Some(format!("{} keeps its previous settings: {}", node.name, node.refused.as_ref()?))
        })
        .collect();
    if refused.is_empty() {
        return done;
    }
    OperationResult { outcome: OperationOutcome::Failed, reason: refused.join("; "), ..done }
}

/// The remaining steps for the operator.
fn print_next_steps(context: &CommandContext, config: &PostgresConfig) {
    if context.json {
        return;
    }
    for node in &config.nodes {
        if !node.pending_restart.is_empty() {
            let names: Vec<_> = node.pending_restart.iter().map(String::as_str).collect();
            output::note(&format!("{}: waits for a restart: {}", node.name, names.join(", ")));
        }
        for wait in &node.waits {
            output::note(&format!("{}: {wait}", node.name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_values_are_told_apart_at_the_first_sign() {
        let read = |text: &str| text.parse::<AssignedSetting>().map(|it| (it.name, it.value));
        let pair = |name: &str, value: &str| Ok((name.to_owned(), value.to_owned()));
        assert_eq!(read("work_mem=8MB"), pair("work_mem", "8MB"));
        assert_eq!(read(" log_line_prefix =%m "), pair("log_line_prefix", "%m "));
        assert_eq!(read("x.options=a=b"), pair("x.options", "a=b"));
        assert_eq!(read("log_line_prefix="), pair("log_line_prefix", ""));
        assert!(read("work_mem").is_err() && read("=1").is_err());
    }

    #[test]
    fn each_setting_is_named_once() {
        let names = |names: &[&str]| once(names.iter().map(|name| ((*name).to_owned(), None)));
        assert_eq!(names(&["a", "b"]).unwrap().len(), 2);
        assert!(names(&["a", "b", "A"]).unwrap_err().to_string().starts_with("A is given twice"));
    }
}
