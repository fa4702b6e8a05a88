//! One run of pg_upgrade, on the node's data or on the copy of its schema.
//!
//! What must hold: its servers read the node's configuration, but no client reaches them, and they run nothing by
//! themselves. A subscription would write into the relation files of this node alone.

use super::output::{cause_in_logs, run_shown};
use super::{ShowStep, UpgradeDirs, UpgradeError};
use crate::control::ControlData;
use crate::datadir::DataDir;
use crate::durable::remove_tree;
use crate::instance::{INITDB_LIMIT, ServerInstance};
use crate::programs::{PostgresProgram, ProgramDirectory};
use crate::{config, durable, run, timelines};
use shared::ids::TimelineId;
use std::os::unix::fs::PermissionsExt as _;
use std::{fs, io};

/// Among the arguments of each server of an upgrade. Relative paths lead to the working directory.
pub(super) const OWN_SERVER: &str = "hba_file=pgtandem-upgrade.hba";

/// On the command line, since `ALTER SYSTEM` overrides all other files. pg_upgrade passes them through two shells.
const ISOLATED: &[&str] = &[
    OWN_SERVER,
    "archive_command=",
    "archive_library=",
    "synchronous_standby_names=",
    "session_preload_libraries=",
    "max_worker_processes=0",
    "max_logical_replication_workers=0",
    "ssl=off",
    // Each start allocates this memory, and each new database searches it.
    "shared_buffers=128MB",
    "huge_pages=off",
    "logging_collector=off",
    "log_destination=stderr",
    "log_statement=none",
    "lc_messages=C",
];

/// An old cluster, and the new one that is made from it.
#[derive(Clone, Debug)]
pub struct ClusterConversion {
    pub(super) dirs: UpgradeDirs,
    /// The old cluster.
    pub old: ServerInstance,
    /// The new cluster.
    pub new: ServerInstance,
    /// The role that initdb has created in the old cluster.
    pub(super) superuser: String,
}

impl ClusterConversion {
    /// The conversion of a node's own data.
    pub fn new(
        dirs: &UpgradeDirs,
        node: &ServerInstance,
        programs: ProgramDirectory,
        superuser: String,
    ) -> Self {
        let old = ServerInstance {
            data_dir: dirs.data.clone(),
            socket_dir: dirs.work.clone(),
            listen_addresses: String::new(),
            log_path: dirs.work.join("server.log"),
            ..node.clone()
        };
        let new = ServerInstance { programs, data_dir: dirs.new.clone(), ..old.clone() };
        Self { dirs: dirs.clone(), old, new, superuser }
    }

    /// Creates the empty new cluster, on this timeline. `control` is that of the node's data.
    pub async fn prepare(
        &self,
        control: &ControlData,
        timeline: TimelineId,
    ) -> Result<(), UpgradeError> {
        self.initdb(&self.new, control).await?;
        // After pg_upgrade this would leave `wal_level = minimal` in the control file, and no standby would start.
        let mut command = run::command(&self.new, PostgresProgram::PgResetwal);
        let first = format!("{:08X}{:016X}", timeline.0, 1);
        command.args(["-l", &first, "-D"]).arg(self.new.data_dir.path());
        run::run(command, PostgresProgram::PgResetwal, "", INITDB_LIMIT).await?;
        // pg_basebackup needs the file. An empty one would be a placeholder.
        let history = self.new.data_dir.wal_dir().join(timelines::history_file(timeline));
        self.new.data_dir.write(
            history,
            b"# The first timeline after a major upgrade.\n",
            &self.new.owner,
        )?;
        Ok(())
    }

    /// pg_upgrade 16 and later set encoding and locale themselves.
    pub(super) async fn initdb(
        &self,
        instance: &ServerInstance,
        control: &ControlData,
    ) -> Result<(), UpgradeError> {
        let owner = &instance.owner;
        durable::create_dir(&self.dirs.work, 0o700, owner)?;
        instance.data_dir.create(owner)?;
        let mut command = run::command(instance, PostgresProgram::Initdb);
        command.current_dir(&self.dirs.work).arg("--pgdata").arg(instance.data_dir.path());
        command.args(["--no-sync", "--auth=reject", "--encoding=UTF8", "--locale=C"]);
        command.arg(format!("--username={}", self.superuser));
        command.arg(format!("--wal-segsize={}", control.wal_segment_size >> 20));
        if control.checksums {
            command.arg("--data-checksums");
        } else if major_of(instance)? >= 18 {
            command.arg("--no-data-checksums");
        }
        if fs::metadata(self.dirs.data.join("base"))?.permissions().mode() & 0o040 != 0 {
            command.arg("--allow-group-access");
        }
        run::run(command, PostgresProgram::Initdb, "", INITDB_LIMIT).await?;
        Ok(())
    }

