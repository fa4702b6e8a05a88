//! Replaces the Patroni of this host by its keeper.
//!
//! What must hold: all of Patroni is paused before the first keeper starts, and no host has both. The primary goes first,
//! then one standby after the other, the synchronous ones last. So commits always have a standby that confirms them, and
//! load balancers miss only a moment of answers.

use super::applied::AppliedRecord;
use super::host_files::{KEEPER, MONITOR};
use super::patroni::{self, PatroniMember};
use super::waiting::LiveCluster;
use super::{refused, services};
use crate::failure::CommandFailure;
use postgres::datadir::DataDir;
use postgres::managers::{self, OtherManager};
use serde_json::json;
use std::path::Path;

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
    let dir = DataDir::new(options.pgdata_of(&options.node_on(host).unwrap_or_default()));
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
        // Patroni may fail over until it is paused, so the role is checked again after that.
        if !dir.is_standby() {
            pause(cluster, config)?;
        }
        if !dir.is_standby() {
            return Ok(None);
        }
        if !cluster.connect().await.is_ok_and(|(_, status)| status.primary.is_some()) {
            return Ok(Some("`pgtandem setup apply` on the host of the primary".to_owned()));
        }
        let members = patroni::members(config)?;
        Ok(cluster.awaited(&earlier_standbys(&members, host), &[]).await)
    };
    cluster.until(&[MONITOR], awaited).await?;
    record.patroni_unit = Some(unit.to_owned());
    record.services.insert(KEEPER.to_owned());
    record.outdated.remove(KEEPER);
    record.write(Path::new("/"))?;
    services::stop_alone(unit, || services::start(KEEPER))
}

fn pause(cluster: &LiveCluster<'_>, config: &Path) -> Result<(), CommandFailure> {
    let members = patroni::members(config)?;
    if let Some(other) =
        members.iter().find(|it| cluster.file.options.node_on(it.address().0).is_none())
    {
        let message = format!(
            "Patroni has the member {}, and the file lacks it: add it to hosts, or remove it from Patroni",
            other.member
        );
        return Err(refused("cannot_adopt", message));
    }
    // A member that would fail over reads this first, however late it is.
    let is_paused = || {
        Ok::<_, CommandFailure>(patroni::shared_config(config)?.get("pause") == Some(&json!(true)))
    };
    if !is_paused()? {
        let said = patroni::patronictl(config, &["pause", "--wait"])?;
        if !is_paused()? {
            let last = said.lines().last().unwrap_or_default();
            return Err(refused("cannot_adopt", format!("Patroni has not paused: {last}")));
        }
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
