//! `pgtandem upgrade`: a major version with its kept node and its rollback.

use crate::archive::backup_commands::fails;
use crate::data::set_back::warns;
use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, NodeStatus};
use shared::upgrade::UpgradeStage;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Stdio;
use tests::harness::scratch::as_postgres;
use tests::harness::verdict::CONTENT;
use tests::harness::versions::{PromotionHold, programs_of};
use tests::harness::{ClusterNode, NodeOptions, TestCluster};
use tokio::process::{Child, Command};

pub async fn start(hold: &PromotionHold, nodes: usize, majors: &[u32]) -> Result<TestCluster> {
    let options = hold.added_to(NodeOptions::default().with_versions(majors)?);
    (0..nodes).fold(TestCluster::builder(), |all, _| all.node(options.clone())).start().await
}

/// Returns the hash of the rows at the upgrade.
pub async fn upgrade(
    cluster: &TestCluster,
    hold: &PromotionHold,
    to: u32,
    more: &[&str],
) -> Result<String> {
    let (answer, content) = hold.upgrade(cluster, to, more).await?;
    content.filter(|_| answer.code == 0).with_context(|| format!("{answer:?}"))
}

/// Takes the free WAL senders of a primary with one standby, until the result is dropped.
async fn occupy_senders(primary: &ClusterNode) -> Result<Vec<Child>> {
    let sql = primary.sql().await?;
    sql.wait_until("select exists (select from pg_stat_replication where state = 'streaming')")
        .await?;
    let free = "select current_setting('max_wal_senders')::int - count(*) from pg_stat_replication";
    let open = |_| {
        let mut psql = Command::from(as_postgres("psql")?);
        psql.arg("--host").arg(primary.socket_dir()).arg(format!("--port={}", primary.port()));
        psql.arg("dbname=postgres replication=database");
        Ok(psql.stdin(Stdio::piped()).kill_on_drop(true).spawn()?)
    };
    let sessions = (0..sql.value::<i64>(free, &[]).await?).map(open).collect::<Result<_>>()?;
    sql.wait_until(&format!("select ({free}) = 0")).await?;
    Ok(sessions)
}

