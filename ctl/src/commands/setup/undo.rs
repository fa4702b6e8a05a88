//! The way back: ends the keeper of this host, and leaves an ordinary PostgreSQL that continues to run and to stream.
//!
//! What must hold: the monitors have recorded the way back before the first keeper ends, and that is the primary's, so
//! that the sync set no longer changes. A keeper ends between two steps, and only beside a settled server. Patroni is paused
//! before it starts. No load balancer loses its checks unasked.

mod files;
mod patroni_sync;
mod settling;

use super::applied::AppliedRecord;
use super::cluster_file::ClusterFile;
use super::host_files::{self, KEEPER};
use super::waiting::LiveCluster;
use super::{leftovers, patroni, refused, services, unusable};
use crate::config::state_dir;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{deadline_after, result_of};
use crate::output;
use postgres::datadir::DataDir;
use postgres::durable;
use program::causes::in_full;
use settling::SettlingServer;
use shared::api::{HealthLevel, OperatorAction};
use shared::host::host_port;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The limit of each wait for the monitors or the keeper.
const TIMEOUT_S: u64 = 30;
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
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
        let node = file.options.node_on(&record.host).ok_or_else(|| {
            unusable("`pgtandem setup apply` has set up no node of this file here; on a host that was removed from it, start the former manager yourself")
        })?;
        let dir = DataDir::new(file.options.pgdata_of(&node));
        if !record.services.contains(KEEPER) && !state_dir(dir.path()).exists() {
            return Ok(vec![format!(
                "{node} has no keeper yet, so nothing was changed; {LAST_STEP}"
            )]);
        }
        if let (Some(config), None) = (&file.patroni, &record.patroni_unit) {
            record.patroni_unit = Some(patroni_of_added_host(config, &dir)?);
        }
        let is_managed = files::managed(&dir)?.is_some();
        let lost_primary = if is_managed { self.prepare(&file, &node, &dir).await? } else { None };
        let needs_stream =
            lost_primary.is_none() && !self.without_monitors && file.patroni.is_none();
        let mut server = SettlingServer::new(&dir, needs_stream);
        if is_managed {
            server.settle(&LiveCluster::new(&file, TIMEOUT_S)?, &record.host).await?;
        }
        let is_back = !is_managed
            && services::state(KEEPER) != "active"
            && record.patroni_unit.as_deref().is_some_and(|it| services::state(it) == "active");
        if !is_back {
            end_keeper(&file, &server, &mut record)?;
        }
        leftovers::drop_slots(&file.options, &node, "slot_name LIKE 'pgtandem\\_%\\_keep'")?;
        if lost_primary.is_none() {
            patroni_sync::restore(&file, &node, &mut record).await?;
        }
        if is_back {
            return Ok(vec![format!("{node} is with Patroni already")]);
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
        let lines = [Some(left), archive, monitors, others, Some(last), lost_primary];
        Ok(lines.into_iter().flatten().collect())
    }

    /// Makes sure that neither the monitors nor Patroni promote a node. Returns advice if the primary seems to be lost.
    async fn prepare(
        &self,
        file: &ClusterFile,
        node: &str,
        dir: &DataDir,
    ) -> Result<Option<String>, CommandFailure> {
        // No setting proves that there is no load balancer. Patroni answers the same checks.
        if file.patroni.is_none() && !self.without_balancer {
            return Err(checks_would_end(file));
        }
        settling::check_site(dir)?;
        // A Patroni that cannot read its store stops its primary.
        let is_paused = file.patroni.as_deref().map(patroni::is_paused).transpose()?;
        let cluster = LiveCluster::new(file, TIMEOUT_S)?;
        let advice = match (cluster.connect().await, self.without_monitors) {
            (Ok(_), _) => begin_way_back(&cluster, node).await?,
            (Err(_), true) => check_runs(dir).map(|()| None)?,
            (Err(why), false) => {
                let message = format!(
                    "nothing was changed, since failover cannot be paused: {why}; if all monitors are gone for good, add --without-monitors"
                );
                return Err(CommandFailure::new(CommandExit::Unreachable, "no_monitor", message));
            }
        };
        if let (Some(config), Some(false)) = (&file.patroni, is_paused) {
            patroni::set(config, "pause=true")?;
            output::note("Patroni was resumed, and is paused again");
        }
        Ok(advice)
    }
}

