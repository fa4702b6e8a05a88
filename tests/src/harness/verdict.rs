//! The checks at the end of every test.
//!
//! 1. every acknowledged row is on the final primary exactly once, and no rejected one is ([`rows`]);
//! 2. the callers' results are those of a single copy of the registers and lists ([`registers`], [`lists`]);
//! 3. two servers have never acknowledged commits at the same time ([`reigns`]);
//! 4. every node has reached its goal, and exactly one is the primary ([`states`]);
//! 5. the primary's synchronous standbys are those that the monitor shows ([`states`]);
//! 6. the standbys have the same data as the primary, and all monitors have the same tables;
//! 7. no program has ended unexpectedly, and no log has an unexpected error ([`logs`]);
//! 8. all decisions and plans are those of `fsm` ([`fit`]).

pub mod fit;
pub mod linearizable;
pub mod lists;
pub mod logs;
pub mod losses;
pub mod orders;
pub mod registers;
pub mod reigns;
pub mod rows;
pub mod states;

use super::cluster::{TestCluster, node_of, summary};
use super::history::WorkloadHistory;
use super::history::operations::{ListKey, RegisterKey};
use super::history::orders::{OrderAttempt, OrderKey};
use super::node::ClusterNode;
use super::sql::SqlSession;
use super::wait::eventually;
use super::workload::{ClientWorkload, check_batches};
use anyhow::{Context as _, Result, bail, ensure};
use logs::ExpectedLine;
use reigns::ReignOrder;
use rows::{RowCounts, WrongRows};
use std::time::{Duration, Instant};
use tokio_postgres::Row;

/// The time limit for states that are already settled.
const SOON: Duration = Duration::from_secs(15);

/// A hash of all that the workload has written.
pub const CONTENT: &str = "select count(*)::text || ' rows, ' || \
    coalesce(sum(hashtextextended(row, 0))::text, '') from (\
    select writer || ' ' || id from ledger union all \
    select 'stock ' || id || ' ' || changes from stock union all \
    select 'register ' || key || ' ' || value from registers union all \
    select 'list ' || key || ' ' || items::text from lists) content (row)";

/// The exceptions for this test. By default there are none.
#[derive(Debug)]
pub struct ClusterVerdict<'a> {
    cluster: &'a TestCluster,
    loss_accepted: bool,
    order: ReignOrder,
    expected: Vec<ExpectedLine>,
}

impl TestCluster {
    /// The checks, to be adapted to the test.
    pub fn checks(&self) -> ClusterVerdict<'_> {
        let order = ReignOrder::Timelines;
        ClusterVerdict { cluster: self, loss_accepted: false, order, expected: Vec::new() }
    }

    /// Runs the checks without exceptions.
    pub async fn verdict(&self, workload: ClientWorkload) -> Result<WorkloadHistory> {
        self.checks().of(workload).await
    }
}

