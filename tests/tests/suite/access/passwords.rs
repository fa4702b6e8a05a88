//! The passwords of the roles are rotated.

use crate::two_sites::site_turns::{change, two_sites};
use anyhow::{Context as _, Result, ensure};
use tests::harness::manual::ManualShell;
use tests::harness::pair::SharedArchive;
use tests::harness::repository::ArchiveDirectory;
use tests::harness::{ClusterNode, TestCluster};

async fn succeeds(cluster: &TestCluster, arguments: &[&str]) -> Result<()> {
    let answer = cluster.pgtandem(&[&["passwords"], arguments].concat()).await?;
    ensure!(answer.code == 0, "{answer:?}");
    Ok(())
}

async fn delay_replay(node: &ClusterNode, time: &str) -> Result<()> {
    let sql = node.sql().await?;
    sql.run(&format!("alter system set recovery_min_apply_delay = '{time}'")).await?;
    sql.run("select pg_reload_conf()").await
}

async fn streams(primary: &ClusterNode) -> Result<Vec<i32>> {
    primary.sql().await?.column("select pid from pg_stat_replication order by pid").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_stream_ends_and_a_late_standby_stays_usable() -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).logging_everything().start().await?;
    let (workload, calm) = (cluster.workload().await?, cluster.calm().await?);
    let primary = cluster.primary().await?;
    let [late, other] = cluster.standbys().await?[..] else { anyhow::bail!("not two standbys") };
    let (stolen, before) = (other.replicator_password()?, streams(primary).await?);
    ensure!(primary.accepts_replicator(&stolen).await?);
    succeeds(&cluster, &["rotate"]).await?;
    for node in cluster.nodes() {
        ensure!(!node.accepts_replicator(&stolen).await?, "{} accepts it", node.name());
    }
    ensure!(streams(primary).await? == before, "a stream has ended");
    calm.check(&cluster, &workload).await?;

    // It has the roles of six rotations ago, and must serve its keeper and a standby with these.
    delay_replay(late, "1h").await?;
    for _ in 0..6 {
        let answer = cluster.pgtandem(&["passwords", "rotate", "--timeout", "1"]).await?;
        ensure!(answer.code == 5, "{answer:?}");
    }
    late.kill_keeper()?;
    late.start_keeper()?;
    cluster.settled().await?;
    cluster.perform(&["set", "formation", "number-sync-standbys", "0"]).await?;
    cluster.perform(&["set", "node", other.name(), "replication-quorum", "false"]).await?;
    cluster.perform(&["set", "node", other.name(), "replicate-from", late.name()]).await?;
    let streaming = "select exists (select from pg_stat_replication where state = 'streaming')";
    late.sql().await?.wait_until(streaming).await?;
    let answer = cluster.pgtandem(&["passwords", "wait", "--timeout", "1"]).await?;
    ensure!(answer.code == 5 && answer.stdout.contains(late.name()), "{answer:?}");

    delay_replay(late, "0").await?;
    primary.kill_all()?;
    cluster.settled().await?;
    primary.start_keeper()?;
    cluster.settled().await?;
    succeeds(&cluster, &["wait"]).await?;
    cluster.perform(&["maintenance", "on", primary.name()]).await?;
    succeeds(&cluster, &["rotate"]).await?;
    cluster.perform(&["maintenance", "off", primary.name()]).await?;
    let present = primary.replicator_password()?;
    for log in cluster.sandbox().logs() {
        ensure!(
            !String::from_utf8_lossy(&std::fs::read(&log)?).contains(&present),
            "{}",
            log.display()
        );
    }
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_standby_site_gets_them_first() -> Result<()> {
    let (sites, workload) =
        two_sites(SharedArchive::Directory(ArchiveDirectory::new()?), 1).await?;
    let (active, standby) = (&sites.tokyo, &sites.osaka);
    let follower = standby.nodes().first().context("no node")?;
    let stolen = follower.replicator_password()?;
    change(active, standby, 10).await?;
    let (active, standby) = (standby, active);
    ensure!(active.refused(&["passwords", "rotate"]).await? == "other_cluster");

    let mut shell = ManualShell::open(standby, "guides/security.md")?;
    shell.go_to(Some(standby.monitor()))?;
    shell.run("pgtandem passwords rotate").await?;
    let node = standby.nodes().first().context("no node")?;
    shell.let_be(
        "PGDATA",
        &format!("{} --state-dir {}", node.pgdata().display(), node.state_dir().display()),
    );
    shell.go_to(None)?;
    shell.run("pgtandem-keeper site-key --pgdata PGDATA > site.key").await?;
    shell.go_to(Some(standby.monitor()))?;
    ensure!(shell.run("pgtandem passwords rotate --key site.key").await.is_err(), "its own key");
    shell.go_to(Some(active.monitor()))?;
    shell.run("pgtandem passwords rotate --key site.key").await?;
    shell.has_typed_all(|section| section == "Passwords and sites")?;
    ensure!(!follower.accepts_replicator(&stolen).await?);
    change(active, standby, 20).await?;
    ensure!(!node.accepts_replicator(&stolen).await?);
    sites.verdict(standby, workload).await
}
