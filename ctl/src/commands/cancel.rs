//! `pgtandem cancel`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{self, WaitOptions};
use shared::api::OperatorAction;

/// Ends an operation that is in progress, if that is safe, and says what remains of it
#[derive(Debug, clap::Args)]
pub struct CancelCommand {
    /// Its number, as `pgtandem status` shows it; needed if there are several
    operation: Option<u64>,
    #[command(flatten)]
    wait: WaitOptions,
}

impl CancelCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        operation::perform(context, &OperatorAction::Cancel { id: self.operation }, &self.wait)
            .await
    }
}
