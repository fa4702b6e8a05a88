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
    /// Lets this cluster write to an archive that another one has used, which must be gone for good, or to a new, empty one
    Archive {
        #[command(flatten)]
        wait: WaitOptions,
    },
    /// Discards WAL that cannot be archived, so that the disks do not fill up; a backup follows when the archive works again
    Gap {
        #[command(flatten)]
        wait: WaitOptions,
    },
    /// Makes the timeline of a manually promoted node the cluster's; what the other nodes have is discarded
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
            AcceptSubject::Gap { wait } => (OperatorAction::AcceptGap, wait),
            AcceptSubject::Timeline { timeline, reason, fenced, wait } => (
                OperatorAction::AcceptTimeline { timeline: TimelineId(timeline), reason, fenced },
                wait,
            ),
        };
        operation::perform(context, &action, &wait).await
    }
}
