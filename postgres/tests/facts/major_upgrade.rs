//! The files after `pg_upgrade --link` (section 17): which are linked, when those of a standby can replace them, and
//! when the old cluster is still usable.
//!
//! Observed with `pg_upgrade --link` from 15 to 18.6. F is the shutdown checkpoint of the old primary.
//!
//! - **Names.** Database OIDs stay, and so do the file names of user relations and of `pg_largeobject` with its index.
//!   Exactly these files have two links afterwards. Sequences and the init forks of unlogged relations are not linked.
//! - **A standby's files.** A standby that has replayed F and stops cleanly has `shut down in recovery` and checkpoint
//!   F in its control file. Its relation files give the correct rows under the primary's new catalogs. The files of a
//!   standby that crashed after replaying F give **old rows**, although sizes and checksums are correct. Its control
//!   file says `in archive recovery`, with an earlier checkpoint.
//! - **The old cluster.** pg_upgrade adds WAL after F. The old cluster starts if `pg_control.old` is renamed back. Its
//!   rows are correct until the new cluster has served. Afterwards it still starts, with **wrong rows**.

use crate::harness::eventually;
use crate::major_upgrade_stage::{
    as_standby, copy_of, fails_to_start, initdb, new_instance, old_primary, outcome, pg_upgrade,
    program, psql, restore_control_file,
};
use crate::node::FactNode;
use crate::stage::FactStage;
use postgres::control::ClusterState;
use postgres::instance::ServerInstance;
use postgres::postmaster::ServerSignal;
use shared::ids::NodeId;
use shared::lsn::Lsn;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// `VACUUM FULL` gives files other names than a new cluster would. The pages of `t` have room for an update of each
/// row, so the update changes no file size.
const SCHEMA: &str = "
    CREATE TABLE t (id int PRIMARY KEY, n int, toasted text) WITH (fillfactor = 30);
    INSERT INTO t SELECT generate_series(1, 1000), 0;
    CREATE UNLOGGED TABLE unlogged AS SELECT 1 AS n;
    CREATE MATERIALIZED VIEW materialized AS SELECT 1 AS n;
    CREATE SEQUENCE numbers;
    SELECT lo_from_bytea(7, 'large');
    VACUUM FULL t, pg_largeobject, pg_am;";

/// The files of user relations except sequences, of `pg_largeobject`, and of its index.
const RELATIONS: &str = "SELECT pg_relation_filepath(oid) FROM pg_class
    WHERE oid >= 16384 AND relkind <> 'S' OR relname ~ '^pg_largeobject(_loid_pn_index)?$' ORDER BY oid;";

const CATALOG: &str = "SELECT pg_relation_filepath('pg_am');";

const ROWS: &str = "SELECT count(*), sum(n), encode(lo_get(7), 'escape') FROM t;";
const BEFORE_UPDATE: &str = "1000|0|large";
const AFTER_UPDATE: &str = "1000|1000|large";

upgrade_fact!(
    linked_files,
    "relation files keep their names and have two links; those of a cleanly stopped standby can replace them, those of a killed one have old rows; the old cluster is correct until the new one has served"
);

pub async fn linked_files(stage: &FactStage) {
    let mut a = old_primary(stage, 1, &[]).await;
    psql(&a, "postgres", "CREATE DATABASE app OID 50000;").await;
    psql(&a, "app", SCHEMA).await;
    let (relations, catalog) = (relations_of(&a).await, psql(&a, "app", CATALOG).await);
    let unlogged = psql(&a, "app", "SELECT pg_relation_filepath('unlogged');").await;
    let table = psql(&a, "app", "SELECT pg_relation_filepath('t');").await;
    let (clean, killed, last_checkpoint) = stop_group(stage, &a).await;

    let new = initdb(new_instance(stage, "new"), &[]).await;
    pg_upgrade(&a.instance, &new, &[]).await.unwrap();
    let linked = check_links(&a.instance, &new, &relations);
    assert!(linked.contains(Path::new(&unlogged)));
    assert_eq!(metadata(&new, format!("{unlogged}_init")).nlink(), 1);

    assert_eq!(metadata(&killed, &table).len(), metadata(&clean, &table).len());
    for (id, standby, rows) in [(4, &clean, AFTER_UPDATE), (5, &killed, BEFORE_UPDATE)] {
        let assembled = copy_of(stage, &new, &format!("n{id}")).await;
        link_files(standby, &assembled, &linked);
        let mut checksums = program(&assembled, "pg_checksums");
        checksums.arg("--check").arg(assembled.data_dir.path());
        outcome(checksums).await.unwrap();
        let node = as_standby(id, assembled, &[]).await;
        assert_eq!(psql(&node, "app", ROWS).await, rows);
        node.promote().await;
        assert_eq!(psql(&node, "app", "SELECT count(*) FROM unlogged;").await, "0");
    }

    fails_to_start(&a.instance, "pg_control").await;
    restore_control_file(&a.instance);
    assert!(a.instance.control_data().await.unwrap().checkpoint > last_checkpoint);
    a.start().await;
    assert_eq!(psql(&a, "app", ROWS).await, AFTER_UPDATE);
    a.stop(ServerSignal::FastStop).await;

    let upgraded = FactNode::begin(NodeId(6), new, &[]).await;
    assert_eq!(relations_of(&upgraded).await, relations);
    assert_ne!(psql(&upgraded, "app", CATALOG).await, catalog);
    psql(&upgraded, "app", "UPDATE t SET n = 2; VACUUM t;").await;
    upgraded.stop(ServerSignal::FastStop).await;
    a.start().await;
    assert_ne!(psql(&a, "app", ROWS).await, AFTER_UPDATE);
}

