//! The runner: a task that stores the events of this node on disk and delivers them to the hooks until each has
//! succeeded. Each hook gets its events in order, and hooks do not wait for each other.
//!
//! What must hold: an event counts as recorded only when it is on disk, it is deleted only after its hook has
//! succeeded, and its ID is never reused. So a keeper that is killed at any point repeats at most the deliveries that
//! were running. Only a hook for `on_latest_role` gives up an event for a later one.

use super::facts::{HookFacts, HookMemory};
use crate::disk::disk_in_task;
use crate::options::hook_events::{ON_FENCE, ON_LATEST_ROLE, ON_ROLE_CHANGE, OUTDATED_LIMIT};
use crate::state::file::{StateError, load_json, save_json};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hooks::{Hook, HookNotice, HookQueue, RunOutcome, WebSender, queue};
use postgres::owner::SystemUser;
use program::causes::in_full;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use shared::ids::{NodeId, counter};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

/// In the state directory.
pub(super) const FILE: &str = "hooks.json";
/// The delay before a failed read or write of the file is repeated.
const TRY_AGAIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub enum RunnerMessage {
    /// The state of the node has changed.
    Facts(Box<HookFacts>),
    /// Requests a reply when all events are delivered.
    Flush(oneshot::Sender<()>),
}

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct HookJournal {
    /// The number of the newest event.
    #[serde(deserialize_with = "counter")]
    number: u64,
    /// The facts of the events so far.
    known: HookMemory,
    /// The events that are not delivered yet.
    queue: HookQueue,
}

impl HookJournal {
    /// Creates the journal of a new node, or replaces a lost one. IDs must not be reused, not even those of another
    /// node that had this number with an earlier monitor. So the numbers start with the time in milliseconds.
    fn begin() -> Self {
        let number = u64::try_from(chrono::Utc::now().timestamp_millis()).unwrap_or(0);
        Self { number, ..Self::default() }
    }

    /// Whether the next event of a hook must not hold up a later one.
    fn is_outdated(&self, hook: &Hook) -> bool {
        hook.event == ON_LATEST_ROLE && self.queue.has_several(hook.key())
    }
}

#[derive(Debug)]
pub struct HookRunner {
    pub hooks: Vec<Hook>,
    pub web: WebSender,
    /// The time limit of each hook.
    pub limit: Duration,
    /// The first part of every event ID.
    pub formation: String,
    /// The second part of every event ID.
    pub id: NodeId,
    /// The keeper's state directory and its owner.
    pub place: (PathBuf, SystemUser),
    pub messages: mpsc::Receiver<RunnerMessage>,
    /// The number of primaries that the guard has stopped.
    pub fences: watch::Receiver<u64>,
    /// Warnings about failing hooks, by the number of the hook.
    pub warnings: watch::Sender<BTreeMap<usize, String>>,
}

/// The index of the hook, the ID of the event, and the result.
type EndedRun = (usize, String, RunOutcome);

/// A hook that is running, or that waits after failures.
#[derive(Default)]
struct HookAttempts {
    under_way: bool,
    failures: u32,
    due: Option<Instant>,
    is_outdated: watch::Sender<bool>,
}

