//! `pgtandem check`, the conditions of a failover, and access rules for all nodes.

use anyhow::{Context as _, Result, ensure};
use shared::api::{GroupReadiness, NodeStatus};
use std::fs;
use tests::harness::process::command;
use tests::harness::site::{NetworkSite, host_of};
use tests::harness::wait::{DEADLINE, eventually};
use tests::harness::{ClusterBuilder, ClusterNode, NodeOptions, TestCluster, binaries};
use tests::network::TestNetwork;

/// Repeats the command until exactly these conditions fail, and returns their texts.
async fn fails(cluster: &TestCluster, expected: &[(&str, &str)]) -> Result<String> {
    eventually(&format!("the failed checks {expected:?}"), DEADLINE, async || {
        let answer = cluster.pgtandem(&["check"]).await?;
        let found: GroupReadiness = serde_json::from_value(answer.json)?;
        ensure!(answer.code == if found.ready { 0 } else { 3 }, "{}: {found:?}", answer.code);
        let failed = found.failed.iter();
        let failed =
            failed.map(|it| (it.node.as_ref().map_or("", |name| name.as_str()), &*it.rule));
        let sorted = |mut list: Vec<_>| {
            list.sort_unstable();
            list
        };
        let is_expected = sorted(failed.collect()) == sorted(expected.to_vec());
        Ok(if is_expected { Ok(format!("{found:?}")) } else { Err(format!("{found:?}")) })
    })
    .await
}

/// Adds text to the start of a file of a node; the result restores the file.
pub async fn prepend(
    node: &ClusterNode,
    name: &str,
    text: &str,
) -> Result<impl AsyncFnOnce() -> Result<()>> {
    let path = node.pgdata().join(name);
    let before = fs::read_to_string(&path)?;
    let write = async move |text: String| {
        fs::write(&path, text)?;
        node.sql().await?.run("select pg_reload_conf()").await
    };
    write(format!("{text}\n{before}")).await?;
    Ok(async move || write(before).await)
}

