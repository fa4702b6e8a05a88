//! `pgtandem resume`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{self, WaitOptions};
use shared::api::OperatorAction;

/// Resumes automation
#[derive(Debug, clap::Args)]
pub struct ResumeCommand {
    /// Also ends a `setup undo`: states that the primary still has its keeper, or is off for good
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    wait: WaitOptions,
}

impl ResumeCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let action =
            if self.force { OperatorAction::WayBack { on: false } } else { OperatorAction::Resume };
        operation::perform(context, &action, &self.wait).await
    }
}
