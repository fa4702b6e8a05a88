//! Replaces the Patroni of this host by its keeper.
//!
//! What must hold: all of Patroni is paused before the first keeper starts, and no host has both. The primary goes first,
//! then one standby after the other, the synchronous ones last. So commits always have a standby that confirms them, and
//! load balancers miss only a moment of answers.

use super::applied::AppliedRecord;
use super::cluster_file::{ClusterFile, ClusterOptions};
use super::host_files::{KEEPER, MONITOR};
use super::patroni::{self, PatroniMember};
use super::waiting::LiveCluster;
use super::{refused, services};
use crate::config::state_dir;
use crate::failure::CommandFailure;
use crate::output;
use postgres::datadir::DataDir;
use postgres::managers::{self, OtherManager};
use std::net::TcpListener;
use std::path::Path;
use tokio::time::sleep;

const NOT_LEADER: &str = "this host has the data of a primary, but is not the leader in `patronictl list`: let Patroni make it a standby first";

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

pub async fn replace_patroni(
    cluster: &LiveCluster<'_>,
    unit: &str,
    record: &mut AppliedRecord,
) -> Result<(), CommandFailure> {
    let (options, host) = (&cluster.file.options, record.host.as_str());
    let dir = options.data_dir_on(host);
    let Some(config) = &cluster.file.patroni else { return Ok(()) };
    let monitors = options.monitor_hosts();
    let awaited = async || {
        let missing = cluster.missing_founders(host).await;
        if !missing.is_empty() {
            return Ok(Some(format!(
                "`pgtandem setup apply` on {}; Patroni continues meanwhile",
                missing.join(" and ")
            )));
        }
        if let Some(awaited) = cluster.awaited(&[], &monitors).await {
            return Ok(Some(awaited));
        }
        if !dir.is_standby() {
            // Patroni may fail over until it is paused.
            check_members(options, &patroni::members(config)?, host)?;
            pause(config).await?;
            output::note(
                "Patroni is paused: do not resume it; to go back, run `pgtandem setup undo` here first",
            );
            return check_members(options, &patroni::members(config)?, host).map(|()| None);
        }
        let members = patroni::members(config)?;
        let awaited = cluster.awaited_by_standby(&earlier_standbys(&members, host)).await;
        if awaited.is_none() && !patroni::is_paused(config)? {
            pause(config).await?;
            output::note("Patroni was resumed, and is paused again");
        }
        Ok(awaited)
    };
    cluster.until(&[MONITOR], awaited).await?;
    record.patroni_unit = Some(unit.to_owned());
    replace_unit(unit, record, || ())
}

/// Ends a former manager, by `end` if that takes more than its unit, and starts the keeper.
pub fn replace_unit(
    unit: &str,
    record: &mut AppliedRecord,
    end: impl FnOnce(),
) -> Result<(), CommandFailure> {
    record.write_start_of(KEEPER)?;
    services::exclude_beside(unit, KEEPER)?;
    services::stop_alone(unit, "SIGKILL", || {
        end();
        services::start(KEEPER)
    })
}

/// A host with data whose Patroni was not found: an earlier run has stopped it, or the operator.
pub fn check_stopped(
    file: &ClusterFile,
    dir: &DataDir,
    host: &str,
    has_primary: bool,
) -> Result<(), CommandFailure> {
    let Some(config) = &file.patroni else { return Ok(()) };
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

/// Patroni has to agree that this host is the primary of all data hosts of the file.
fn check_members(
    options: &ClusterOptions,
    members: &[PatroniMember],
    host: &str,
) -> Result<(), CommandFailure> {
    let on = |host: &str| members.iter().find(|it| it.address().0 == host && it.is_running());
    let why = if !on(host).is_some_and(PatroniMember::is_leader) {
        NOT_LEADER.to_owned()
    } else if let Some(other) = members.iter().find(|it| options.node_on(it.address().0).is_none())
    {
        format!(
            "Patroni has the member {}, and the file lacks it: add it to hosts, or remove it from Patroni",
            other.member
        )
    } else if let Some((name, _)) = options.members().into_iter().find(|it| on(it.1).is_none()) {
        format!("{name} does not run in `patronictl list`: repair it, or remove it from hosts")
    } else {
        return Ok(());
    };
    Err(refused("cannot_adopt", why))
}

/// A member that would fail over reads the pause first, however late it is.
async fn pause(config: &Path) -> Result<(), CommandFailure> {
    if patroni::is_paused(config)? {
        // The wait of an earlier run may have been interrupted, and this host's Patroni disarms its watchdog only in its
        // next cycle. `patronictl` does not show that.
        sleep(patroni::cycle(config)?).await;
        return Ok(());
    }
    let said = patroni::patronictl(config, &["pause", "--wait"])?;
    if !patroni::is_paused(config)? {
        let last = said.lines().last().unwrap_or_default();
        return Err(refused("cannot_adopt", format!("Patroni has not paused: {last}")));
    }
    Ok(())
}

/// The hosts of the standbys that are taken over before this one.
fn earlier_standbys<'a>(members: &'a [PatroniMember], host: &str) -> Vec<&'a str> {
    let mut standbys: Vec<_> = members.iter().filter(|it| !it.is_leader()).collect();
    standbys.sort_by_key(|it| (it.is_synchronous(), &it.member));
    let position = standbys.iter().position(|it| it.address().0 == host).unwrap_or_default();
    standbys.iter().take(position).map(|it| it.address().0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::setup::values::listed_host;
    use serde_json::json;

    #[test]
    fn only_the_leader_of_a_whole_cluster_goes_first() {
        let hosts = ["a", "b"].map(|host| listed_host(host).unwrap()).into();
        let options = ClusterOptions { hosts, ..ClusterOptions::default() };
        let check = |rows: &[(&str, &str)]| {
            let row = |(host, role): &(&str, &str)| json!({ "Member": host, "Host": host, "Role": role, "State": "running" });
            let members: Vec<_> = serde_json::from_value(rows.iter().map(row).collect()).unwrap();
            check_members(&options, &members, "a")
                .err()
                .map(|it| it.to_string())
                .unwrap_or_default()
        };
        assert_eq!(check(&[("a", "Leader"), ("b", "Replica")]), "");
        assert_eq!(check(&[("b", "Leader")]), NOT_LEADER);
        assert!(check(&[("a", "Leader")]).starts_with("node2 does not run"));
        assert!(check(&[("a", "Leader"), ("b", "Replica"), ("c", "Replica")]).contains("member c"));
    }
}
