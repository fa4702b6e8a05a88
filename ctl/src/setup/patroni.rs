//! Reads a running cluster of Patroni. `patronictl` does all the talking, so its store, TLS and passwords are configured as
//! they are for the operator.

mod callback;
mod config;
mod findings;
mod keys;
mod neighbours;
mod process;
mod store_clients;
mod survey;
mod translation;
mod unit;

pub use callback::CallbackOptions;
pub use config::{local_config, variables};
pub use findings::TakeoverSummary;
pub use neighbours::unit_of_address;
pub use survey::check_host;
pub use translation::describe;

use super::plan::patroni_member::PatroniMember;
use super::{output_of, unusable};
use crate::failure::CommandFailure;
use config::yaml;
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Patroni's default of `loop_wait`.
const DEFAULT_CYCLE_S: u64 = 10;
/// `patronictl` waits for its store without a limit.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

pub fn patronictl(config: &Path, arguments: &[&str]) -> Result<String, CommandFailure> {
    let limit = if arguments.contains(&"--wait") { ANSWER_LIMIT * 10 } else { ANSWER_LIMIT };
    let (mut command, began) = (Command::new("timeout"), Instant::now());
    command.args(["--foreground", &limit.as_secs().to_string(), "patronictl", "-c"]);
    output_of(command.arg(config).args(arguments).envs(variables(config))).map_err(|mut why| {
        if began.elapsed() >= limit {
            why =
                format!("no answer in {} s; check Patroni's store, such as etcd", limit.as_secs());
        }
        unusable(format!("`patronictl {}` failed: {why}", arguments.join(" ")))
    })
}

pub fn members(config: &Path) -> Result<Vec<PatroniMember>, CommandFailure> {
    serde_json::from_str(&patronictl(config, &["list", "--format", "json"])?)
        .map_err(|error| unusable(format!("cannot read the output of `patronictl list`: {error}")))
}

/// The configuration that all members share.
pub fn shared_config(config: &Path) -> Result<Value, CommandFailure> {
    yaml(&patronictl(config, &["show-config"])?).map_err(|why| {
        unusable(format!("cannot read the output of `patronictl show-config`: {why}"))
    })
}

pub fn is_paused(config: &Path) -> Result<bool, CommandFailure> {
    Ok(shared_config(config)?.get("pause") == Some(&Value::Bool(true)))
}

/// The time between two rounds of a member, with a margin.
pub fn cycle(shared: &Value) -> Duration {
    let seconds = shared.get("loop_wait").and_then(Value::as_u64);
    Duration::from_secs(seconds.unwrap_or(DEFAULT_CYCLE_S).saturating_add(1))
}

/// Changes the configuration that all members share. Unlike `patronictl pause`, this needs none of them to run.
pub fn set(config: &Path, assignment: &str) -> Result<(), CommandFailure> {
    let edit = || patronictl(config, &["edit-config", "--force", "--quiet", "--set", assignment]);
    // It fails if another host changes something at the same moment.
    edit().or_else(|_| edit()).or_else(|_| edit()).map(drop)
}
