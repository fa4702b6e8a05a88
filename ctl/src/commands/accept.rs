//! `pgtandem accept`.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::{self, WaitOptions};
use shared::api::OperatorAction;
use shared::ids::TimelineId;

/// Accepts a change that was made without the monitor
#[derive(Debug, clap::Args)]
pub struct AcceptCommand {
    #[command(subcommand)]
    what: AcceptSubject,
}

#[derive(Debug, clap::Subcommand)]
enum AcceptSubject {
    /// Lets this formation write to an archive that another one has used, which must be gone for good
    Archive {
        #[command(flatten)]
        wait: WaitOptions,
    },
    /// Makes the timeline of a manually promoted node the group's; what the other nodes have is discarded
    Timeline {
        /// Its number, as `pgtandem timelines` shows it
        timeline: u32,
        /// The reason, for the events
        #[arg(long, value_name = "TEXT")]
        reason: String,
        /// Confirms that no client can reach the old primary
        #[arg(long)]
        fenced: bool,
        #[command(flatten)]
        wait: WaitOptions,
    },
}

impl AcceptCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let (action, wait) = match self.what {
            AcceptSubject::Archive { wait } => (OperatorAction::AcceptArchive, wait),
            AcceptSubject::Timeline { timeline, reason, fenced, wait } => (
                OperatorAction::AcceptTimeline { timeline: TimelineId(timeline), reason, fenced },
                wait,
            ),
        };
        operation::perform(context, &action, &wait).await
    }
}
