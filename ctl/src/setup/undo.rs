//! The way back: ends the keeper of this host, and leaves an ordinary PostgreSQL that continues to run and to stream.

mod files;
mod patroni_sync;
mod settling;
mod task;

use super::applied::AppliedRecord;
use super::cluster::LiveCluster;
use super::cluster_file::ClusterFile;
use super::host_files;
use super::host_service::HostService;
use super::{patroni, refused, rounds, secrets, services, takeover, unusable};
use crate::config::state_dir;
use crate::failure::CommandFailure;
use postgres::datadir::DataDir;
use std::path::{Path, PathBuf};
use task::UndoTask;

const LAST_STEP: &str =
    "after the last host, run `systemctl disable --now pgtandem-monitor` on each";

#[derive(Debug, clap::Args)]
pub struct UndoOptions {
    /// The file from `pgtandem setup new`
    file: PathBuf,
    /// States that all monitors are lost or stopped for good, so that failover need not be paused
    #[arg(long)]
    without_monitors: bool,
    /// States that no application connects through a load balancer, which needs the keepers; required unless Patroni takes over
    #[arg(long)]
    without_balancer: bool,
}

impl UndoOptions {
    /// Returns what was done, and what is left to do.
    pub async fn undo(&self) -> Result<Vec<String>, CommandFailure> {
        services::check_host()?;
        let (file, mut record) =
            (ClusterFile::read(&self.file)?, AppliedRecord::read(Path::new("/"))?);
        secrets::check_identity(Path::new("/"), &file).await?;
        let Some(node) = file.options.node_on(&record.host) else {
            let had_node =
                record.services.contains(&HostService::Keeper) || record.patroni_unit.is_some();
            if !had_node && file.options.monitor_hosts().contains(&record.host.as_str()) {
                return Ok(vec![format!(
                    "this host has only a monitor, so nothing was changed; {LAST_STEP}"
                )]);
            }
            return Err(unusable(
                "`pgtandem setup apply` has set up no node of this file here; on a host that was removed from it, start the former manager yourself",
            ));
        };
        let dir = DataDir::new(file.options.pgdata_of(&node));
        if !record.services.contains(&HostService::Keeper) && !state_dir(dir.path()).exists() {
            takeover::restart_companions(&file, &record)?;
            return Ok(vec![format!(
                "{node} has no keeper yet, so nothing was changed; {LAST_STEP}"
            )]);
        }
        if let (Some(config), None) = (&file.options.patroni, &record.patroni_unit) {
            record.patroni_unit = Some(patroni_of_added_host(config, &dir)?);
        }
        let mut task = UndoTask::new(self, LiveCluster::new(&file)?, &node, &dir, &mut record);
        let notes = rounds::run(&mut task).await;
        let has_released = task.has_released;
        // Also after a failure.
        patroni_sync::turn_on(&file, &mut record)?;
        let mut notes = notes?;
        notes.extend(takeover::restart_companions(&file, &record)?);
        if !has_released {
            return Ok([vec![format!("{node} is with Patroni already")], notes].concat());
        }
        let left = format!(
            "PostgreSQL on {node} continues without its keeper; it still needs the password and the certificate in {}",
            state_dir(dir.path()).display()
        );
        let archive = host_files::stanza(&file).1;
        let archive = archive.map(|path| format!("its archiving needs {}", path.display()));
        let monitors = self.without_monitors.then(|| {
            "disable the monitors before they can start again: they would replace the primary"
                .to_owned()
        });
        let others = (!dir.is_standby()).then(|| "run this on the other hosts now".to_owned());
        let last = record.patroni_unit.map_or_else(
            || format!("nothing starts it at boot, fails over or takes backups now; {LAST_STEP}"),
            |unit| format!("started {unit}, which is paused; {LAST_STEP}; run `patronictl resume` only when `patronictl list` shows all members"),
        );
        let lines = [Some(left), archive, monitors, others, Some(last)];
        Ok(lines.into_iter().flatten().chain(notes).collect())
    }
}

/// The unit for a host that was not taken over. Without it, the others would elect a second primary.
fn patroni_of_added_host(config: &Path, dir: &DataDir) -> Result<String, CommandFailure> {
    const UNIT: &str = "patroni.service";
    let local = patroni::local_config(config).unwrap_or_default();
    let data_dir = local.pointer("/postgresql/data_dir").and_then(|it| it.as_str());
    let loaded = services::systemctl(&["show", "--value", "--property=LoadState", UNIT])?;
    if loaded == "loaded" && data_dir.map(Path::new) == Some(dir.path()) {
        return Ok(UNIT.to_owned());
    }
    let message = format!(
        "nothing was changed, since this host has no Patroni to go back to: install {UNIT} without starting it, and write {} with the data_dir {}",
        config.display(),
        dir.path().display()
    );
    Err(refused("no_patroni", message))
}