impl ClusterVerdict<'_> {
    /// The operator accepted data loss: rows may be missing that an earlier primary has acknowledged.
    #[must_use]
    pub fn accepting_loss(mut self) -> Self {
        self.loss_accepted = true;
        self
    }

    /// Another order of the primaries than that of their timelines.
    #[must_use]
    pub fn in_order(mut self, order: ReignOrder) -> Self {
        self.order = order;
        self
    }

    /// This test causes errors of pgtandem's programs that contain this text.
    #[must_use]
    pub fn expecting(mut self, text: &'static str, why: &'static str) -> Self {
        self.expected.push(ExpectedLine { text, why, is_damage: false });
        self
    }

    /// The same for a test that damages files or disks: the lines may be a PANIC, or report corruption.
    #[must_use]
    pub fn expecting_damage(mut self, text: &'static str, why: &'static str) -> Self {
        self.expected.push(ExpectedLine { text, why, is_damage: true });
        self
    }

    /// Stops the writers, waits until the cluster has settled, and runs the checks.
    pub async fn of(self, workload: ClientWorkload) -> Result<WorkloadHistory> {
        // Wait first, so that the writers cover the whole recovery.
        self.cluster.settled().await?;
        let history = workload.finish().await;
        let mut wrong = reigns::check(&history, self.order);
        self.cluster.settled().await?;
        let primary = self.cluster.primary().await?;
        let sql = primary.sql().await?;
        for found in compare(&history, &sql).await? {
            if !self.loss_accepted {
                wrong.extend(found.lost);
            }
            wrong.extend(found.other);
        }
        if self.loss_accepted {
            let last = history.of_last_reign_at(primary.port());
            wrong.extend(rows::check(&last, &read_rows(&sql).await?).lost);
        }
        wrong.extend(check_batches(&sql).await.err().map(|error| format!("{error:#}")));
        wrong.extend(self.same_on_standbys(primary).await.err().map(|error| format!("{error:#}")));
        self.conclude(wrong).await.with_context(|| history.summary())?;
        Ok(history)
    }

    /// Runs the checks of a test without writers.
    pub async fn without_workload(self) -> Result<()> {
        self.cluster.settled().await?;
        self.conclude(Vec::new()).await
    }

    /// Checks only the logs, for a test without a settled group.
    pub fn logs_only(self) -> Result<()> {
        self.finish(Vec::new())
    }

    async fn conclude(self, mut wrong: Vec<String>) -> Result<()> {
        let states = eventually("states and settings that agree", SOON, async || {
            let wrong = self.states().await?;
            Ok(if wrong.is_empty() { Ok(()) } else { Err(wrong.join("; ")) })
        });
        wrong.extend(states.await.err().map(|error| format!("{error:#}")));
        wrong.extend(self.cluster.same_on_monitors().await.err().map(|error| format!("{error:#}")));
        self.finish(wrong)
    }

    fn finish(self, mut wrong: Vec<String>) -> Result<()> {
        wrong.extend(self.cluster.all_processes_run().err().map(|error| format!("{error:#}")));
        for path in self.cluster.sandbox().logs() {
            let lines = logs::unexpected(&path, &self.expected)?;
            let name = path.strip_prefix(self.cluster.sandbox().root()).unwrap_or(&path);
            wrong.extend(lines.into_iter().map(|line| format!("{}: {line}", name.display())));
        }
        wrong.extend(fit::check(&self.cluster.sandbox().traces())?.wrong);
        if !wrong.is_empty() {
            bail!("verdict:\n  {}", wrong.join("\n  "));
        }
        self.cluster.note_passed();
        Ok(())
    }

    async fn states(&self) -> Result<Vec<String>> {
        let status = self.cluster.monitor().status().await?;
        let mut wrong = states::unsettled(&status, &self.cluster.names_up());
        for node in &status.nodes {
            if !self.cluster.node(node.name.as_str())?.is_up() {
                wrong.push(format!("{} is in the group and not up", node.name));
            }
        }
        let primary = self.cluster.primary().await?;
        let live: String =
            primary.sql().await?.value("show synchronous_standby_names", &[]).await?;
        wrong.extend(states::sync_disagreement(&status, &live));
        if !wrong.is_empty() {
            wrong.push(summary(&status));
        }
        Ok(wrong)
    }

    /// Checks that a standby has the same rows after it has replayed all WAL of the primary.
    async fn same_on_standbys(&self, primary: &ClusterNode) -> Result<()> {
        let source = primary.sql().await?;
        // Commits that were waiting for a standby when its copy was started are invisible there until another
        // transaction ends (docs/internals/postgres-facts.md).
        source.run("select pg_logical_emit_message(true, 'verdict', '')").await?;
        let wanted: String = source.value(CONTENT, &[]).await?;
        let status = self.cluster.monitor().status().await?;
        let names = states::standbys(&status);
        for name in names {
            let node = self.cluster.node(&name)?;
            node.catches_up_with(primary).await?;
            let there: String = node.sql().await?.value(CONTENT, &[]).await?;
            ensure!(there == wanted, "{name} holds {there}, the primary {wanted}");
        }
        ensure!(node_of(&status, primary.name()).is_some(), "the primary is not in the status");
        Ok(())
    }
}

/// Compares the clients' results with the final primary.
async fn compare(history: &WorkloadHistory, sql: &SqlSession) -> Result<[WrongRows; 3]> {
    let rows = rows::check(history, &read_rows(sql).await?);
    let registers = registers::check(history, &read_registers(sql).await?);
    let lists = lists::check(history, &read_lists(sql).await?);
    Ok([rows, registers, lists])
}

/// The values of the registers.
pub async fn read_registers(sql: &SqlSession) -> Result<registers::FinalRegisters> {
    let asked = Instant::now();
    let rows = sql.query("select key, value from registers", &[]).await?;
    let answered = Instant::now();
    let pair = |row: &Row| Ok((RegisterKey(row.try_get(0)?), row.try_get(1)?));
    let values = rows.iter().map(pair).collect::<Result<_>>()?;
    Ok(registers::FinalRegisters { values, asked, answered })
}

/// The content of the lists.
pub async fn read_lists(sql: &SqlSession) -> Result<lists::FinalLists> {
    let rows = sql.query("select key, items from lists", &[]).await?;
    rows.iter().map(|row| Ok((ListKey(row.try_get(0)?), row.try_get(1)?))).collect()
}

/// The orders of the buyers.
pub async fn read_orders(sql: &SqlSession) -> Result<orders::StoredOrders> {
    let rows = sql.query("select key, attempt from orders", &[]).await?;
    rows.iter().map(|row| Ok((OrderKey(row.try_get(0)?), OrderAttempt(row.try_get(1)?)))).collect()
}

/// How often each row exists.
pub async fn read_rows(sql: &SqlSession) -> Result<RowCounts> {
    let mut rows = RowCounts::new();
    for row in sql.query("select writer, id from ledger", &[]).await? {
        *rows.entry((row.try_get(0)?, row.try_get(1)?)).or_default() += 1;
    }
    Ok(rows)
}
