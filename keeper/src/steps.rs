//! Carries out single steps. Each step is small, idempotent, and safe to repeat after a crash at any point.

pub(crate) mod auto_conf;
mod checkpoint;
mod compare;
mod configure;
mod copy;
mod process;
mod promote;
mod replay;
mod restore;
mod room;
mod skipped;
mod slots;
mod sync;

pub(crate) use copy::{beside, copy_all};
pub(crate) use process::LONGEST_STOP;

/// A step with a limit that runs longer hangs. The slowest is initdb, with up to five minutes.
pub(crate) const LONGEST_STEP: Duration = Duration::from_mins(6);

use crate::node::LocalNode;
use crate::state::StateError;
use fsm::node::PlanStep;
use postgres::config::ManagedFileError;
use postgres::durable::DurableError;
use postgres::hba::HbaError;
use postgres::instance::InstanceError;
use postgres::layout::LayoutError;
use postgres::postmaster::PostmasterError;
use postgres::session::SessionError;
use postgres::timelines::TimelinesError;
use std::path::PathBuf;
use std::time::Duration;

/// Why a step failed. The next plan starts from the state that is found then.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    #[error(transparent)]
    Session(#[from] SessionError),
    #[error(transparent)]
    Postmaster(#[from] PostmasterError),
    #[error(transparent)]
    Instance(#[from] InstanceError),
    #[error(transparent)]
    Config(#[from] ManagedFileError),
    /// The configuration outside the data directory cannot be moved into it.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    #[error(transparent)]
    Hba(#[from] HbaError),
    /// Another file cannot be written.
    #[error(transparent)]
    Durable(#[from] DurableError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Timelines(#[from] TimelinesError),
    #[error(transparent)]
    Control(#[from] postgres::control::ControlError),
    /// A condition for the step is not met.
    #[error("{0}")]
    NotSo(String),
    /// A disk has too little space; the step is retried.
    #[error(
        "{what} needs {} MB in {}, and {} MB are free: free some space, and it starts by itself",
        need >> 20,
        path.display(),
        free >> 20
    )]
    NoRoom {
        /// What needs the space.
        what: String,
        path: PathBuf,
        /// In bytes.
        need: u64,
        /// In bytes.
        free: u64,
    },
    /// The step is not finished; it is continued immediately.
    #[error("waiting for {0}")]
    NotYet(&'static str),
}

impl StepError {
    /// The error with its causes.
    pub fn in_full(&self) -> String {
        program::causes::in_full(self)
    }
}

/// How long one attempt at a step may take; `None` for no limit.
pub(crate) fn limit(step: &PlanStep) -> Option<Duration> {
    match step {
        PlanStep::Initialise => Some(postgres::instance::INITDB_LIMIT),
        PlanStep::StopImmediate => Some(process::LONGEST_IMMEDIATE_STOP),
        PlanStep::StopFast
        | PlanStep::Restart
        | PlanStep::Promote { .. }
        | PlanStep::Checkpoint
        | PlanStep::PrepareStop
        | PlanStep::CompareLogs { .. }
        | PlanStep::Clone { .. }
        | PlanStep::Restore
        | PlanStep::InstallRestored
        | PlanStep::Rewind { .. }
        | PlanStep::Adopt
        | PlanStep::Barrier(_) => None,
        PlanStep::CatchUp
        | PlanStep::ReleaseReplay
        | PlanStep::Configure(_)
        | PlanStep::StartStandby
        | PlanStep::StartPrimary
        | PlanStep::Admit { .. }
        | PlanStep::ConfirmPromotion
        | PlanStep::Block
        | PlanStep::Set(_) => Some(LONGEST_STEP),
    }
}

impl LocalNode {
    /// Carries out a step. A long one is only started.
    pub async fn carry_out(&mut self, step: &PlanStep) -> Result<(), StepError> {
        if step.brings_other_wal() {
            self.note_other_wal()?;
        }
        match step {
            PlanStep::Initialise => self.initialise().await,
            PlanStep::Adopt => self.adopt().await,
            PlanStep::Configure(file) => self.configure(file).await,
            PlanStep::StartStandby => self.start(true).await,
            PlanStep::StartPrimary => self.start(false).await,
            PlanStep::StopFast => self.stop(false).await,
            PlanStep::StopImmediate => self.stop(true).await,
            PlanStep::Restart => self.stop_to_restart().await,
            PlanStep::Admit { upstream, admission } => self.admit(*upstream, *admission).await,
            PlanStep::Clone { from } => self.begin_clone(*from).await,
            PlanStep::Restore => self.begin_restore().await,
            PlanStep::InstallRestored => self.install_restored().await,
            PlanStep::CompareLogs { with } => self.compare_logs(*with).await,
            PlanStep::CatchUp => self.catch_up().await,
            PlanStep::Rewind { from } => self.begin_rewind(*from).await,
            PlanStep::Promote { timeline } => self.promote(*timeline).await,
            PlanStep::ConfirmPromotion => self.confirm_promotion().await,
            PlanStep::Block => self.block().await,
            PlanStep::Set(spec) => self.set_spec(spec).await,
            PlanStep::Barrier(spec) => self.barrier(spec).await,
            PlanStep::Checkpoint => self.begin_checkpoint().await,
            PlanStep::PrepareStop => {
                self.prepare_stop();
                Ok(())
            }
            PlanStep::ReleaseReplay => {
                self.release_replay().await;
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
