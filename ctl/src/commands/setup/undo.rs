//! The way back: ends the keeper of this host, and leaves an ordinary PostgreSQL that continues to run and to stream.
//!
//! What must hold: failover is paused before the first keeper ends, and that is the primary's, so that the sync set no
//! longer changes. No other node stays a candidate, since the monitors may take the released primary for a failed one.

use super::applied::AppliedRecord;
use super::cluster_file::ClusterFile;
use super::host_files::{self, KEEPER};
use super::waiting::LiveCluster;
use super::{leftovers, patroni, refused, services, unusable};
use crate::config::state_dir;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{deadline_after, result_of};
use postgres::config::{self, ManagedConfig, quote};
use postgres::datadir::DataDir;
use postgres::durable;
use program::causes::in_full;
use shared::api::{HealthLevel, NodeStatus, OperatorAction};
use shared::settings::NodeKey;
use shared::spec::SyncSpec;
use std::path::{Path, PathBuf};

/// The limit of each wait for the monitors.
const TIMEOUT_S: u64 = 30;
const LAST_STEP: &str =
    "after the last host, run `systemctl disable --now pgtandem-monitor` on each";
const HEADING: &str = "# From pgtandem, which has managed this cluster.";

#[derive(Debug, clap::Args)]
pub struct UndoOptions {
    /// The file from `pgtandem setup new`
    file: PathBuf,
    /// States that all monitors are lost or stopped for good, so that failover need not be paused
    #[arg(long)]
    without_monitors: bool,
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
        if managed(&dir)?.is_some() {
            let cluster = LiveCluster::new(&file, TIMEOUT_S)?;
            match (cluster.connect().await, self.without_monitors) {
                (Ok(_), _) => pause(&cluster, &node).await?,
                (Err(_), true) => check_runs(&dir)?,
                (Err(why), false) => {
                    let message = format!(
                        "nothing was changed, since failover cannot be paused: {why}; if all monitors are gone for good, add --without-monitors"
                    );
                    return Err(CommandFailure::new(
                        CommandExit::Unreachable,
                        "no_monitor",
                        message,
                    ));
                }
            }
        }
        (record.is_undone, record.is_tidied, record.has_had_data) = (true, false, false);
        record.write(Path::new("/"))?;
        let state = state_dir(dir.path());
        services::stop_alone(KEEPER, || {
            release(&file, &dir)?;
            for path in [state.join("keeper.json"), dir.join("pgtandem.claim")] {
                durable::remove(&path).map_err(|error| unusable(in_full(&error)))?;
            }
            record.patroni_unit.as_deref().map_or(Ok(()), services::start)
        })?;
        leftovers::drop_slots(&file.options, &node, "slot_name LIKE 'pgtandem\\_%\\_keep'")?;
        let mut lines = vec![format!(
            "PostgreSQL on {node} continues without its keeper; it still needs the password and the certificate in {}",
            state.display()
        )];
        if !dir.is_standby() {
            lines.push("run this on the other hosts now, whatever `pgtandem status` says: it may take this primary for failed".to_owned());
        }

