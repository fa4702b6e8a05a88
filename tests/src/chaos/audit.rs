//! The checks after each disturbance: no two primaries at a time (P2), and no loss but that of `max-data-loss` (P1),
//! also of what applications have stored without an acknowledgement, or have read.

use super::disturbance::DoneAct;
use super::episode::RECOVERY;
use super::plan::ChaosAct;
use super::setup::{ChaosSetup, MonitorLayout};
use crate::harness::verdict::losses::{LossAllowance, RecordedLoss, lost_rows};
use crate::harness::verdict::reigns::{self, ReignOrder};
use crate::harness::verdict::{orders, read_orders, read_rows};
use crate::harness::wait::eventually;
use crate::harness::{TestCluster, WorkloadHistory};
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::time::Instant;

/// For how many node timeouts a primary may write after its last known position: one for its lease, and as much again
/// for the age of that position and a slow machine.
const UNREPORTED_TIMEOUTS: u32 = 2;
/// A monitor that takes over may use a position that is older by so many (rule 30).
const TAKE_OVER_TIMEOUTS: u32 = 3;

#[derive(Debug)]
pub(super) struct CommitAudit {
    allowance: LossAllowance,
}

impl CommitAudit {
    pub(super) fn of(setup: &ChaosSetup) -> Self {
        let take_over = if setup.monitors == MonitorLayout::One { 0 } else { TAKE_OVER_TIMEOUTS };
        let unreported = setup.node_timeout() * (UNREPORTED_TIMEOUTS + take_over);
        Self {
            allowance: LossAllowance {
                limit: setup.max_data_loss,
                unreported,
                unfenced: BTreeSet::new(),
            },
        }
    }

    /// Under `max-data-loss` only its keeper stops a primary. Notes those that lacked one in this disturbance, and were
    /// replaced in it.
    pub(super) fn excuse(
        &mut self,
        done: &[DoneAct<'_>],
        begun: Instant,
        history: &WorkloadHistory,
    ) {
        if self.allowance.limit.is_none() {
            return;
        }
        let lacked_keeper = |port| {
            let mut own = done.iter().filter(|done| done.node.port() == port);
            own.any(|done| matches!(done.act, ChaosAct::Fault(kind) if kind.prevents_fencing()))
        };
        let recent = history.acknowledged().filter(|(row, _)| row.ended >= begun);
        let mut reigns: BTreeSet<_> = recent.map(|(_, reign)| reign).collect();
        reigns.pop_last();
        self.allowance
            .unfenced
            .extend(reigns.into_iter().filter(|reign| lacked_keeper(reign.port)));
    }

    pub(super) fn check_writers(&self, history: &WorkloadHistory) -> Result<()> {
        let wrong = reigns::check_fenced(history, ReignOrder::Timelines, &self.allowance.unfenced);
        ensure!(wrong.is_empty(), "two writers: {}", wrong.join("; "));
        Ok(())
    }

    /// Returns the number of rows whose loss was allowed.
    pub(super) async fn check_rows(
        &self,
        cluster: &TestCluster,
        history: &WorkloadHistory,
    ) -> Result<usize> {
        let read = async || {
            let sql = cluster.primary().await?.sql().await?;
            ensure!(!sql.value::<bool>("select pg_is_in_recovery()", &[]).await?, "not promoted");
            Ok((
                read_rows(&sql).await?,
                read_orders(&sql).await?,
                cluster.monitor().events(0).await?,
            ))
        };
        // A slow machine may cause another failover.
        let (rows, stored, events) = eventually("the rows of the primary", RECOVERY, async || {
            Ok(read().await.map_err(|error| format!("{error:#}")))
        })
        .await?;
        let recorded: Vec<_> = events.iter().filter_map(RecordedLoss::of).collect();
        let mut wrong = self.allowance.check(history, &rows, &recorded);
        wrong.extend(orders::check(history.orders(), &stored, &recorded));
        ensure!(wrong.is_empty(), "lost commits: {}", wrong.join("; "));
        Ok(lost_rows(history, &rows).values().map(Vec::len).sum())
    }
}
