//! Carries out single steps. Each step is small, idempotent, and safe to repeat after a crash at any point.

use super::LocalNode;
use crate::copies::aside::take_back;
use crate::copies::begin::{begin_clone, begin_restore, begin_rewind};
use crate::copies::restored::{give_up_data, install_restored};
use crate::error::StepError;
use crate::lifecycle::create::{adopt, initialise};
use crate::lifecycle::promote::{confirm_promotion, promote, restart_without_socket};
use crate::lifecycle::start::start;
use crate::lifecycle::target_timeline;
use crate::limits::{self, LONGEST_STEP};
use crate::replication::admission::{admit, admit_and_receive};
use crate::replication::fetching::catch_up;
use crate::replication::slots::retain_first_wal;
use crate::replication::upstream::UpstreamWatch;
use fsm::node::PlanStep;
use std::time::Duration;

/// How long one attempt at a step may take; `None` for no limit.
pub(crate) fn limit(step: &PlanStep) -> Option<Duration> {
    match step {
        PlanStep::Initialise => Some(postgres::instance::INITDB_LIMIT),
        PlanStep::StopImmediate => Some(limits::LONGEST_IMMEDIATE_STOP),
        PlanStep::StopFast
        | PlanStep::Restart
        | PlanStep::Promote { .. }
        | PlanStep::Checkpoint
        | PlanStep::PrepareStop
        | PlanStep::CompareLogs { .. }
        | PlanStep::Clone { .. }
        | PlanStep::Restore
        | PlanStep::InstallRestored
        | PlanStep::GiveUpData
        | PlanStep::TakeBackData
        | PlanStep::Rewind { .. }
        | PlanStep::Adopt
        | PlanStep::Convert { .. }
        | PlanStep::Assemble { .. }
        | PlanStep::SwitchVersion
        | PlanStep::Barrier(_) => None,
        PlanStep::CatchUp
        | PlanStep::ReleaseReplay
        | PlanStep::Configure(_)
        | PlanStep::StartStandby
        | PlanStep::StartPrimary
        | PlanStep::Admit { .. }
        | PlanStep::EndReceiver
        | PlanStep::ConfirmPromotion
        | PlanStep::Block
        | PlanStep::Set(_) => Some(LONGEST_STEP),
    }
}

impl LocalNode {
    /// Carries out a step. A long one is only started.
    #[expect(clippy::too_many_lines, reason = "a table with one row for each step")]
    pub async fn carry_out(&mut self, step: &PlanStep) -> Result<(), StepError> {
        if step.brings_other_wal() {
            self.local.record_other_wal()?;
        }
        let Self { local, server, pgconfig, .. } = self;
        match step {
            PlanStep::Initialise => {
                initialise(local, server, pgconfig, &mut self.copies, &mut self.continuity).await
            }
            PlanStep::Adopt => adopt(local, server, pgconfig, &mut self.continuity).await,
            PlanStep::Configure(file) => {
                target_timeline::before_fetch(local, server, file).await?;
                pgconfig.configure(local, server, file).await
            }
            PlanStep::StartStandby | PlanStep::StartPrimary => {
                let is_standby = *step == PlanStep::StartStandby;
                start(local, server, &mut self.continuity, is_standby, pgconfig.access()).await
            }
            PlanStep::StopFast => server.stop_fast(local).await,
            PlanStep::StopImmediate => server.stop_immediately().await,
            PlanStep::Restart => server.stop_to_restart(local).await,
            &PlanStep::Admit { upstream, admission, receives } => {
                if receives {
                    let logins = &mut self.logins;
                    self.receiver =
                        admit_and_receive(local, server, logins, upstream, admission).await?;
                } else {
                    admit(local, server, upstream, admission, false).await?;
                }
                // Earlier answers of the upstream may be outdated.
                *self.upstream = UpstreamWatch::default();
                Ok(())
            }
            PlanStep::EndReceiver => {
                self.end_receiver().await;
                Ok(())
            }
            PlanStep::Clone { from } => {
                self.upgrade.discard_for_copy(local, server).await?;
                let job = begin_clone(local, server, &self.damage, *from).await?;
                self.copies.run(server, job);
                self.damage.expect_new_data(local, server);
                Ok(())
            }
            PlanStep::Restore => {
                self.outside.keep_wal(local, server).await?;
                let job = begin_restore(local, server).await?;
                self.damage.expect_new_data(local, server);
                self.copies.run(server, job);
                Ok(())
            }
            PlanStep::GiveUpData => give_up_data(local, server).await,
            PlanStep::TakeBackData => take_back(local, server, pgconfig).await,
            PlanStep::InstallRestored => {
                install_restored(local, server, pgconfig).await?;
                self.damage.expect_new_data(local, server);
                Ok(())
            }
            PlanStep::CompareLogs { with } => {
                self.comparison.compare_logs(local, server, *with).await
            }
            PlanStep::CatchUp => catch_up(local, server, pgconfig).await,
            PlanStep::Rewind { from } => {
                target_timeline::give_up_empty(server).await?;
                if let Some(job) =
                    begin_rewind(local, server, pgconfig, &self.damage, *from).await?
                {
                    self.copies.run(server, job);
                }
                Ok(())
            }
            PlanStep::Promote { timeline } => {
                target_timeline::before_promotion(server).await?;
                restart_without_socket(server).await?;
                pgconfig.end_clients_if_closed(server).await?;
                retain_first_wal(local, server).await;
                promote(local, server, &mut self.checkpoint, *timeline).await
            }
            PlanStep::ConfirmPromotion => confirm_promotion(local, server).await,
            PlanStep::Block => self.sync.block(local, server, pgconfig).await,
            PlanStep::Set(spec) => self.sync.set_spec(local, server, pgconfig, spec).await,
            PlanStep::Barrier(spec) => self.sync.barrier(local, server, pgconfig, spec).await,
            PlanStep::Checkpoint => self.checkpoint.begin(server).await,
            PlanStep::Convert { end } => {
                self.upgrade.convert(local, server, &mut self.continuity, *end).await
            }
            PlanStep::Assemble { from } => self.upgrade.assemble(local, server, *from),
            PlanStep::SwitchVersion => {
                self.upgrade.switch(local, server, pgconfig, &mut self.continuity).await
            }
            PlanStep::PrepareStop => {
                self.stopping.begin(local, server);
                Ok(())
            }
            PlanStep::ReleaseReplay => {
                server.release_replay().await;
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shared::ids::{NodeId, TimelineId};

    /// Limited steps have a limit in `limit`; a copy has none.
    #[test]
    fn limits() {
        let from = NodeId(1);
        assert_eq!(limit(&PlanStep::Clone { from }), None);
        assert_eq!(limit(&PlanStep::Rewind { from }), None);
        let timeline = TimelineId(3);
        let ours = [
            PlanStep::Initialise,
            PlanStep::StopImmediate,
            PlanStep::StartStandby,
            PlanStep::Block,
        ];
        for step in [
            PlanStep::StopFast,
            PlanStep::Promote { timeline },
            PlanStep::Checkpoint,
            PlanStep::Adopt,
        ] {
            assert_eq!(limit(&step), None, "its work grows with the database");
        }
        for step in ours {
            let limit = limit(&step).unwrap();
            assert!(!limit.is_zero() && limit <= LONGEST_STEP, "{step:?}: {limit:?}");
        }
    }
}
