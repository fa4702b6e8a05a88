//! Replaces the `pg_autoctl` of this host by its keeper. PostgreSQL is its child, so an ordinary stop would end both.
//!
//! What must hold: its monitor is stopped first, so that it changes no node while some have keepers. The primary goes
//! first, then one standby after the other.

use super::applied::AppliedRecord;
use super::{output_of, refused, takeover, unusable};
use crate::failure::CommandFailure;
use postgres::datadir::DataDir;
use postgres::managers::{self, OtherManager};
use postgres::owner::SystemUser;
use rustix::process::{Pid, Signal, kill_process};

const PROGRAM: &str = "pg_autoctl";
/// How `pgtandem-keeper check` begins its lines about the program and its unit.
pub const NAMES: &[&str] = &[PROGRAM, "pgautofailover"];

/// The unit of this directory's `pg_autoctl`, if that runs or is enabled.
pub fn unit(dir: &DataDir) -> Option<String> {
    let unit = |manager| match manager {
        OtherManager::Process { pid, .. } => postgres::unit::of_process(pid),
        OtherManager::Unit(unit) => Some(unit),
    };
    managers::of(dir).into_iter().filter_map(unit).find(|unit| unit.starts_with("pgautofailover"))
}

pub fn check_monitor_is_stopped(dir: &DataDir) -> Result<(), CommandFailure> {
    let owner = SystemUser::of(dir.path()).map_err(|error| unusable(error.to_string()))?;
    let mut get = owner.command(PROGRAM);
    get.args(["config", "get", "pg_autoctl.monitor", "--pgdata"]).arg(dir.path());
    let uri = output_of(get.as_std_mut())
        .map_err(|why| unusable(format!("`{PROGRAM} config get` failed: {why}")))?;
    // The variable of libpq cannot take a URI, and an argument must not have a password.
    let address = uri.rsplit('@').next().and_then(|it| it.split(['/', '?']).next());
    let mut ready = owner.command("pg_isready");
    ready.arg("--dbname").arg(format!("postgresql://{}", address.unwrap_or_default()));
    match ready.as_std_mut().output().map(|it| it.status.code()) {
        // There is no answer.
        Ok(Some(2)) => Ok(()),
        Ok(_) => Err(refused(
            "cannot_adopt",
            format!(
                "nothing was changed, since the monitor of pg_auto_failover runs at {}: stop and disable it first",
                address.unwrap_or_default()
            ),
        )),
        Err(error) => Err(unusable(format!("cannot run pg_isready: {error}"))),
    }
}

pub fn replace(unit: &str, record: &mut AppliedRecord) -> Result<(), CommandFailure> {
    takeover::replace_unit(unit, record, || {
        for pid in managers::in_unit(PROGRAM, unit).into_iter().filter_map(Pid::from_raw) {
            // It may have ended by itself.
            kill_process(pid, Signal::KILL).unwrap_or_default();
        }
    })
}
