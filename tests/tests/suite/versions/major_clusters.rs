//! Major upgrades of clusters as people have them.

use crate::applications::neighbours::{configure, conninfo};
use crate::archive::backup_commands::fails;
use crate::data::tablespaces::{PLACE, write_elsewhere};
use crate::versions::major_upgrades::upgrade;
use anyhow::{Result, ensure};
use std::sync::Arc;
use tests::harness::scratch::{as_postgres, program_as_postgres, run};
use tests::harness::site::NetworkSite;
use tests::harness::versions::{PromotionHold, programs_of};
use tests::harness::{ClusterBuilder, ClusterNode, NodeOptions, ProcessPlace, TestCluster};
use tests::network::{NetworkHost, TestNetwork};

const SHOP: &[&str] = &[
    "create extension hstore; create extension pg_trgm; create extension pg_stat_statements; create extension amcheck",
    "create table items (id serial primary key, tags hstore, text text) partition by hash (id)",
    "create table items0 partition of items for values with (modulus 2, remainder 0)",
    "create table items1 partition of items for values with (modulus 2, remainder 1)",
    "insert into items (tags, text) select hstore('n', n::text), repeat(md5(n::text), n) from generate_series(1, 500) n",
    "create index on items using gin (text gin_trgm_ops); create statistics s on id, text from items0",
    "create materialized view sizes as select length(text) from items",
    "create unlogged table cache as select 1 as id",
    "select lo_from_bytea(0, convert_to(text, 'utf8')) from items",
    "vacuum full pg_largeobject",
];

/// Fails unless all of [`SHOP`] is there.
const SHOP_IS_WHOLE: &str = "do $$ begin \
    assert (select count(*) from items where text = repeat(md5(tags -> 'n'), id)) = 500; \
    assert (select sum(length(lo_get(oid))) from pg_largeobject_metadata) = (select sum(length) from sizes); \
    assert (select last_value from items_id_seq) >= 500; \
    assert not exists (select from pg_available_extensions where installed_version <> default_version); \
    perform bt_index_check('items0_pkey', true); end $$";

/// A running server with Debian's layout, a WAL directory, no checksums, and several databases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_adopted_cluster() -> Result<()> {
    let hold = PromotionHold::new()?;
    let options = hold.added_to(NodeOptions::default().with_versions(&[15, 18])?);
    let cluster =
        TestCluster::builder().node(options.clone()).node(options).starting(&[]).start().await?;
    let old = cluster.node("node1")?;
    old.init_by_hand("shared_preload_libraries = pg_stat_statements\nwork_mem = 7MB")?;
    let mut checksums = as_postgres("pg_checksums")?;
    checksums.args(["--disable", "--no-sync"]).arg(old.pgdata());
    run(checksums)?;
    let wal = old.move_wal()?;
    old.start_as_packaged()?;
    let latin = "create database western template template0 encoding latin1 locale 'C'";
    old.sql_by_hand("postgres", &["create database shop", "create database \"Köln 1\"", latin])?;
    old.sql_by_hand("shop", SHOP)?;
    for name in ["node1", "node2"] {
        cluster.start_keepers(&[name])?;
        cluster.settled().await?;
    }
    let (workload, copies) = (cluster.workload().await?, cluster.copies()?);
    upgrade(&cluster, &hold, 18, &[]).await?;
    cluster.has_version(18).await?;
    for _ in cluster.nodes() {
        let primary = cluster.primary().await?;
        primary.sql_by_hand("shop", &[SHOP_IS_WHOLE, "insert into cache values (2)"])?;
        primary.sql_by_hand("Köln 1", &["select"])?;
        let settings = "select current_setting('work_mem') || current_setting('data_checksums')";
        ensure!(primary.sql().await?.value::<String>(settings, &[]).await? == "7MBoff");
        cluster.perform(&["switchover"]).await?;
        cluster.settled().await?;
    }
    ensure!(std::fs::read_link(old.pgdata().join("pg_wal"))? == wal && cluster.copies()? == copies);
    cluster.verdict(workload).await.map(drop)
}