/// The kept node gets no WAL sender after its switch, so its rows can be compared.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn under_load_with_a_kept_node() -> Result<()> {
    let hold = PromotionHold::new()?;
    let cluster = start(&hold, 3, &[16, 18]).await?;
    let (workload, copies) = (cluster.workload().await?, cluster.copies()?);
    let content = upgrade(&cluster, &hold, 18, &[]).await?;
    workload.goes_on().await?;
    warns(cluster.monitor(), "node3 is kept on PostgreSQL 16").await?;
    fails(&cluster, &["upgrade", "--to", "19"], "upgrade finish").await?;
    fails(&cluster, &["maintenance", "off", "node3"], "upgrade finish").await?;
    fails(&cluster, &["switchover", "--to", "node3"], "upgrade finish").await?;
    fails(&cluster, &["passwords", "rotate"], "upgrade finish").await?;
    fails(&cluster, &["drop", "node", "node3"], "kept for a rollback").await?;
    cluster.perform(&["switchover"]).await?;
    let kept = cluster.node("node3")?;
    ensure!(kept.sql().await.is_err(), "the kept node serves");
    let senders = occupy_senders(cluster.primary().await?).await?;
    let compare = async {
        let is_new =
            |it: &NodeStatus| it.pg_version.as_ref().is_some_and(|it| it.starts_with("18"));
        cluster
            .wait_for_node("node3", "has the new version", |it| it.pg_running && is_new(it))
            .await?;
        ensure!(kept.sql().await?.value::<String>(CONTENT, &[]).await? == content);
        drop(senders);
        Ok(())
    };
    tokio::try_join!(cluster.perform(&["upgrade", "finish"]), compare)?;
    cluster.has_version(18).await?;
    ensure!(cluster.copies()? == copies, "a node was copied");
    fails(&cluster, &["upgrade", "rollback", "--allow-data-loss"], "only a backup").await?;
    cluster.perform(&["upgrade", "--to", "18"]).await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twice_in_a_row_and_a_failover() -> Result<()> {
    let hold = PromotionHold::new()?;
    let cluster = start(&hold, 2, &[15, 16, 18]).await?;
    let (workload, copies) = (cluster.workload().await?, cluster.copies()?);
    for major in [16, 18] {
        upgrade(&cluster, &hold, major, &[]).await?;
        cluster.has_version(major).await?;
        workload.goes_on().await?;
    }
    let old = cluster.primary().await?;
    old.kill_all()?;
    cluster.settled().await?;
    old.start_keeper()?;
    cluster.settled().await?;
    ensure!(cluster.copies()? == copies, "a node was copied");
    cluster.perform(&["reinit", old.name()]).await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollback_returns_to_the_rows_of_the_upgrade() -> Result<()> {
    let hold = PromotionHold::new()?;
    let cluster = start(&hold, 3, &[15, 18]).await?;
    let workload = cluster.workload().await?;
    let content = upgrade(&cluster, &hold, 18, &["--keep", "node2"]).await?;
    workload.goes_on().await?;
    workload.finish().await;
    cluster.perform(&["config", "set", "io_workers=4"]).await?;
    ensure!(cluster.refused(&["upgrade", "rollback"]).await? == "would_lose_data");
    cluster.perform(&["upgrade", "rollback", "--allow-data-loss"]).await?;
    cluster.has_version(15).await?;
    ensure!(cluster.primary().await?.name() == "node2");
    for node in cluster.nodes() {
        ensure!(node.sql().await?.value::<String>(CONTENT, &[]).await? == content);
    }
    ensure!(cluster.pgtandem(&["config", "unset", "io_workers"]).await?.code == 0);
    ensure!(upgrade(&cluster, &hold, 18, &["--keep", "none"]).await? == content);
    cluster.has_version(18).await?;
    cluster.checks().without_workload().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn obstacles_are_named_and_nothing_changes() -> Result<()> {
    let hold = PromotionHold::new()?;
    let cluster = start(&hold, 2, &[15, 18]).await?;
    crate::applications::neighbours::configure(
        &cluster,
        &["wal_level=logical", "max_prepared_transactions=1"],
    )
    .await?;
    let (workload, sql) = (cluster.workload().await?, cluster.primary().await?.sql().await?);
    let servers =
        || cluster.nodes().iter().map(ClusterNode::postmaster).collect::<Result<Vec<_>>>();
    let before = servers()?;
    fails(&cluster, &["upgrade", "--to", "17"], "--bin-dir has no PostgreSQL 17").await?;
    ensure!(cluster.pgtandem(&["upgrade", "--to", "14"]).await?.code == 1);
    fails(&cluster, &["upgrade", "--to", "18", "--max-outage", "1s"], "raise it").await?;
    for (cause, named, remedy) in [
        ("begin; prepare transaction 'open'", "'open' is open", "rollback prepared 'open'"),
        (
            "select pg_create_logical_replication_slot('s', 'pgoutput')",
            "--drop-logical",
            "select pg_drop_replication_slot('s')",
        ),
        (
            "create database shut allow_connections false",
            "ALLOW_CONNECTIONS true",
            "drop database shut",
        ),
        ("create view v as select daticulocale from pg_database", "VIEW v", "drop view v"),
        ("create table r (p regproc)", "public.r.p", "drop table r"),
        ("create extension adminpack", "adminpack", "drop extension adminpack"),
        (
            "alter system set vacuum_defer_cleanup_age = 1",
            "vacuum_defer_cleanup_age",
            "alter system reset vacuum_defer_cleanup_age",
        ),
    ] {
        sql.run(cause).await?;
        cluster.standbys_catch_up().await?;
        fails(&cluster, &["upgrade", "--to", "18"], named).await?;
        sql.run(remedy).await?;
    }
    sql.run("select pg_create_physical_replication_slot('barman', true)").await?;
    cluster.standbys_catch_up().await?;
    let rehearsed = cluster.perform(&["upgrade", "--to", "18", "--dry-run"]).await?;
    ensure!(rehearsed.reason.contains("writes would stop for about"), "{rehearsed:?}");
    ensure!(rehearsed.reason.contains("must begin again: barman"), "{rehearsed:?}");
    cluster.has_version(15).await?;
    ensure!(servers()? == before, "a server was restarted");
    cluster.verdict(workload).await.map(drop)
}

/// The role's settings must not stop pg_upgrade, and the standby's new one must.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_setting_that_is_changed_after_the_rehearsal_leads_back() -> Result<()> {
    let hold = PromotionHold::new()?;
    let cluster = start(&hold, 2, &[15, 18]).await?;
    let sql = cluster.primary().await?.sql().await?;
    sql.run("create database shop").await?;
    sql.run("alter role postgres set default_transaction_read_only = on").await?;
    cluster.standbys_catch_up().await?;
    let change = async {
        let is_rehearsed = |it: &GroupStatus| {
            it.upgrade.as_ref().is_some_and(|it| it.stage == UpgradeStage::Preparing)
        };
        cluster.wait_until("the rehearsal of the standby", is_rehearsed).await?;
        cluster
            .node("node2")?
            .sql()
            .await?
            .run("alter system set vacuum_defer_cleanup_age = 1")
            .await
    };
    tokio::try_join!(
        fails(&cluster, &["upgrade", "--to", "18"], "changed since the rehearsal"),
        change
    )?;
    cluster.has_version(15).await?;
    cluster.checks().without_workload().await
}

/// Makes a directory of programs that a test may change.
fn install(major: u32, dir: &Path) -> Result<()> {
    fs::create_dir(dir)?;
    for entry in fs::read_dir(programs_of(major))?.flatten() {
        symlink(entry.path(), dir.join(entry.file_name()))?;
    }
    Ok(())
}

/// Somebody removes packages that nothing seems to use.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_way_out_begins_without_its_programs() -> Result<()> {
    let (root, hold) = (tempfile::tempdir()?, PromotionHold::new()?);
    fs::set_permissions(root.path(), Permissions::from_mode(0o755))?;
    let [old, old_of_kept, new_of_kept] =
        ["15", "kept-15", "kept-18"].map(|it| root.path().join(it));
    for (major, dir) in [(15, &old), (15, &old_of_kept), (18, &new_of_kept)] {
        install(major, dir)?;
    }
    let with = |dirs: [&Path; 2]| -> Result<_> {
        let bin_dir = Some(std::env::join_paths(dirs)?.into());
        Ok(hold.added_to(NodeOptions { bin_dir, ..NodeOptions::default() }))
    };
    let (usual, kept) = (with([&old, &programs_of(18)])?, with([&old_of_kept, &new_of_kept])?);
    let cluster = TestCluster::builder().node(usual.clone()).node(usual).node(kept).start().await?;
    let workload = cluster.workload().await?;
    upgrade(&cluster, &hold, 18, &["--keep", "node3"]).await?;
    let rollback = &["upgrade", "rollback", "--allow-data-loss"][..];
    for (major, dir, nodes, command) in [
        (15, &old, &["node1", "node2"][..], rollback),
        (15, &old_of_kept, &["node3"], rollback),
        (18, &new_of_kept, &["node3"], &["upgrade", "finish"]),
    ] {
        let warn = async |expected: bool| -> Result<()> {
            let warns =
                |it: &NodeStatus| it.warnings.iter().any(|it| it.contains("has no PostgreSQL"));
            for node in nodes {
                cluster
                    .wait_for_node(node, "knows its programs", |it| warns(it) == expected)
                    .await?;
            }
            Ok(())
        };
        fs::remove_dir_all(dir)?;
        warn(true).await?;
        fails(&cluster, command, &format!("programs of PostgreSQL {major}")).await?;
        install(major, dir)?;
        warn(false).await?;
    }
    cluster.perform(&["upgrade", "finish"]).await?;
    cluster.has_version(18).await?;
    cluster.verdict(workload).await.map(drop)
}
