//! Rule 7: a promotion makes progress, or its node gives way.

use crate::applications::neighbours::{
    back_up, configure, exists, hold_promotion, restores, write,
};
use crate::operations::in_force::has_event;
use anyhow::{Context as _, Result, bail};
use postgres::children::{ChildRole, ServerChild};
use rustix::process::Signal;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use tests::harness::process::{TestDaemon, command, signal};
use tests::harness::sandbox::give_to_postgres;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster, binaries};

use super::busy::becomes_primary;

/// `recovery_end_command` runs after the first record of the new timeline, which the next candidate has to fetch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_that_hangs_on_its_new_timeline_gives_way_and_the_archive_stays_whole() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    cluster.add_node(NodeOptions::default())?;
    let archive = cluster.sandbox().dir("archive")?;
    let dir = archive.display();
    let command = format!("archive_command=test -f {dir}/%f || cp %p {dir}/%f");
    configure(&cluster, &["archive_mode=on", &command]).await?;
    let spare = cluster.node("node4")?;
    back_up(cluster.primary().await?, spare)?;
    exists(&archive.join(write(&cluster).await?)).await?;
    let [old, first, second] = in_order(&cluster).await?;
    hold_promotion(&cluster, first).await?;
    old.kill_all()?;
    becomes_primary(&cluster, second).await?;
    has_event(&cluster, "gives way: it has made no progress").await?;
    has_event(&cluster, "was interrupted on timeline").await?;
    write(&cluster).await?;
    exists(&archive.join(write(&cluster).await?)).await?;
    restores(spare, &format!("restore_command = 'cp {dir}/%f %p'")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_whose_startup_process_stops_before_its_promotion_gives_way() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let hold = dir.path().join("hold");
    let hook = format!(
        "--hook=pre_promote=sh -c 'while test -e {0}; do touch {0}.seen; sleep 0.05; done'",
        hold.display()
    );
    let options = NodeOptions { arguments: vec![hook], ..NodeOptions::default() };
    let builder = (0..3).fold(TestCluster::builder(), |builder, _| builder.node(options.clone()));
    let cluster = builder.start().await?;
    let workload = cluster.workload().await?;
    let [old, first, second] = in_order(&cluster).await?;
    fs::write(&hold, "")?;
    old.kill_all()?;
    exists(&hold.with_extension("seen")).await?;
    stop_child(first, |role| matches!(role, ChildRole::Startup { .. })).await?;
    fs::remove_file(&hold)?;
    becomes_primary(&cluster, second).await?;
    old.start_keeper()?;
    cluster.settled().await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_one_is_promoted_although_its_socket_was_removed() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let (old, standby) = (cluster.primary().await?, cluster.standbys().await?[0]);
    fs::remove_file(standby.socket_dir().join(format!(".s.PGSQL.{}", standby.port())))?;
    old.kill_all()?;
    becomes_primary(&cluster, standby).await?;
    has_event(&cluster, "is the primary of epoch 2").await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn none_waits_for_the_wal_summarizer() -> Result<()> {
    let options = if binaries::postgres("postgres")?.with_file_name("pg_walsummary").exists() {
        NodeOptions::default()
    } else {
        NodeOptions::default().with_versions(&[18])?
    };
    let cluster = TestCluster::builder().node(options.clone()).node(options).start().await?;
    configure(&cluster, &["archive_mode=on", "archive_command=true", "summarize_wal=on"]).await?;
    let (old, standby) = (cluster.primary().await?, cluster.standbys().await?[0]);
    let epoch = cluster.settled().await?.epoch;
    let summarizer = stop_child(standby, |role| *role == ChildRole::Summarizer).await?;
    old.sql().await?.run("create table unsummarized ()").await?;
    old.kill_all()?;
    becomes_primary(&cluster, standby).await?;
    has_event(&cluster, &format!("is the primary of epoch {}", epoch.next())).await?;
    signal(summarizer, Signal::CONT)?;
    let sql = standby.sql().await?;
    sql.run("checkpoint").await?;
    sql.wait_until("select summarized_tli > 1 from pg_get_wal_summarizer_state()").await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_names_what_would_end_a_promotion() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let standby = cluster.standbys().await?[0];
    let check_says = async |text: &str| {
        eventually(text, DEADLINE, async || {
            let said = cluster.pgtandem(&["check"]).await?.json.to_string();
            Ok(if said.contains(text) { Ok(()) } else { Err(said) })
        })
        .await
    };
    let (empty, wal) = (standby.pgdata().join("pg_tblspc"), standby.pgdata().join("pg_wal"));
    fs::remove_dir(&empty)?;
    fs::set_permissions(&wal, Permissions::from_mode(0o500))?;
    check_says("pg_tblspc, pg_wal").await?;
    fs::create_dir(&empty)?;
    give_to_postgres(&empty)?;
    fs::set_permissions(&wal, Permissions::from_mode(0o700))?;
    for (command, text) in [("/no/script %r", "runs /no/script"), ("true", r#""ready":true"#)] {
        let sql = standby.sql().await?;
        sql.run(&format!("alter system set recovery_end_command = '{command}'")).await?;
        sql.run("select pg_reload_conf()").await?;
        check_says(text).await?;
    }
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_programs_leave_a_new_primary_a_walsender() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let [old, first, _] = in_order(&cluster).await?;
    let most: String = first.sql().await?.value("show max_wal_senders", &[]).await?;
    let mut clients = Vec::new();
    for number in 0..most.parse::<usize>()? {
        let mut psql = command(&binaries::postgres("psql")?);
        psql.arg(format!(
            "host={} port={} user=postgres dbname=postgres replication=database",
            first.socket_dir().display(),
            first.port()
        ));
        psql.args(["-c", "select pg_sleep(600)"]);
        clients.push(TestDaemon::start(
            "psql",
            psql,
            &cluster.sandbox().log(&format!("psql{number}")),
        )?);
    }
    first
        .sql()
        .await?
        .wait_until(&format!("select count(*) = {most} from pg_stat_replication"))
        .await?;
    old.kill_all()?;
    cluster.wait_until("writes", |it| it.writable && it.epoch.0 > 1).await?;
    clients.iter_mut().try_for_each(TestDaemon::kill_group)?;
    cluster.pass()
}

/// The primary, and the standbys in the order of their candidate priorities.
async fn in_order(cluster: &TestCluster) -> Result<[&ClusterNode; 3]> {
    let [first, second] = cluster.standbys().await?[..] else { bail!("not two standbys") };
    cluster.perform(&["set", "node", first.name(), "candidate-priority", "90"]).await?;
    Ok([cluster.primary().await?, first, second])
}

async fn stop_child(node: &ClusterNode, is_wanted: fn(&ChildRole) -> bool) -> Result<i32> {
    let pid = eventually("the process", DEADLINE, async || {
        let children = ServerChild::all(node.postmaster()?).await;
        Ok(children.iter().find(|it| is_wanted(&it.role)).map(|it| it.pid).ok_or_else(String::new))
    })
    .await?;
    signal(pid, Signal::STOP).context("cannot stop it")?;
    Ok(pid)
}
