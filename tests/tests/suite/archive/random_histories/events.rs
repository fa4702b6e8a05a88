//! What can happen to a cluster and its repositories.

use super::{DrawnHistory, rows_of};
use crate::archive::backup_commands::listed;
use crate::archive::complete_archive::fill;
use crate::data::set_back::warns;
use crate::operations::readdressing::port_of;
use anyhow::{Context as _, Result, ensure};
use std::collections::BTreeSet;
use tests::harness::ports::TestPort;
use tests::harness::wait::{DEADLINE, eventually};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryEvent {
    Switchover,
    Failover,
    Backup,
    Expiry,
    Verify,
    Restore,
    RestoreElsewhere,
    BackAndForth,
    DroppedDatabase,
    UpgradeAndRollback,
    /// Not drawn, since it takes long.
    TwoUpgrades,
    NewPort,
    LostSegment,
    LostBackupFile,
    Unmounted,
}

impl HistoryEvent {
    pub const ALL: &[Self] = &[
        Self::Switchover,
        Self::Failover,
        Self::Backup,
        Self::Expiry,
        Self::Verify,
        Self::Restore,
        Self::Restore,
        Self::RestoreElsewhere,
        Self::BackAndForth,
        Self::DroppedDatabase,
        Self::UpgradeAndRollback,
        Self::NewPort,
        Self::LostSegment,
        Self::LostBackupFile,
        Self::Unmounted,
    ];

    /// Whether the first span may begin later afterwards.
    pub fn may_shorten(self) -> bool {
        matches!(self, Self::Expiry | Self::LostSegment | Self::LostBackupFile)
    }

    pub(super) async fn happen(self, history: &mut DrawnHistory) -> Result<()> {
        let (cluster, status) = (&history.cluster, listed(&history.cluster).await?.status);
        let repository = history.random.pick(&status.repositories).context("no repository")?;
        match self {
            Self::Switchover => cluster.perform(&["switchover"]).await.map(drop),
            Self::Failover => {
                let primary = cluster.primary().await?;
                primary.kill_all()?;
                cluster.settled().await?;
                primary.start_keeper()
            }
            Self::Backup => {
                let kind =
                    history.random.pick(&["differential", "incremental"]).context("no kind")?;
                cluster.perform(&["backup", "now", "--kind", kind]).await.map(drop)
            }
            Self::Expiry => {
                let kept = 1 + usize::from(history.random.one_in(2));
                history.keep(&kept.to_string()).await?;
                cluster.perform(&["backup", "now", "--kind", "full"]).await?;
                history.keep("none").await
            }
            Self::Verify => cluster.perform(&["backup", "verify"]).await.map(drop),
            Self::Restore => {
                let (time, quiet) = history.draw_time(&status.spans)?;
                history.restore_to(&time, &quiet.rows).await
            }
            Self::RestoreElsewhere => {
                history.restore_elsewhere(repository.number, &repository.spans).await
            }
            Self::BackAndForth => history.go_back_and_forth().await,
            Self::DroppedDatabase => history.undo_drop().await,
            Self::UpgradeAndRollback => history.upgrade_and_roll_back().await.map(drop),
            Self::TwoUpgrades => history.upgrade_twice().await,
            Self::NewPort => history.back_up_at_another_port().await,
            Self::LostSegment | Self::LostBackupFile => {
                let part = if self == Self::LostSegment { "/archive/*/0000" } else { "/bundle/" };
                let file = history
                    .random
                    .pick(&history.repository.find(repository.number, part)?)
                    .context("no file")?;
                println!("    {}", file.display());
                Ok(std::fs::remove_file(file)?)
            }
            Self::Unmounted => {
                history.repository.unmount()?;
                cluster.perform(&["switchover"]).await?;
                history.write().await?;
                fill(history.cluster.primary().await?, 2).await?;
                warns(history.cluster.monitor(), "has no stanza on this host").await?;
                history.shows_only_the_other().await?;
                history.repository.mount()
            }
        }
    }
}

impl DrawnHistory {
    async fn keep(&self, backups: &str) -> Result<()> {
        self.cluster.perform(&["set", "formation", "backup-retention", backups]).await.map(drop)
    }

    /// One of the two repositories is not mounted.
    async fn shows_only_the_other(&self) -> Result<()> {
        eventually("a span of one repository", DEADLINE, async || {
            let all = listed(&self.cluster).await?.status.repositories;
            let with_span = all.iter().filter(|it| !it.spans.is_empty()).count();
            Ok(if (all.len(), with_span) == (2, 1) { Ok(()) } else { Err(format!("{all:?}")) })
        })
        .await
    }

