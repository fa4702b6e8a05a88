//! Existing clusters are adopted.

use crate::archive::backup_commands::fails;
use anyhow::{Context as _, Result, ensure};
use shared::api::NodeStatus;
use tests::harness::sandbox::give_to_postgres;
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterNode, NodeOptions, TestCluster};
use tests::network::TestNetwork;

const ROWS: &str = "create table legacy as select g as id from generate_series(1, 5000) g; \
    create role app login; create index on legacy (id)";

/// A running cluster with data, users, and its own settings.
pub(super) async fn existing(node: &ClusterNode) -> Result<()> {
    node.init_by_hand("work_mem = '7MB'\nlog_line_prefix = 'mine %m '")?;
    node.start_by_hand()?;
    node.sql().await?.run(ROWS).await
}

/// The adopted node serves with its existing data; another node is copied from it.
async fn becomes_a_group(cluster: &TestCluster) -> Result<()> {
    let adopted = cluster.node("node1")?;
    let running = adopted.postmaster().ok();
    adopted.start_keeper()?;
    cluster.settled().await?;
    let workload = cluster.workload().await?;
    cluster.start_keepers(&["node2"])?;
    cluster.settled().await?;
    ensure!(running.is_none() || running == adopted.postmaster().ok(), "restarted");
    for node in cluster.nodes() {
        let sql = node.sql().await?;
        ensure!(sql.value::<i64>("select count(*) from legacy", &[]).await? == 5000);
        ensure!(sql.value::<String>("show work_mem", &[]).await? == "7MB");
        let app = "select count(*) from pg_roles where rolname = 'app'";
        ensure!(sql.value::<i64>(app, &[]).await? == 1);
    }
    adopted.kill_both()?;
    cluster.settled().await?;
    adopted.start_keeper()?;
    cluster.settled().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_cluster() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).starting(&[]).start().await?;
    existing(cluster.node("node1")?).await?;
    becomes_a_group(&cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_cluster() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).starting(&[]).start().await?;
    let node = cluster.node("node1")?;
    existing(node).await?;
    node.stop_by_hand()?;
    becomes_a_group(&cluster).await
}

