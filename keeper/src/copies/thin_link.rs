//! A clone shares the primary's link with the WAL that commits wait for. On a thin link it is compressed, and leaves room.

use crate::limits::SQL_LIMIT;
use postgres::backup::BackupOptions;
use postgres::session::{PostgresSession, SessionTarget};
use postgres::transfer::TransferProgress;
use std::time::Duration;
use tokio::sync::watch;

/// In bytes a second. On a faster link, the compression would be slower than the transfer.
const THIN: u64 = 30 << 20;
/// The share of the link that a clone takes.
const PERCENT: u64 = 60;
/// The lowest rate that `pg_basebackup` accepts, in kB.
const LOWEST_KB: u64 = 32;

/// The pause between two measurements doubles, since each one fills the link for a moment.
const FIRST_PAUSE: Duration = Duration::from_secs(3);
const LONGEST_PAUSE: Duration = Duration::from_mins(5);

/// A link whose measured rate limits a clone.
#[derive(Debug)]
pub(super) struct ThinLink {
    primary: SessionTarget,
    rate: u64,
}

impl ThinLink {
    /// Measures the link, unless its rate is `known`, and changes the options if it is thin. The operator's rate stays.
    pub(super) async fn adapt(
        options: &mut BackupOptions,
        primary: SessionTarget,
        known: Option<u64>,
    ) -> Option<Self> {
        let rate = if let Some(rate) = known { rate } else { measure(&primary).await? };
        if rate >= THIN {
            return None;
        }
        let is_given = options.max_rate.is_some();
        let share = format!("{}k", ((rate * PERCENT / 100) >> 10).max(LOWEST_KB));
        let limit = options.max_rate.get_or_insert(share);
        tracing::info!(
            "the link from the primary carries {} kB a second: the clone is compressed, and limited to {limit} a second; --max-rate sets another limit",
            rate >> 10
        );
        options.compresses = true;
        (!is_given).then_some(Self { primary, rate })
    }

    /// Ends with a rate at which a new clone is worth it. `pg_basebackup` cannot change its limit.
    pub(super) async fn widens(&self, progress: watch::Receiver<TransferProgress>) -> u64 {
        let (mut pause, mut last) = (FIRST_PAUSE, None);
        loop {
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
            let measured = measure(&self.primary).await;
            // One good moment says as little as one bad one.
            if let Some(rate) = std::mem::replace(&mut last, measured).min(measured)
                && is_worth_a_new_start(self.rate, rate, *progress.borrow())
            {
                return rate;
            }
        }
    }
}

/// At most [`THIN`].
async fn measure(primary: &SessionTarget) -> Option<u64> {
    let session = PostgresSession::connect(primary, SQL_LIMIT).await.ok()?;
    Some(session.rate_below(THIN).await.ok()?.unwrap_or(THIN))
}

/// Whether the whole at the new rate takes less than half as long as the rest at the old one. So each new start at least
/// doubles the rate, and their number is small.
fn is_worth_a_new_start(old: u64, new: u64, progress: TransferProgress) -> bool {
    let total = u128::from(progress.total);
    2 * total * u128::from(old) < total.saturating_sub(progress.done.into()) * u128::from(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_begins_again_only_if_that_saves_much_time() {
        let begins =
            |new, done| is_worth_a_new_start(10, new, TransferProgress { done, total: 100 });
        assert!(begins(100, 10));
        assert!(!begins(100, 90) && !begins(20, 0) && !begins(100, 120));
    }
}
