//! `systemd`: prints the unit file for this keeper.

use crate::agent::STOP_TIMEOUT_MS;
use crate::failure::KeeperFailure;
use crate::limits::LONGEST_STOP;
use program::unit::{self, SystemdUnit, UnitError};
use shared::api::ApiError;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// Options for the unit file or for this command, which the keeper does not get.
const OWN: [&str; 3] = ["user", "json", "version"];

/// The unit file for a keeper with the options of this command.
pub(crate) fn unit(
    definition: clap::Command,
    user: Option<String>,
    directories: Vec<PathBuf>,
) -> Result<String, ApiError> {
    let refused = |error: UnitError| KeeperFailure::BadValue.error(error.to_string());
    let consent = Duration::from_millis(STOP_TIMEOUT_MS);
    let unit = SystemdUnit {
        description: "Keeper of pgtandem, with its PostgreSQL",
        program: unit::this_program().map_err(refused)?,
        arguments: arguments(definition).map_err(refused)?,
        directories,
        user,
        longest_stop: consent + LONGEST_STOP,
        waits: false,
    };
    Ok(unit.to_string())
}

fn arguments(definition: clap::Command) -> Result<Vec<OsString>, UnitError> {
    let mut words = vec![OsString::from("run")];
    words.extend(unit::of_this_command(definition, "systemd", &OWN)?);
    Ok(words)
}