/// In a network of its own, so that the servers listen on no address of this machine.
#[test]
fn a_clone_listens_on_all_addresses_like_its_source() -> Result<()> {
    TestNetwork::new()?.block_on(async {
        let cluster = TestCluster::builder().nodes(2).starting(&[]).start().await?;
        cluster.node("node1")?.init_by_hand("listen_addresses = '0.0.0.0'")?;
        for node in cluster.nodes() {
            node.start_keeper()?;
            cluster.settled().await?;
            let addresses: String = node.sql().await?.value("show listen_addresses", &[]).await?;
            ensure!(addresses == "*", "{} listens on {addresses}", node.name());
        }
        cluster.pass()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_logs_statements_logs_no_verifier() -> Result<()> {
    let cluster = TestCluster::builder().nodes(1).starting(&[]).start().await?;
    let node = cluster.node("node1")?;
    node.init_by_hand("log_statement = ddl\nlog_min_duration_statement = 0")?;
    node.start_by_hand()?;
    node.sql().await?.run(ROWS).await?;
    node.start_keeper()?;
    cluster.settled().await?;
    let rotated = cluster.pgtandem(&["passwords", "rotate"]).await?;
    ensure!(rotated.code == 0, "{rotated:?}");
    let logs = cluster.sandbox().logs().into_iter().map(std::fs::read_to_string);
    let logged = logs.collect::<Result<String, _>>()?;
    ensure!(logged.contains("create role app"), "the server's log is missing");
    ensure!(!logged.contains("SCRAM-SHA-256$"), "a verifier was logged");
    cluster.pass()
}

/// A standby from `pg_basebackup -R` continues without a restart, even if its keeper starts first and is rejected by its
/// rules.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pair() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).starting(&[]).start().await?;
    let (primary, standby) = (cluster.node("node1")?, cluster.node("node2")?);
    existing(primary).await?;
    standby.follow_by_hand(primary)?;
    let rules = standby.pgdata().join("pg_hba.conf");
    std::fs::write(
        &rules,
        format!("local all pgtandem_keeper peer\n{}", std::fs::read_to_string(&rules)?),
    )?;
    standby.sql_by_hand("postgres", &["select pg_reload_conf()"])?;
    let servers = || anyhow::Ok((primary.postmaster()?, standby.postmaster()?));
    let before = servers()?;
    standby.start_keeper()?;
    cluster.wait_until("the standby in the group", |it| it.nodes.len() == 1).await?;
    primary.start_keeper()?;
    cluster.settled().await?;
    ensure!(cluster.primary().await?.name() == "node1" && servers()? == before, "restarted");
    let workload = cluster.workload().await?;
    primary.kill_both()?;
    cluster.wait_until("another primary", |it| it.epoch.0 == 2 && it.writable).await?;
    ensure!(standby.sql().await?.value::<i64>("select count(*) from legacy", &[]).await? == 5000);
    primary.start_keeper()?;
    cluster.settled().await?;
    cluster.verdict(workload).await?;
    Ok(())
}

async fn fail_over_by_hand(older: &ClusterNode, newer: &ClusterNode) -> Result<()> {
    existing(older).await?;
    newer.follow_by_hand(older)?;
    older.stop_by_hand()?;
    let promote = ["select pg_promote()", "set synchronous_commit = local", "create table paid ()"];
    newer.sql_by_hand("postgres", &promote)?;
    newer.stop_by_hand()
}

fn waits(node: &NodeStatus) -> bool {
    node.step.as_ref().is_some_and(|step| step.name.contains("operator"))
        && node.warnings.concat().contains("newer data")
}

async fn with_kept_former_primary() -> Result<TestCluster> {
    let cluster = TestCluster::builder().nodes(2).starting(&[]).start().await?;
    let (former, promoted) = (cluster.node("node1")?, cluster.node("node2")?);
    fail_over_by_hand(former, promoted).await?;
    former.start_by_hand()?;
    former.sql_by_hand("postgres", &["set synchronous_commit = local", "create table late ()"])?;
    former.stop_by_hand()?;
    promoted.start_keeper()?;
    cluster.settled().await?;
    former.start_keeper()?;
    cluster.wait_for_node("node1", "the wait for an operator", waits).await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kept_node_that_is_left_alone_continues_as_a_new_formation() -> Result<()> {
    let cluster = with_kept_former_primary().await?;
    let kept = cluster.node("node1")?;
    cluster.node("node2")?.kill_all()?;
    cluster
        .wait_until("the way out", |it| format!("{it:?}").contains("no failover can use them"))
        .await?;
    fails(&cluster, &["failover", "--allow-data-loss"], "no failover can use them").await?;
    kept.stop_keeper().await?;
    std::fs::remove_file(kept.pgdata().join("standby.signal"))?;
    let new = TestCluster::builder().nodes(1).starting(&[]).start().await?;
    std::fs::rename(kept.pgdata(), new.node("node1")?.pgdata())?;
    new.start_nodes().await?;
    new.primary().await?.sql().await?.run("insert into late default values").await?;
    new.pass()?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_was_promoted_at_the_same_position_is_kept() -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).starting(&[]).start().await?;
    let [older, first, second] = cluster.nodes() else { anyhow::bail!("not three nodes") };
    existing(older).await?;
    first.follow_by_hand(older)?;
    first.stop_by_hand()?;
    older.sql().await?.wait_until("select not active from pg_replication_slots").await?;
    older.sql_by_hand(
        "postgres",
        &[
            "select pg_create_physical_replication_slot('other', true)",
            "select pg_drop_replication_slot('by_hand')",
        ],
    )?;
    second.follow_by_hand(older)?;
    first.start_by_hand()?;
    first.sql_by_hand(
        "postgres",
        &["alter system set primary_slot_name = other", "select pg_reload_conf()"],
    )?;
    older
        .sql()
        .await?
        .wait_until("select count(*) = 2 from pg_stat_replication where state = 'streaming'")
        .await?;
    older.stop_by_hand()?;
    first.sql_by_hand("postgres", &["select pg_promote()", "create table more as table legacy"])?;
    first.start_keeper()?;
    cluster.settled().await?;
    second.start_keeper()?;
    let lacks_roles =
        |it: &NodeStatus| it.step.as_ref().is_some_and(|it| it.name.contains("stop PostgreSQL"));
    cluster.wait_for_node("node3", "the wait for its upstream", lacks_roles).await?;
    fails(&cluster, &["drop", "node", "node3", "--destroy"], "only copy").await?;
    second.stop_keeper().await?;
    cluster.perform(&["drop", "node", "node3", "--force"]).await?;
    std::fs::remove_dir_all(second.state_dir())?;
    second.sql_by_hand("postgres", &["select pg_promote()", "create table own ()"])?;
    second.stop_by_hand()?;
    second.start_keeper()?;
    cluster.wait_for_node("node3", "the wait for an operator", waits).await?;
    shows_its_owner(second, "own").await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_node_with_the_accepted_number_is_kept() -> Result<()> {
    let cluster = TestCluster::builder().nodes(3).starting(&[]).start().await?;
    let [older, newer, second] = cluster.nodes() else { anyhow::bail!("not three nodes") };
    fail_over_by_hand(older, newer).await?;
    older.start_by_hand()?;
    older.sql_by_hand("postgres", &["select pg_drop_replication_slot('by_hand')"])?;
    second.follow_by_hand(older)?;
    older.stop_by_hand()?;
    second.sql_by_hand(
        "postgres",
        &["select pg_promote()", "set synchronous_commit = local", "create table own ()"],
    )?;
    second.stop_by_hand()?;
    newer.start_by_hand()?;
    newer.sql_by_hand(
        "postgres",
        &["select pg_logical_emit_message(false, '', repeat('x', 64 << 20))"],
    )?;
    newer.stop_by_hand()?;
    older.start_keeper()?;
    cluster.settled().await?;
    newer.start_keeper()?;
    cluster.wait_for_node("node2", "the wait for an operator", waits).await?;
    cluster.perform(&["accept", "timeline", "2", "--reason", "it is newer"]).await?;
    second.start_keeper()?;
    cluster.wait_for_node("node3", "the wait for an operator", waits).await?;
    shows_its_owner(second, "own").await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_primary_with_commits_after_the_fork_is_kept() -> Result<()> {
    let cluster = with_kept_former_primary().await?;
    let former = cluster.node("node1")?;
    shows_its_owner(former, "late").await?;
    fails(&cluster, &["drop", "node", "node1", "--destroy"], "only copy").await?;
    fails(&cluster, &["reinit", "--all"], "no standby").await?;
    fails(&cluster, &["restart", "node1"], "only copy").await?;
    cluster.perform(&["maintenance", "on", "node1"]).await?;
    cluster.perform(&["maintenance", "off", "node1"]).await?;
    cluster.perform(&["reinit", "node1"]).await?;
    former.sql().await?.run("table paid").await?;
    cluster.pass()
}

/// The former tool has failed over while it was stopped, and the first keeper gets the older data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newer_data_on_a_later_node_wait_for_the_operator() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).starting(&[]).start().await?;
    let (older, newer) = (cluster.node("node1")?, cluster.node("node2")?);
    fail_over_by_hand(older, newer).await?;
    older.start_keeper()?;
    cluster.settled().await?;
    newer.start_keeper()?;
    cluster.wait_for_node("node2", "the wait for an operator", waits).await?;
    cluster.perform(&["accept", "timeline", "2", "--reason", "it is newer"]).await?;
    cluster.settled().await?;
    older.catches_up_with(newer).await?;
    older.sql().await?.run("table paid").await?;
    let workload = cluster.workload().await?;
    cluster.verdict(workload).await.map(drop)
}

/// Debian's purge drops each cluster that has a `postgresql.conf` under the version of the package.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_version_of_the_data_keeps_its_registration() -> Result<()> {
    let root = tempfile::tempdir()?;
    let environment = vec![("PG_CLUSTER_CONF_ROOT".into(), root.path().display().to_string())];
    let cluster = TestCluster::builder()
        .node(NodeOptions { environment, ..NodeOptions::default() })
        .start()
        .await?;
    let data = cluster.node("node1")?.pgdata();
    let own = std::fs::read_to_string(data.join("PG_VERSION"))?;
    let files =
        ["12", own.trim()].map(|major| root.path().join(major).join("main/postgresql.conf"));
    for file in &files {
        std::fs::create_dir_all(file.with_file_name(""))?;
        std::fs::write(file, format!("data_directory = '{}'\n", data.display()))?;
        file.ancestors().take(4).try_for_each(give_to_postgres)?;
    }
    cluster.perform(&["restart", "node1"]).await?;
    ensure!(files.map(|file| file.exists()) == [false, true]);
    cluster.pass()
}

/// The cluster lacks what pgtandem needs: the database that it connects to, and WAL for standbys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_that_was_kept_small() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).starting(&[]).start().await?;
    let node = cluster.node("node1")?;
    node.init_by_hand("")?;
    node.start_by_hand()?;
    let small = [
        "create database app",
        "drop database postgres",
        "alter system set wal_level = minimal",
        "alter system set max_wal_senders = 0",
        "alter system set primary_conninfo = 'host=192.0.2.1'",
        "alter system set recovery_target_time = '2020-01-01'",
        "alter system set restore_command = '/bin/false'",
    ];
    node.sql_by_hand("template1", &small)?;
    node.stop_by_hand()?;
    node.start_by_hand()?;
    node.start_keeper()?;
    cluster.settled().await?;
    cluster.start_keepers(&["node2"])?;
    cluster.settled().await?;
    node.sql_by_hand("app", &["create table t (id int)"])?;
    let left = std::fs::read_to_string(node.pgdata().join("postgresql.auto.conf"))?;
    ensure!(left.lines().all(|line| line.starts_with('#')), "{left}");
    cluster.verdict(cluster.workload().await?).await?;
    Ok(())
}

/// The output of `check` for the data directory of a node that has not joined.
pub(super) async fn check(node: &ClusterNode) -> Result<(i32, serde_json::Value)> {
    let run = node.keeper_command()?;
    // As in a container whose root cannot read the processes of other users.
    let mut command = tokio::process::Command::new("setpriv");
    command.args(["--bounding-set=-sys_ptrace", "--inh-caps=-sys_ptrace"]);
    command
        .arg(run.get_program())
        .arg("check")
        .args(run.get_args().filter(|word| *word != "run"))
        .arg("--json");
    let output = command.kill_on_drop(true).output().await?;
    Ok((output.status.code().context("it was killed")?, serde_json::from_slice(&output.stdout)?))
}

/// The layout of Debian's packages, with a password encryption that pgtandem's HBA rules do not accept. `check` runs
/// first and changes nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_its_configuration_elsewhere() -> Result<()> {
    let cluster = TestCluster::builder().nodes(2).starting(&[]).start().await?;
    let node = cluster.node("node1")?;
    node.init_by_hand("work_mem = '7MB'\npassword_encryption = md5\nlog_statement = ddl")?;
    let etc = node.start_as_packaged()?;
    node.sql().await?.run(ROWS).await?;
    let (code, found) = check(node).await?;
    ensure!(code == 0 && found["kind"] == "primary", "{found}");
    ensure!(found["pid"] == node.postmaster()?, "{found}");
    ensure!(
        found["changes"].to_string().contains("copy the configuration into the data directory"),
        "{found}"
    );
    ensure!(!node.pgdata().join("postgresql.conf").exists(), "a look has changed something");
    becomes_a_group(&cluster).await?;
    let start = std::fs::read_to_string(etc.join("start.conf"))?;
    ensure!(start.lines().any(|line| line == "disabled"), "{start}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_has_the_given_encoding_and_the_size_of_its_host() -> Result<()> {
    let arguments = [
        "--locale=C",
        "--encoding=LATIN1",
        "--size-for-host",
        "--first-parameter=shared_buffers=20MB",
    ];
    let options =
        NodeOptions { arguments: arguments.map(str::to_owned).into(), ..NodeOptions::default() };
    let cluster = TestCluster::builder().node(options).start().await?;
    let values = "select concat_ws(' ', current_setting('server_encoding'), current_setting('shared_buffers'), source) \
        from pg_settings where name = 'effective_cache_size'";
    let values: String = cluster.primary().await?.sql().await?.value(values, &[]).await?;
    ensure!(values == "LATIN1 20MB configuration file", "{values}");
    cluster.pass()
}

/// The keeper reports what is missing and exits, without interrupting the server's users.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn that_lets_no_superuser_in_is_left_alone() -> Result<()> {
    let cluster = TestCluster::builder().nodes(1).starting(&[]).start().await?;
    let node = cluster.node("node1")?;
    existing(node).await?;
    let rules = node.pgdata().join("pg_hba.conf");
    let before = std::fs::read_to_string(&rules)?;
    std::fs::write(&rules, format!("local all postgres reject\n{before}"))?;
    node.sql().await?.run("select pg_reload_conf()").await?;
    node.start_keeper()?;
    let status = node.keeper_ends().await?;
    ensure!(status.code() == Some(2), "{status}");
    ensure!(node.keeper_log()?.contains("cannot log in over the unix socket"));
    let (code, found) = check(node).await?;
    ensure!(code == 2 && found["hindrances"].to_string().contains("--superuser"), "{found}");
    ensure!(node.has_postgres(), "its server was stopped");
    node.stop_by_hand()
}

/// A node whose data are kept restarts without listening on the network.
async fn shows_its_owner(node: &ClusterNode, table: &str) -> Result<()> {
    let query = format!("select current_setting('listen_addresses'), count(*) >= 0 from {table}");
    eventually("its rows", DEADLINE, async || {
        let answer = node.ask_as_owner(&query).await;
        Ok(if matches!(answer.as_deref(), Ok("|t")) { Ok(()) } else { Err(format!("{answer:?}")) })
    })
    .await
}
