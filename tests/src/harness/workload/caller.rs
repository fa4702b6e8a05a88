//! A caller reads and changes shared registers and lists, and records the results. `verdict/registers.rs` and
//! `verdict/lists.rs` check the history.
//!
//! In a correct cluster, each acknowledged operation takes effect at one moment between its request and its answer.
//! Therefore:
//!
//! - An operation is one statement, and so one transaction, on one row. Read committed is enough: a change waits for
//!   the row lock and applies to the newest version of the row, a read has one snapshot, and PostgreSQL acknowledges
//!   a commit only after it is visible to other snapshots.
//! - Every operation commits a change. Reads do so too, with a logical message in the WAL. A bare SELECT has no
//!   such moment: a primary that is cut off may answer it with stale data until its lease ends. An acknowledged
//!   commit is proof: it is in the WAL with which any later primary was promoted (docs/internals/safety.md, P2), and
//!   so is everything that its snapshot showed. The snapshot is older than the commit, so no other node had been
//!   promoted when it was taken.
//! - For the same reason, a compare-and-set that does not match still updates the row, with its present value: an
//!   UPDATE of no row would be a bare read. This way the answer also has the present value.

use super::session::{SessionWork, WHO, WorkloadSession, reign};
use crate::harness::history::InsertOutcome;
use crate::harness::history::operations::{
    ClientOperation, FoundValue, INITIAL, ListKey, OperationCall, OperationReply, RegisterKey,
    UniqueValue,
};
use postgres_types::ToSql;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio_postgres::{Row, Statement};

/// Enough registers to keep most histories short.
const REGISTERS: i32 = 24;

/// Every second operation on a register uses one of these, so that callers compete.
const BUSY_REGISTERS: i32 = 2;

/// How many lists are appended to at the same time.
const LISTS: i64 = 4;

/// The approximate length at which a list is replaced by a new one: each append writes the whole list.
const LENGTH: i64 = 64;

/// Makes the values of each caller unique.
const PER_CALLER: UniqueValue = 1_000_000_000;

/// Turns a read into a change, so that its commit waits for the standbys like any other.
const TOUCH: &str = "pg_logical_emit_message(true, 'pgtandem-test', '')";

/// The tables, with all registers.
pub(super) fn tables() -> String {
    format!(
        "create table if not exists registers (key int primary key, value bigint not null); \
         create table if not exists lists (key bigint primary key, items bigint[] not null); \
         insert into registers select key, {INITIAL} from generate_series(0, {REGISTERS} - 1) key \
         on conflict do nothing"
    )
}

/// The state that the callers of a workload share.
#[derive(Debug, Default)]
pub(super) struct SharedCalls {
    operations: Mutex<Vec<ClientOperation>>,
    appends: AtomicI64,
}

impl SharedCalls {
    /// All operations so far.
    pub(super) fn operations(&self) -> MutexGuard<'_, Vec<ClientOperation>> {
        self.operations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an operation that is about to be sent; returns its index.
    fn begin(&self, caller: i32, call: OperationCall) -> usize {
        let mut operations = self.operations();
        operations.push(ClientOperation::begin(caller, call, Instant::now()));
        operations.len() - 1
    }