fn checks_would_end(file: &ClusterFile) -> CommandFailure {
    let port = file.options.ports().0;
    let hosts: Vec<_> = file.options.members().iter().map(|it| host_port(it.1, port)).collect();
    let message = format!(
        "nothing was changed, since a load balancer would find no server without the keepers: if you have one, let applications connect to {} with target_session_attrs=read-write, and stop it; then add --without-balancer",
        hosts.join(",")
    );
    refused("health_checks_end", message)
}

fn end_keeper(
    file: &ClusterFile,
    server: &SettlingServer<'_>,
    record: &mut AppliedRecord,
) -> Result<(), CommandFailure> {
    let dir = server.dir;
    let before = (record.is_undone, record.is_tidied, record.has_had_data);
    (record.is_undone, record.is_tidied, record.has_had_data) = (true, false, false);
    record.write(Path::new("/"))?;
    services::stop_alone(KEEPER, "SIGUSR2", || {
        if let Err(refusal) = server.check_still_settled() {
            services::start(KEEPER)?;
            (record.is_undone, record.is_tidied, record.has_had_data) = before;
            record.write(Path::new("/"))?;
            return Err(refusal);
        }
        files::release(file, dir)?;
        for path in [settling::state_file(dir), dir.join("pgtandem.claim")] {
            durable::remove(&path).map_err(|error| unusable(in_full(&error)))?;
        }
        let Some(unit) = &record.patroni_unit else { return Ok(()) };
        services::start(unit)?;
        services::end_exclusion(unit)
    })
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

/// Without a monitor, the keeper stops a primary whose commits wait for no standby.
fn check_runs(dir: &DataDir) -> Result<(), CommandFailure> {
    if dir.join("postmaster.pid").exists() {
        return Ok(());
    }
    let message = "nothing was changed, since PostgreSQL does not run here: on the primary, `pgtandem-keeper detach` starts it";
    Err(refused("busy", message))
}

async fn begin_way_back(
    cluster: &LiveCluster<'_>,
    node: &str,
) -> Result<Option<String>, CommandFailure> {
    let (client, status) = cluster.connect().await?;
    let primary = status.nodes.iter().find(|it| Some(&it.name) == status.primary.as_ref());
    let primary = primary
        .ok_or_else(|| refused("busy", "the cluster has no primary: see `pgtandem status`"))?;
    let name = &primary.name;
    if name.as_str() == node {
        let action = OperatorAction::WayBack { on: true };
        result_of(&client, &cluster.formation, &action, deadline_after(TIMEOUT_S)).await?;
        if cluster.connect().await?.1.epoch != status.epoch {
            let message = "the primary has just changed: run this on the host of the new one";
            return Err(refused("busy", message));
        }
        return Ok(None);
    }
    let explained = client.explain(&cluster.formation, None).await?;
    if explained.blocked_by.iter().all(|it| it.code != "way_back") {
        let message = format!("run this on the host of the primary {name} first");
        return Err(refused("primary_first", message));
    }
    let awaited = async || {
        let (_, now) = cluster.connect().await?;
        let reports = now.nodes.iter().any(|it| it.name == *name && it.health == HealthLevel::Ok);
        Ok(reports.then(|| format!("`pgtandem setup undo` on the host of the primary {name}")))
    };
    cluster.until(&[], awaited).await?;
    let connecting = TcpStream::connect((primary.host.as_str(), primary.port));
    if timeout(CONNECT_LIMIT, connecting).await.is_ok_and(|it| it.is_ok()) {
        return Ok(None);
    }
    let lost = format!("PostgreSQL on the primary {name} does not answer");
    if status.nodes.iter().any(|it| it.name != *name && it.health != HealthLevel::Ok) {
        return Ok(Some(format!(
            "{lost}. If it is lost, promote the standby with the highest `select pg_last_wal_receive_lsn()`: Patroni may elect none, and may show no lag for one that lacks commits"
        )));
    }
    let message = format!(
        "nothing was changed, since {lost}: start it. If its host is off for good, `pgtandem resume --force` elects the standby with the most WAL; then begin again there"
    );
    Err(refused("no_primary", message))
}
