//! `pgtandem upgrade --minor`, and the time between the installation of a minor release and that command.

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;
use tempfile::TempDir;
use tests::harness::{ClusterNode, NodeOptions, TestCluster, binaries};

const NODES: [&str; 3] = ["node1", "node2", "node3"];

/// Each node's own installation. Its `postgres` is a copy, so it loads the libraries beside it.
struct NodeInstallations {
    root: TempDir,
    real: PathBuf,
}

impl NodeInstallations {
    async fn start() -> Result<(Self, TestCluster)> {
        let (root, real) = (tempfile::tempdir()?, binaries::postgres("postgres")?);
        fs::set_permissions(root.path(), Permissions::from_mode(0o755))?;
        let prefix = real.ancestors().nth(2).context("no installation")?;
        let mut builder = TestCluster::builder();
        for own in NODES.map(|name| root.path().join(name)) {
            for part in ["bin", "lib", "share"] {
                fs::create_dir_all(own.join(part))?;
                for entry in fs::read_dir(prefix.join(part)).into_iter().flatten().flatten() {
                    symlink(entry.path(), own.join(part).join(entry.file_name()))?;
                }
            }
            fs::remove_file(own.join("bin/postgres"))?;
            fs::copy(&real, own.join("bin/postgres"))?;
            builder = builder
                .node(NodeOptions { bin_dir: Some(own.join("bin")), ..NodeOptions::default() });
        }
        Ok((Self { root, real }, builder.start().await?))
    }

    /// A package archive has one release at a time, so `postgres` only names a later one. The running server loses the
    /// library of its WAL receiver, as 15.18 does by that of 15.20.
    fn install_next(&self, node: &str) -> Result<()> {
        let (own, real) = (self.root.path().join(node), self.real.display());
        let script = format!(
            "#!/bin/sh\n[ \"$1\" != --version ] && exec {real} \"$@\"\n{real} --version | sed 's/\\.[0-9]*/.99/'\n"
        );
        fs::write(own.join("new"), script)?;
        fs::set_permissions(own.join("new"), Permissions::from_mode(0o755))?;
        fs::rename(own.join("new"), own.join("bin/postgres"))?;
        Ok(fs::remove_file(own.join("lib/libpqwalreceiver.so"))?)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_nodes_with_other_programs_restart() -> Result<()> {
    let (installations, cluster) = NodeInstallations::start().await?;
    let (workload, before) = (cluster.workload().await?, cluster.settled().await?);
    let servers =
        || cluster.nodes().iter().map(ClusterNode::postmaster).collect::<Result<Vec<_>>>();
    let old = servers()?;
    ensure!(cluster.pgtandem(&["upgrade", "--minor"]).await?.code == 0 && servers()? == old);
    installations.install_next("node1")?;
    installations.install_next("node3")?;
    let planned = cluster.pgtandem(&["upgrade", "--minor", "--dry-run"]).await?;
    ensure!(
        planned.json == json!({ "restarts": ["node1", "node3"], "skipped": [] }),
        "{planned:?}"
    );
    let done = cluster.pgtandem(&["upgrade", "--minor"]).await?;
    ensure!(done.code == 0, "{done:?}");
    ensure!(cluster.settled().await?.epoch == before.epoch.next(), "not one switchover");
    let restarted: Vec<_> = servers()?.iter().zip(&old).map(|(now, then)| now != then).collect();
    ensure!(restarted == [true, false, true], "{restarted:?}");

    cluster.perform(&["maintenance", "on", "node1"]).await?;
    let planned = cluster.pgtandem(&["upgrade", "--minor", "--dry-run"]).await?;
    ensure!(planned.json.get("skipped") == Some(&json!(["node1"])), "{planned:?}");
    cluster.perform(&["maintenance", "off", "node1"]).await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_after_the_installation() -> Result<()> {
    let (installations, cluster) = NodeInstallations::start().await?;
    let (workload, old) = (cluster.workload().await?, cluster.primary().await?);
    NODES.iter().try_for_each(|node| installations.install_next(node))?;
    old.kill_all()?;
    workload.goes_on().await?;
    old.start_keeper()?;
    let checks =
        cluster.checks().expecting("was installed since its start", "the standby restarts");
    checks.of(workload).await.map(drop)
}
