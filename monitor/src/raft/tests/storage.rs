//! The log and the tables on a real PostgreSQL.

use super::memory::MemoryWorld;
use crate::raft::log::EngineLog;
use crate::raft::machine::EngineMachine;
use crate::raft::types::EngineTypes;
use crate::raft::{RaftContext, RaftMonitor};
use crate::store::replica::{
    AppliedLog, COPIED_TABLES, EntryBatch, EntryId, LeaderTerm, LogChange, LogRow,
    ReplicaDatabase as _, ReplicaStorage, RowContent, StoredReplica,
};
use crate::store::{RecordStore, StoreEntry};
use crate::tests::harness::TestDatabase;
use crate::tests::store::{entries, tables_of};
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use shared::version::SCHEMA;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

async fn empty_replica(store: &RecordStore) -> Arc<dyn ReplicaStorage> {
    store.migrate().await.unwrap();
    store.begin_replica(&StoredReplica::joining()).await.unwrap();
    store.open_replica().await.unwrap()
}

fn id(index: u64) -> EntryId {
    EntryId { by: LeaderTerm { term: 1, leader: 1 }, index }
}

fn up_to(index: u64) -> AppliedLog {
    AppliedLog { last: Some(id(index)), ..AppliedLog::default() }
}

/// The suite uses two stores at a time.
struct SuiteStores([TestDatabase; 2], AtomicUsize);

impl StoreBuilder<EngineTypes, EngineLog, EngineMachine> for SuiteStores {
    async fn build(&self) -> Result<((), EngineLog, EngineMachine), StorageError<EngineTypes>> {
        let store = self.0[self.1.fetch_add(1, Ordering::Relaxed) % 2].store();
        let storage = empty_replica(&store).await;
        let monitor = RaftMonitor::new(RaftContext {
            others: Vec::new(),
            id: 0,
            urls: Vec::new(),
            database: Arc::new(store),
            network: Arc::new(MemoryWorld::new(0)),
            local: Arc::new(MemoryWorld::new(0)),
            leadership: Arc::default(),
        });
        let machine = EngineMachine::new(&monitor, &storage, AppliedLog::default());
        Ok(((), EngineLog::new(&monitor, &storage), machine))
    }
}

#[tokio::test]
async fn the_suite_of_the_engine() {
    let databases = tokio::join!(TestDatabase::start(), TestDatabase::start());
    Box::pin(Suite::test_all(SuiteStores(databases.into(), AtomicUsize::new(0)))).await.unwrap();
}

/// Ends the session after the n-th statement that writes, counted from the last `setval`.
const CRASH: &str = "
    CREATE SEQUENCE public.statements MINVALUE -1000 START 1;
    CREATE FUNCTION public.crash() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        IF nextval('public.statements') = 0 THEN PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(60); END IF;
        RETURN NULL;
    END $$;
    DO $$ DECLARE name text; BEGIN
        FOR name IN SELECT tablename FROM pg_tables WHERE schemaname = 'pgtandem' LOOP
            EXECUTE format('CREATE TRIGGER crash AFTER INSERT OR UPDATE OR DELETE ON pgtandem.%I EXECUTE FUNCTION public.crash()', name);
        END LOOP;
    END $$";

/// Repeats a call with a crash after each of its statements, until it succeeds. Each crash must leave all tables unchanged.
async fn with_crashes(database: &TestDatabase, call: impl AsyncFn(&dyn ReplicaStorage) -> bool) {
    let mut sql = PgConnection::connect(&database.embedded.url()).await.unwrap();
    let (store, before) = (database.store(), tables_of(database).await);
    for statement in 1..1000 {
        let arm = format!("SELECT setval('public.statements', -{statement})");
        sqlx::raw_sql(AssertSqlSafe(arm)).execute(&mut sql).await.unwrap();
        if call(&*store.open_replica().await.unwrap()).await {
            return assert!(statement > 1, "there was no crash");
        }
        assert_eq!(tables_of(database).await, before, "after statement {statement}");
    }
    panic!("the call always fails");
}

#[tokio::test]
async fn log_and_copy_give_the_same_tables_with_a_crash_after_any_statement() {
    let (leader, follower) = tokio::join!(TestDatabase::start(), TestDatabase::start());
    for database in [&leader, &follower] {
        empty_replica(&database.store()).await;
        let mut sql = PgConnection::connect(&database.embedded.url()).await.unwrap();
        sqlx::raw_sql(CRASH).execute(&mut sql).await.unwrap();
    }
    let as_stored = |(entry, has_effect)| (serde_json::to_string(&entry).unwrap(), Ok(has_effect));
    let (entries, effects): (Vec<_>, Vec<_>) = entries().into_iter().map(as_stored).unzip();
    let batch = EntryBatch { schema: SCHEMA, entries };
    let rows =
        [0, 1].map(|index| LogRow { id: id(index), content: RowContent::Entries(batch.clone()) });
    with_crashes(&leader, async |it| it.write(LogChange::Vote(id(0).by)).await.is_ok()).await;
    with_crashes(&leader, async |it| it.write(LogChange::Append(rows.to_vec())).await.is_ok())
        .await;
    with_crashes(&leader, async |it| it.write(LogChange::Truncate(1)).await.is_ok()).await;
    with_crashes(&leader, async |storage| {
        assert_eq!(storage.read(0..9).await.unwrap(), rows[..1]);
        let applied = storage.apply(&batch.read().unwrap(), &up_to(0)).await;
        applied.map(|outcomes| assert_eq!(outcomes, effects)).is_ok()
    })
    .await;
    with_crashes(&leader, async |it| it.write(LogChange::Purge(id(0))).await.is_ok()).await;

    let source = leader.store().open_replica().await.unwrap();
    let copy = source.copy().await.unwrap();
    assert!(follower.store().open_replica().await.unwrap().install(&copy).await.is_err());
    for (formation, newest) in &copy.events {
        let page = source.read_events(formation, 1..newest + 1).await.unwrap();
        with_crashes(&follower, async |it| it.receive_events(&page).await.is_ok()).await;
    }
    with_crashes(&follower, async |it| it.install(&copy).await.is_ok()).await;
    let (mut original, mut copied) = (tables_of(&leader).await, tables_of(&follower).await);
    assert_ne!(original.remove("raft_meta"), copied.remove("raft_meta"));
    assert_eq!(original, copied);
    original.retain(|name, _| {
        !name.starts_with("raft_") && !name.starts_with("shared_") && name != "event"
    });
    assert!(original.keys().eq(COPIED_TABLES), "a table is not copied");
}

#[tokio::test]
async fn an_entry_that_postgres_rejects_does_not_stop_the_others() {
    let database = TestDatabase::start().await;
    let storage = empty_replica(&database.store()).await;
    let invalid = StoreEntry::TokenRevoked { id: "\0".to_owned(), at: crate::clock::wall() };
    let mut all: Vec<_> = entries().into_iter().take(2).map(|(entry, _)| entry).collect();
    all.insert(1, invalid);
    let outcomes = storage.apply(&all, &up_to(7)).await.unwrap();
    assert!(matches!(outcomes[..], [Ok(true), Err(_), Ok(true)]), "{outcomes:?}");
    assert_eq!(storage.stored().await.unwrap().applied, up_to(7));
}
