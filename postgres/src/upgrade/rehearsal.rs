//! The rehearsal: pg_upgrade converts a cluster that has the node's schema and configuration, and no rows. That finds
//! what `pg_upgrade --check` does not, such as a view on a catalog column that was removed.

use super::conversion::{ClusterConversion, OWN_SERVER};
use super::{ShowStep, UpgradeDirs, UpgradeError, version_dir};
use crate::control::ControlData;
use crate::instance::{INITDB_LIMIT, ServerInstance};
use crate::postmaster::{Postmaster, ServerSignal};
use crate::programs::PostgresProgram;
use crate::session::{PostgresSession, SessionTarget};
use crate::{durable, run, storage};
use shared::size::format_bytes;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The work grows with the schema, and an operator can cancel it.
const NO_LIMIT: Duration = Duration::from_hours(24 * 365);

/// Two empty clusters with their WAL.
const SPACE_FOR_CLUSTERS: u64 = 512 << 20;

/// Catalogs have lower numbers, unless they were rewritten.
const FIRST_USER_OBJECT: u32 = 16384;

/// The file of `pg_largeobject`, which is linked like a table.
const LARGE_OBJECTS: u32 = 2613;

/// The replay of a standby can cancel a dump.
const DUMP_ATTEMPTS: usize = 3;

/// The running server whose schema is rehearsed.
#[derive(Debug)]
pub struct SchemaSource<'a> {
    /// Its instance.
    pub instance: &'a ServerInstance,
    /// A superuser.
    pub user: &'a str,
    /// The password file for that role.
    pub passfile: PathBuf,
    /// Its control file.
    pub control: &'a ControlData,
    /// The number of large objects in each database.
    pub large_objects: &'a [(String, i64)],
}

impl UpgradeDirs {
    /// Fails unless there is room for the data of version `to`, in a place from which they can be linked and renamed.
    /// Blocks on the disk.
    pub fn check_places(&self, to: u32) -> Result<(), UpgradeError> {
        let (data, obstacle) =
            (self.data.path().display(), |text| Err(UpgradeError::Obstacle(text)));
        let created =
            durable::create_dir(&self.scratch, 0o700, &self.owner).map_err(std::io::Error::other);
        let linked = created
            .and_then(|_| fs::hard_link(self.data.join("PG_VERSION"), self.scratch.join("link")));
        if let Err(error) = linked.and_then(|()| fs::remove_file(self.scratch.join("link"))) {
            return obstacle(format!(
                "cannot link a file from {data} into a directory beside it ({error}): the data directory must not be a mount point, and {} must be able to write to its parent",
                self.owner.name
            ));
        }
        for location in storage::tablespaces(&self.data) {
            // An interrupted pg_upgrade may have left an empty one.
            if let Some(dir) = version_dir(&location, to).filter(|dir| fs::remove_dir(dir).is_err())
            {
                return obstacle(format!(
                    "{} exists, and the tablespace needs that name: remove it",
                    dir.display()
                ));
            }
        }
        // The old and the new catalogs, the package, and the dumps.
        let (need, free) =
            (SPACE_FOR_CLUSTERS + 4 * self.size_of_catalogs(), self.data.free_bytes()?);
        if free < need {
            let (need, free) = (format_bytes(need), format_bytes(free));
            return obstacle(format!(
                "the upgrade needs {need} beside {data}, and {free} are free: free some space"
            ));
        }
        Ok(())
    }

    fn size_of_catalogs(&self) -> u64 {
        let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
        let is_catalog = |entry: &fs::DirEntry| {
            let number = entry
                .file_name()
                .to_str()
                .and_then(|it| it.split(['.', '_']).next()?.parse::<u32>().ok());
            number.is_some_and(|number| number < FIRST_USER_OBJECT && number != LARGE_OBJECTS)
        };
        let catalogs = entries(&self.data.join("base"))
            .flat_map(|database| entries(&database.path()))
            .filter(is_catalog);
        let transactions = ["pg_xact", "pg_multixact/members", "pg_multixact/offsets"]
            .map(|name| entries(&self.data.join(name)));
        catalogs
            .chain(transactions.into_iter().flatten())
            .filter_map(|it| it.metadata().ok())
            .map(|it| it.len())
            .sum()
    }
}

