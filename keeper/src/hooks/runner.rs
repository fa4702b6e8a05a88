//! The runner: a task that stores the events of this node on disk and delivers them to the hooks until each has
//! succeeded. Each hook gets its events in order, and hooks do not wait for each other.
//!
//! What must hold: an event counts as recorded only when it is on disk, it is deleted only after its hook has
//! succeeded, and its ID is never reused. So a keeper that is killed at any point repeats at most the deliveries that
//! were running.

use super::facts::{HookFacts, HookMemory};
use crate::disk::disk_in_task;
use crate::options::hook_events::ON_FENCE;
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
use tokio::time::{Instant, sleep_until};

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
        for hook in self.hooks.iter().filter(|hook| hook.event == event) {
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
            begun.push(async move { (index, id, hooks::run(&hook, &web, &object, limit).await) });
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
                journal.queue.delivered(hook.key(), &id);
                attempt.failures = 0;
                self.warn(index, None);
                return;
            }
            RunOutcome::Refused(why) | RunOutcome::Failed(why) => why,
            RunOutcome::TimedOut => {
                format!("it was killed after {} s", self.limit.as_secs())
            }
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
mod tests {
    use super::super::facts::ClientRole;
    use super::*;
    use crate::options::hook_events::ON_ROLE_CHANGE;
    use std::collections::BTreeSet;

    fn facts(role: ClientRole) -> RunnerMessage {
        RunnerMessage::Facts(Box::new(HookFacts { role, ..HookFacts::default() }))
    }

