//! Standby clusters, which follow another cluster through its archive alone.

use crate::archive::complete_archive::fill;
use anyhow::{Context as _, Result, ensure};
use tests::harness::access::client;
use tests::harness::pair::{follow, following};
use tests::harness::repository::BackupRepository;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, TestCluster};

/// Waits until all running nodes have this number of rows.
pub(crate) async fn have_rows(cluster: &TestCluster, count: i64) -> Result<()> {
    for node in cluster.nodes().iter().filter(|node| node.is_up()) {
        eventually(&format!("{count} rows on {}", node.name()), DEADLINE, async || {
            let Ok(sql) = node.sql().await else { return Ok(Err("no session".to_owned())) };
            if sql.value("select to_regclass('t1') is null", &[]).await.unwrap_or(true) {
                return Ok(Err("no table".to_owned()));
            }
            Ok(match sql.value::<i64>("select count(*) from t1", &[]).await {
                Ok(found) if found == count => Ok(()),
                Ok(found) => Err(format!("{found}")),
                Err(error) => Err(format!("{error:#}")),
            })
        })
        .await?;
    }
    Ok(())
}

/// Waits until the node's keeper says that it has this role, or that it has not.
pub(crate) async fn answers(node: &ClusterNode, path: &str, is_wanted: bool) -> Result<()> {
    eventually(&format!("/{path} of {}", node.name()), DEADLINE, async || {
        let url = format!("http://127.0.0.1:{}/{path}", node.rest_port());
        Ok(match client()?.build()?.get(url).send().await {
            Ok(found) if found.status().is_success() == is_wanted => Ok(()),
            other => Err(format!("{other:?}")),
        })
    })
    .await
}

async fn write(primary: &ClusterNode, statements: &str) -> Result<()> {
    primary.sql().await?.run(statements).await?;
    fill(primary, 1).await.map(drop)
}

/// What operators do with single nodes.
async fn is_operated(cluster: &TestCluster, leader: &str) -> Result<()> {
    let other = cluster.nodes().iter().map(ClusterNode::name).find(|name| *name != leader);
    let other = other.context("no other node")?;
    for name in [other, leader] {
        cluster.perform(&["restart", name]).await?;
        cluster.perform(&["maintenance", "on", name]).await?;
        cluster.perform(&["maintenance", "off", name]).await?;
    }
    cluster.perform(&["reinit", other]).await?;
    let set = cluster.pgtandem(&["config", "set", "work_mem=8MB"]).await?;
    ensure!(set.code == 0, "{set:?}");
    following(cluster).await?;
    cluster.perform(&["drop", "node", other, "--destroy"]).await?;
    ensure!(cluster.node(other)?.keeper_ends().await?.success());
    following(cluster).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_cluster_follows_through_the_archive() -> Result<()> {
    let repository = BackupRepository::new()?;
    let mut builder = TestCluster::builder();
    for number in 1..=2 {
        builder = builder.node(repository.options(number)?);
    }
    let tokyo = builder.start().await?;
    for arguments in [&["config", "set", "max_connections=140"][..], &["restart", "--all"]] {
        let answer = tokyo.pgtandem(arguments).await?;
        ensure!(answer.code == 0, "{answer:?}");
    }
    tokyo.settled().await?;
    let old = tokyo.primary().await?;
    eventually("a backup", DEADLINE, async || {
        Ok(if repository.backups(old)?.is_empty() { Err("none".to_owned()) } else { Ok(()) })
    })
    .await?;
    write(old, "create table t1 (id int); insert into t1 select generate_series(1, 10)").await?;

    // Its monitor is lost below, which with HTTPS would need new tokens.
    let mut builder = TestCluster::builder().plain().untraced().starting(&[]);
    for number in 11..=13 {
        builder = builder.node(repository.options(number)?);
    }
    let osaka = builder.start().await?;
    follow(&osaka, old, &["osaka"]).await?;
    let first = following(&osaka).await?;
    have_rows(&osaka, 10).await?;
    for node in osaka.nodes() {
        let is_leader = node.name() == first;
        for (path, is_wanted) in [("readiness", true), ("standby-leader", is_leader)] {
            answers(node, path, is_wanted).await?;
        }
    }
    let refused = osaka.pgtandem(&["failover"]).await?;
    ensure!(refused.code == 3 && refused.text("reason") == "no_primary", "{refused:?}");

    // A new timeline of the other cluster, and another leader here.
    osaka.node(&first)?.kill_all()?;
    let workload = tokyo.workload().await?;
    let before = tokyo.monitor().status().await?.epoch;
    old.kill_all()?;
    tokyo.wait_until("another primary", |status| status.epoch > before && status.writable).await?;
    let new = tokyo.primary().await?;
    write(new, "insert into t1 select generate_series(11, 20)").await?;
    ensure!(following(&osaka).await? != first, "{first} is down");
    have_rows(&osaka, 20).await?;

    // A lost monitor makes no primary.
    osaka.monitor().lose()?;
    osaka.monitor().start_adopting()?;
    osaka.monitor().ready().await?;
    osaka.node(&first)?.start_keeper()?;
    following(&osaka).await?;
    write(new, "insert into t1 select generate_series(21, 30)").await?;
    have_rows(&osaka, 30).await?;
    is_operated(&osaka, &following(&osaka).await?).await?;
    osaka.pass()?;
    old.start_keeper()?;
    tokyo.verdict(workload).await.map(drop)
}
