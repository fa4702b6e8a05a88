//! A new formation follows a primary that pgtandem does not manage, and takes over from it.

use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupStatus, HealthLevel, NodeStatus};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster};

const ROWS: &str = "select count(*) from orders";

/// The first node never gets a keeper: it is production. It has a password for replication, and its own archive.
async fn following() -> Result<TestCluster> {
    let mut cluster = TestCluster::builder().nodes(1).starting(&[]).start().await?;
    let outside = cluster.node("node1")?;
    outside.init_by_hand("work_mem = '7MB'\narchive_mode = on\narchive_command = 'true'")?;
    let hba = "host replication copier all scram-sha-256\nhost all postgres all trust\nlocal all all trust\n";
    std::fs::write(outside.pgdata().join("pg_hba.conf"), hba)?;
    // As with files in /etc, it runs with values that a copy does not find.
    let elsewhere = "max_connections = 200\nwal_level = logical\n";
    std::fs::write(outside.pgdata().join("postgresql.auto.conf"), elsewhere)?;
    outside.start_by_hand()?;
    outside.sql().await?.run("alter system reset all").await?;
    let sql = "create role copier login replication password 'secret'; create table orders as select generate_series(1, 1000) as id";
    outside.sql().await?.run(sql).await?;
    // The server writes it with the owner and the mode that libpq needs.
    let passfile = outside.pgdata().join("pass");
    let write = format!(
        "copy (select 1) to program 'cat >/dev/null; umask 077; echo \"*:*:*:copier:secret\" > {}'",
        passfile.display()
    );
    outside.sql().await?.run(&write).await?;
    let conninfo = format!(
        "host=127.0.0.1 port={} user=copier passfile={}",
        outside.port(),
        passfile.display()
    );
    for _ in 0..3 {
        let arguments = vec!["--follow".to_owned(), conninfo.clone()];
        cluster.add_node(NodeOptions { arguments, ..NodeOptions::default() })?.start_keeper()?;
    }
    all_have(&cluster, 1000).await?;
    Ok(cluster)
}

fn members(cluster: &TestCluster) -> impl Iterator<Item = &ClusterNode> {
    cluster.nodes().iter().filter(|node| node.is_up())
}

async fn all_have(cluster: &TestCluster, rows: usize) -> Result<()> {
    for node in members(cluster) {
        let has_all = |it: &NodeStatus| {
            it.health == HealthLevel::Ok
                && it.pg_running
                && it.lag_bytes == Some(0)
                && it.warnings.is_empty()
        };
        cluster.wait_for_node(node.name(), "a current copy", has_all).await?;
        node.sql().await?.wait_until(&format!("select ({ROWS}) = {rows}")).await?;
    }
    Ok(())
}

async fn all_stream(outside: &ClusterNode) -> Result<()> {
    let sql = "select count(*) = 3 from pg_stat_replication where state = 'streaming'";
    outside.sql().await?.wait_until(sql).await
}