    /// A runner whose last event has number 100.
    fn runner(
        dir: &Path,
        hooks: &[String],
    ) -> (HookRunner, mpsc::Sender<RunnerMessage>, watch::Sender<u64>) {
        let hooks = hooks
            .iter()
            .map(|text| Hook::parse(text, &crate::options::hook_events::EVENTS).unwrap());
        let path = dir.join(FILE);
        if !path.exists() {
            std::fs::write(path, r#"{"number":100}"#).unwrap();
        }
        let (sender, messages) = mpsc::channel(8);
        let fences = watch::Sender::new(0);
        let runner = HookRunner {
            hooks: hooks.collect(),
            web: WebSender::new(&[], None).unwrap(),
            limit: Duration::from_secs(20),
            formation: "f".to_owned(),
            id: NodeId(3),
            place: (dir.to_owned(), SystemUser::current()),
            messages,
            fences: fences.subscribe(),
            warnings: watch::Sender::default(),
        };
        (runner, sender, fences)
    }

    #[test]
    fn damaged_journals_are_rejected_or_continue() {
        damage::check_json::<HookJournal>(FILE);
        let dir = tempfile::tempdir().unwrap();
        let (runner, _sender, _fences) = runner(dir.path(), &[]);
        damage::check(FILE, |content| {
            let Ok(mut journal) = serde_json::from_slice::<HookJournal>(content) else {
                return false;
            };
            let before = journal.number;
            runner.push(&mut journal, ON_FENCE, &HookFacts::default(), Map::new());
            assert!(journal.number > before, "an ID is reused");
            true
        });
    }

    async fn flush(sender: &mpsc::Sender<RunnerMessage>) {
        let (done, notified) = oneshot::channel();
        sender.send(RunnerMessage::Flush(done)).await.unwrap();
        tokio::time::timeout(Duration::from_mins(1), notified).await.unwrap().unwrap();
    }

    fn lines(path: &Path) -> Vec<String> {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    fn writes(event: &str, path: &Path) -> String {
        let line = r#"echo "$PGTANDEM_EVENT_ID $PGTANDEM_OLD_ROLE-$PGTANDEM_ROLE""#;
        format!("{event}=sh -c '{line} >> {}'", path.display())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn events_are_delivered_in_order_and_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("told");
        let hooks = [writes(ON_ROLE_CHANGE, &path), writes(ON_FENCE, &path)];
        let (first, sender, fences) = runner(dir.path(), &hooks);
        let task = tokio::spawn(first.run());
        for role in [ClientRole::Standby, ClientRole::Primary] {
            sender.send(facts(role)).await.unwrap();
        }
        flush(&sender).await;
        fences.send_replace(1);
        sender.send(facts(ClientRole::None)).await.unwrap();
        flush(&sender).await;
        drop(sender);
        task.await.unwrap();
        let notified = lines(&path);
        assert_eq!(notified[..2], ["f-3-101 none-standby", "f-3-102 standby-primary"]);
        // Hooks for two events do not wait for each other.
        let ids: BTreeSet<_> = notified.iter().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(
            ids.into_iter().collect::<Vec<_>>(),
            ["f-3-101", "f-3-102", "f-3-103", "f-3-104"]
        );
        // A new process continues from the stored state.
        let (second, sender, _fences) = runner(dir.path(), &hooks);
        let task = tokio::spawn(second.run());
        sender.send(facts(ClientRole::None)).await.unwrap();
        sender.send(facts(ClientRole::Standby)).await.unwrap();
        flush(&sender).await;
        task.abort();
        assert_eq!(lines(&path).last().unwrap(), "f-3-105 none-standby");
        assert_eq!(lines(&path).len(), 5);
    }

    /// After a kill between an event and its delivery, the next process delivers it with the same ID.
    #[tokio::test(flavor = "multi_thread")]
    async fn an_interrupted_delivery_is_repeated_and_delays_no_other_hook() {
        let dir = tempfile::tempdir().unwrap();
        let (hangs, works) = (dir.path().join("hangs"), dir.path().join("works"));
        let gate = dir.path().join("gate");
        let script = format!(
            "echo $PGTANDEM_EVENT_ID >> {}; test -e {} || sleep 1000",
            hangs.display(),
            gate.display()
        );
        let hooks = [format!("{ON_ROLE_CHANGE}=sh -c '{script}'"), writes(ON_ROLE_CHANGE, &works)];
        let (first, sender, _fences) = runner(dir.path(), &hooks);
        let task = tokio::spawn(first.run());
        sender.send(facts(ClientRole::Standby)).await.unwrap();
        sender.send(facts(ClientRole::Primary)).await.unwrap();
        while lines(&works).len() < 2 || lines(&hangs).is_empty() {
            tokio::task::yield_now().await;
        }
        task.abort();
        drop(task.await);
        std::fs::write(&gate, "").unwrap();
        let (second, sender, _fences) = runner(dir.path(), &hooks);
        let task = tokio::spawn(second.run());
        flush(&sender).await;
        task.abort();
        assert_eq!(lines(&hangs), ["f-3-101", "f-3-101", "f-3-102"]);
        // At least once: the process may have ended before it stored the last delivery.
        let mut notified = lines(&works);
        notified.dedup();
        assert_eq!(notified, ["f-3-101 none-standby", "f-3-102 standby-primary"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_hook_that_fails_is_run_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("told");
        let script = format!(
            "echo $PGTANDEM_EVENT_ID.$PGTANDEM_ATTEMPT $PGTANDEM_ROLE_NOW >> {}; test $PGTANDEM_ATTEMPT = 2",
            path.display()
        );
        let hooks = [format!("{ON_ROLE_CHANGE}=sh -c '{script}'")];
        let (runner, sender, _fences) = runner(dir.path(), &hooks);
        let task = tokio::spawn(runner.run());
        sender.send(facts(ClientRole::Standby)).await.unwrap();
        flush(&sender).await;
        task.abort();
        assert_eq!(lines(&path), ["f-3-101.1 standby", "f-3-101.2 standby"]);
    }

    /// After a loss of the file, no ID is reused.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_damaged_file_is_kept_and_no_id_is_reused() {
        let dir = tempfile::tempdir().unwrap();
        let (path, notified) = (dir.path().join(FILE), dir.path().join("told"));
        let hooks = [writes(ON_ROLE_CHANGE, &notified)];
        let mut last = 0;
        for text in [Some("{\"number\": 7"), None] {
            match text {
                Some(text) => std::fs::write(&path, text).unwrap(),
                None => std::fs::remove_file(&path).unwrap(),
            }
            let (mut runner, sender, _fences) = runner(dir.path(), &hooks);
            // The helper creates a file for every test.
            if text.is_none() {
                std::fs::remove_file(&path).unwrap();
            }
            runner.limit = Duration::from_secs(10);
            let task = tokio::spawn(runner.run());
            sender.send(facts(ClientRole::Standby)).await.unwrap();
            flush(&sender).await;
            task.abort();
            drop(task.await);
            let line = lines(&notified).last().unwrap().clone();
            let number = line.strip_prefix("f-3-").unwrap().split(' ').next().unwrap();
            let number: u64 = number.parse().unwrap();
            assert!(number > last && number > 1_700_000_000_000, "{line}");
            last = number;
        }
        let kept = std::fs::read_to_string(path.with_extension("damaged")).unwrap();
        assert_eq!(kept, "{\"number\": 7");
    }

    /// Events in a file that is temporarily unreadable are delivered later.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_file_that_cannot_be_read_is_not_lost() {
        let dir = tempfile::tempdir().unwrap();
        let (path, notified) = (dir.path().join(FILE), dir.path().join("told"));
        let hooks = [writes(ON_ROLE_CHANGE, &notified)];
        let mut journal = HookJournal { number: 100, ..HookJournal::default() };
        let (runner, sender, _fences) = runner(dir.path(), &hooks);
        runner.push(&mut journal, ON_ROLE_CHANGE, &HookFacts::default(), Map::new());
        std::fs::remove_file(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        let mut warnings = runner.warnings.subscribe();
        let task = tokio::spawn(runner.run());
        warnings.wait_for(|warnings| !warnings.is_empty()).await.unwrap();
        std::fs::remove_dir(&path).unwrap();
        save_json(&path, &journal, &SystemUser::current()).unwrap();
        flush(&sender).await;
        task.abort();
        assert_eq!(lines(&notified), ["f-3-101 -none"]);
        assert_eq!(*warnings.borrow(), BTreeMap::new());
    }

    /// No hook runs before its event is on disk, and a warning says why.
    #[tokio::test(flavor = "multi_thread")]
    async fn hooks_wait_for_a_disk_that_rejects_writes() {
        let dir = tempfile::tempdir().unwrap();
        let (state, notified) = (dir.path().join("state"), dir.path().join("told"));
        std::fs::create_dir(&state).unwrap();
        let (runner, sender, _fences) = runner(&state, &[writes(ON_ROLE_CHANGE, &notified)]);
        std::fs::remove_dir_all(&state).unwrap();
        let mut warnings = runner.warnings.subscribe();
        let task = tokio::spawn(runner.run());
        sender.send(facts(ClientRole::Standby)).await.unwrap();
        let warned = |warnings: &BTreeMap<usize, String>| {
            warnings.values().any(|text| text.contains("cannot store events"))
        };
        warnings.wait_for(warned).await.unwrap();
        assert_eq!(lines(&notified), [""; 0]);
        std::fs::create_dir(&state).unwrap();
        flush(&sender).await;
        task.abort();
        assert_eq!((lines(&notified).len(), warnings.borrow().len()), (1, 0));
    }
}
