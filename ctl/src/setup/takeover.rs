//! Finds, pauses and ends the Patroni of this host. [`super::plan::takeover`] has the order.

use super::applied::AppliedRecord;
use super::cluster_file::ClusterFile;
use super::host_files::KEEPER;
use super::host_service::HostService;
use super::patroni;
use super::plan::takeover::NOT_LEADER;
use super::{refused, services};
use crate::config::state_dir;
use crate::failure::CommandFailure;
use postgres::datadir::DataDir;
use postgres::managers::{self, OtherManager};
use std::net::TcpListener;
use std::path::Path;
use tokio::time::sleep;

/// The unit of this directory's Patroni, if that runs or is enabled.
pub fn patroni_unit(dir: &DataDir) -> Result<Option<String>, CommandFailure> {
    match managers::of(dir).into_iter().next() {
        None => Ok(None),
        Some(OtherManager::Unit(unit)) => Ok(Some(unit)),
        Some(OtherManager::Process { pid, .. }) => {
            let unit = postgres::unit::of_process(pid).filter(|unit| {
                services::systemctl(&["show", "--value", "--property=MainPID", unit])
                    .is_ok_and(|main| main == pid.to_string())
            });
            let message = format!(
                "nothing was changed: Patroni (process {pid}) is not the main process of a unit of systemd; run `patronictl pause --wait`, and stop it yourself"
            );
            unit.map(Some).ok_or_else(|| refused("cannot_adopt", message))
        }
    }
}

/// Ends a former manager, by `end` if that takes more than its unit, and starts the keeper.
pub fn replace_unit(
    unit: &str,
    record: &mut AppliedRecord,
    end: impl FnOnce(),
) -> Result<(), CommandFailure> {
    record.write_start_of(HostService::Keeper)?;
    services::exclude_beside(unit, KEEPER)?;
    services::stop_alone(unit, "SIGKILL", || {
        end();
        services::start(KEEPER)
    })
}

/// Records what the way back needs, and kills vip-manager, which would remove the address on any other signal. The address
/// need not move while Patroni is paused.
pub fn end_companions(
    file: &ClusterFile,
    record: &mut AppliedRecord,
) -> Result<(), CommandFailure> {
    record.patroni_variables = file.options.patroni.as_deref().map_or_default(patroni::variables);
    let found = file.options.virtual_ip.and_then(patroni::unit_of_address);
    record.address_unit = found.or(record.address_unit.take());
    record.write(Path::new("/"))?;
    let Some(unit) = &record.address_unit else { return Ok(()) };
    services::exclude_beside(unit, KEEPER)?;
    services::stop_alone(unit, "SIGKILL", || Ok(()))
}

/// Gives the virtual IP back. vip-manager would remove it while Patroni has no leader. Returns what the operator should know.
pub fn restart_companions(
    file: &ClusterFile,
    record: &AppliedRecord,
) -> Result<Option<String>, CommandFailure> {
    let Some(unit) = &record.address_unit else {
        return Ok(file.options.virtual_ip.map(|ip| {
            format!("nothing on this host moves the virtual IP {ip} now, or adds it after a reboot: give the applications another address, or start another manager for it")
        }));
    };
    services::end_exclusion(unit)?;
    services::end_alone(unit)?;
    services::start(unit)?;
    Ok(Some(format!("started {unit}")))
}

/// A host with data whose Patroni was not found: an earlier run has stopped it, or the operator.
pub fn check_stopped(
    file: &ClusterFile,
    dir: &DataDir,
    host: &str,
    has_primary: bool,
) -> Result<(), CommandFailure> {
    let Some(config) = &file.options.patroni else { return Ok(()) };
    let port = file.options.ports().1;
    let why = if TcpListener::bind(("0.0.0.0", port)).is_err() {
        format!(
            "port {port} is in use: run `patronictl pause --wait`, and stop the Patroni of this host"
        )
    } else if has_primary {
        return Ok(());
    } else if !patroni::is_paused(config)? {
        "this host has no running Patroni: start it, and wait until `patronictl list` shows it"
            .to_owned()
    } else if !dir.is_standby()
        && patroni::members(config)?.iter().any(|it| it.is_leader() && it.address().0 != host)
    {
        NOT_LEADER.to_owned()
    } else {
        return Ok(());
    };
    Err(refused("cannot_adopt", format!("nothing was changed, since {why}")))
}

/// A host that was removed from an earlier cluster, and has gone back to Patroni, still has the state of its keeper.
pub fn check_no_former_node(dir: &DataDir) -> Result<(), CommandFailure> {
    if patroni_unit(dir)?.is_none() {
        return Ok(());
    }
    let message = format!(
        "nothing was changed, since Patroni manages this host, and {} is left from an earlier cluster: delete it",
        state_dir(dir.path()).display()
    );
    Err(refused("cannot_adopt", message))
}

/// A member that would fail over reads the pause first, however late it is.
pub async fn pause(config: &Path) -> Result<(), CommandFailure> {
    if patroni::is_paused(config)? {
        // The wait of an earlier run may have been interrupted, and this host's Patroni disarms its watchdog only in its
        // next cycle. `patronictl` does not show that.
        sleep(patroni::cycle(&patroni::shared_config(config)?)).await;
        return Ok(());
    }
    let said = patroni::patronictl(config, &["pause", "--wait"])?;
    if !patroni::is_paused(config)? {
        let last = said.lines().last().unwrap_or_default();
        return Err(refused("cannot_adopt", format!("Patroni has not paused: {last}")));
    }
    Ok(())
}