    fn end(&self, place: usize, ended: Instant, outcome: InsertOutcome<OperationReply>) {
        if let Some(operation) = self.operations().get_mut(place) {
            operation.ended = Some(ended);
            operation.outcome = outcome;
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct OperationCaller {
    number: i32,
    shared: Arc<SharedCalls>,
    random: StdRng,
    /// The last values that it has read, which a compare-and-set expects.
    seen: HashMap<RegisterKey, UniqueValue>,
    written: UniqueValue,
}

/// A statement for each kind of call.
pub(super) struct CallStatements {
    read: Statement,
    write: Statement,
    compare_and_set: Statement,
    read_list: Statement,
    append: Statement,
}

impl OperationCaller {
    /// A caller; its number is the seed of its choices.
    pub(super) fn new(number: i32, shared: Arc<SharedCalls>) -> Self {
        let random = StdRng::seed_from_u64(u64::from(number.unsigned_abs()));
        Self { number, shared, random, seen: HashMap::new(), written: 0 }
    }

    fn choose(&mut self) -> OperationCall {
        match self.random.random_range(0..12) {
            0..4 => OperationCall::Read(self.register()),
            4..6 => OperationCall::Write(self.register(), self.fresh()),
            6..8 => {
                let register = self.register();
                let expected = self.seen.get(&register).copied().unwrap_or(INITIAL);
                OperationCall::CompareAndSet(register, expected, self.fresh())
            }
            8..10 => {
                OperationCall::ReadList(self.list(self.shared.appends.load(Ordering::Relaxed)))
            }
            _ => {
                let appends = self.shared.appends.fetch_add(1, Ordering::Relaxed);
                OperationCall::Append(self.list(appends), self.fresh())
            }
        }
    }

    fn register(&mut self) -> RegisterKey {
        let count = if self.random.random() { BUSY_REGISTERS } else { REGISTERS };
        RegisterKey(self.random.random_range(0..count))
    }

    fn list(&mut self, appends: i64) -> ListKey {
        ListKey(appends / (LISTS * LENGTH) * LISTS + self.random.random_range(0..LISTS))
    }

    fn fresh(&mut self) -> UniqueValue {
        self.written += 1;
        UniqueValue::from(self.number) * PER_CALLER + self.written
    }
}

impl SessionWork for OperationCaller {
    type Tools = CallStatements;

    async fn prepare(&self, session: &WorkloadSession) -> Option<CallStatements> {
        let read = format!("select {WHO}, value, {TOUCH} from registers where key = $1");
        let write =
            format!("update registers set value = $2 where key = $1 returning {WHO}, value");
        let compare_and_set = format!(
            "update registers set value = case value when $2 then $3 else value end \
             where key = $1 returning {WHO}, value"
        );
        let read_list = format!(
            "select {WHO}, coalesce((select items from lists where key = $1), '{{}}'), {TOUCH}"
        );
        // The first append creates the list.
        let append = format!(
            "insert into lists as list values ($1, array[$2::bigint]) on conflict (key) \
             do update set items = list.items || excluded.items returning {WHO}"
        );
        Some(CallStatements {
            read: session.prepare(&read).await?,
            write: session.prepare(&write).await?,
            compare_and_set: session.prepare(&compare_and_set).await?,
            read_list: session.prepare(&read_list).await?,
            append: session.prepare(&append).await?,
        })
    }

    async fn once(&mut self, session: &WorkloadSession, statements: &CallStatements) -> bool {
        let call = self.choose();
        let place = self.shared.begin(self.number, call);
        let answer = ask(session, statements, call).await;
        let ended = Instant::now();
        let outcome = answer.read(|row| reply(&row, call));
        let goes_on = matches!(outcome, InsertOutcome::Acknowledged(_));
        if let (
            Some(register),
            InsertOutcome::Acknowledged(OperationReply { found: FoundValue::Value(value), .. }),
        ) = (call.register(), &outcome)
        {
            self.seen.insert(register, *value);
        }
        self.shared.end(place, ended, outcome);
        goes_on
    }
}

async fn ask(
    session: &WorkloadSession,
    statements: &CallStatements,
    call: OperationCall,
) -> InsertOutcome<Row> {
    let (statement, parameters): (_, &[&(dyn ToSql + Sync)]) = match &call {
        OperationCall::Read(register) => (&statements.read, &[&register.0]),
        OperationCall::Write(register, value) => (&statements.write, &[&register.0, value]),
        OperationCall::CompareAndSet(register, expected, value) => {
            (&statements.compare_and_set, &[&register.0, expected, value])
        }
        OperationCall::ReadList(list) => (&statements.read_list, &[&list.0]),
        OperationCall::Append(list, value) => (&statements.append, &[&list.0, value]),
    };
    session.ask(statement, parameters).await
}

fn reply(row: &Row, call: OperationCall) -> Option<OperationReply> {
    let found = match call {
        OperationCall::Read(_) | OperationCall::Write(..) | OperationCall::CompareAndSet(..) => {
            FoundValue::Value(row.try_get(2).ok()?)
        }
        OperationCall::ReadList(_) => FoundValue::Items(row.try_get(2).ok()?),
        OperationCall::Append(..) => FoundValue::Nothing,
    };
    Some(OperationReply { reign: reign(row)?, found })
}
