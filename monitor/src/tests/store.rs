//! The store over a real PostgreSQL.

use super::harness::{TestDatabase, TestMonitor};
use crate::clock;
use crate::https::HttpsUse;
use crate::run::MonitorRunError;
use crate::store::{
    CommitError, RecordStore, RequestReceipt, StoreEntry, StoreError, StoredGroup, StoredToken,
};
use fsm::group::GroupRecord;
use fsm::group::timings::FailoverTimings;
use futures::future::join_all;
use net::authority::StoredAuthority;
use serde_json::json;
use shared::api::{OperationOutcome, OperationResult, RolePasswords, TokenRole};
use shared::ids::{Epoch, FormationId, GroupId, NodeId};
use shared::lsn::{LogPosition, Lsn};
use shared::settings::GroupSettings;
use shared::version::SCHEMA;
use sqlx::Connection as _;
use std::collections::BTreeMap;
use std::task::Poll;

fn formation() -> FormationId {
    "default".parse().unwrap()
}

fn passwords() -> RolePasswords {
    let same = || "x".to_owned();
    RolePasswords { replicator: same(), monitor: same(), keeper: same() }
}

fn receipt() -> RequestReceipt {
    let result = OperationResult {
        id: 1,
        outcome: OperationOutcome::Done,
        reason: "because".to_owned(),
        old_primary: None,
        new_primary: None,
        timeline: None,
        started_at: clock::wall(),
        finished_at: None,
        difference: None,
    };
    let request = json!({ "action": "x" });
    RequestReceipt { key: "k".to_owned(), request, result, at: clock::wall() }
}

async fn with_record(store: &RecordStore) -> GroupRecord {
    store.migrate().await.unwrap();
    let mut record = GroupRecord::new(formation(), GroupId(0), GroupSettings::default());
    assert!(store.create_formation(&mut record, &passwords()).await.unwrap());
    record
}

#[tokio::test]
async fn migrations_can_be_run_again() {
    let database = TestDatabase::start().await;
    let store = database.store();
    assert!(!store.migrate().await.unwrap().is_empty());
    assert!(store.migrate().await.unwrap().is_empty());
    assert_eq!(store.schema_version().await.unwrap(), SCHEMA);
    assert!(store.load().await.unwrap().is_empty());
}

/// A migration cannot be reverted.
#[tokio::test]
async fn the_database_of_a_newer_monitor_is_refused() {
    let database = TestDatabase::start().await;
    let store = database.store();
    store.migrate().await.unwrap();
    let newer = SCHEMA + 1;
    let mut connection = sqlx::PgConnection::connect(&database.embedded.url()).await.unwrap();
    sqlx::query("UPDATE pgtandem._sqlx_migrations SET version = $1 WHERE version = $2")
        .bind(newer)
        .bind(SCHEMA)
        .execute(&mut connection)
        .await
        .unwrap();
    let error = store.migrate().await.unwrap_err();
    assert!(matches!(error, StoreError::Newer(version) if version == newer), "{error:?}");
    assert!(error.to_string().contains("start the newer one") && !error.is_unavailable());
    assert_eq!(MonitorRunError::from(error).code(), 3);
}

