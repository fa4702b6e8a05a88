//! The loop of `setup`: observe and plan, take one step or wait, and begin again. Only this has a clock.

use super::plan::{Agenda, AgendaItem, Awaited};
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use crate::output;
use crate::progress::PAUSE;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The least time between two causes of one wait, whose figures may change in each round.
const BETWEEN_CAUSES: Duration = Duration::from_secs(10);

/// A command that works in rounds.
pub trait SetupTask {
    type Step: Clone + PartialEq;

    /// Observes and plans, without an effect. `taken` are the steps of this run.
    async fn agenda(&mut self, taken: &[Self::Step]) -> Result<Agenda<Self::Step>, CommandFailure>;

    async fn take(&mut self, step: &Self::Step) -> Result<(), CommandFailure>;

    /// The limit of a wait without progress.
    fn patience(&self) -> Duration;
}

/// The waits since the last new step.
#[derive(Default)]
struct WaitHistory {
    began: BTreeMap<Awaited, Instant>,
    /// The cause that was last shown for each subject, and when.
    shown: BTreeMap<Awaited, (String, Instant)>,
}

/// Returns the notes of the last agenda.
pub async fn run<Task: SetupTask>(task: &mut Task) -> Result<Vec<String>, CommandFailure> {
    let mut taken = Vec::new();
    let mut waits = WaitHistory::default();
    // Another host may have made the same request, so a rejection counts only if the step is still needed.
    let mut rejected: Option<(Task::Step, CommandFailure)> = None;
    loop {
        let Agenda { mut items, notes } = task.agenda(&taken).await?;
        items.retain(|item| !waits.is_over(item));
        let mut items = items.into_iter();
        let step = match items.next() {
            None => return Ok(notes),
            Some(AgendaItem::Refuse(failure)) => return Err(failure),
            Some(AgendaItem::Wait(awaited, cause)) => {
                waits.pause(awaited, &cause, task.patience()).await?;
                continue;
            }
            Some(AgendaItem::Linger(awaited, _)) => {
                waits.pause(awaited, "", Duration::MAX).await?;
                continue;
            }
            Some(AgendaItem::Do(step)) => step,
        };
        let cause = match rejected.take().filter(|(earlier, _)| *earlier == step) {
            Some((_, failure)) if !may_pass(&failure) => return Err(failure),
            earlier => earlier.map(|(_, failure)| failure.to_string()),
        };
        match (task.take(&step).await, items.next()) {
            (Err(failure @ CommandFailure::Client(_)), _) => {
                rejected = Some((step, failure));
                waits.pause(Awaited::Effect, &cause.unwrap_or_default(), task.patience()).await?;
            }
            (Err(failure), _) => return Err(failure),
            (Ok(()), _) if taken.last() != Some(&step) => {
                taken.push(step);
                waits = WaitHistory::default();
            }
            (Ok(()), Some(AgendaItem::Wait(awaited, cause))) => {
                waits.pause(awaited, &cause, task.patience()).await?;
            }
            (Ok(()), _) => waits.pause(Awaited::Effect, "", task.patience()).await?,
        }
    }
}

/// Whether the same request may succeed later.
pub fn may_pass(failure: &CommandFailure) -> bool {
    let error = failure.to_api_error();
    matches!(CommandExit::of_error(error.code), CommandExit::Busy | CommandExit::Unreachable)
        || error.is(shared::api::ErrorReason::Quarantine)
}

impl WaitHistory {
    fn is_over<Step>(&self, item: &AgendaItem<Step>) -> bool {
        let AgendaItem::Linger(awaited, limit) = item else { return false };
        self.began.get(awaited).is_some_and(|began| began.elapsed() >= *limit)
    }

    /// A wait is shown from its second round on.
    async fn pause(
        &mut self,
        awaited: Awaited,
        cause: &str,
        patience: Duration,
    ) -> Result<(), CommandFailure> {
        let text =
            if cause.is_empty() { awaited.to_string() } else { format!("{awaited} ({cause})") };
        if self.began.contains_key(&awaited) {
            if self.began.values().all(|began| began.elapsed() >= patience) {
                let message = format!(
                    "still waiting for {text}; see `journalctl -u 'pgtandem*'`, and run this command again"
                );
                return Err(CommandFailure::new(CommandExit::TimedOut, "timeout", message));
            }
            let is_news = |(last, at): &(String, Instant)| {
                last != cause && (last.is_empty() || at.elapsed() >= BETWEEN_CAUSES)
            };
            if self.shown.get(&awaited.subject()).is_none_or(is_news) {
                self.shown.insert(awaited.subject(), (cause.to_owned(), Instant::now()));
                output::note(&format!("waiting for {text}"));
            }
        }
        self.began.entry(awaited).or_insert_with(Instant::now);
        sleep(PAUSE).await;
        Ok(())
    }
}