    /// Writes the files of a server into the working directory, and returns its settings.
    pub(super) fn settings(&self, name: &str, dir: &DataDir) -> io::Result<Vec<String>> {
        let quoted = |path: &std::path::Path| {
            path.display().to_string().replace('\\', "\\\\").replace('\'', "''")
        };
        let mut text = String::new();
        for file in ["postgresql.conf", config::FILE, "postgresql.auto.conf"] {
            text += &format!("include_if_exists = '{}'\n", quoted(&self.dirs.data.join(file)));
        }
        text += &format!("data_directory = '{}'\nexternal_pid_file = ''\n", quoted(dir.path()));
        let hba = OWN_SERVER.trim_start_matches("hba_file=");
        for (file, content) in [(&*format!("{name}.conf"), &*text), (hba, "local all all trust\n")]
        {
            let path = self.dirs.work.join(file);
            fs::write(&path, content)?;
            self.old.owner.chown(&path).map_err(io::Error::other)?;
        }
        let mut settings: Vec<_> = ISOLATED.iter().map(|it| (*it).to_owned()).collect();
        settings.push(format!("config_file={name}.conf"));
        if dir.major() >= Some(17) {
            // A login trigger can write to a table.
            settings.push("event_triggers=off".to_owned());
        }
        if *dir != self.dirs.data {
            settings
                .extend(["archive_mode=off", "fsync=off", "wal_keep_size=0"].map(str::to_owned));
        }
        Ok(settings)
    }

    /// Runs pg_upgrade; the old server must be stopped. After an error, or if the future is dropped, the caller ends
    /// the programs that are left.
    pub async fn convert(&self, show: ShowStep<'_>) -> Result<(), UpgradeError> {
        let options = |name, instance: &ServerInstance| {
            let settings = self.settings(name, &instance.data_dir)?;
            Ok::<_, io::Error>(format!("-c {}", settings.join(" -c ")))
        };
        let jobs = std::thread::available_parallelism().map_or(1, usize::from);
        let mut command = run::command(&self.new, PostgresProgram::PgUpgrade);
        command.current_dir(&self.dirs.work).args([
            "--link",
            "--no-sync",
            "--jobs",
            &jobs.to_string(),
        ]);
        command.env("PGOPTIONS", run::unlimited(&self.old) + " -c lc_messages=C");
        command.arg("--username").arg(&self.superuser).arg("--socketdir").arg(&self.dirs.work);
        for (name, instance) in [("old", &self.old), ("new", &self.new)] {
            command.arg(format!("--{name}-bindir")).arg(instance.programs.dir());
            command.arg(format!("--{name}-datadir")).arg(instance.data_dir.path());
            command.arg(format!("--{name}-options")).arg(options(name, instance)?);
        }
        let logs = self.new.data_dir.join("pg_upgrade_output.d");
        if let Err(error) = run_shown(command, PostgresProgram::PgUpgrade, show).await {
            let kept = self.dirs.work.with_extension("log");
            let cause = cause_in_logs(&logs, &kept, &self.old.owner);
            let (error, kept) = (error.to_string(), kept.display());
            return Err(UpgradeError::Obstacle(match cause {
                Some(cause) if cause.contains(config::FILE) => {
                    format!("{error}: {cause}; remove that setting with `pgtandem config unset`")
                }
                Some(cause) => format!(
                    "{error}: {cause}; change, drop or install what it names (its logs are in {kept})"
                ),
                None => format!("{error} (its logs are in {kept})"),
            }));
        }
        remove_tree(&logs)?;
        // The old data stay the group's until the decision.
        let global = self.old.data_dir.join("global");
        fs::rename(global.join("pg_control.old"), global.join("pg_control"))?;
        Ok(durable::sync_dir(&global)?)
    }
}

/// Fails unless the programs of the new version can read the node's configuration files.
pub async fn check_configuration(
    node: &ServerInstance,
    programs: ProgramDirectory,
) -> Result<(), UpgradeError> {
    let new = ServerInstance { programs, ..node.clone() };
    let read = new.configured_by(&node.data_dir.join("postgresql.conf"), "port").await;
    read.map(drop).map_err(|error| {
        UpgradeError::Obstacle(format!(
            "its configuration has changed since the rehearsal: {error}"
        ))
    })
}

fn major_of(instance: &ServerInstance) -> Result<u32, UpgradeError> {
    let version = instance.programs.version();
    Ok(version.map_err(|error| UpgradeError::Obstacle(error.to_string()))?.major)
}
