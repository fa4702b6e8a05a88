//! Turns the files of a node into those of an ordinary PostgreSQL.

use crate::failure::CommandFailure;
use crate::setup::cluster_file::{ClusterFile, OptionTable};
use crate::setup::host_files::{self, KEEPER};
use crate::setup::{leftovers, patroni, unusable};
use postgres::config::{self, ManagedConfig, quote};
use postgres::datadir::DataDir;
use postgres::durable;
use program::causes::in_full;
use std::path::Path;

const HEADING: &str = "# From pgtandem, which has managed this cluster.";

/// `None` after [`release`].
pub fn managed(dir: &DataDir) -> Result<Option<ManagedConfig>, CommandFailure> {
    ManagedConfig::read(dir).map_err(|error| unusable(in_full(&error)))
}

/// Moves the managed parameters and access rules into the ordinary files.
pub fn release(file: &ClusterFile, host: &str, dir: &DataDir) -> Result<(), CommandFailure> {
    let Some(managed) = managed(dir)? else { return Ok(()) };
    let own_push = file
        .options
        .table_on(OptionTable::Keeper, host)
        .get("archive-push")
        .map(|values| values.concat());
    let has_archive = (host_files::stanza(file).0.is_some() || own_push.is_some())
        && managed.setting("archive_command").is_some_and(|it| it.contains(KEEPER));
    let plain = |(name, value): (&str, &str)| {
        let value = match name {
            "synchronous_standby_names" if dir.is_standby() => return None,
            "restart_after_crash" | "restore_command" | postgres::hold::INCLUDE => return None,
            _ if name.starts_with("pgtandem.") || name.starts_with("recovery_target") => {
                return None;
            }
            "archive_mode" if has_archive => "on".to_owned(),
            "archive_command" if has_archive => {
                own_push.clone().unwrap_or_else(|| archive_command(file, dir))
            }
            _ => value.to_owned(),
        };
        Some(format!("{name} = {}\n", quote(&value)))
    };
    let lines =
        format!("\n{HEADING}\n{}", managed.settings().filter_map(plain).collect::<String>());
    let is_own = |line: &[u8]| {
        let text = String::from_utf8_lossy(line);
        !text.starts_with("# pgtandem: ")
            && !text.contains(&format!("'{}'", config::FILE))
            && !text.contains(postgres::hba::WHILE_CLOSED)
    };
    leftovers::edit(dir, "postgresql.conf", is_own, &lines)?;
    leftovers::edit(dir, "pg_hba.conf", is_own, "")?;
    // A server that the keeper has started reads this file, and has to follow the one that Patroni writes.
    let patroni = file.options.patroni.as_deref().and_then(|it| patroni::local_config(it).ok());
    let config_dir = patroni.as_ref().and_then(|it| it.pointer("/postgresql/config_dir")?.as_str());
    let settings = config_dir.map_or(dir.path(), Path::new).join("postgresql.conf");
    let include = format!("include = {}\n", quote(&settings.to_string_lossy()));
    leftovers::edit(dir, config::START_FILE, |_| false, &include)?;
    durable::remove(&dir.join(config::FILE)).map(drop).map_err(|error| unusable(in_full(&error)))
}

/// The keeper's own command works only while it runs.
fn archive_command(file: &ClusterFile, dir: &DataDir) -> String {
    let (stanza, config) = host_files::stanza(file);
    let config = config.map_or_default(|path| format!(" --config=\"{}\"", path.display()));
    format!(
        "pgbackrest{config} --stanza={} --pg1-path=\"{}\" archive-push %p",
        stanza.unwrap_or("main"),
        dir.path().display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_operators_own_command_archives_without_the_keeper() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path());
        for name in ["postgresql.conf", "pg_hba.conf", config::START_FILE] {
            std::fs::write(dir.join(name), "").unwrap();
        }
        std::fs::write(dir.join(config::FILE), "archive_command = 'pgtandem-keeper wal-push'")
            .unwrap();
        release(&ClusterFile::parse("keeper.archive-push = 'push %p'").unwrap(), "a", &dir)
            .unwrap();
        let written = std::fs::read_to_string(dir.join("postgresql.conf")).unwrap();
        assert!(written.contains("archive_command = 'push %p'"), "{written}");
    }
}