/// The rollback needs the places of the tablespace for its copies.
#[test]
fn a_tablespace_forth_and_back() -> Result<()> {
    let (network, hold) = (TestNetwork::new()?, PromotionHold::new()?);
    let options = hold.added_to(NodeOptions::default().with_versions(&[15, 18])?);
    network.block_on(async {
        let add = |builder: ClusterBuilder, host: &Arc<NetworkHost>| {
            builder.node(NodeOptions {
                place: ProcessPlace::Host(Arc::clone(host)),
                ..options.clone()
            })
        };
        let site = NetworkSite::start(&network, TestCluster::builder(), 3, add).await?;
        let cluster = site.cluster();
        let workload = write_elsewhere(cluster).await?;
        for (major, end) in [(15, &["rollback", "--allow-data-loss"][..]), (18, &["finish"])] {
            upgrade(cluster, &hold, 18, &[]).await?;
            workload.goes_on().await?;
            cluster.perform(&[&["upgrade"], end].concat()).await?;
            cluster.has_version(major).await?;
            for node in cluster.nodes() {
                let sql = node.sql().await?;
                ensure!(sql.value::<i64>("select count(*) from there", &[]).await? == 1000);
                sql.wait_until(&format!("select count(*) = 1 from pg_ls_dir('{PLACE}')")).await?;
            }
        }
        cluster.checks().accepting_loss().of(workload).await.map(drop)
    })
}

/// A group of this version that publishes a table, and a server without a keeper that subscribes to it.
async fn with_subscriber(hold: &PromotionHold, major: u32) -> Result<TestCluster> {
    let options = hold.added_to(NodeOptions::default().with_versions(&[major, 18])?);
    let mut cluster = TestCluster::builder().node(options.clone()).node(options).start().await?;
    configure(&cluster, &["wal_level=logical"]).await?;
    let hosts = conninfo(&cluster) + " dbname=postgres";
    cluster.add_node(NodeOptions::default())?;
    let (sql, subscriber) = (cluster.primary().await?.sql().await?, cluster.node("node3")?);
    sql.run("create table t (id serial primary key); create publication p for table t").await?;
    subscriber.init_by_hand("wal_retrieve_retry_interval = 200ms")?;
    subscriber.start_by_hand()?;
    let subscribe = format!("create subscription s connection '{hosts}' publication p");
    subscriber.sql_by_hand("postgres", &["create table t (id int primary key)", &subscribe])?;
    arrives(&cluster, subscriber, 100).await?;
    Ok(cluster)
}

async fn arrives(cluster: &TestCluster, subscriber: &ClusterNode, all: u32) -> Result<()> {
    cluster
        .primary()
        .await?
        .sql()
        .await?
        .run("insert into t select from generate_series(1, 100)")
        .await?;
    subscriber.sql().await?.wait_until(&format!("select count(*) = {all} from t")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_of_17_continues() -> Result<()> {
    let hold = PromotionHold::new()?;
    let cluster = with_subscriber(&hold, 17).await?;
    let (workload, subscriber) = (cluster.workload().await?, cluster.node("node3")?);
    let sql = cluster.primary().await?.sql().await?;
    sql.run("select pg_create_logical_replication_slot('idle', 'pgoutput')").await?;
    fails(&cluster, &["upgrade", "--to", "18"], "idle has no reader").await?;
    sql.run("select pg_drop_replication_slot('idle')").await?;
    upgrade(&cluster, &hold, 18, &[]).await?;
    arrives(&cluster, subscriber, 200).await?;
    subscriber.stop_by_hand()?;
    cluster.has_version(18).await?;
    cluster.verdict(workload).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slot_of_15_is_lost_only_with_consent() -> Result<()> {
    let hold = PromotionHold::new()?;
    let cluster = with_subscriber(&hold, 15).await?;
    let workload = cluster.workload().await?;
    fails(&cluster, &["upgrade", "--to", "18"], "--drop-logical").await?;
    upgrade(&cluster, &hold, 18, &["--drop-logical"]).await?;
    cluster.node("node3")?.stop_by_hand()?;
    cluster.has_version(18).await?;
    let mut check = program_as_postgres(&programs_of(18).join("pg_amcheck"))?;
    check.args([
        "--install-missing",
        "--heapallindexed",
        &(conninfo(&cluster) + " dbname=postgres"),
    ]);
    run(check)?;
    cluster.verdict(workload).await.map(drop)
}
