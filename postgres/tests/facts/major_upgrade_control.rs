//! What `pg_upgrade` checks, and what it leaves in the control file (section 17).
//!
//! - **Timeline.** The result is on timeline 1, unless `pg_resetwal -l` has set a timeline T in the new cluster
//!   *before* pg_upgrade. It starts as a standby and can be promoted. `pg_resetwal` *after* pg_upgrade leaves
//!   `wal_level = minimal`, and the result does not start as a standby.
//! - **History file.** pg_upgrade writes none for T. Without it, pg_basebackup of a primary on T fails. After a
//!   promotion pg_basebackup works, but a standby on T cannot follow. A file with only a comment is enough for both.
//! - **Copies.** The last checkpoint of the result has `full_page_writes = off`. So pg_basebackup fails on a standby
//!   that was started from it and has replayed nothing.
//! - **Checks.** `pg_upgrade --check` passes a view on a removed catalog column; the real run fails on it. If the old
//!   cluster has no checksums, initdb of 18 needs `--no-data-checksums`.
//! - **Settings.** A `max_locks_per_transaction` that was raised for pg_upgrade stays in both control files. The result
//!   does not start as a standby with a lower value.

use crate::harness::{SUPERUSER, eventually};
use crate::major_upgrade_stage::{
    HISTORY_FILE, RESERVED, as_standby, copy_of, fails_to_start, initdb, new_instance, old_primary,
    outcome, pg_upgrade, program, psql, restore_control_file, set_timeline, write_history_file,
};
use crate::node::FactNode;
use crate::stage::FactStage;
use postgres::postmaster::ServerSignal;
use shared::ids::{NodeId, TimelineId};

upgrade_fact!(
    timeline,
    "a timeline that is set before pg_upgrade stays, and the result runs as a standby; pg_resetwal afterwards prevents that; copies and standbys need the history file"
);

pub async fn timeline(stage: &FactStage) {
    let old = old_primary(stage, 1, &[]).await;
    old.stop(ServerSignal::FastStop).await;
    let new = initdb(new_instance(stage, "new"), &[]).await;
    set_timeline(&new).await;
    pg_upgrade(&old.instance, &new, &[]).await.unwrap();
    assert_eq!(new.control_data().await.unwrap().timeline, RESERVED);
    assert!(!new.data_dir.join(HISTORY_FILE).exists());

    let late = copy_of(stage, &new, "late").await;
    set_timeline(&late).await;
    late.data_dir.set_standby(&late.owner).unwrap();
    fails_to_start(&late, "wal_level=minimal").await;

    let primary = FactNode::begin(NodeId(2), copy_of(stage, &new, "n2").await, &[]).await;
    let error = base_backup(stage, &primary).await.unwrap_err();
    assert!(error.contains(HISTORY_FILE), "{error}");
    write_history_file(&primary.instance);
    base_backup(stage, &primary).await.unwrap();

    let mut b = as_standby(4, copy_of(stage, &new, "n4").await, &[]).await;
    let a = as_standby(3, new, &[]).await;
    let error = base_backup(stage, &a).await.unwrap_err();
    assert!(error.contains("full_page_writes=off"), "{error}");
    a.promote().await;
    psql(&a, "postgres", "CREATE TABLE t (); CHECKPOINT;").await;
    assert_eq!(a.instance.control_data().await.unwrap().timeline, TimelineId(RESERVED.0 + 1));
    base_backup(stage, &a).await.unwrap();

    b.follow(&a, "");
    b.server.signal(ServerSignal::Reload).unwrap();
    b.logs(&format!("could not open file \"{HISTORY_FILE}\"")).await;
    write_history_file(&a.instance);
    eventually("the new table on the standby", async || {
        b.connect().await.execute("TABLE t").await.map_err(|error| error.to_string())
    })
    .await;
}

upgrade_fact!(
    checks_and_settings,
    "pg_upgrade --check rejects another checksum setting, but passes a view on a removed column; a raised max_locks_per_transaction stays in both control files"
);

pub async fn checks_and_settings(stage: &FactStage) {
    const LOCKS: &str = "max_locks_per_transaction";
    let without_checksums = initdb(stage.place.instance("n1"), &[]).await;
    set_timeline(&without_checksums).await;
    let mut a = FactNode::begin(NodeId(1), without_checksums, &[]).await;
    psql(&a, "postgres", "CREATE VIEW v AS SELECT checkpoints_timed FROM pg_stat_bgwriter;").await;
    a.stop(ServerSignal::FastStop).await;

    let with_defaults = initdb(new_instance(stage, "defaults"), &[]).await;
    let error = pg_upgrade(&a.instance, &with_defaults, &["--check"]).await.unwrap_err();
    assert!(error.contains("does not use data checksums"), "{error}");

    let new = initdb(new_instance(stage, "new"), &["--no-data-checksums"]).await;
    let failed = copy_of(stage, &new, "failed").await;
    pg_upgrade(&a.instance, &failed, &["--check"]).await.unwrap();
    let error = pg_upgrade(&a.instance, &failed, &[]).await.unwrap_err();
    assert!(error.contains("Restoring database schemas"), "{error}");
    a.start().await;
    psql(&a, "postgres", "DROP VIEW v;").await;
    a.stop(ServerSignal::FastStop).await;

    for instance in [&a.instance, &new] {
        assert_eq!(instance.control_data().await.unwrap().required.get(LOCKS), Some(&64));
    }
    let raised = format!("-c {LOCKS}=200");
    let options = ["--old-options", &raised, "--new-options", &raised];
    pg_upgrade(&a.instance, &new, &options).await.unwrap();
    restore_control_file(&a.instance);
    for instance in [&a.instance, &new] {
        assert_eq!(instance.control_data().await.unwrap().required.get(LOCKS), Some(&200));
    }
    // The control case of `timeline`: the old cluster's timeline is not inherited.
    assert_eq!(new.control_data().await.unwrap().timeline, TimelineId(1));
    new.data_dir.set_standby(&new.owner).unwrap();
    fails_to_start(&new, "insufficient parameter settings").await;
    as_standby(2, new, &[(LOCKS, "200")]).await;
}

/// Runs `pg_basebackup` with streamed WAL, and removes the copy.
async fn base_backup(stage: &FactStage, node: &FactNode) -> Result<(), String> {
    let copy = stage.place.path().join("backup");
    let mut command = program(&node.instance, "pg_basebackup");
    command.args(["--no-sync", "--no-clean", "--checkpoint=fast", "--username", SUPERUSER]);
    command.arg("--host").arg(&node.instance.socket_dir);
    command.arg("--port").arg(node.instance.port.to_string()).arg("--pgdata").arg(&copy);
    let result = outcome(command).await;
    std::fs::remove_dir_all(copy).unwrap();
    result
}
