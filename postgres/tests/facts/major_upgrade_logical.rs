//! Subscriptions and logical slots in a major upgrade (section 17).
//!
//! - **Subscriptions.** A subscription of 15 **applies rows** while pg_upgrade runs the old server.
//!   `max_worker_processes = 0` with `max_logical_replication_workers = 0` prevents that.
//! - **Logical slots.** Those of 15 are lost without an error. A slot of 17 stays, and decodes after the result was
//!   started as a standby and promoted. If that slot has unread changes, pg_upgrade fails.

use crate::harness::source;
use crate::major_upgrade_stage::{
    as_standby, initdb, new_instance, old_primary, pg_upgrade, psql, restore_control_file,
    set_timeline, write_history_file,
};
use crate::node::FactNode;
use crate::stage::FactStage;
use postgres::postmaster::ServerSignal;
use shared::ids::NodeId;

const LOGICAL: [(&str, &str); 1] = [("wal_level", "logical")];

const PUBLISH: &str = "CREATE TABLE t (n int); CREATE PUBLICATION p FOR TABLE t;";
const CREATE_SLOT: &str = "SELECT pg_create_logical_replication_slot('reader', 'pgoutput');";

const ROWS_AND_SLOTS: &str = "SELECT count(*), (SELECT count(*) FROM pg_replication_slots) FROM t;";

upgrade_fact!(
    subscription_and_slot,
    "a subscription of 15 applies rows during pg_upgrade unless there are no workers, and a logical slot of 15 is lost without an error"
);

pub async fn subscription_and_slot(stage: &FactStage) {
    let publisher = old_primary(stage, 1, &LOGICAL).await;
    psql(&publisher, "postgres", PUBLISH).await;
    let mut a = old_primary(stage, 2, &LOGICAL).await;
    let conninfo = source(&publisher.instance).conninfo("subscriber", &[]);
    let subscribe = format!(
        "CREATE TABLE t (n int); {CREATE_SLOT}
        CREATE SUBSCRIPTION s CONNECTION $${conninfo} dbname=postgres$$ PUBLICATION p WITH (copy_data = false);"
    );
    psql(&a, "postgres", &subscribe).await;
    a.stop(ServerSignal::FastStop).await;
    psql(&publisher, "postgres", "INSERT INTO t SELECT generate_series(1, 100);").await;

    let first = initdb(new_instance(stage, "first"), &[]).await;
    let no_workers = "-c max_worker_processes=0 -c max_logical_replication_workers=0";
    pg_upgrade(&a.instance, &first, &["--old-options", no_workers]).await.unwrap();
    restore_control_file(&a.instance);
    a.write(&[("max_logical_replication_workers", "0")]);
    a.start().await;
    assert_eq!(psql(&a, "postgres", ROWS_AND_SLOTS).await, "0|1");
    a.stop(ServerSignal::FastStop).await;

    a.write(&[("max_logical_replication_workers", "4")]);
    let second = initdb(new_instance(stage, "second"), &[]).await;
    pg_upgrade(&a.instance, &second, &[]).await.unwrap();
    // Without workers, the new server cannot have applied the rows itself.
    let settings = [("wal_level", "logical"), ("max_logical_replication_workers", "0")];
    let upgraded = FactNode::begin(NodeId(3), second, &settings).await;
    assert_eq!(psql(&upgraded, "postgres", ROWS_AND_SLOTS).await, "100|0");
}

mod slot_of_17 {
    /// Named after the new version, so that only `make soak` runs it: `make setup` cannot always install 17.
    #[tokio::test]
    async fn on_18() {
        let says = "a logical slot of 17 stays, and decodes after the result was started as a standby and promoted";
        crate::stage::observe(
            crate::versions::programs(17),
            "17 (major upgrades)",
            says,
            super::slot_of_17,
        )
        .await;
    }
}

pub async fn slot_of_17(stage: &FactStage) {
    // An insert begins with `I` in the protocol of pgoutput.
    const INSERTS: &str = "SELECT count(*) FROM pg_logical_slot_get_binary_changes(
        'reader', NULL, NULL, 'proto_version', '1', 'publication_names', 'p') WHERE get_byte(data, 0) = ascii('I');";
    let mut a = old_primary(stage, 1, &LOGICAL).await;
    psql(&a, "postgres", &format!("{PUBLISH} {CREATE_SLOT} INSERT INTO t VALUES (0);")).await;
    a.stop(ServerSignal::FastStop).await;
    let new = initdb(new_instance(stage, "new"), &[]).await;
    set_timeline(&new).await;
    let error = pg_upgrade(&a.instance, &new, &[]).await.unwrap_err();
    assert!(error.contains("logical replication slots"), "{error}");
    a.start().await;
    assert_eq!(psql(&a, "postgres", INSERTS).await, "1");
    a.stop(ServerSignal::FastStop).await;

    pg_upgrade(&a.instance, &new, &[]).await.unwrap();
    write_history_file(&new);
    let upgraded = as_standby(2, new, &LOGICAL).await;
    upgraded.promote().await;
    assert_eq!(psql(&upgraded, "postgres", INSERTS).await, "0");
    psql(&upgraded, "postgres", "INSERT INTO t VALUES (1), (2);").await;
    assert_eq!(psql(&upgraded, "postgres", INSERTS).await, "2");
}
