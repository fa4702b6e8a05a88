//! Tablespaces: directories outside the data directory, with the same path on every node.

use anyhow::{Context as _, Result, ensure};
use shared::api::NodeStatus;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use tests::harness::place::ProcessPlace;
use tests::harness::repository::BackupRepository;
use tests::harness::site::{NetworkSite, host_of};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClientWorkload, ClusterBuilder, ClusterNode, NodeOptions, TestCluster};
use tests::network::{NetworkHost, TestNetwork};

/// Every host has a separate `/dev/shm`, which only this test uses.
pub const PLACE: &str = "/dev/shm/space";
/// Its path while it is unavailable.
const AWAY: &str = "/dev/shm/away";

/// Creates a tablespace with a table, in addition to the usual writer.
pub async fn write_elsewhere(cluster: &TestCluster) -> Result<ClientWorkload> {
    for node in cluster.nodes() {
        on_host(node, &["install", "-d", "-o", "postgres", "-m", "700", PLACE]).await?;
    }
    cluster.settled().await?;
    let workload = cluster.workload().await?;
    let sql = cluster.primary().await?.sql().await?;
    sql.run(&format!("create tablespace elsewhere location '{PLACE}'")).await?;
    let table = "create table there tablespace elsewhere as select generate_series(1, 1000)";
    sql.run(table).await?;
    Ok(workload)
}

/// A new copy replaces the files of the old one in the tablespace, and nothing else.
#[test]
fn copied_again_and_again() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site =
            NetworkSite::start(&network, ClusterBuilder::default(), 2, ClusterBuilder::on).await?;
        let cluster = site.cluster();
        let workload = write_elsewhere(cluster).await?;
        for standby in cluster.standbys().await? {
            for _ in 0..2 {
                cluster.perform(&["reinit", standby.name()]).await?;
                let there: i64 =
                    standby.sql().await?.value("select count(*) from there", &[]).await?;
                ensure!(there == 1000, "{there} rows");
            }
            on_host(standby, &["mkdir", &format!("{PLACE}/letters")]).await?;
            let failed = cluster.pgtandem(&["reinit", standby.name(), "--timeout", "5"]).await?;
            ensure!(failed.code != 0, "{failed:?}");
            on_host(standby, &["rmdir", &format!("{PLACE}/letters")]).await?;
        }
        cluster.settled().await?;
        let checks = cluster.checks();
        let checks =
            checks.expecting("is no part of the tablespace", "files of others are left alone");
        checks.of(workload).await?;
        Ok(())
    })
}

#[test]
fn old_files_outlast_a_copy_that_fails() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site =
            NetworkSite::start(&network, ClusterBuilder::default(), 2, ClusterBuilder::on).await?;
        let cluster = site.cluster();
        let workload = write_elsewhere(cluster).await?;
        let (primary, standby) = (cluster.primary().await?, cluster.node("node2")?);
        standby.catches_up_with(primary).await?;
        let table: String =
            standby.sql().await?.value("select pg_relation_filepath('there')", &[]).await?;
        let witness = format!("{}.old", standby.pgdata().join(table).display());
        on_host(standby, &["touch", &witness]).await?;
        let unreadable = primary.pgdata().join("unreadable").display().to_string();
        on_host(primary, &["install", "-m", "0", "/dev/null", &unreadable]).await?;

        cluster.pgtandem(&["reinit", "node2", "--no-wait"]).await?;
        let has_failed = |it: &NodeStatus| it.warnings.concat().contains("clone failed");
        cluster.wait_for_node("node2", "a failed copy", has_failed).await?;
        on_host(standby, &["test", "-f", &witness]).await?;
        std::fs::remove_file(unreadable)?;
        cluster.settled().await?;
        on_host(standby, &["test", "!", "-e", &witness]).await?;
        let place =
            "select pg_tablespace_location(oid) from pg_tablespace where spcname = 'elsewhere'";
        ensure!(standby.sql().await?.value::<String>(place, &[]).await? == PLACE);
        cluster.verdict(workload).await.map(drop)
    })
}

/// Restored from backups that were taken before and after the tablespace was created.
#[test]
fn restored_from_backups() -> Result<()> {
    let network = TestNetwork::new()?;
    let repository = BackupRepository::new()?;
    let mut ways = repository.options(1)?;
    for way in ["pgbackrest", "basebackup"] {
        ways.arguments.extend(["--create-replica", way].map(str::to_owned));
    }
    network.block_on(async {
        let add = |builder: ClusterBuilder, host: &Arc<NetworkHost>| {
            builder
                .node(NodeOptions { place: ProcessPlace::Host(Arc::clone(host)), ..ways.clone() })
        };
        let site = NetworkSite::start(&network, ClusterBuilder::default(), 2, add).await?;
        let cluster = site.cluster();
        for node in cluster.nodes() {
            on_host(node, &["install", "-d", "-o", "postgres", "-m", "700", PLACE]).await?;
        }
        cluster.settled().await?;
        let primary = cluster.primary().await?;
        eventually("a backup", DEADLINE, async || {
            let none = repository.backups(cluster.node("node1")?)?.is_empty();
            Ok(if none { Err("none".to_owned()) } else { Ok(()) })
        })
        .await?;
        // The first backup may be older than the rule that admits the test's clients.
        backed_up(&repository, primary).await?;
        let sql = primary.sql().await?;
        sql.run(&format!("create tablespace elsewhere location '{PLACE}'")).await?;
        let table = "create table there tablespace elsewhere as select generate_series(1, 1000)";
        sql.run(table).await?;
        let standbys = cluster.standbys().await?;
        let standby = *standbys.first().context("no standby")?;
        for copies in 1..=2 {
            cluster.perform(&["reinit", standby.name()]).await?;
            // The standby may still have WAL to replay.
            eventually("the rows", DEADLINE, async || {
                let rows = "select count(*) from there";
                let found = standby.sql().await?.value::<i64>(rows, &[]).await;
                Ok(found.map_err(|error| format!("{error:#}")).and_then(|count| {
                    if count == 1000 { Ok(()) } else { Err(format!("{count} rows")) }
                }))
            })
            .await?;
            let log = standby.keeper_log()?;
            let made = log.matches("making a copy by pgbackrest").count();
            let complete = log.matches("clone completed").count();
            ensure!(made > copies && complete == 1 + copies, "not from a backup: {log}");
            if copies == 1 {
                backed_up(&repository, primary).await?;
            }
        }
        let checks = cluster.checks();
        checks.expecting("cannot make a copy by pgbackrest", "none yet").without_workload().await
    })
}

