//! The leader of the monitors is lost in the middle of a change of the primary.

use super::cluster::TestCluster;
use super::verdict::ClusterVerdict;
use anyhow::{Result, ensure};
use shared::api::GroupStatus;

/// How the primary changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrimaryChange {
    /// Its keeper and its PostgreSQL are killed.
    Failover,
    /// An operator requests it.
    Switchover,
}

/// What happens to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderFault {
    /// It is started again after the change.
    Killed,
    /// It continues after the change.
    Paused,
}

impl ClusterVerdict<'_> {
    /// A primary that was just promoted has only its lease, which an election on a busy machine may outlast.
    #[must_use]
    pub fn after_interruptions(self) -> Self {
        self.expecting("the lease has expired", "no standby confirms a new primary yet")
    }
}

impl TestCluster {
    /// Changes the primary, and interrupts the leader after this number of decisions, or after the last one.
    pub async fn interrupt(
        &self,
        change: PrimaryChange,
        fault: LeaderFault,
        step: u64,
    ) -> Result<()> {
        self.monitors_settled().await?;
        let before = self.settled().await?;
        let (leader, old) = (self.leader().await?, self.primary().await?);
        leader.avoid(true);
        let changed = async {
            match change {
                PrimaryChange::Failover => old.kill_both(),
                PrimaryChange::Switchover => self.perform(&["switchover"]).await.map(drop),
            }
        };
        let interrupted = async {
            let revision = before.revision.plus(step - 1);
            let path =
                format!("/v1/formations/default/status?wait_revision={revision}&wait_ms=3000");
            leader.get::<GroupStatus>(&path).await?;
            if fault == LeaderFault::Killed { leader.kill() } else { leader.freeze() }
        };
        tokio::try_join!(changed, interrupted)?;
        self.wait_until("another primary", |it| it.writable && it.primary != before.primary)
            .await?;
        leader.avoid(false);
        if fault == LeaderFault::Killed { leader.start() } else { leader.thaw() }?;
        if change == PrimaryChange::Failover {
            old.start_keeper()?;
        }
        let after = self.settled().await?;
        ensure!(
            after.epoch == before.epoch.next(),
            "epoch {} became {}",
            before.epoch,
            after.epoch
        );
        Ok(())
    }
}
