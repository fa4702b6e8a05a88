//! The keeper's lines in the operator's files, and its own files beside the managed one. They are read only after one
//! of them has changed.

use super::ServerConfiguration;
use super::managed::read_managed;
use crate::auto_conf;
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use fsm::pgsettings::durability;
use fsm::pgsettings::managed::why_refused;
use postgres::config::{self, ManagedConfig};
use postgres::durable::{FileVersion, WriteResult};
use postgres::hba;
use postgres::layout::OwnSettings;
use shared::report::ReadyCondition;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A program may still be writing a file that has changed within this time.
const WRITING: Duration = Duration::from_millis(300);
/// The same for an empty file: a shell truncates it before the program that fills it begins.
const FILLING: Duration = Duration::from_secs(10);

const CHECK: &str = "files";
const OVERRIDDEN: &str = "overridden settings";

#[derive(Debug, Default)]
pub(super) struct FileWatch {
    /// The versions at the last successful check.
    versions: Vec<Option<FileVersion>>,
    pub(super) own: OwnSettings,
    is_read: bool,
}

impl ServerConfiguration {
    /// Reads the operator's settings if they are not known yet, since the managed file depends on them.
    pub(super) fn ensure_own_settings(&mut self, server: &LocalServer) {
        if !self.files.is_read {
            self.read_own_settings(server);
        }
    }

    /// The replay delay in the operator's files, if it is one that PostgreSQL accepts.
    pub fn own_delay_ms(&mut self, server: &LocalServer) -> Option<u64> {
        self.ensure_own_settings(server);
        let text = self.files.own.get(super::managed::DELAY)?;
        let ms = text.parse().ok().or_else(|| shared::settings::parse_duration(text).ok());
        ms.filter(|ms| i32::try_from(*ms).is_ok_and(i32::is_positive))
    }

    /// The former values stay while a file cannot be read, or is being written.
    pub(super) fn read_own_settings(&mut self, server: &LocalServer) {
        let (dir, files) = (&server.instance().data_dir, &mut *self.files);
        let is_busy = || files.is_read && is_being_written(&dir.join("postgresql.conf"));
        if let Ok(own) = disk(|| OwnSettings::read(dir))
            && !disk(is_busy)
        {
            (files.own, files.is_read) = (own, true);
        }
    }

    /// Restores what another program has removed. Returns whether the server has to reload.
    pub fn repair_files(&mut self, local: &LocalMember, server: &LocalServer) -> bool {
        // Until the keeper has written the files, a difference is no change by others.
        let Some(rules) = self.hba.clone() else { return false };
        let (operators, ours) = watched_files(local, server);
        let versions: Vec<_> =
            disk(|| operators.iter().chain(&ours).map(|path| FileVersion::of(path)).collect());
        if versions == self.files.versions {
            return false;
        }
        self.read_own_settings(server);
        self.warn_of_overridden(local, server);
        *self.checked = None;
        let (mut is_changed, mut failed) = (false, Vec::new());
        for (outcome, what) in disk(|| restore_files(local, server, &rules)) {
            match outcome {
                Ok(WriteResult::Unchanged) => {}
                Ok(WriteResult::Changed) => {
                    is_changed = true;
                    local.notices().repaired(what);
                }
                Err(error) => failed.push(ReadyCondition::Reload.fails(format!(
                    "the keeper cannot keep its configuration in force: {}; make that file writable",
                    error.in_full()
                ))),
            }
        }
        if failed.is_empty() {
            self.files.versions = versions;
        }
        local.notices().set_failed(CHECK, failed);
        is_changed
    }

    fn warn_of_overridden(&mut self, local: &LocalMember, server: &LocalServer) {
        let managed = read_managed(server).unwrap_or_default();
        let names = overridden(&managed, &self.files.own);
        match names.first() {
            Some(first) => local.notices().warn(
                OVERRIDDEN,
                format!(
                    "ALTER SYSTEM overrides what pgtandem needs: {}; remove each as with `ALTER SYSTEM RESET {first}`, and reload",
                    names.join(", ")
                ),
            ),
            None => local.notices().clear(OVERRIDDEN),
        }
    }
}

/// Whether another program may still be writing a file of the operator.
pub fn are_files_busy(local: &LocalMember, server: &LocalServer) -> bool {
    disk(|| watched_files(local, server).0.iter().any(|path| is_being_written(path)))
}

/// Those of the operator, and those of the keeper.
fn watched_files(local: &LocalMember, server: &LocalServer) -> ([PathBuf; 3], Vec<PathBuf>) {
    let dir = &server.instance().data_dir;
    let mut ours = vec![dir.join(config::FILE), dir.join(config::START_FILE), local.passfile()];
    if let Some(certificate) = local.certificate() {
        ours.extend([certificate.server_file(), certificate.authorities_file()]);
    }
    (["postgresql.conf", auto_conf::FILE, "pg_hba.conf"].map(|name| dir.join(name)), ours)
}

/// The result for each file, with the text of its event. Blocks on the disk.
fn restore_files(
    local: &LocalMember,
    server: &LocalServer,
    rules: &[String],
) -> [(Result<WriteResult, StepError>, &'static str); 6] {
    let (dir, owner) = (&server.instance().data_dir, &server.instance().owner);
    let certificate = local.certificate().map(|it| it.restore_files(owner));
    [
        (
            config::ensure_included(dir, owner).map_err(Into::into),
            "postgresql.conf did not end with the line that includes pgtandem.conf; the keeper has put it back: add that line to the template",
        ),
        (
            hba::apply(dir, rules, owner).map_err(Into::into),
            "pg_hba.conf did not begin with the managed rules; the keeper has put them back",
        ),
        (
            auto_conf::forget(dir, owner, auto_conf::is_of_replication).map_err(Into::into),
            "ALTER SYSTEM had overridden synchronous_standby_names or the upstream; the keeper has removed that: `pgtandem set formation number-sync-standbys` changes what commits wait for",
        ),
        (
            config::write_start_file(dir, owner).map_err(Into::into),
            "pgtandem.start.conf was changed; the keeper has written it again: settings belong into postgresql.conf",
        ),
        (
            local.write_passfile(),
            "the password file for replication was changed; the keeper has written it again",
        ),
        (
            certificate.unwrap_or(Ok(WriteResult::Unchanged)).map_err(Into::into),
            "a file of the node's certificate was missing; the keeper has written it again",
        ),
    ]
}

/// The managed settings that have another value by `ALTER SYSTEM`. The keeper removes those of replication, copes with
/// those of recovery and with further addresses, and has other warnings for unsafe values.
fn overridden<'a>(managed: &'a ManagedConfig, own: &OwnSettings) -> Vec<&'a str> {
    let is_needed = |name: &str| {
        let is_elsewhere = auto_conf::is_against_seal(name)
            || name.starts_with("recovery_")
            || name == "listen_addresses"
            || durability::names().any(|it| it == name);
        name == "ssl" || why_refused(name).is_some() && !is_elsewhere
    };
    let differs = |name, value| own.above.get(name).is_some_and(|own: &String| own != value);
    let found =
        managed.settings().filter(|(name, value)| is_needed(name) && differs(*name, *value));
    found.map(|(name, _)| name).collect()
}

/// Blocks on the disk.
fn is_being_written(path: &Path) -> bool {
    let Ok(meta) = fs::metadata(path) else { return false };
    let age = meta.modified().ok().and_then(|at| at.elapsed().ok());
    age.is_some_and(|age| age < if meta.len() == 0 { FILLING } else { WRITING })
}
