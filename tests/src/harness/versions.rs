//! Nodes with several major versions of PostgreSQL, and upgrades between them.

use super::cluster::TestCluster;
use super::node::{ClusterNode, NodeOptions};
use super::operator::CommandAnswer;
use super::sandbox::{give_to_postgres, test_dir};
use super::verdict::CONTENT;
use super::wait::{DEADLINE, eventually};
use anyhow::{Context as _, Result, ensure};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

/// Finds a pgBackRest that can read PostgreSQL 17.
pub const PATH_WITH_LATER_PGBACKREST: &str = "/opt/pgtandem-test/pgbackrest/bin:/usr/bin:/bin";
/// Finds that of Debian testing, after `.ci/setup pgbackrest`.
pub const PATH_WITH_NEWEST_PGBACKREST: &str = "/opt/pgtandem-test/pgbackrest/newest:/usr/bin:/bin";

const HOOK: &str = "#!/bin/sh\ncd \"${0%/*}\"\nwhile [ -e hold ]; do : >held; sleep 0.05; done\n";

/// Where `make setup` installs the programs of a major version. Those of conda-forge are of the same date.
pub fn programs_of(major: u32) -> PathBuf {
    let conda = PathBuf::from(format!("/opt/pgtandem-test/conda/{major}/bin"));
    match major {
        _ if conda.exists() => conda,
        15 if PathBuf::from("/usr/lib/postgresql/15/bin").exists() => {
            "/usr/lib/postgresql/15/bin".into()
        }
        _ => format!("/opt/pgtandem-test/{major}/bin").into(),
    }
}

impl NodeOptions {
    /// The node has these major versions, and creates a cluster with the first one.
    pub fn with_versions(self, majors: &[u32]) -> Result<Self> {
        let dirs: Vec<_> = majors.iter().map(|major| programs_of(*major)).collect();
        for dir in &dirs {
            ensure!(dir.exists(), "{} is missing: `make setup` installs it", dir.display());
        }
        Ok(Self { bin_dir: Some(std::env::join_paths(dirs)?.into()), ..self })
    }
}

impl ClusterNode {
    /// The major version of its running server.
    pub async fn major(&self) -> Result<u32> {
        let sql = "select current_setting('server_version_num')::int / 10000";
        Ok(u32::try_from(self.sql().await?.value::<i32>(sql, &[]).await?)?)
    }

    /// The files of an upgrade beside and in its data directory.
    pub fn files_of_upgrade(&self) -> Vec<PathBuf> {
        let data = self.pgdata();
        let beside = ["upgrade", "former", "rehearsal"]
            .map(|it| data.with_extension(format!("pgtandem-{it}")));
        let inside = ["pgtandem.package", "pg_wal/pgtandem-former"].map(|name| data.join(name));
        beside.into_iter().chain(inside).filter(|path| path.exists()).collect()
    }
}

/// A hook that holds the first promotion with a new version. Afterwards, page images from the primary would hide a
/// standby's wrong pages.
#[derive(Debug)]
pub struct PromotionHold(tempfile::TempDir);

impl PromotionHold {
    /// Holds nothing yet.
    pub fn new() -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("pgt-hold-").tempdir_in(test_dir())?;
        give_to_postgres(dir.path())?;
        fs::write(dir.path().join("hook"), HOOK)?;
        fs::set_permissions(dir.path().join("hook"), Permissions::from_mode(0o755))?;
        Ok(Self(dir))
    }

    /// Adds the hook to the options of a node.
    pub fn added_to(&self, mut options: NodeOptions) -> NodeOptions {
        let hook = format!("pre_promote={}", self.0.path().join("hook").display());
        options.arguments.extend(["--hook", &hook, "--hook-timeout", "60s"].map(str::to_owned));
        options
    }

    /// Runs `pgtandem upgrade --to`, and compares the workload's rows on the nodes before any of them streams. Returns
    /// their hash if the group has changed its version.
    pub async fn upgrade(
        &self,
        cluster: &TestCluster,
        to: u32,
        more: &[&str],
    ) -> Result<(CommandAnswer, Option<String>)> {
        let (hold, held) = (self.0.path().join("hold"), self.0.path().join("held"));
        let (before, version) = (cluster.monitor().newest_event().await?, to.to_string());
        drop(fs::remove_file(&held));
        fs::write(&hold, "")?;
        let mut content = None;
        let compare = async {
            eventually("a promotion", 3 * DEADLINE, async || {
                Ok(held.exists().then_some(()).ok_or("none".to_owned()))
            })
            .await?;
            content = compare_ready(cluster, to, before).await?;
            fs::remove_file(&hold)?;
            std::future::pending().await
        };
        let arguments = [&["upgrade", "--to", &version], more].concat();
        let answer = tokio::select! {
            answer = cluster.pgtandem(&arguments) => answer?,
            failed = compare => return failed,
        };
        drop(fs::remove_file(&hold));
        ensure!(answer.code != 0 || content.is_some(), "no rows were compared: {answer:?}");
        Ok((answer, content))
    }
}

/// Compares the nodes that the decision names. Any of them, and the monitor, may be starting.
async fn compare_ready(cluster: &TestCluster, to: u32, after: u64) -> Result<Option<String>> {
    let events = eventually("the events", DEADLINE, async || {
        Ok(cluster.monitor().events(after).await.map_err(|error| format!("{error:#}")))
    });
    let Some(decision) = events.await?.into_iter().find(|it| it.rule == "upgrade-decided") else {
        return Ok(None);
    };
    let mut contents = Vec::new();
    for node in cluster.nodes().iter().filter(|node| decision.reason.contains(node.name())) {
        let read = async || {
            // The former primary is closed to applications.
            let number: u32 = node.ask_as_owner("show server_version_num").await?.parse()?;
            ensure!(number / 10_000 == to, "it has the old version");
            let is_sealed =
                "select pg_is_in_recovery() and not exists (select from pg_stat_wal_receiver)";
            ensure!(node.ask_as_owner(is_sealed).await? == "t", "it is not sealed");
            node.ask_as_owner(CONTENT).await
        };
        let what = format!("the rows of {}", node.name());
        let content = eventually(&what, DEADLINE, async || {
            Ok(read().await.map_err(|error| format!("{error:#}")))
        });
        contents.push((node.name(), content.await?));
    }
    let (_, first) = contents.first().context("no node is ready")?;
    ensure!(contents.iter().all(|(_, own)| own == first), "the rows differ: {contents:?}");
    Ok(Some(first.clone()))
}

impl TestCluster {
    /// Waits until all nodes serve with this version, and no upgrade has left files.
    pub async fn has_version(&self, major: u32) -> Result<()> {
        self.wait_until("the end of the upgrade", |status| status.upgrade.is_none()).await?;
        self.settled().await?;
        for node in self.nodes().iter().filter(|node| node.is_up()) {
            ensure!(node.major().await? == major, "{} does not have {major}", node.name());
            eventually("the removal of the upgrade's files", DEADLINE, async || {
                let left = node.files_of_upgrade();
                Ok(left.is_empty().then_some(()).ok_or(format!("{left:?}")))
            })
            .await?;
        }
        Ok(())
    }

    /// How many copies the keepers have made.
    pub fn copies(&self) -> Result<usize> {
        let logs: Result<Vec<_>> = self.nodes().iter().map(ClusterNode::keeper_log).collect();
        Ok(logs?.concat().matches("clone completed").count())
    }
}