impl ClusterConversion {
    /// Creates a stopped cluster with the schema of the source, and returns its conversion.
    pub async fn for_rehearsal(
        &self,
        source: &SchemaSource<'_>,
        show: ShowStep<'_>,
    ) -> Result<Self, UpgradeError> {
        let mut scratch = self.clone();
        [scratch.old.data_dir, scratch.new.data_dir] = self.dirs.scratch_dirs();
        show("reading the schema, which waits up to 30 s for locked tables");
        let dump = self.dirs.scratch.join("schema.sql");
        self.dump_schema(source, &dump).await?;
        show("loading the schema into a scratch cluster");
        scratch.initdb(&scratch.old, source.control).await?;
        let server = scratch.start_old().await?;
        // The dump also creates the first superuser, so not all of its statements succeed.
        let mut psql = run::command(&scratch.old, PostgresProgram::Psql);
        psql.current_dir(&self.dirs.work)
            .env("PGOPTIONS", run::unlimited(&scratch.old) + " -c lc_messages=C")
            .args(["-X", "-q", "-o", "/dev/null", "-d", "template1", "-U", &self.superuser]);
        psql.arg("-h")
            .arg(&self.dirs.work)
            .args(["-p", &self.old.port.to_string(), "-f"])
            .arg(&dump);
        if let Err(error) = run::run(psql, PostgresProgram::Psql, "", NO_LIMIT).await {
            let text = error.to_string();
            let cause = text.rsplit("FATAL:").next().unwrap_or_default().trim();
            return Err(UpgradeError::Obstacle(format!(
                "the dump of the schema cannot be restored ({cause}): mend that, as pg_upgrade needs it too"
            )));
        }
        for (database, count) in source.large_objects.iter().filter(|(_, count)| *count > 0) {
            let target = SessionTarget::socket(&scratch.old, &self.superuser, database);
            PostgresSession::connect(&target, INITDB_LIMIT)
                .await?
                .create_large_objects(*count)
                .await?;
        }
        server.stop(&[(ServerSignal::FastStop, INITDB_LIMIT)]).await?;
        Ok(scratch)
    }

    async fn dump_schema(
        &self,
        source: &SchemaSource<'_>,
        dump: &Path,
    ) -> Result<(), UpgradeError> {
        let node = source.instance;
        let mut outcome = Ok(());
        for _ in 0..DUMP_ATTEMPTS {
            let mut command = run::command(node, PostgresProgram::PgDumpall);
            command.current_dir(&self.dirs.work).env("PGPASSFILE", &source.passfile);
            // A cancelled dump must not keep its locks while it waits for another one.
            command.env(
                "PGOPTIONS",
                run::unlimited(node) + " -c lc_messages=C -c client_connection_check_interval=500",
            );
            command.args([
                "--schema-only",
                "--no-tablespaces",
                "--no-subscriptions",
                "--no-role-passwords",
            ]);
            command.args([
                "--no-sync",
                "--no-password",
                "--lock-wait-timeout=10s",
                "-U",
                source.user,
            ]);
            command
                .arg("-h")
                .arg(&node.socket_dir)
                .args(["-p", &node.port.to_string(), "-f"])
                .arg(dump);
            outcome = run::run(command, PostgresProgram::PgDumpall, "", NO_LIMIT).await.map(drop);
            if outcome.is_ok() {
                break;
            }
        }
        Ok(outcome?)
    }

    async fn start_old(&self) -> Result<Postmaster, UpgradeError> {
        let mut settings = self.settings("old", &self.old.data_dir)?;
        // This server has another working directory. The last value counts.
        for (name, file) in
            OWN_SERVER.split_once('=').into_iter().chain([("config_file", "old.conf")])
        {
            settings.push(format!("{name}={}", self.dirs.work.join(file).display()));
        }
        settings.extend(self.old.listen_settings().map(|(name, value)| format!("{name}={value}")));
        settings.push("autovacuum=off".to_owned());
        let server = Postmaster::start_with(&self.old, settings).await?;
        server.wait_ready(INITDB_LIMIT).await?;
        Ok(server)
    }
}