        if let Some(unit) = &record.patroni_unit {
            if !dir.is_standby() {
                lines.push("without synchronous_mode_strict, commits wait for no standby until one has its Patroni again; if `SHOW synchronous_standby_names` is still empty at the end, turn synchronous_mode off and on".to_owned());
            }
            lines.push(format!(
                "started {unit}, which is paused; {LAST_STEP}; run `patronictl resume` only when `patronictl list` shows all members"
            ));
        } else {
            lines.push(format!(
                "nothing starts it at boot, fails over or takes backups now; {LAST_STEP}"
            ));
        }
        Ok(lines)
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

fn managed(dir: &DataDir) -> Result<Option<ManagedConfig>, CommandFailure> {
    ManagedConfig::read(dir).map_err(|error| unusable(in_full(&error)))
}

/// Without a monitor, the keeper stops a primary whose commits wait for no standby.
fn check_runs(dir: &DataDir) -> Result<(), CommandFailure> {
    if dir.join("postmaster.pid").exists() {
        return Ok(());
    }
    let message = "nothing was changed, since PostgreSQL does not run here: on the primary, `pgtandem-keeper detach` starts it";
    Err(refused("busy", message))
}

async fn pause(cluster: &LiveCluster<'_>, node: &str) -> Result<(), CommandFailure> {
    let (client, status) = cluster.connect().await?;
    let (Some(primary), None) = (&status.primary, &status.operation) else {
        return Err(refused(
            "busy",
            "the cluster has no primary, or an operation is in progress: see `pgtandem status`",
        ));
    };
    let is_first = primary.as_str() == node;
    let is_candidate = |it: &NodeStatus| it.name != *primary && it.candidate_priority > 0;
    if !is_first && !status.paused && status.nodes.iter().any(is_candidate) {
        return Err(refused(
            "primary_first",
            format!("run this on the host of the primary {primary} first"),
        ));
    }
    if is_first {
        let others = status.nodes.iter().filter(|it| it.name != *primary);
        let never = others.map(|it| OperatorAction::SetNode {
            node: it.name.clone(),
            key: NodeKey::CandidatePriority.as_str().to_owned(),
            value: "0".to_owned(),
        });
        for action in [OperatorAction::Pause].into_iter().chain(never) {
            result_of(&client, &cluster.formation, &action, deadline_after(TIMEOUT_S)).await?;
        }
    }
    let awaited = async || {
        let (_, now) = cluster.connect().await?;
        if now.epoch != status.epoch || now.primary != status.primary {
            return Err(refused("busy", "the primary has just changed: try again"));
        }
        let reports =
            now.nodes.iter().any(|it| it.name == *primary && it.health == HealthLevel::Ok);
        Ok((reports && !is_first)
            .then(|| format!("`pgtandem setup undo` on the host of the primary {primary}")))
    };
    cluster.until(&[], awaited).await
}

/// Moves the managed parameters and access rules into the ordinary files.
fn release(file: &ClusterFile, dir: &DataDir) -> Result<(), CommandFailure> {
    let Some(managed) = managed(dir)? else { return Ok(()) };
    if !dir.is_standby()
        && managed.setting("synchronous_standby_names") == Some(&SyncSpec::blocking_setting())
    {
        services::start(KEEPER)?;
        return Err(refused("busy", "the primary was changing its sync set: try again"));
    }
    let has_archive = host_files::stanza(file).0.is_some()
        && managed.setting("archive_command").is_some_and(|it| it.contains(KEEPER));
    let plain = |(name, value): (&str, &str)| {
        let value = match name {
            "synchronous_standby_names" if dir.is_standby() => return None,
            "restart_after_crash" | "restore_command" => return None,
            _ if name.starts_with("pgtandem.") || name.starts_with("recovery_target") => {
                return None;
            }
            "archive_mode" if has_archive => "on".to_owned(),
            "archive_command" if has_archive => archive_command(file, dir),
            _ => value.to_owned(),
        };
        Some(format!("{name} = {}\n", quote(&value)))
    };
    let lines =
        format!("\n{HEADING}\n{}", managed.settings().filter_map(plain).collect::<String>());
    let is_own = |line: &[u8]| {
        !line.starts_with(b"# pgtandem: ")
            && !String::from_utf8_lossy(line).contains(&format!("'{}'", config::FILE))
    };
    leftovers::edit(dir, "postgresql.conf", is_own, &lines)?;
    leftovers::edit(dir, "pg_hba.conf", is_own, "")?;
    // A server that the keeper has started reads this file, and has to follow the one that Patroni writes.
    let patroni = file.patroni.as_deref().and_then(|it| patroni::local_config(it).ok());
    let config_dir = patroni.as_ref().and_then(|it| it.pointer("/postgresql/config_dir")?.as_str());
    let settings = config_dir.map_or(dir.path(), Path::new).join("postgresql.conf");
    let include = format!("include = {}\n", quote(&settings.to_string_lossy()));
    leftovers::edit(dir, config::START_FILE, |_| false, &include)?;
    durable::remove(&dir.join(config::FILE)).map(drop).map_err(|error| unusable(in_full(&error)))
}

/// The keeper's own command works only while it runs.
fn archive_command(file: &ClusterFile, dir: &DataDir) -> String {
    let (stanza, config) = host_files::stanza(file);
    let config = config.map(|path| format!(" --config=\"{}\"", path.display())).unwrap_or_default();
    format!(
        "pgbackrest{config} --stanza={} --pg1-path=\"{}\" archive-push %p",
        stanza.unwrap_or("main"),
        dir.path().display()
    )
}