fn leader(status: &GroupStatus) -> Option<String> {
    status.standby_cluster.as_ref()?.leader.clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_takes_over_once_all_wal_has_arrived() -> Result<()> {
    let cluster = following().await?;
    let outside = cluster.node("node1")?;
    let first = leader(&cluster.wait_until("a leader", |it| leader(it).is_some()).await?);
    let lost = cluster.node(first.as_deref().context("no leader")?)?;
    lost.kill_all()?;
    cluster.wait_until("another leader", |it| leader(it) != first).await?;
    outside.sql().await?.run("insert into orders values (0)").await?;
    lost.start_keeper()?;
    all_have(&cluster, 1001).await?;
    all_stream(outside).await?;
    let slots = "select count(*) = 0 from pg_replication_slots where not temporary";
    ensure!(outside.sql().await?.value::<bool>(slots, &[]).await?);
    let refusal = cluster.pgtandem(&["site", "promote"]).await?;
    ensure!(refusal.code == 3 && refusal.stdout.contains("runs: stop it"), "{refusal:?}");

    outside.sql().await?.run("insert into orders values (0)").await?;
    outside.stop_by_hand()?;
    cluster.perform(&["site", "promote"]).await?;
    cluster.settled().await?;
    let primary = cluster.primary().await?;
    let kept = "select current_setting('work_mem') = '7MB' and current_setting('archive_mode') = 'off' \
        and current_setting('wal_level') = 'logical' and exists (select from pg_file_settings \
        where (name, setting) = ('max_connections', '200') and sourcefile like '%/postgresql.conf')";
    ensure!(primary.sql().await?.value::<bool>(kept, &[]).await?);
    primary.sql().await?.run("insert into orders values (0)").await?;
    cluster.perform(&["switchover"]).await?;
    cluster.settled().await?;
    all_have(&cluster, 1003).await?;
    let stand_ins = "select not exists (select from pg_hba_file_rules where auth_method = 'peer')";
    primary.sql().await?.wait_until(stand_ins).await?;
    outside.start_by_hand()?;
    cluster.wait_until("a warning", |it| format!("{it:?}").contains("accepts writes too")).await?;
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_has_just_returned_is_noticed() -> Result<()> {
    let cluster = following().await?;
    let outside = cluster.node("node1")?;
    outside.stop_by_hand()?;
    cluster.wait_until("the stop", |it| format!("{it:?}").contains("all its WAL is here")).await?;
    members(&cluster).try_for_each(ClusterNode::freeze_keeper)?;
    outside.start_by_hand()?;
    let thaw = async {
        cluster.wait_until("the request", |it| it.operation.is_some()).await?;
        members(&cluster).try_for_each(ClusterNode::thaw_keeper)
    };
    let (refusal, ()) = tokio::try_join!(cluster.pgtandem(&["site", "promote"]), thaw)?;
    ensure!(refusal.code == 3, "{refusal:?}");
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_wal_is_gone_fails_the_check_until_it_is_copied() -> Result<()> {
    let cluster = following().await?;
    let (outside, node) = (cluster.node("node1")?.sql().await?, cluster.node("node4")?);
    node.stop_keeper().await?;
    let needed: String =
        outside.value("select pg_walfile_name(pg_current_wal_insert_lsn())", &[]).await?;
    // The slots of the other nodes keep it for a moment.
    let is_gone = format!("select not exists (select from pg_ls_waldir() where name = '{needed}')");
    eventually("the removal of its WAL", DEADLINE, async || {
        for statement in ["select txid_current()", "select pg_switch_wal()", "checkpoint"] {
            outside.run(statement).await?;
        }
        Ok(if outside.value(&is_gone, &[]).await? { Ok(()) } else { Err(needed.clone()) })
    })
    .await?;
    outside.run("insert into orders select generate_series(1, 4)").await?;
    node.start_keeper()?;
    cluster
        .wait_for_node("node4", "the advice", |it| {
            it.warnings.concat().contains("pgtandem reinit node4")
        })
        .await?;
    ensure!(
        node.ask_keeper("/replica").await?.0 == 503
            && cluster.pgtandem(&["check"]).await?.code != 0
    );
    cluster.perform(&["reinit", "node4"]).await?;
    all_have(&cluster, 1004).await?;
    cluster.checks().logs_only()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn production_raises_its_limits_and_no_node_is_copied_again() -> Result<()> {
    let cluster = following().await?;
    let outside = cluster.node("node1")?;
    let marks = || members(&cluster).map(|node| node.pgdata().join("mark"));
    marks().try_for_each(|mark| std::fs::write(mark, ""))?;
    outside.sql().await?.run("alter system set max_connections = 321").await?;
    outside.stop_by_hand()?;
    outside.start_by_hand()?;
    outside.sql().await?.run("insert into orders values (0)").await?;
    let has_replayed = "select count(*) = 3 from pg_stat_replication where replay_lsn = pg_current_wal_flush_lsn()";
    outside.sql().await?.wait_until(has_replayed).await?;
    let advice = "`pgtandem config set max_connections=321`";
    cluster.wait_until("the advice", |it| format!("{it:?}").contains(advice)).await?;
    cluster.perform(&["config", "set", "max_connections=321"]).await?;
    cluster.wait_until("no advice", |it| !format!("{it:?}").contains(advice)).await?;
    // A keeper counts a stream once it has observed it twice.
    for _ in 0..2 {
        let session = outside.sql().await?;
        session.run("insert into orders values (0)").await?;
        let end: String = session.value("select pg_current_wal_flush_lsn()::text", &[]).await?;
        let end = Some(end.parse()?);
        cluster.wait_until("the reports", |it| it.nodes.iter().all(|node| node.lsn >= end)).await?;
    }
    outside.stop_by_hand()?;
    cluster.perform(&["site", "promote"]).await?;
    cluster.settled().await?;
    ensure!(marks().all(|mark| mark.exists()));
    cluster.checks().logs_only()
}

/// C63: the copies end with the shutdown checkpoint of a restart, after which they were locked out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_after_a_restart_are_given_up_only_by_an_operator() -> Result<()> {
    let cluster = following().await?;
    let outside = cluster.node("node1")?;
    all_stream(outside).await?;
    outside.stop_by_hand()?;
    std::fs::write(outside.pgdata().join("pg_hba.conf"), "host all postgres all trust\n")?;
    outside.start_by_hand()?;
    outside.sql().await?.run("insert into orders values (0)").await?;
    let all_say = |text: &'static str| {
        move |it: &GroupStatus| it.nodes.iter().all(|node| node.warnings.concat().contains(text))
    };
    cluster.wait_until("the rejection", all_say("no pg_hba.conf entry")).await?;
    outside.stop_by_hand()?;
    cluster.wait_until("the stop", all_say("it does not run")).await?;
    let refusal = cluster.pgtandem(&["site", "promote"]).await?;
    ensure!(refusal.code == 3 && refusal.stdout.contains("--allow-data-loss"), "{refusal:?}");
    cluster.perform(&["site", "promote", "--allow-data-loss"]).await?;
    cluster.settled().await?;
    all_have(&cluster, 1000).await?;
    cluster.checks().logs_only()
}