async fn first_candidate(cluster: &TestCluster) -> Result<String> {
    let succession = cluster.monitor().explain().await?.succession.context("no succession")?;
    Ok(succession.prediction.primary.context("no primary")?.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_condition_is_named_and_changes_the_election() -> Result<()> {
    let best = NodeOptions { candidate_priority: Some(90), ..NodeOptions::default() };
    let mut cluster = TestCluster::builder().nodes(2).start().await?;
    cluster.add_node(best)?.start_keeper()?;
    cluster.settled().await?;
    let (primary, best) = (cluster.primary().await?, cluster.node("node3")?);
    let workload = cluster.workload().await?;
    fails(&cluster, &[]).await?;
    ensure!(first_candidate(&cluster).await? == "node3");

    let restore = prepend(best, "postgresql.conf", "shared_preload_libraries = 'absent'").await?;
    ensure!(fails(&cluster, &[("node3", "start")]).await?.contains("library absent"));
    restore().await?;

    let rule = ["host", "all", "app", "192.0.2.0/24", "scram-sha-256"];
    drop(prepend(primary, "pg_hba.conf", &rule.join(" ")).await?);
    let standbys = cluster.standbys().await?;
    let lacking: Vec<_> = standbys.iter().map(|node| (node.name(), "access-rules")).collect();
    ensure!(fails(&cluster, &lacking).await?.contains("pgtandem hba add"));
    cluster.perform(&[&["hba", "add"], &rule[..]].concat()).await?;
    fails(&cluster, &[]).await?;

    let mut edit = command(&binaries::ours("pgtandem")?);
    cluster.monitor().access().of_operator(&mut edit);
    edit.args(["--monitor", &cluster.monitor().url(), "hba", "edit"]);
    let edited = edit.env("VISUAL", "sed -i 's/sha-256$/& # orders/'").output()?;
    let shown = cluster.pgtandem(&["hba", "show"]).await?.stdout;
    ensure!(edited.status.success() && shown.contains("256 # orders"), "{edited:?} {shown}");

    // The option is missing, which only PostgreSQL knows.
    let refused = cluster.pgtandem(&["hba", "add", "host all x all ldap"]).await?;
    ensure!(refused.code == 3 && refused.text("reason").contains("ldap"), "{refused:?}");
    cluster.perform(&["hba", "remove", "2"]).await?;
    let rules = "select count(*) from pg_hba_file_rules where type is null or user_name = '{app}'";
    ensure!(best.sql().await?.value::<i64>(rules, &[]).await? == 1);

    drop(prepend(best, "postgresql.conf", "work_mem = = 1").await?);
    ensure!(fails(&cluster, &[("node3", "reload")]).await?.contains("postgresql.conf, line 1"));
    let metrics = cluster.monitor().metrics().await?;
    ensure!(metrics.sum("node_failed_conditions", "node3") == Some(1.0));
    let other = first_candidate(&cluster).await?;
    ensure!(other != "node3", "the node with the broken file is still the first candidate");
    let path = best.pgdata().join("postgresql.conf");
    fs::write(&path, fs::read_to_string(&path)?.replace("work_mem = = 1", ""))?;
    fails(&cluster, &[]).await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn collations_settings_and_libraries_are_checked() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let primary = cluster.primary().await?;
    let both = |rule| [("node1", rule), ("node2", rule)];
    let create = "create database app template template0 encoding utf8 \
                  locale_provider icu icu_locale 'en'";
    primary.sql_by_hand("postgres", &[create])?;
    primary.sql_by_hand("app", &["create table t (a text collate \"de-x-icu\" primary key)"])?;
    fails(&cluster, &[]).await?;
    for (change, remedy) in [
        (
            "update pg_database set datcollversion = '1.1' where datname = 'app'",
            "ALTER DATABASE app REFRESH COLLATION VERSION",
        ),
        (
            "update pg_collation set collversion = '1.1' where collname = 'de-x-icu'",
            "ALTER COLLATION \"de-x-icu\" REFRESH VERSION",
        ),
    ] {
        primary.sql_by_hand("app", &[change])?;
        let found = fails(&cluster, &both("collations")).await?;
        ensure!(found.replace('\\', "").contains(remedy), "{found}");
        primary.sql_by_hand("app", &[remedy])?;
        fails(&cluster, &[]).await?;
    }
    // These need a restart, and are no faults.
    let standby = *cluster.standbys().await?.first().context("no standby")?;
    let path = standby.pgdata().join("postgresql.conf");
    fs::write(&path, fs::read_to_string(&path)?.replace("\nshared_buffers", "\n#shared_buffers"))?;
    let restore = prepend(standby, "postgresql.conf", "huge_pages = off").await?;
    fails(&cluster, &[]).await?;
    restore().await?;
    let is_current =
        |node: &NodeStatus| node.warnings == ["settings that wait for a restart: shared_buffers"];
    cluster.wait_for_node(standby.name(), "one waiting setting", is_current).await?;
    let restore = prepend(standby, "postgresql.conf", "default_transaction_read_only = on").await?;
    fails(&cluster, &[(standby.name(), "settings")]).await?;
    restore().await?;
    let lost = [
        "create extension citext",
        "update pg_extension set extname = 'absent' where extname = 'citext'",
        "update pg_proc set probin = '$libdir/absent' where probin = '$libdir/citext'",
    ];
    primary.sql_by_hand("app", &lost)?;
    let found = fails(&cluster, &both("libraries")).await?;
    ensure!(found.contains("the extension absent, the library $libdir/absent"), "{found}");
    cluster.checks().without_workload().await
}

/// The rules of the third node, which its operator writes, admit no replication.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_others_cannot_follow_is_not_elected() -> Result<()> {
    let mut cluster = TestCluster::start(2).await?;
    let arguments = ["--hba", "skip"].map(str::to_owned).into();
    let closed = NodeOptions { candidate_priority: Some(90), arguments, ..NodeOptions::default() };
    cluster.add_node(closed)?.start_keeper()?;
    cluster.settled().await?;
    let (old, closed) = (cluster.primary().await?, cluster.node("node3")?);
    let workload = cluster.workload().await?;
    let restore = prepend(closed, "pg_hba.conf", "host replication all all reject").await?;
    let found = fails(&cluster, &[("node3", "logins"), ("node3", "logins")]).await?;
    ensure!(found.contains("pg_hba.conf rejects replication"), "{found}");
    let dry_run = cluster.pgtandem(&["switchover", "node3", "--dry-run"]).await?;
    ensure!(dry_run.text("outcome") == "would_wait", "{dry_run:?}");
    old.kill_both()?;
    cluster.settled().await?;
    ensure!(cluster.primary().await?.name() != "node3", "it was elected");
    restore().await?;
    old.start_keeper()?;
    fails(&cluster, &[]).await?;
    cluster.verdict(workload).await.map(drop)
}

#[test]
fn a_host_name_that_leads_elsewhere_is_found() -> Result<()> {
    let network = TestNetwork::new()?;
    network.block_on(async {
        let builder = ClusterBuilder::default().untraced();
        let site = NetworkSite::start(&network, builder, 2, ClusterBuilder::on).await?;
        let (cluster, monitor) = (site.cluster(), site.monitor_host());
        let standby = *cluster.standbys().await?.first().context("no standby")?;
        let names = cluster.sandbox().dir("names")?.join("hosts");
        let point_at = |address| fs::write(&names, format!("127.0.0.1 localhost\n{address} db\n"));
        point_at(host_of(standby)?.address())?;
        for host in cluster.nodes().iter().filter_map(ClusterNode::host).chain([monitor]) {
            host.resolve_by(&names)?;
        }
        cluster.perform(&["set", "node", standby.name(), "host", "db"]).await?;
        fails(cluster, &[]).await?;
        let workload = cluster.workload().await?;
        point_at(monitor.address())?;
        let found = fails(cluster, &[(standby.name(), "logins")]).await?;
        ensure!(found.contains("cannot log in at db:"), "{found}");
        point_at(host_of(standby)?.address())?;
        fails(cluster, &[]).await?;
        cluster.verdict(workload).await.map(drop)
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_socket_and_a_removed_database_are_named() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let primary = cluster.primary().await?;
    let standby = cluster.standbys().await?[0];
    let sql = primary.sql().await?;
    sql.run("create database invoices").await?;
    sql.run("checkpoint").await?;
    fails(&cluster, &[]).await?;

    fs::remove_file(standby.socket_dir().join(format!(".s.PGSQL.{}", standby.port())))?;
    let said = fails(&cluster, &[(standby.name(), "roles")]).await?;
    ensure!(said.contains(&format!("`pgtandem restart {}", standby.name())), "{said}");
    cluster.perform(&["restart", standby.name()]).await?;
    fails(&cluster, &[]).await?;

    let oid = "select oid::text from pg_database where datname = 'invoices'";
    fs::remove_dir_all(primary.pgdata().join("base").join(sql.value::<String>(oid, &[]).await?))?;
    ensure!(fails(&cluster, &[(primary.name(), "files")]).await?.contains("database invoices"));
    ensure!(cluster.refused(&["reinit", standby.name()]).await? == "would_lose_data");
    cluster.perform(&["switchover"]).await?;
    cluster.perform(&["reinit", primary.name()]).await?;
    fails(&cluster, &[]).await?;
    cluster.pass()
}

/// The table comes after more relations than one query looks at, and others are replaced all the time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_has_lost_a_table_replaces_no_copy_of_it() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let primary = cluster.primary().await?;
    let standby = cluster.standbys().await?[0];
    let sql = primary.sql().await?;
    sql.run("do $$ begin for n in 1..2000 loop execute format('create table t%s ()', n); end loop; end $$").await?;
    sql.run("create unlogged table scratch (); create table invoices as select 1 as id").await?;
    let truncations = async {
        loop {
            sql.run("truncate t1, t2, t3, t4, t5").await?;
        }
    };
    tokio::select! {
        ended = truncations => return ended,
        said = fails(&cluster, &[]) => drop(said?),
    }
    sql.run("checkpoint").await?;
    let path: String = sql.value("select pg_relation_filepath('invoices')", &[]).await?;
    fs::remove_file(primary.pgdata().join(path))?;
    ensure!(fails(&cluster, &[(primary.name(), "files")]).await?.contains("invoices"));
    ensure!(cluster.refused(&["reinit", standby.name()]).await? == "would_lose_data");
    cluster.perform(&["switchover"]).await?;
    cluster.perform(&["reinit", primary.name()]).await?;
    ensure!(primary.sql().await?.value::<i32>("select id from invoices", &[]).await? == 1);
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_has_lost_a_database_is_not_backed_up() -> Result<()> {
    let repository = tests::harness::repository::BackupRepository::new()?;
    let cluster = TestCluster::builder().node(repository.options(1)?).start().await?;
    let primary = cluster.primary().await?;
    let sql = primary.sql().await?;
    sql.run("create database invoices").await?;
    cluster.perform(&["backup", "now"]).await?;
    let oid = "select oid::text from pg_database where datname = 'invoices'";
    fs::remove_dir_all(primary.pgdata().join("base").join(sql.value::<String>(oid, &[]).await?))?;
    let said = cluster.pgtandem(&["backup", "now"]).await?;
    ensure!(said.code != 0 && said.stdout.contains("invoices has lost files"), "{said:?}");
    sql.run("drop database invoices").await?;
    cluster.perform(&["backup", "now"]).await?;
    cluster.pass()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_successor_that_would_have_no_standby_is_not_ready() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let standby = cluster.standbys().await?[0];
    cluster.perform(&["maintenance", "on", standby.name()]).await?;
    let said = cluster.pgtandem(&["check"]).await?;
    ensure!(said.code == 3 && said.stdout.contains("successor-can-commit"), "{said:?}");
    cluster.perform(&["maintenance", "off", standby.name()]).await?;
    fails(&cluster, &[]).await?;
    cluster.pass()
}
