//! A primary that runs while its new keeper joins. The guard does not run yet, and with `max-data-loss` the monitors may be
//! waiting for the end of the last keeper's lease (docs/internals/safety.md, rule 13).

use super::guard;
use crate::state::KeeperState;
use postgres::instance::ServerInstance;
use postgres::postmaster::Postmaster;
use std::time::Duration;

/// A lease divided by this number is how long it serves without an answer.
const GRACE_SHARE: u32 = 8;

#[derive(Debug)]
pub struct UnleasedPrimary {
    postmaster: Postmaster,
    lease: Duration,
}

impl UnleasedPrimary {
    /// `None` if no election relies on the end of this node's lease.
    pub async fn find(instance: &ServerInstance, state: &KeeperState) -> Option<Self> {
        let persisted = state.persisted.as_ref()?;
        if state.suspended || !persisted.is_primary() || !persisted.is_replaced_after_lease() {
            return None;
        }
        let postmaster = Postmaster::adopt(instance).await.ok()??;
        Some(Self { postmaster, lease: persisted.assignment.timers.lease() })
    }

    pub fn lease(&self) -> Duration {
        self.lease
    }

    /// Suspends it while the answer to a call is late, so a slow monitor costs no session.
    pub async fn hold_during<T>(
        &self,
        call: impl Future<Output = T>,
        may_continue: impl FnOnce(&T) -> bool,
    ) -> T {
        let mut call = std::pin::pin!(call);
        if let Ok(result) = tokio::time::timeout(self.lease / GRACE_SHARE, &mut call).await {
            return result;
        }
        match self.postmaster.suspend() {
            Ok(()) => tracing::info!("PostgreSQL is suspended until a monitor answers"),
            Err(error) => tracing::warn!("cannot suspend PostgreSQL: {error}"),
        }
        let result = call.await;
        if may_continue(&result)
            && let Err(error) = self.postmaster.resume()
        {
            tracing::warn!("cannot resume PostgreSQL: {error}");
        }
        result
    }

    pub async fn stop(&self) {
        guard::fence(&self.postmaster, "the lease has expired with the last keeper").await;
    }
}