impl HookRunner {
    /// Runs until the keeper ends.
    pub async fn run(mut self) {
        let mut journal = self.load().await;
        self.warn(self.hooks.len(), None);
        let keys: Vec<_> = self.hooks.iter().map(Hook::key).collect();
        let forgotten = journal.queue.keep(&keys);
        if forgotten > 0 {
            tracing::warn!("discarded {forgotten} events for hooks that are no longer configured");
        }
        let mut saved = HookJournal { number: u64::MAX, ..HookJournal::default() };
        let mut present = HookFacts { role: journal.known.role, ..HookFacts::default() };
        let mut attempts: BTreeMap<usize, HookAttempts> = BTreeMap::new();
        let mut flights = FuturesUnordered::new();
        let mut waiting: Vec<oneshot::Sender<()>> = Vec::new();
        let mut fences_end = false;
        let mut problem = None;
        loop {
            self.save(&journal, &mut saved, &mut problem).await;
            let durable = problem.is_none();
            if durable {
                flights.extend(self.launch(&journal, &present, &mut attempts));
            }
            if journal.queue.is_empty() {
                // A receiver that has stopped waiting needs no reply.
                waiting.drain(..).map(|waiting| waiting.send(())).for_each(|_| ());
            }
            let due = attempts.values().filter_map(|it| it.due).min();
            let again = (!durable).then(|| Instant::now() + TRY_AGAIN);
            let next = due.into_iter().chain(again).min();
            tokio::select! {
                // A fence comes before the change of role that it causes, and before the end of the keeper.
                biased;
                changed = self.fences.changed(), if !fences_end => match changed {
                    Ok(()) => {
                        let role = ("old_role".to_owned(), json!(journal.known.role));
                        self.push(&mut journal, ON_FENCE, &present, Map::from_iter([role]));
                    }
                    Err(_) => fences_end = true,
                },
                message = self.messages.recv() => match message {
                    Some(RunnerMessage::Facts(facts)) => {
                        present = *facts;
                        self.take(&mut journal, &present);
                    }
                    Some(RunnerMessage::Flush(sender)) => waiting.push(sender),
                    None => return,
                },
                Some(ended) = flights.next() => self.settle(&mut journal, &mut attempts, ended),
                () = at(next) => {
                    let now = Instant::now();
                    let over = |it: &&mut HookAttempts| it.due.is_some_and(|due| due <= now);
                    attempts.values_mut().filter(over).for_each(|it| it.due = None);
                }
            }
        }
    }

    /// Loads the stored events. If the file cannot be read, the runner retries. A damaged file is kept under another
    /// name.
    async fn load(&self) -> HookJournal {
        let path = self.place.0.join(FILE);
        loop {
            let stored = path.clone();
            let error = match disk_in_task(move || load_json::<HookJournal>(&stored)).await {
                Ok(journal) if journal.number > 0 => break journal,
                Ok(_) => break HookJournal::begin(),
                Err(StateError::Damaged { source, .. }) => {
                    keep_damaged(&path, &source).await;
                    break HookJournal::begin();
                }
                Err(
                    error @ (StateError::Read { .. }
                    | StateError::Write(_)
                    | StateError::Json(_)
                    | StateError::Locked(_)),
                ) => in_full(&error),
            };
            let text = format!("hooks are paused: cannot read the stored events: {error}");
            self.warn(self.hooks.len(), Some(text));
            sleep_until(Instant::now() + TRY_AGAIN).await;
        }
    }

    /// Writes the journal to disk; `problem` gets the error if that fails.
    async fn save(
        &self,
        journal: &HookJournal,
        saved: &mut HookJournal,
        problem: &mut Option<String>,
    ) {
        if journal == saved {
            return;
        }
        let (dir, owner) = self.place.clone();
        let (next, before) = (journal.clone(), problem.take());
        match disk_in_task(move || save_json(&dir.join(FILE), &next, &owner).map(|()| next)).await {
            Ok(written) => *saved = written,
            Err(error) => *problem = Some(in_full(&error)),
        }
        if *problem == before {
            return;
        }
        let warning = problem
            .as_ref()
            .map(|why| format!("hooks are paused: cannot store events before delivery: {why}"));
        self.warn(self.hooks.len(), warning);
    }

    /// Sets the warning about a hook. The number after the last hook stands for all of them.
    fn warn(&self, index: usize, warning: Option<String>) {
        if let Some(text) = &warning {
            tracing::warn!("{text}");
        }
        self.warnings.send_modify(|warnings| {
            drop(match warning {
                Some(text) => warnings.insert(index, text),
                None => warnings.remove(&index),
            });
        });
    }

    fn take(&self, journal: &mut HookJournal, facts: &HookFacts) {
        for (event, fields) in journal.known.events(facts) {
            self.push(journal, event, facts, fields);
        }
    }

    /// Adds an event to the queue of each hook that subscribes to it.
    fn push(
        &self,
        journal: &mut HookJournal,
        event: &str,
        facts: &HookFacts,
        more: Map<String, Value>,
    ) {
        journal.number += 1;
        let mut fields = facts.fields();
        fields.extend(more);
        fields.insert("formation".to_owned(), json!(self.formation));
        fields.insert("node_id".to_owned(), json!(self.id));
        fields.insert("at".to_owned(), json!(chrono::Utc::now().to_rfc3339()));
        let id = format!("{}-{}-{}", self.formation, self.id, journal.number);
        let notice = HookNotice { id, event: event.to_owned(), facts: fields };
        let subscribes = |hook: &&Hook| {
            hook.event == event || hook.event == ON_LATEST_ROLE && event == ON_ROLE_CHANGE
        };
        for hook in self.hooks.iter().filter(subscribes) {
            if let Some(given_up) = journal.queue.push(hook.key(), notice.clone()) {
                let id = given_up.id;
                tracing::error!(
                    event.id = id,
                    "{hook}: event {id} was discarded, too many are waiting for this hook"
                );
            }
        }
    }

