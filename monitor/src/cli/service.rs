//! `systemd`: the unit that runs this monitor.

use super::definition;
use crate::run::LONGEST_STOP;
use program::unit::{self, SystemdUnit, UnitError};
use std::ffi::OsString;
use std::path::PathBuf;

/// Options that concern the unit, or the command that prints it.
const OWN: [&str; 3] = ["user", "json", "version"];

/// The unit for a monitor with the options of this command.
pub(super) fn unit(user: Option<String>, directories: Vec<PathBuf>) -> Result<String, UnitError> {
    let unit = SystemdUnit {
        description: "Monitor of pgtandem",
        program: unit::this_program()?,
        arguments: arguments()?,
        directories,
        user,
        longest_stop: LONGEST_STOP,
        // The monitor waits for an unavailable database.
        waits: true,
    };
    Ok(unit.to_string())
}

fn arguments() -> Result<Vec<OsString>, UnitError> {
    let mut words = vec![OsString::from("run")];
    words.extend(unit::of_this_command(definition(), "systemd", &OWN)?);
    Ok(words)
}