#[tokio::test]
async fn a_decision_is_stored_once_and_whole() {
    let database = TestDatabase::start().await;
    let store = database.store();
    let record = with_record(&store).await;
    let first = record.monitor_started(clock::now());
    store.commit(record.revision, &first, None).await.unwrap();
    let again = store.commit(record.revision, &first, None).await;
    assert!(matches!(again, Err(CommitError::Stale(_))), "{again:?}");
    let second = first.record.monitor_started(clock::now());
    store.commit(first.record.revision, &second, None).await.unwrap();

    let loaded = store.load_record(&formation(), GroupId(0)).await.unwrap().unwrap();
    assert_eq!(loaded, second.record);
    let events = store.events_after(&formation(), 0, 10).await.unwrap();
    let decided: Vec<_> = first.events.iter().chain(&second.events).cloned().collect();
    assert_eq!(events, decided);
    assert_eq!(events.iter().map(|event| event.id).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(store.newest_events(&formation(), 1).await.unwrap(), second.events);
    assert_eq!(store.load().await.unwrap().len(), 1);
}

#[tokio::test]
async fn old_events_are_deleted_in_steps() {
    let database = TestDatabase::start().await;
    let store = database.store();
    let mut record = with_record(&store).await;
    let mut oldest = Vec::new();
    for id in [1, 2000, 2001, 100_000, 103_000, 104_000] {
        record.next_event = id;
        let decision = record.monitor_started(clock::now());
        store.commit(record.revision, &decision, None).await.unwrap();
        record = decision.record;
        oldest.push(store.events_after(&formation(), 0, 1).await.unwrap()[0].id);
    }
    assert_eq!(oldest, [1, 1, 1, 1, 2001, 100_000]);
}

/// Each attempt is cancelled one step later.
#[tokio::test]
async fn a_cancelled_begin_leaves_no_transaction_in_the_pool() {
    let database = TestDatabase::start().await;
    let store = database.store();
    let mut other = sqlx::PgConnection::connect(&database.embedded.url()).await.unwrap();
    for steps in 1..8 {
        store.ping().await.unwrap();
        let (mut begin, mut taken) = (Box::pin(store.begin()), 0);
        let cancelled = std::future::poll_fn(move |context| {
            taken += 1;
            let is_over = begin.as_mut().poll(context).is_ready() || taken == steps;
            if is_over { Poll::Ready(()) } else { Poll::Pending }
        });
        cancelled.await;
        let open =
            "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE state = 'idle in transaction')";
        // In use, such a connection never reaches a timeout, and the test does not end.
        while {
            store.ping().await.unwrap();
            sqlx::query_scalar(open).fetch_one(&mut other).await.unwrap()
        } {}
    }
}

#[tokio::test]
async fn simultaneous_decisions_have_their_own_outcomes() {
    let database = TestDatabase::start().await;
    let store = database.store();
    store.migrate().await.unwrap();
    for (round, reason) in ["valid", "\0"].into_iter().enumerate() {
        let mut decisions = Vec::new();
        for number in 0..4 {
            let name = format!("f{round}{number}").parse().unwrap();
            let mut record = GroupRecord::new(name, GroupId(0), GroupSettings::default());
            store.create_formation(&mut record, &passwords()).await.unwrap();
            decisions.push((record.revision, record.monitor_started(clock::now())));
        }
        reason.clone_into(&mut decisions[1].1.events[0].reason);
        decisions.insert(3, decisions[2].clone());
        let outcomes = join_all(decisions.iter().map(|(at, it)| store.commit(*at, it, None))).await;
        let stored: Vec<_> = outcomes.iter().map(Result::is_ok).collect();
        assert_eq!(stored, [true, round == 0, true, false, true], "{outcomes:?}");
        for (_, decision) in &decisions[2..] {
            assert_eq!(
                store.events_after(&decision.record.formation, 0, 9).await.unwrap(),
                decision.events
            );
        }
    }
}

/// Only the event that ends a change of the primary has the durations of its stages.
#[tokio::test]
async fn the_newest_changes_of_the_primary() {
    let database = TestDatabase::start().await;
    let store = database.store();
    let mut record = with_record(&store).await;
    let stages =
        |detect| FailoverTimings { detect, seal: 1, elect: 2, promote: 3, first_commit: 4 };
    let measured = |detect| json!({ "stages_ms": stages(detect) });
    for (rule, evidence) in [
        ("sync-confirmed", measured(10)),
        ("sync-confirmed", json!({})),
        ("elected", measured(20)),
        ("sync-confirmed", measured(30)),
        ("sync-confirmed", measured(40)),
    ] {
        let mut decision = record.monitor_started(clock::now());
        rule.clone_into(&mut decision.events[0].rule);
        decision.events[0].evidence = evidence;
        store.commit(record.revision, &decision, None).await.unwrap();
        record = decision.record;
    }
    let newest = |count| store.newest_stages(&record.formation, count);
    assert_eq!(newest(5).await.unwrap(), [stages(40), stages(30), stages(10)]);
    assert_eq!(newest(1).await.unwrap(), [stages(40)]);
}

#[tokio::test]
async fn what_breaks_an_invariant_is_not_stored() {
    let database = TestDatabase::start().await;
    let store = database.store();
    let record = with_record(&store).await;
    let mut gap = record.monitor_started(clock::now());
    gap.events[0].id += 1;
    let mut leap = record.monitor_started(clock::now());
    leap.record.revision = leap.record.revision.next();
    for decision in [gap, leap] {
        let refused = store.commit(record.revision, &decision, None).await;
        assert!(matches!(refused, Err(CommitError::Invalid(_))), "{refused:?}");
    }
    assert_eq!(store.events_after(&formation(), 0, 10).await.unwrap(), []);
}

#[tokio::test]
async fn a_receipt_is_stored_with_its_decision() {
    let database = TestDatabase::start().await;
    let store = database.store();
    let record = with_record(&store).await;
    let decision = record.monitor_started(clock::now());
    let receipt = receipt();
    store.commit(record.revision, &decision, Some(&receipt)).await.unwrap();
    let kept = store.receipt(&formation(), "k").await.unwrap();
    assert_eq!(kept, Some((receipt.request, receipt.result)));
    assert_eq!(store.receipt(&formation(), "other").await.unwrap(), None);
}

#[tokio::test]
async fn a_formation_that_is_there_is_not_made_again() {
    let database = TestDatabase::start().await;
    let store = database.store();
    let mut record = with_record(&store).await;
    assert!(!store.create_formation(&mut record, &passwords()).await.unwrap());
    assert!(store.apply(&StoreEntry::FormationDropped(formation())).await.unwrap());
    assert!(!store.apply(&StoreEntry::FormationDropped(formation())).await.unwrap());
    assert_eq!(store.load_record(&formation(), GroupId(0)).await.unwrap(), None);
}

#[tokio::test]
async fn positions_of_logs_outlive_the_process() {
    let database = TestDatabase::start().await;
    let store = database.store();
    let record = with_record(&store).await;
    let at = |lsn| LogPosition { epoch: Epoch(2), lsn: Lsn(lsn) };
    let key = (record.formation.clone(), record.group);
    let gone = ("gone".parse().unwrap(), GroupId(0));
    for lsn in [500, 700] {
        let reached = BTreeMap::from([(NodeId(1), at(lsn)), (NodeId(2), at(300))]);
        let all = BTreeMap::from([(key.clone(), reached.clone()), (gone.clone(), reached.clone())]);
        store.apply(&StoreEntry::Positions(all.into_iter().collect())).await.unwrap();
        assert_eq!(store.positions().await.unwrap(), BTreeMap::from([(key.clone(), reached)]));
    }
    assert!(store.apply(&StoreEntry::FormationDropped(formation())).await.unwrap());
    assert!(store.positions().await.unwrap().is_empty());
}

#[tokio::test]
async fn a_new_formation_has_no_positions_of_a_dropped_one() {
    let database = TestDatabase::start().await;
    let monitor = TestMonitor::start(database.store()).await;
    let name: FormationId = "default".parse().unwrap();
    let group = monitor.service.group(&name).unwrap();
    let reached = [(NodeId(1), LogPosition { epoch: Epoch(1), lsn: Lsn(500) })].into();
    group.context().positions.note(&group.inspect(|it| it.record.clone()).await.unwrap(), &reached);
    monitor.service.drop_formation(&name).await.unwrap();
    monitor.post("/v1/formations", &json!({ "name": name, "settings": {} })).await;
    let group = monitor.service.group(&name).unwrap();
    assert!(group.inspect(|it| it.view.reached.is_empty()).await.unwrap());
}

/// With the database of the first release, the monitor serves its groups unchanged, under a higher ticket.
#[tokio::test]
async fn what_an_earlier_release_stored_is_served() {
    let database = TestDatabase::start().await;
    let mut connection = sqlx::PgConnection::connect(&database.embedded.url()).await.unwrap();
    let dump = include_str!("../../../tests/released/6a19d26/monitor.sql");
    sqlx::raw_sql(dump).execute(&mut connection).await.unwrap();
    connection.close().await.unwrap();
    let store = database.store();
    assert_eq!(store.migrate().await.unwrap(), (3..=SCHEMA).collect::<Vec<_>>());
    let monitor = TestMonitor::start(store).await;
    let before: serde_json::Value =
        serde_json::from_str(include_str!("../../../tests/released/6a19d26/status.json")).unwrap();
    let is_started =
        |status: &serde_json::Value| status["ticket"].as_u64() > before["ticket"].as_u64();
    let status = monitor.until("a higher ticket", is_started).await;
    for field in ["epoch", "primary", "phase", "number_sync_standbys", "sync"] {
        assert_eq!(status[field], before[field], "{field}");
    }
    let names = |status: &serde_json::Value| -> Vec<_> {
        let nodes = status["nodes"].as_array().unwrap().iter();
        nodes.map(|node| [node["name"].clone(), node["candidate_priority"].clone()]).collect()
    };
    assert_eq!(names(&status), names(&before));
    let (_, events) = monitor.get("/v1/formations/default/events?after=0&limit=100").await;
    assert!(events.to_string().contains("node1 creates a new cluster"), "{events}");
}

/// Entries of each kind, and whether each has an effect after those before it.
pub(crate) fn entries() -> Vec<(StoreEntry, bool)> {
    let (at, id) = (clock::wall(), || "id".to_owned());
    let group = |record| Box::new(StoredGroup { record, passwords: passwords() });
    let decided = |record: &GroupRecord| {
        let decision = Box::new(record.monitor_started(clock::now()));
        StoreEntry::Decision { decision, receipt: Some(receipt()) }
    };
    let first = GroupRecord::new(formation(), GroupId(0), GroupSettings::default());
    let again = GroupRecord { next_event: 2, ..first.clone() };
    let replaced = GroupRecord { revision: again.revision.next(), ..again.clone() };
    let authority =
        || StoreEntry::AuthorityCreated { authority: StoredAuthority::create().unwrap(), at };
    let token = StoredToken {
        id: id(),
        formation: None,
        role: TokenRole::Admin,
        hash: vec![1],
        created_at: at,
        created_by: None,
        expires_at: None,
        last_used_at: None,
        revoked_at: None,
    };
    let (hook, reached) = ("ab".to_owned(), [((formation(), GroupId(0)), BTreeMap::new())]);
    vec![
        (StoreEntry::FormationCreated(group(first.clone())), true),
        (decided(&first), true),
        (decided(&first), false),
        (StoreEntry::FormationDropped(formation()), true),
        // Its first event would get an id that exists.
        (StoreEntry::FormationCreated(group(first)), false),
        (StoreEntry::FormationCreated(group(again)), true),
        (StoreEntry::FormationReplaced(group(replaced.clone())), true),
        (decided(&replaced), true),
        (StoreEntry::Positions(reached.into()), true),
        (StoreEntry::HookCursor { formation: formation(), hook, delivered: 2 }, true),
        (StoreEntry::TokenCreated(token), true),
        (StoreEntry::TokenUsed { id: id(), at }, true),
        (StoreEntry::TokenRevoked { id: id(), at }, true),
        (authority(), true),
        (authority(), true),
        (StoreEntry::FormerAuthoritiesRemoved, true),
        (StoreEntry::HttpsUse { present: HttpsUse::Offered, at }, true),
    ]
}

/// The rows of each table of a new database, after these entries.
async fn tables_after(entries: &[(StoreEntry, bool)]) -> BTreeMap<String, String> {
    let database = TestDatabase::start().await;
    let store = database.store();
    store.migrate().await.unwrap();
    for (entry, has_effect) in entries {
        assert_eq!(store.apply(entry).await.unwrap(), *has_effect, "{entry:?}");
    }
    let mut tables = tables_of(&database).await;
    tables.retain(|name, _| !name.starts_with("raft_") && !name.starts_with("shared_"));
    tables
}

/// The rows of each table.
pub(crate) async fn tables_of(database: &TestDatabase) -> BTreeMap<String, String> {
    let mut connection = sqlx::PgConnection::connect(&database.embedded.url()).await.unwrap();
    let query = sqlx::query_as(
        "SELECT tablename::text, query_to_xml(format('SELECT * FROM pgtandem.%I AS t ORDER BY t::text', tablename), true, true, '')::text
           FROM pg_tables WHERE schemaname = 'pgtandem' AND tablename <> '_sqlx_migrations' ORDER BY 1",
    );
    query.fetch_all(&mut connection).await.unwrap().into_iter().collect()
}

#[tokio::test]
async fn the_same_entries_give_the_same_tables() {
    let entries = entries();
    let tables = tables_after(&entries).await;
    assert!(tables.len() > 5);
    for (name, rows) in &tables {
        assert!(!rows.is_empty(), "no entry writes to {name}");
    }
    assert_eq!(tables, tables_after(&entries).await);
}
