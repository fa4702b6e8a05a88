//! Prints the steps of an operation while a command waits for it.

use crate::context::CommandContext;
use crate::failure::CommandFailure;
use crate::output;
use client::MonitorClient;
use shared::event::{EventKind, GroupEvent};
use shared::ids::FormationId;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Prints the events to standard error while a command waits for an action.
#[derive(Debug)]
pub struct EventPrinter<'a> {
    client: &'a MonitorClient,
    formation: &'a FormationId,
    last: u64,
    verbose: bool,
}

impl<'a> EventPrinter<'a> {
    /// Starts with the next event.
    pub async fn from_now(
        client: &'a MonitorClient,
        context: &'a CommandContext,
    ) -> Result<Self, CommandFailure> {
        let (formation, verbose) = (&context.formation, context.verbose);
        Ok(Self { client, verbose, formation, last: newest(client, formation).await? })
    }

    /// Prints new events until it is dropped. Cancel-safe: an event counts as seen only once it is printed.
    pub async fn print_progress(&mut self) -> Infallible {
        loop {
            let started = Instant::now();
            self.print_next(LONG_POLL_MS).await;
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

/// The delay after an answer that came too early, or after an error.
pub const PAUSE: Duration = Duration::from_millis(300);

/// The other events are consequences of a step.
pub fn is_step(event: &GroupEvent) -> bool {
    ![EventKind::NodeState, EventKind::Sync, EventKind::Upstream]
        .iter()
        .any(|kind| kind.as_str() == event.kind)
}
