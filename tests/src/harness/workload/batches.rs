//! A table with some data, and a job that changes a row on each of its pages. Copies, rewinds and recoveries then have
//! pages to get wrong.

use super::session::{PaceWatch, SessionWork, WorkloadSession};
use crate::harness::history::InsertOutcome;
use crate::harness::sql::SqlSession;
use anyhow::{Result, ensure};
use std::time::Duration;
use tokio_postgres::Statement;

/// About a megabyte. The rows whose ids are equal modulo 50 are a batch.
pub(super) const TABLE: &str = "create table if not exists stock as \
    select id, 0 as changes, repeat(md5(id::text), 6) as note from generate_series(1, 5000) id; \
    create unique index if not exists stock_id on stock (id)";

const CHANGE: &str = "with changed as (update stock set changes = changes + 1 \
    where id = any (array(select generate_series(1 + $1::int % 50, 5000, 50)))) select 0";

const PAUSE: Duration = Duration::from_millis(400);

/// Changes one batch after the other.
pub(super) struct BatchJob {
    pub pace: PaceWatch,
    pub done: i32,
}

impl SessionWork for BatchJob {
    type Tools = Statement;

    async fn prepare(&self, session: &WorkloadSession) -> Option<Statement> {
        session.prepare(CHANGE).await
    }

    async fn once(&mut self, session: &WorkloadSession, change: &Statement) -> bool {
        self.pace.rest(PAUSE).await;
        self.done += 1;
        matches!(session.ask(change, &[&self.done]).await, InsertOutcome::Acknowledged(_))
    }
}

/// Checks that no row is missing or there twice, and that each batch was changed as a whole.
pub async fn check_batches(sql: &SqlSession) -> Result<()> {
    let query = "select format('%s rows, %s ids, %s batches', \
        count(*), count(distinct id), count(distinct (id % 50, changes))) from stock";
    let found: String = sql.value(query, &[]).await?;
    ensure!(found == "5000 rows, 5000 ids, 50 batches", "the table stock has {found}");
    Ok(())
}