    /// Starts the next delivery of each hook that is ready.
    fn launch(
        &self,
        journal: &HookJournal,
        present: &HookFacts,
        attempts: &mut BTreeMap<usize, HookAttempts>,
    ) -> Vec<impl Future<Output = EndedRun> + Send + 'static> {
        let mut begun = Vec::new();
        for (index, hook) in self.hooks.iter().enumerate() {
            let attempt = attempts.entry(index).or_default();
            let Some(delivery) = journal.queue.next(hook.key()) else { continue };
            attempt.is_outdated.send_replace(journal.is_outdated(hook));
            if journal.is_outdated(hook) {
                attempt.due = None;
            }
            if attempt.under_way || attempt.due.is_some() {
                continue;
            }
            attempt.under_way = true;
            let now = [
                ("role_now", json!(present.role)),
                ("attempt", json!(attempt.failures + 1)),
                ("missed", json!(delivery.missed)),
            ];
            let now = now.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
            let (hook, object) = (hook.clone(), delivery.notice.object(&now));
            let (id, limit, web) = (delivery.notice.id.clone(), self.limit, self.web.clone());
            let given_up = give_up(attempt.is_outdated.subscribe());
            begun.push(async move {
                tokio::select! {
                    outcome = hooks::run(&hook, &web, &object, limit) => (index, id, outcome),
                    outcome = given_up => (index, id, outcome),
                }
            });
        }
        begun
    }

    fn settle(
        &self,
        journal: &mut HookJournal,
        attempts: &mut BTreeMap<usize, HookAttempts>,
        (index, id, outcome): EndedRun,
    ) {
        let Some(hook) = self.hooks.get(index) else { return };
        let attempt = attempts.entry(index).or_default();
        attempt.under_way = false;
        let why = match outcome {
            RunOutcome::Done => {
                tracing::info!(event.id = id, "{hook}: event {id} was delivered");
                None
            }
            RunOutcome::Refused(_) | RunOutcome::Failed(_) | RunOutcome::TimedOut
                if journal.is_outdated(hook) =>
            {
                tracing::warn!(event.id = id, "{hook}: event {id} was given up for a later one");
                None
            }
            RunOutcome::Refused(why) | RunOutcome::Failed(why) => Some(why),
            RunOutcome::TimedOut => Some(format!("it was killed after {} s", self.limit.as_secs())),
        };
        let Some(why) = why else {
            journal.queue.delivered(hook.key(), &id);
            attempt.failures = 0;
            return self.warn(index, None);
        };
        attempt.failures = attempt.failures.saturating_add(1);
        let pause = queue::pause(attempt.failures);
        attempt.due = Some(Instant::now() + pause);
        let warning = format!("the hook {hook} failed for event {id}: {why}");
        self.warnings.send_modify(|warnings| drop(warnings.insert(index, warning)));
        tracing::warn!(
            event.id = id,
            "{hook}: event {id} was not delivered, retrying in {} s: {why}",
            pause.as_secs()
        );
    }
}

async fn give_up(mut is_outdated: watch::Receiver<bool>) -> RunOutcome {
    drop(is_outdated.wait_for(|is_outdated| *is_outdated).await);
    sleep(OUTDATED_LIMIT).await;
    RunOutcome::TimedOut
}

async fn keep_damaged(path: &Path, why: &serde_json::Error) {
    let (from, kept) = (path.to_owned(), path.with_extension("damaged"));
    let to = kept.clone();
    let kept = match disk_in_task(move || std::fs::rename(from, to)).await {
        Ok(()) => format!("is saved as {}", kept.display()),
        Err(error) => format!("cannot be saved: {error}"),
    };
    tracing::error!("events for hooks are lost: {} is damaged ({why}) and {kept}", path.display());
}

async fn at(instant: Option<Instant>) {
    match instant {
        Some(instant) => sleep_until(instant).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