/// The disk of a tablespace is not mounted after a reboot, first on a standby, then on the primary. No node becomes
/// the primary without it, the others keep it, and all continue without a new copy when it is back.
#[test]
fn not_mounted() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let site =
            NetworkSite::start(&network, ClusterBuilder::default(), 3, ClusterBuilder::on).await?;
        let cluster = site.cluster();
        let workload = write_elsewhere(cluster).await?;
        let sql = cluster.primary().await?.sql().await?;
        // Without a checkpoint, the next start of a standby would replay CREATE TABLESPACE.
        sql.run("checkpoint").await?;
        cluster.settled().await?;
        let old = cluster.primary().await?;
        let standbys = cluster.standbys().await?;
        let [lacks, has] = standbys[..] else { anyhow::bail!("not two standbys") };
        lacks.catches_up_with(old).await?;
        cluster.perform(&["set", "node", lacks.name(), "candidate-priority", "100"]).await?;
        let copies: Vec<_> = cluster.nodes().iter().map(ClusterNode::pgdata_inode).collect();

        lacks.stop_keeper().await?;
        on_host(lacks, &["mv", PLACE, AWAY]).await?;
        lacks.start_keeper()?;
        is_missed(cluster, lacks).await?;
        let (answer, _) = lacks.ask_keeper("/replica").await?;
        ensure!(answer == 503, "readers are sent there: {answer}");
        cluster
            .wait_until("commits that wait for the other one", |status| {
                status.writable && status.sync.members.iter().all(|m| m.as_str() == has.name())
            })
            .await?;

        old.kill_all()?;
        on_host(old, &["mv", PLACE, AWAY]).await?;
        // A mount point.
        on_host(old, &["install", "-d", "-o", "postgres", PLACE]).await?;
        old.start_keeper()?;
        cluster
            .wait_until("the complete one as the primary", |status| {
                status.primary.as_ref().is_some_and(|name| name.as_str() == has.name())
            })
            .await?;
        is_missed(cluster, old).await?;

        // This fails if anything was written there.
        on_host(old, &["rmdir", PLACE]).await?;
        for node in [lacks, old] {
            on_host(node, &["mv", AWAY, PLACE]).await?;
        }
        cluster.settled().await?;
        for node in cluster.nodes() {
            let there: i64 = node.sql().await?.value("select count(*) from there", &[]).await?;
            ensure!(there == 1000, "{there} rows on {}", node.name());
        }
        for (node, before) in cluster.nodes().iter().zip(copies) {
            ensure!(node.pgdata_inode()? == before?, "{} was copied", node.name());
        }
        let checks = cluster.checks().expecting("does not exist", "the disk is away");
        checks
            .expecting_damage("No such file or directory", "the disk is away")
            .of(workload)
            .await?;
        Ok(())
    })
}

/// Waits until its status shows the missing tablespace and the recommended steps.
async fn is_missed(cluster: &TestCluster, node: &ClusterNode) -> Result<()> {
    let is_named = |text: &String| text.contains(PLACE) && text.contains("mount its disk");
    let holds = |status: &NodeStatus| status.warnings.iter().any(is_named);
    cluster.wait_for_node(node.name(), "misses its tablespace", holds).await?;
    Ok(())
}

/// Takes a backup on the primary's host.
async fn backed_up(repository: &BackupRepository, primary: &ClusterNode) -> Result<()> {
    let at = |name: &str, value: String| format!("--{name}={value}");
    let options = [
        at("pg1-path", primary.pgdata().display().to_string()),
        at("pg1-port", primary.port().to_string()),
        at("pg1-socket-path", primary.socket_dir().display().to_string()),
    ];
    let mut all = repository.command_line("node1");
    all.extend(options);
    all.extend(["--no-archive-mode-check", "--start-fast", "backup"].map(str::to_owned));
    let who = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"];
    let all: Vec<_> = who.into_iter().chain(all.iter().map(String::as_str)).collect();
    on_host(primary, &all).await
}

async fn on_host(node: &ClusterNode, command: &[&str]) -> Result<()> {
    let [program, arguments @ ..] = command else { anyhow::bail!("no command") };
    let mut run = Command::new(program);
    run.args(arguments);
    let ended = host_of(node)?.start(program, &run, Path::new("/dev/null"))?.wait().await?;
    ensure!(ended.success(), "{command:?}: {ended}");
    Ok(())
}