    async fn now(&self) -> Result<(String, String)> {
        Ok((chrono::Utc::now().to_rfc3339(), rows_of(&self.cluster).await?))
    }

    /// The later restores begin with a backup that the first one has given up.
    async fn go_back_and_forth(&mut self) -> Result<()> {
        let early = self.now().await?;
        self.write().await?;
        self.cluster.perform(&["backup", "now"]).await?;
        self.shown().await?;
        let late = self.now().await?;
        self.restore_to(&early.0, &early.1).await?;
        self.shown().await?;
        self.restore_as_new(2, &late.0, &late.1).await?;
        self.restore_to(&late.0, &late.1).await
    }

    async fn undo_drop(&mut self) -> Result<()> {
        let (sql, name) =
            (self.cluster.primary().await?.sql().await?, format!("d{}", self.times.len()));
        self.end_quiet();
        sql.run(&format!("create database {name}")).await?;
        self.begin_quiet().await?;
        let (time, rows) = self.now().await?;
        self.end_quiet();
        sql.run(&format!("drop database {name}")).await?;
        self.restore_to(&time, &rows).await
    }

    /// With a retention that any further full backup would exceed. Returns the repositories that have the moment after
    /// the rollback.
    async fn upgrade_and_roll_back(&mut self) -> Result<Vec<u32>> {
        let backups = listed(&self.cluster).await?.backups.into_iter().map(|it| it.backup);
        let full = backups.filter(|it| {
            it.repository == Some(1) && it.kind == Some(shared::backup::BackupKind::Full)
        });
        self.keep(&full.count().to_string()).await?;
        self.upgrade().await?;
        self.roll_back().await?;
        self.cluster.perform(&["backup", "now"]).await?;
        self.keep("none").await?;
        // Only a backup from before the upgrade leads to the moment after the rollback.
        let quiet = self.times.last().context("no quiet time")?.clone();
        let mut repositories = self.shown().await?.repositories;
        repositories.retain(|it| it.spans.iter().any(|span| span.contains(quiet.span.from)));
        for repository in &repositories {
            let time = quiet.span.from.to_rfc3339();
            self.restore_as_new(repository.number, &time, &quiet.rows).await?;
            self.has_each_history_file(repository.number).await?;
        }
        Ok(repositories.iter().map(|it| it.number).collect())
    }

    /// The time between the upgrades is restored while the cluster has the new version.
    async fn upgrade_twice(&mut self) -> Result<()> {
        let repositories = self.upgrade_and_roll_back().await?;
        ensure!(!repositories.is_empty(), "the moment after the rollback is not shown");
        let quiet = self.times.last().context("no quiet time")?.clone();
        self.upgrade().await?;
        for repository in repositories {
            self.restore_as_new(repository, &quiet.span.from.to_rfc3339(), &quiet.rows).await?;
        }
        self.roll_back().await
    }

    async fn upgrade(&mut self) -> Result<()> {
        self.end_quiet();
        self.cluster.perform(&["upgrade", "--to", "16"]).await?;
        self.cluster.backed_up().await?;
        self.write().await
    }

    async fn roll_back(&mut self) -> Result<()> {
        self.end_quiet();
        self.cluster.perform(&["upgrade", "rollback", "--allow-data-loss"]).await?;
        self.cluster.has_version(15).await?;
        self.begin_quiet().await?;
        self.cluster.backed_up().await.map(drop)
    }

    /// A restore by hand counts them up to the first one that is missing.
    async fn has_each_history_file(&self, repository: u32) -> Result<()> {
        eventually("each history file of version 15", DEADLINE, async || {
            let mut files = self.repository.find(repository, ".history")?;
            files.retain(|it| it.to_string_lossy().contains("/15-"));
            let names = files.iter().filter_map(|it| it.file_stem()?.to_str());
            let stored: BTreeSet<_> =
                names.filter_map(|it| u32::from_str_radix(it, 16).ok()).collect();
            let ends = stored.first().zip(stored.last());
            let is_whole = ends.is_some_and(|(a, b)| (*a..*b).all(|it| stored.contains(&it)));
            Ok(if is_whole { Ok(()) } else { Err(format!("{stored:?}")) })
        })
        .await
    }

    async fn back_up_at_another_port(&self) -> Result<()> {
        let (node, other) = (self.cluster.primary().await?, TestPort::take()?);
        for port in [other.number(), node.port()] {
            self.cluster.perform(&["set", "node", node.name(), "port", &port.to_string()]).await?;
            port_of(node, port).await?;
            self.cluster.settled().await?;
            self.cluster.perform(&["backup", "now"]).await?;
        }
        Ok(())
    }
}
