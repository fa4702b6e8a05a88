//! The databases of monitors of 0.2.0 and 0.5.0.

use super::access::SECURE;
use super::harness::{TestDatabase, TestMonitor};
use super::interface::missing;
use crate::store::replica::{ReplicaDatabase as _, RowContent};
use fsm::group::record::GroupRecord;
use reqwest::StatusCode;
use serde_json::Value;
use sqlx::Connection as _;

macro_rules! released {
    ($file:literal) => {
        include_str!(concat!("../../../tests/released/8b7536a/", $file))
    };
}

const WITH_DECLARATION: &str = include_str!("../../../tests/released/529b6513/mon1/monitor.sql");

async fn run(database: &TestDatabase, statements: &'static str) {
    let mut connection = sqlx::PgConnection::connect(&database.embedded.url()).await.unwrap();
    sqlx::raw_sql(statements).execute(&mut connection).await.unwrap();
    connection.close().await.unwrap();
}

async fn restored(dump: &'static str) -> TestDatabase {
    let database = TestDatabase::start().await;
    run(&database, dump).await;
    database.store().migrate().await.unwrap();
    database
}

#[tokio::test]
async fn each_has_its_members_and_a_log_that_can_be_read() {
    for dump in [
        released!("mon1/monitor.sql"),
        released!("mon2/monitor.sql"),
        released!("mon3/monitor.sql"),
        WITH_DECLARATION,
    ] {
        let database = restored(dump).await;
        let store = database.store();
        let replica = store.replica().await.unwrap().unwrap();
        let voters = replica.applied.members.voters.first().unwrap();
        assert!(voters.len() == 3 && voters.contains(&replica.identity), "{voters:?}");
        let rows = store.open_replica().await.unwrap().read(0..1000).await.unwrap();
        let entries = rows.iter().filter_map(|row| {
            let RowContent::Entries(batch) = &row.content else { return None };
            Some(batch.read().unwrap().len())
        });
        assert!(entries.sum::<usize>() > 20);
    }
}

#[tokio::test]
async fn a_record_with_a_declaration_is_kept_whole() {
    let database = restored(WITH_DECLARATION).await;
    let mut connection = sqlx::PgConnection::connect(&database.embedded.url()).await.unwrap();
    let query = sqlx::query_scalar("SELECT record FROM pgtandem.group_record");
    let mut stored: Value = query.fetch_one(&mut connection).await.unwrap();
    let record: GroupRecord = serde_json::from_value(stored.clone()).unwrap();
    assert!(record.declared.is_some() && record.demands_standby);
    stored["format"] = 1.into();
    assert_eq!(missing(&stored, &serde_json::json!(record), ""), [""; 0]);
}

#[tokio::test]
async fn an_export_of_an_older_schema_is_loaded_and_migrated() {
    let (old, new) = tokio::join!(TestDatabase::start(), TestDatabase::start());
    run(&old, include_str!("../../../tests/released/6a19d26/monitor.sql")).await;
    run(&old, "CREATE TABLE pgtandem.\"of an operator\" AS SELECT 1").await;
    let (closed, mut export) = (old.store(), Vec::new());
    let mut session = sqlx::PgConnection::connect(&old.embedded.url()).await.unwrap();
    closed.close_and_export(&mut export).await.unwrap();
    assert!(closed.ping().await.is_err() && session.ping().await.is_err(), "a write may follow");

    let store = new.store();
    let newer = store.load_export(&mut b"schema 1000\n".as_slice()).await.unwrap_err();
    assert!(newer.to_string().contains("a newer monitor"), "{newer}");
    store.load_export(&mut export.as_slice()).await.unwrap();
    let applied = store.migrate().await.unwrap();
    assert!(!applied.is_empty() && applied == old.store().migrate().await.unwrap());
    assert_eq!(store.load().await.unwrap()[0].record, old.store().load().await.unwrap()[0].record);
}

#[tokio::test]
async fn the_group_is_served_to_the_same_tokens_by_the_same_authority() {
    let database = restored(released!("mon1/monitor.sql")).await;
    // Without the other two, it serves only if it has no log.
    let alone = "TRUNCATE pgtandem.raft_meta, pgtandem.raft_applied, pgtandem.raft_log";
    run(&database, alone).await;
    let mut monitor = TestMonitor::with_access(database.store(), SECURE).await;
    let parse = |text| serde_json::from_str::<Value>(text).unwrap();
    let (before, tokens) = (parse(released!("status.json")), parse(released!("tokens.json")));
    let authority = |token: &str| token.split('.').nth(1).map(str::to_owned);
    let new = monitor.token.clone().unwrap();
    for role in ["viewer", "admin"] {
        let token = tokens[role].as_str().unwrap();
        assert_eq!(authority(token), authority(&new));
        monitor.token = Some(token.to_owned());
        let (code, status) = monitor.get("/v1/formations/default/status").await;
        assert_eq!(code, StatusCode::OK, "{status}");
        for path in ["/epoch", "/primary", "/sync/members", "/site/terms"] {
            assert_eq!(status.pointer(path), Some(before.pointer(path).unwrap()), "{path}");
        }
    }
}
