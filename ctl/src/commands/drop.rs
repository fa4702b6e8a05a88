//! `pgtandem drop`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::WaitOptions;
use crate::prediction::DryRun;
use shared::api::OperatorAction;
use shared::ids::NodeName;

/// Removes a node from the cluster permanently
#[derive(Debug, clap::Args)]
pub struct DropCommand {
    #[command(subcommand)]
    what: DropSubject,
}

#[derive(Debug, clap::Subcommand)]
enum DropSubject {
    /// Removes a node; a primary hands over first
    Node {
        /// Its name
        node: NodeName,
        /// Does not wait for the node, because it is dead
        #[arg(long)]
        force: bool,
        /// The keeper then deletes the node's data, WAL and state
        #[arg(long, conflicts_with = "force")]
        destroy: bool,
        /// Confirms that the node's PostgreSQL is stopped and cannot start; needed after a rescue of the monitors
        #[arg(long, requires = "force")]
        fenced: bool,
        #[command(flatten)]
        dry_run: DryRun,
        #[command(flatten)]
        wait: WaitOptions,
    },
}

impl DropCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let DropSubject::Node { node, force, destroy, fenced, dry_run, wait } = self.what;
        dry_run
            .perform(context, &OperatorAction::Drop { node, force, destroy, fenced }, &wait)
            .await
    }
}
