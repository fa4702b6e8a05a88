//! Clients that rely on every answer, as applications do. `verdict/orders.rs` checks the history.
//!
//! A buyer stores one order after the other. It interrupts a slow statement, ignores warnings, and repeats an order
//! with `ON CONFLICT DO NOTHING` until an attempt succeeds. A reader selects the newest orders, and commits nothing.

use super::session::{SessionWork, WHO, WorkloadSession, reign};
use crate::harness::history::orders::{
    OrderAnswer, OrderAttempt, OrderEvidence, OrderHistory, OrderKey, StatementInterrupt,
};
use crate::harness::history::{InsertOutcome, ServerReign};
use crate::harness::sql::SqlSession;
use anyhow::Result;
use postgres_types::ToSql;
use shared::lsn::Lsn;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio_postgres::{Row, Statement};

/// The role of these clients, which is not a superuser.
pub(super) const ROLE: &str = "shop";

/// Much shorter than a failover, so that several attempts fit into one.
const QUERY_TIMEOUT: Duration = Duration::from_millis(200);

/// A read covers more orders than there are buyers, and so those whose commits wait.
const NEWEST: u32 = 16;

/// The role and its table.
pub(super) fn tables() -> String {
    format!(
        "create role {ROLE} login; create table orders (key bigint primary key, attempt int not null); \
         grant select, insert on orders to {ROLE}"
    )
}

/// The state that the buyers and readers of a workload share.
#[derive(Debug, Default)]
pub(super) struct SharedOrders {
    history: Mutex<OrderHistory>,
    keys: AtomicI64,
}

impl SharedOrders {
    pub(super) fn history(&self) -> MutexGuard<'_, OrderHistory> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn next_key(&self) -> OrderKey {
        OrderKey(self.keys.fetch_add(1, Ordering::Relaxed))
    }

    fn record(&self, (reign, lsn): (ServerReign, Lsn), key: OrderKey, evidence: OrderEvidence) {
        self.history().answers.entry(OrderAnswer { reign, key, evidence }).or_insert(lsn);
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct OrderBuyer {
    node: SocketAddr,
    shared: Arc<SharedOrders>,
    /// The last attempt, if it has failed.
    pending: Option<(OrderKey, OrderAttempt)>,
}

/// What a buyer prepares in each session.
pub(super) struct BuyerTools {
    insert: Statement,
    backend: i32,
}

impl OrderBuyer {
    pub(super) fn new(node: SocketAddr, shared: Arc<SharedOrders>) -> Self {
        Self { node, shared, pending: None }
    }

    async fn interrupt(
        &self,
        session: &WorkloadSession,
        backend: i32,
        key: OrderKey,
    ) -> Result<()> {
        let count = |how| *self.shared.history().interrupts.entry(how).or_default() += 1;
        if key.0 % 2 == 0 {
            count(StatementInterrupt::Cancel);
            session.cancel().await
        } else {
            let terminate = "select pg_terminate_backend(pid) from pg_stat_activity \
                             where pid = $1 and usename = $2";
            let operator = SqlSession::connect(self.node).await?;
            count(StatementInterrupt::Terminate);
            operator.value::<bool>(terminate, &[&backend, &ROLE]).await.map(drop)
        }
    }
}

impl SessionWork for OrderBuyer {
    type Tools = BuyerTools;

    async fn prepare(&self, session: &WorkloadSession) -> Option<BuyerTools> {
        let insert = format!(
            "with stored as (insert into orders values ($1, $2) on conflict do nothing) \
             select {WHO}, pg_current_wal_insert_lsn()::text"
        );
        Some(BuyerTools { insert: session.prepare(&insert).await?, backend: session.pid().await? })
    }

    async fn once(&mut self, session: &WorkloadSession, tools: &BuyerTools) -> bool {
        let (key, attempt) = match self.pending {
            Some((key, OrderAttempt(failed))) => (key, OrderAttempt(failed + 1)),
            None => (self.shared.next_key(), OrderAttempt(1)),
        };
        let row: [&(dyn ToSql + Sync); 2] = [&key.0, &attempt.0];
        let insert = session.ask_ignoring_warnings(&tools.insert, &row);
        let interrupt = async {
            tokio::time::sleep(QUERY_TIMEOUT).await;
            // The server may be unavailable. Like a driver, the buyer then waits for its answer.
            drop(self.interrupt(session, tools.backend, key).await);
            std::future::pending().await
        };
        let answer = tokio::select! {
            answer = insert => answer,
            never = interrupt => never,
        };
        let InsertOutcome::Acknowledged(origin) = answer.read(|row| origin(&row)) else {
            self.pending = Some((key, attempt));
            return false;
        };
        self.shared.record(origin, key, OrderEvidence::Success(attempt));
        self.pending = None;
        true
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct OrderReader(pub Arc<SharedOrders>);

impl SessionWork for OrderReader {
    type Tools = Statement;

    async fn prepare(&self, session: &WorkloadSession) -> Option<Statement> {
        let select = format!(
            "select {WHO}, pg_current_wal_insert_lsn()::text, \
             coalesce(array_agg(key), '{{}}'), coalesce(array_agg(attempt), '{{}}') \
             from (select * from orders order by key desc limit {NEWEST}) newest"
        );
        session.prepare(&select).await
    }

    async fn once(&mut self, session: &WorkloadSession, select: &Statement) -> bool {
        let answer = session.ask(select, &[]).await.read(|row| {
            let (keys, attempts): (Vec<i64>, Vec<i32>) =
                (row.try_get(3).ok()?, row.try_get(4).ok()?);
            Some((origin(&row)?, keys.into_iter().zip(attempts)))
        });
        let InsertOutcome::Acknowledged((origin, orders)) = answer else { return false };
        for (key, attempt) in orders {
            self.0.record(origin, OrderKey(key), OrderEvidence::Read(OrderAttempt(attempt)));
        }
        true
    }
}

/// The server, the timeline and the WAL location, from the first three columns.
fn origin(row: &Row) -> Option<(ServerReign, Lsn)> {
    Some((reign(row)?, row.try_get::<_, &str>(2).ok()?.parse().ok()?))
}
