//! `pgtandem events`, and the progress that actions show.

use crate::context::CommandContext;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::operation::is_passing;
use crate::output::{self, ReportedErrors};
use crate::progress::{LONG_POLL_MS, PAGE, newest};
use crate::text;
use client::MonitorClient;
use shared::event::GroupEvent;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How many events are shown by default.
const NEWEST: u32 = 20;
/// The delay after an answer that came too early, or after an error.
const PAUSE: Duration = Duration::from_millis(500);

/// Shows the history: decisions and their reasons
#[derive(Debug, clap::Args)]
pub struct EventsCommand {
    /// Waits for new events and prints them
    #[arg(long, short)]
    follow: bool,
    /// Starts after the event with this id
    #[arg(long, value_name = "ID")]
    after: Option<u64>,
    /// Maximum number of events [default: 20, or all with --after]
    #[arg(long, short = 'n', value_name = "N")]
    count: Option<u32>,
}

impl EventsCommand {
    pub async fn run(self, context: &CommandContext) -> Result<CommandExit, CommandFailure> {
        let client = context.client()?;
        let last = match self.after {
            None => {
                let count = self.count.unwrap_or(NEWEST);
                let events = client.events(&context.formation, None, Some(count), 0).await?;
                print(context, &events)?;
                // With `--count 0 --follow`, the output begins with the next event.
                if count == 0 && self.follow {
                    newest(&client, &context.formation).await?
                } else {
                    events.last().map_or(0, |event| event.id)
                }
            }
            Some(after) => print_pages(context, &client, after, self.count).await?,
        };
        if !self.follow {
            return Ok(CommandExit::Done);
        }
        tokio::select! {
            followed = follow(context, &client, last) => followed,
            // There may be no event for a long time.
            () = output::closed() => Ok(CommandExit::Done),
        }
    }
}

/// Prints up to `count` existing events, page by page. Returns the id of the last one.
async fn print_pages(
    context: &CommandContext,
    client: &MonitorClient,
    after: u64,
    count: Option<u32>,
) -> Result<u64, CommandFailure> {
    let mut last = after;
    let mut left = count.unwrap_or(u32::MAX);
    while left > 0 {
        let page = left.min(PAGE);
        let events = client.events(&context.formation, Some(last), Some(page), 0).await?;
        let Some(newest) = events.last() else { break };
        last = newest.id;
        print(context, &events)?;
        left = left.saturating_sub(u32::try_from(events.len()).unwrap_or(u32::MAX));
    }
    Ok(last)
}

/// Prints new events after `last`. Retries while the monitor is unavailable.
async fn follow(
    context: &CommandContext,
    client: &MonitorClient,
    last: u64,
) -> Result<CommandExit, CommandFailure> {
    let mut last = last;
    let mut troubles = ReportedErrors::default();
    loop {
        let started = Instant::now();
        let answer = client.events(&context.formation, Some(last), Some(PAGE), LONG_POLL_MS).await;
        match answer {
            Ok(events) => {
                troubles.over();
                print(context, &events)?;
                last = events.last().map_or(last, |event| event.id);
            }
            Err(error) if is_passing(&error) => troubles.tell(&error),
            Err(error) => return Err(error.into()),
        }
        // Limits the rate of requests, however fast the answers are.
        sleep_until(started + PAUSE / 2).await;
    }
}

fn print(context: &CommandContext, events: &[GroupEvent]) -> Result<(), CommandFailure> {
    for event in events {
        if context.json {
            output::json(event)?;
        } else {
            output::text(&render(event))?;
        }
    }
    Ok(())
}

fn render(event: &GroupEvent) -> String {
    let at = event.at.format("%Y-%m-%dT%H:%M:%S%.3fZ");
    let node = text::or_dash(event.node.as_ref());
    let (id, kind, rule) = (event.id, &event.kind, &event.rule);
    let by = requester(event).map_or_default(|by| format!(" (by {by})"));
    format!("{id:>6}  {at}  {node:<12}  {kind:<10}  {rule:<24}  {}{by}", event.reason)
}

/// Who requested the change, if it was requested.
fn requester(event: &GroupEvent) -> Option<&str> {
    ["by", "via"].iter().find_map(|name| event.evidence.get(name)?.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::progress::progress;
    use serde_json::json;

    fn event() -> GroupEvent {
        serde_json::from_value(json!({
            "id": 12, "at": "2026-01-02T03:04:05.678Z", "formation": "default", "group": 0,
            "node": "node2", "node_id": 2, "epoch": 3, "kind": "phase", "rule": "elect",
            "from": "serving", "to": "electing", "timeline": 2, "lsn": "0/3000060",
            "reason": "node1 has been silent for 3.1 s", "evidence": {}
        }))
        .unwrap()
    }

    #[test]
    fn events_as_text() {
        assert_eq!(
            render(&event()),
            "    12  2026-01-02T03:04:05.678Z  node2         phase       elect                     \
             node1 has been silent for 3.1 s"
        );
        assert_eq!(progress(&event()), "03:04:05  node1 has been silent for 3.1 s");
        let requested = GroupEvent { evidence: json!({ "via": "token 3f2a" }), ..event() };
        assert!(render(&requested).ends_with("3.1 s (by token 3f2a)"));
        let named = json!({ "by": "dba", "via": "token 3f2a" });
        assert!(render(&GroupEvent { evidence: named, ..event() }).ends_with("(by dba)"));
    }
}
