//! Prints the steps of an operation while a command waits for it.

use crate::context::CommandContext;
use crate::failure::CommandFailure;
use crate::{output, text};
use client::MonitorClient;
use shared::api::Blocker;
use shared::event::{EventKind, GroupEvent};
use shared::ids::FormationId;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Prints the events to standard error while a command waits for an action.
#[derive(Debug)]
pub struct EventPrinter<'a> {
    client: &'a MonitorClient,
    formation: &'a FormationId,
    last: u64,
    verbose: bool,
    /// The blocker that was printed last.
    awaited: Option<Blocker>,
}

impl<'a> EventPrinter<'a> {
    /// Starts with the next event.
    pub async fn from_now(
        client: &'a MonitorClient,
        context: &'a CommandContext,
    ) -> Result<Self, CommandFailure> {
        let (formation, verbose) = (&context.formation, context.verbose);
        let last = newest(client, formation).await?;
        Ok(Self { client, formation, last, verbose, awaited: None })
    }

    /// Prints new events until it is dropped. Cancel-safe: an event counts as seen only once it is printed.
    pub async fn print_progress(&mut self) -> ! {
        loop {
            let started = Instant::now();
            let before = self.last;
            self.print_next(QUIET_MS).await;
            if self.last == before {
                self.print_blocker().await;
            }
            if started.elapsed() < PAUSE {
                sleep(PAUSE / 5).await;
            }
        }
    }

    /// Prints the remaining events without waiting for new ones.
    pub async fn print_rest(&mut self) {
        // The result is already known, so an unavailable monitor must not delay it.
        drop(timeout(PAUSE * 2, self.print_next(0)).await);
    }

    /// Says once what the operation waits for: that may be the operator.
    async fn print_blocker(&mut self) {
        let status = self.client.status(self.formation, None, 0).await.ok();
        let operation = status.and_then(|status| status.operation);
        if let Some(blocker) = operation.and_then(|it| it.blocked_by.into_iter().next())
            && self
                .awaited
                .as_ref()
                .is_none_or(|it| it.code != blocker.code || it.nodes != blocker.nodes)
        {
            output::note(&format!("waits for: {}", text::blocker(&blocker)));
            self.awaited = Some(blocker);
        }
    }

    /// Errors are ignored: the result of the operation comes from another request.
    async fn print_next(&mut self, wait_ms: u64) {
        let answer = self.client.events(self.formation, Some(self.last), Some(PAGE), wait_ms).await;
        let Ok(events) = answer else {
            sleep(if wait_ms == 0 { Duration::ZERO } else { PAUSE }).await;
            return;
        };
        for event in events {
            if self.verbose || is_step(&event) {
                output::note(&progress(&event));
            }
            self.last = event.id;
        }
    }
}

pub fn progress(event: &GroupEvent) -> String {
    format!("{}  {}", event.at.format("%H:%M:%S"), event.reason)
}

pub async fn newest(
    client: &MonitorClient,
    formation: &FormationId,
) -> Result<u64, CommandFailure> {
    let newest = client.events(formation, None, Some(1), 0).await?;
    Ok(newest.last().map_or(0, |event| event.id))
}

/// How many events are requested at once.
pub const PAGE: u32 = 500;

/// The longest `wait_ms` of a request.
pub const LONG_POLL_MS: u64 = 20_000;

/// An operation without an event for this long waits for something. Most of its steps take less than `node-timeout`.
const QUIET_MS: u64 = 5_000;

/// The delay after an answer that came too early, or after an error.
pub const PAUSE: Duration = Duration::from_millis(300);

/// The other events are consequences of a step.
pub fn is_step(event: &GroupEvent) -> bool {
    ![EventKind::NodeState, EventKind::Sync, EventKind::Upstream]
        .iter()
        .any(|kind| kind.as_str() == event.kind)
}
