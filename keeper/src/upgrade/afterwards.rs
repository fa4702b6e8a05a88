//! What the first primary of a new version does while it serves.

use super::jobs::{JobContext, JobResult, reached};
use crate::error::StepError;
use crate::roles::KEEPER;
use postgres::programs::PostgresProgram;
use postgres::upgrade::run_shown;
use shared::upgrade::UpgradeProgress;
use std::time::Duration;

/// What still fails after so many attempts is left to the operator.
const ATTEMPTS: usize = 3;

/// Before each attempt. The first commits of the applications come first.
const PAUSE: Duration = Duration::from_secs(2);

/// For one table with all its partitions.
const LONGEST_ANALYSIS: Duration = Duration::from_hours(24);

impl JobContext {
    pub(super) async fn analyze(self, major: u32) -> JobResult {
        let mut warnings = Vec::new();
        for _ in 0..ATTEMPTS {
            self.show("updating extensions and statistics");
            tokio::time::sleep(PAUSE).await;
            let updated = self.update_extensions().await;
            warnings = updated.unwrap_or_else(|error| {
                vec![format!("extensions are not updated: {}", error.in_full())]
            });
            if let Err(error) = self.collect_statistics(major).await {
                warnings.push(format!("run ANALYZE in each database, since {}", error.in_full()));
            }
            if warnings.is_empty() {
                break;
            }
        }
        reached(UpgradeProgress::Analyzed { warnings })
    }

    async fn update_extensions(&self) -> Result<Vec<String>, StepError> {
        let mut warnings = Vec::new();
        for database in self.session("postgres").await?.all_databases().await? {
            let failed = self.session(&database).await?.update_extensions().await?;
            warnings.extend(
                failed.iter().map(|(sql, error)| {
                    format!("`{sql}` has failed in database {database}: {error}")
                }),
            );
        }
        Ok(warnings)
    }

    async fn collect_statistics(&self, major: u32) -> Result<(), StepError> {
        let mut command = postgres::run::command(&self.instance, PostgresProgram::Vacuumdb);
        command.env("PGPASSFILE", self.passfile().await?).current_dir(&self.dirs.work);
        command.env("PGOPTIONS", postgres::run::unlimited(&self.instance));
        command.args(["--all", "--analyze-in-stages", "--no-password", "-U", KEEPER]);
        command
            .arg("-h")
            .arg(&self.instance.socket_dir)
            .args(["-p", &self.instance.port.to_string()]);
        if major >= 18 {
            // pg_upgrade has kept all statistics but the extended ones.
            command.arg("--missing-stats-only");
        }
        run_shown(command, PostgresProgram::Vacuumdb, &|step| self.show(step)).await?;
        for database in self.session("postgres").await?.all_databases().await? {
            self.show(&format!("analyzing the partitioned tables of {database}"));
            self.session(&database).await?.analyze_partitioned(LONGEST_ANALYSIS).await?;
        }
        Ok(())
    }
}