/// Updates `t` and stops the primary. Two standbys replay all of its WAL; then one stops cleanly and the other
/// crashes. Returns them in this order, and the primary's shutdown checkpoint.
async fn stop_group(stage: &FactStage, a: &FactNode) -> (ServerInstance, ServerInstance, Lsn) {
    let clean = stage.standby(2, a).await;
    let mut killed = stage.standby(3, a).await;
    // Otherwise the update may reach its files by chance.
    killed.apply(&[("bgwriter_lru_maxpages", "0")]).await;
    psql(a, "app", "UPDATE t SET n = 1;").await;
    a.stop(ServerSignal::FastStop).await;
    let last_checkpoint = a.instance.control_data().await.unwrap().checkpoint;
    for standby in [&clean, &killed] {
        let session = standby.connect().await;
        eventually("the replay of the shutdown checkpoint", async || {
            let replayed = session.recovery().await.unwrap().replay_lsn;
            if replayed > Some(last_checkpoint) { Ok(()) } else { Err(format!("{replayed:?}")) }
        })
        .await;
        assert_eq!(psql(standby, "app", ROWS).await, AFTER_UPDATE);
    }

    clean.stop(ServerSignal::FastStop).await;
    let control = clean.instance.control_data().await.unwrap();
    assert_eq!(control.state, ClusterState::ShutDownInRecovery);
    assert_eq!(control.checkpoint, last_checkpoint);

    // Like SIGKILL it writes no buffer, but it leaves no shared memory behind.
    killed.stop(ServerSignal::ImmediateStop).await;
    let control = killed.instance.control_data().await.unwrap();
    assert_eq!(control.state, ClusterState::InArchiveRecovery);
    assert!(control.checkpoint < last_checkpoint);
    (clean.instance, killed.instance, last_checkpoint)
}

/// The paths of [`RELATIONS`] in all databases that accept connections.
async fn relations_of(node: &FactNode) -> Vec<String> {
    let mut paths = Vec::new();
    for database in ["app", "postgres", "template1"] {
        paths.extend(psql(node, database, RELATIONS).await.lines().map(str::to_owned));
    }
    paths
}

/// Returns the files with two links, which must be the old cluster's files of `relations`, except init forks.
fn check_links(
    old: &ServerInstance,
    new: &ServerInstance,
    relations: &[String],
) -> BTreeSet<PathBuf> {
    let mut linked = files_of(new);
    linked.retain(|file| metadata(new, file).nlink() == 2);
    let forks = relations.iter().flat_map(|path| ["", "_fsm", "_vm"].map(|f| format!("{path}{f}")));
    let expected = forks.map(PathBuf::from).filter(|file| old.data_dir.join(file).exists());
    assert_eq!(linked, expected.collect());
    for file in &linked {
        assert_eq!(metadata(new, file).ino(), metadata(old, file).ino(), "{}", file.display());
    }
    linked
}

/// Replaces the primary's files with those of a standby, which lacks unlogged relations and some maps.
fn link_files(standby: &ServerInstance, assembled: &ServerInstance, linked: &BTreeSet<PathBuf>) {
    for file in linked {
        let (own, target) = (standby.data_dir.join(file), assembled.data_dir.join(file));
        fs::remove_file(&target).unwrap();
        if own.exists() {
            fs::hard_link(own, target).unwrap();
        }
    }
}

/// All files of a data directory, relative to it.
fn files_of(instance: &ServerInstance) -> BTreeSet<PathBuf> {
    let root = instance.data_dir.path();
    let (mut files, mut dirs) = (BTreeSet::new(), vec![root.to_owned()]);
    while let Some(dir) = dirs.pop() {
        for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                dirs.push(path);
            } else {
                files.insert(path.strip_prefix(root).unwrap().to_owned());
            }
        }
    }
    files
}

fn metadata(instance: &ServerInstance, file: impl AsRef<Path>) -> fs::Metadata {
    fs::metadata(instance.data_dir.join(file)).unwrap()
}
