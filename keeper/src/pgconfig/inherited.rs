//! Data that another group has managed, such as a restored backup, with which a new group begins. They have the managed
//! file and the passwords of that group, so they need an adoption like any other cluster.

use super::given::GivenSettings;
use super::managed::read_managed;
use crate::auto_conf;
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use postgres::config::{self, ManagedConfig};
use postgres::instance::ServerInstance;
use postgres::{durable, hba};
use shared::goal::{Assignment, NodeGoal};

const HEADING: &str = "# From the formation that managed these data before.";

/// Called before an assignment is accepted. The first primary of a group has written no managed file yet.
pub fn disown_for(
    local: &LocalMember,
    server: &LocalServer,
    next: &Assignment,
) -> Result<(), StepError> {
    let founds = matches!(next.goal, NodeGoal::Primary { timeline: None, .. })
        && next.lineage.0.iter().all(|entry| entry.start.is_none())
        && local.persisted().is_none_or(|known| known.assignment.epoch < next.epoch);
    if !founds || read_managed(server).is_none() {
        return Ok(());
    }
    let ServerInstance { data_dir, owner, .. } = server.instance();
    if local.config().archive.is_some() {
        // pgBackRest writes it for `--archive-mode=off`.
        disk(|| auto_conf::forget(data_dir, owner, |name| name == "archive_mode"))?;
    }
    disk(|| disown(server.instance()))
}

/// Removes the managed parts. Applications depend on the settings and access rules of the former formation, so these
/// move into the ordinary files. Blocks on the disk.
pub(crate) fn disown(instance: &ServerInstance) -> Result<(), StepError> {
    let ServerInstance { data_dir, owner, .. } = instance;
    let Some(managed) = ManagedConfig::read(data_dir)? else { return Ok(()) };
    let given = GivenSettings::read(&managed);
    let lines =
        given.values.iter().map(|(name, value)| format!("{name} = {}", config::quote(value)));
    add_settings(instance, HEADING, &lines.collect::<Vec<_>>())?;
    hba::apply(data_dir, &[], owner)?;
    if !given.hba.is_empty() {
        let rules = format!("{HEADING}\n{}\n\n", given.hba.join("\n")).into_bytes();
        data_dir.write("pg_hba.conf", &[rules, read(instance, "pg_hba.conf")?].concat(), owner)?;
    }
    durable::remove(&data_dir.join(config::FILE))?;
    Ok(())
}

/// The configuration of a backup may have an `archive_command` for the archive that it comes from. Blocks on the disk.
pub(crate) fn end_archiving(instance: &ServerInstance) -> Result<(), StepError> {
    let archives =
        |name: &str| ["archive_mode", "archive_command", "archive_library"].contains(&name);
    auto_conf::forget(&instance.data_dir, &instance.owner, archives)?;
    let heading = "# A restored copy must not write to the archive of its source.";
    add_settings(instance, heading, &["archive_mode = off".to_owned()])
}

/// Appends lines to `postgresql.conf`. Blocks on the disk.
pub(crate) fn add_settings(
    instance: &ServerInstance,
    heading: &str,
    lines: &[String],
) -> Result<(), StepError> {
    if !lines.is_empty() {
        let added = format!("\n{heading}\n{}\n", lines.join("\n")).into_bytes();
        let text = [read(instance, "postgresql.conf")?, added].concat();
        instance.data_dir.write("postgresql.conf", &text, &instance.owner)?;
    }
    Ok(())
}

fn read(instance: &ServerInstance, name: &str) -> Result<Vec<u8>, StepError> {
    let text = std::fs::read(instance.data_dir.join(name));
    text.map_err(|error| StepError::NotSo(format!("cannot read {name}: {error}")))
}
