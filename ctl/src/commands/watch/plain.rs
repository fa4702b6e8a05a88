//! Prints snapshots if the output is not a terminal.

use super::feed::{WatchFeed, WatchUpdate};
use crate::commands::status::render;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output::{self, ReportedErrors};
use shared::api::GroupStatus;
use shared::ids::Revision;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The shortest interval between two snapshots.
const SHORTEST: Duration = Duration::from_millis(200);
/// The same if only positions have changed.
const MOVED: Duration = Duration::from_secs(1);

/// Prints until it is interrupted, or until the reader closes the output.
pub async fn run(mut feed: WatchFeed, json: bool) -> Result<CommandExit, CommandFailure> {
    let mut troubles = ReportedErrors::default();
    let mut waiting: Option<Box<GroupStatus>> = None;
    let (mut printed, mut revision, mut printed_at) = (String::new(), None, None);
    let mut closed = pin!(output::closed());
    loop {
        let due = waiting.as_ref().map(|status| due(status.revision, revision, printed_at));
        tokio::select! {
            // There may be nothing to print for a long time.
            () = closed.as_mut() => return Ok(CommandExit::Done),
            news = feed.next() => match news? {
                WatchUpdate::Status(status) => {
                    troubles.over();
                    waiting = Some(status);
                }
                WatchUpdate::Lost(why) => troubles.tell(&why),
                WatchUpdate::Formation(_) | WatchUpdate::History(_) | WatchUpdate::Event(_) | WatchUpdate::Alive => {}
            },
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                let Some(status) = waiting.take() else { continue };
                let text = if json { serde_json::to_string(&status)? } else { render(&status) };
                if text != printed {
                    if json { output::json(&status) } else { output::text(&text) }?;
                    printed = text;
                }
                revision = Some(status.revision);
                printed_at = Some(Instant::now());
            }
        }
    }
}

fn due(newest: Revision, printed: Option<Revision>, printed_at: Option<Instant>) -> Instant {
    match printed_at {
        None => Instant::now(),
        Some(at) if printed == Some(newest) => at + MOVED,
        Some(at) => at + SHORTEST,
    }
}
