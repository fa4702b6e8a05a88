//! Finds the obstacles to an upgrade while the node serves, and measures the time of its conversion.

use super::jobs::{JobContext, JobOutcome, JobResult, programs_of, reached};
use crate::disk::disk_in_task;
use crate::engine::ArchiveConfig;
use crate::error::StepError;
use crate::roles::KEEPER;
use postgres::control::ControlData;
use postgres::programs::{ProgramDirectory, ServerVersion};
use postgres::upgrade::package::{PackageFile, pack};
use postgres::upgrade::{ClusterConversion, SchemaSource};
use shared::upgrade::{MajorUpgrade, UpgradeProgress, UpgradeStage};
use std::time::{Instant, SystemTime};

/// The stop of the primary, the switch, the election and the promotion.
const CHANGE_MS: u64 = 1000;

/// How fast a standby fetches, unpacks and syncs the package.
const PACKAGE_BYTES_PER_MS: u64 = 50_000;

/// Its pg_upgrade rejects a server with `max_slot_wal_keep_size`.
const BROKEN: ServerVersion = ServerVersion { major: 17, minor: 5 };

/// An operator acts on the first ones, and then tries again.
const MOST_OBSTACLES: usize = 5;

impl JobContext {
    /// No progress is reported before the quick checks have passed. With `is_quick` nothing follows them.
    pub(super) async fn rehearse(self, upgrade: MajorUpgrade, is_quick: bool) -> JobResult {
        self.discard().await?;
        let programs = self.find_programs(upgrade.options.to).await?;
        let (superuser, large_objects) = self.check_server(&upgrade).await?;
        self.on_files(move |dirs| dirs.check_places(upgrade.options.to)).await?;
        if is_quick {
            return reached(UpgradeProgress::Checked);
        }
        let control = self.instance.control_data().await?;
        let conversion = ClusterConversion::new(&self.dirs, &self.instance, programs, superuser);
        let source = SchemaSource {
            instance: &self.instance,
            user: KEEPER,
            passfile: self.passfile().await?,
            control: &control,
            large_objects: &large_objects,
        };
        let scratch = conversion.for_rehearsal(&source, &|step| self.show(step)).await?;
        let outage_ms = self.measure(&scratch, &control, &upgrade).await?;
        self.discard().await?;
        if upgrade.stage != UpgradeStage::Preparing || self.instance.data_dir.is_standby() {
            return reached(UpgradeProgress::Checked);
        }
        if !upgrade.options.dry_run {
            self.show("creating the new cluster");
            conversion.prepare(&control, upgrade.timeline).await?;
            // Otherwise it would be written while writes wait.
            self.on_files(|dirs| Ok(postgres::storage::sync(&dirs.new)?)).await?;
        }
        Ok(Some(JobOutcome {
            progress: UpgradeProgress::Prepared { outage_ms },
            prepared: Some(conversion),
        }))
    }

    async fn find_programs(&self, to: u32) -> Result<ProgramDirectory, StepError> {
        let (bin_dir, old) = (self.bin_dir.clone(), self.instance.programs.clone());
        disk_in_task(move || {
            let new = programs_of(to, bin_dir.as_deref())?;
            for programs in [&old, &new] {
                let version = programs.version().and_then(|it| it.refuse_if_too_old().map(|()| it));
                if version.map_err(|error| StepError::NotSo(error.to_string()))? == BROKEN {
                    let text = format!(
                        "pg_upgrade cannot use PostgreSQL {BROKEN}: install a later minor version"
                    );
                    return Err(StepError::NotSo(text));
                }
            }
            Ok(new)
        })
        .await
    }

    /// Returns the first superuser, and the number of large objects in each database.
    async fn check_server(
        &self,
        upgrade: &MajorUpgrade,
    ) -> Result<(String, Vec<(String, i64)>), StepError> {
        let session = self.session("postgres").await?;
        let mut obstacles = session.upgrade_obstacles(upgrade.options.drop_logical).await?;
        let mut large_objects = Vec::new();
        for database in session.all_databases().await? {
            let objects = self.session(&database).await?.database_objects().await?;
            if objects.unsynchronized > 0 && upgrade.from >= 17 {
                obstacles.push(format!(
                    "a subscription in database {database} still copies tables: wait for it"
                ));
            }
            large_objects.push((database, objects.large_objects));
        }
        if obstacles.is_empty() {
            return Ok((session.bootstrap_superuser().await?, large_objects));
        }
        if obstacles.len() > MOST_OBSTACLES {
            let more = obstacles.drain(MOST_OBSTACLES..).count();
            obstacles.push(format!("and {more} more"));
        }
        Err(StepError::NotSo(obstacles.join("; ")))
    }

    /// Converts the scratch cluster, and returns the expected outage.
    async fn measure(
        &self,
        scratch: &ClusterConversion,
        control: &ControlData,
        upgrade: &MajorUpgrade,
    ) -> Result<u64, StepError> {
        scratch.prepare(control, upgrade.timeline).await?;
        let began = Instant::now();
        scratch.convert(&|step| self.show(&format!("rehearsal: {step}"))).await?;
        let (old, new) = (scratch.old.data_dir.clone(), scratch.new.data_dir.clone());
        let packed = self.on_files(move |dirs| {
            let mut package = PackageFile::create(&old.join(postgres::upgrade::PACKAGE), dirs)?;
            pack(&new, SystemTime::now(), &mut package)?;
            Ok(package.finish()?)
        });
        let (_, bytes) = packed.await?;
        let converted_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        if self.archive.as_ref().is_some_and(ArchiveConfig::is_pgbackrest) {
            self.try_pgbackrest(scratch, upgrade.options.to).await?;
        }
        Ok(converted_ms.saturating_add(CHANGE_MS + bytes / PACKAGE_BYTES_PER_MS))
    }

    /// Creates a stanza for the converted cluster, in a repository of its own.
    async fn try_pgbackrest(&self, scratch: &ClusterConversion, to: u32) -> Result<(), StepError> {
        let mut command = self.instance.owner.command("pgbackrest");
        for (name, _) in std::env::vars_os()
            .filter(|(name, _)| name.to_string_lossy().starts_with("PGBACKREST_"))
        {
            command.env_remove(name);
        }
        command.args(["--no-config", "--no-online", "--stanza=rehearsal", "--log-level-file=off"]);
        command.arg(format!("--pg1-path={}", scratch.new.data_dir.path().display()));
        command.args(
            ["repo1-path", "lock-path"]
                .map(|name| format!("--{name}={}", self.dirs.work.join(name).display())),
        );
        let output = command.arg("stanza-create").kill_on_drop(true).output().await;
        let output =
            output.map_err(|error| StepError::NotSo(format!("cannot run pgbackrest: {error}")))?;
        if output.status.success() {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let cause =
            text.lines().find_map(|line| Some(line.split_once("ERROR: ")?.1)).unwrap_or_default();
        Err(StepError::NotSo(format!(
            "pgBackRest cannot read PostgreSQL {to} ({cause}): install a later pgBackRest"
        )))
    }
}
