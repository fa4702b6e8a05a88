//! A writer inserts one row after the other, and records the results.

use super::AttemptLedger;
use super::session::{SessionWork, WorkloadSession, reign};
use crate::harness::history::{InsertAttempt, InsertOutcome};
use postgres_types::ToSql;
use std::sync::PoisonError;
use std::time::Instant;
use tokio_postgres::Statement;

/// Also returns the server, the timeline and the WAL location.
const INSERT: &str = "insert into ledger (writer, id) values ($1, $2) \
    returning inet_server_port(), substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8), \
    pg_current_wal_insert_lsn()::text";

/// See the module.
#[derive(Debug)]
pub(super) struct RowInserter {
    number: i32,
    id: i64,
    ledger: AttemptLedger,
}

impl RowInserter {
    /// A writer that has not written yet.
    pub(super) fn new(number: i32, ledger: AttemptLedger) -> Self {
        Self { number, id: 0, ledger }
    }
}

impl SessionWork for RowInserter {
    type Tools = Statement;

    async fn prepare(&self, session: &WorkloadSession) -> Option<Statement> {
        session.prepare(INSERT).await
    }

    async fn once(&mut self, session: &WorkloadSession, insert: &Statement) -> bool {
        self.id += 1;
        let (writer, id) = (self.number, self.id);
        let row: [&(dyn ToSql + Sync); 2] = [&writer, &id];
        let started = Instant::now();
        let answer = session.ask(insert, &row).await;
        let ended = Instant::now();
        let mut lsn = None;
        let outcome = answer.read(|row| {
            lsn = row.try_get::<_, &str>(2).ok()?.parse().ok();
            reign(&row)
        });
        let goes_on = matches!(outcome, InsertOutcome::Acknowledged(_));
        let attempt = InsertAttempt { writer, id, started, ended, outcome, lsn };
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner).push(attempt);
        goes_on
    }
}
