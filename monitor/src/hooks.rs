//! Hooks for events of formations: one task for each hook and formation, with a durable cursor.
//!
//! Events are durable and numbered without gaps, so the cursor is the only state. Each event is delivered at least
//! once and in order, and the cursor advances only after a successful delivery. Hooks read the event log like any
//! other client, and nothing waits for them. Of several monitors, only the leader runs them.

use crate::group::WatchedGroup;
use crate::group::hook_errors::HookErrors;
use crate::leadership::Leadership;
use crate::store::{RecordStore, StoreError};
use hooks::{Hook, HookNotice, RunOutcome, WebSender, queue};
use serde_json::{Map, Value};
use shared::event::{EventKind, GroupEvent};
use shared::ids::FormationId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// Stands for all kinds of event.
const ANY: &str = "any";
/// How long a hook may run. Nothing waits for it, but a hook that hangs would receive no further events.
pub const LIMIT: Duration = Duration::from_secs(10);
/// For how many formations a hook may run at the same time, so that an event in all formations at once does not fill
/// the host with processes.
const AT_ONCE: usize = 8;
/// How many events are read in one query.
const BATCH: u32 = 100;
/// The delay after a database error.
const PAUSE: Duration = Duration::from_secs(1);

/// The kinds of event that a hook can be for, and `any`.
pub fn kinds() -> Vec<&'static str> {
    std::iter::once(ANY).chain(EventKind::ALL.iter().map(|kind| kind.as_str())).collect()
}

/// A hook, with what its tasks for all formations share.
#[derive(Clone, Debug)]
pub struct HookAudience {
    hook: Hook,
    web: WebSender,
    turns: Arc<Semaphore>,
}

impl HookAudience {
    /// The warning if the hook's program does not exist.
    pub fn warning(&self) -> Option<String> {
        hooks::presence::missing(&self.hook)
    }

    /// Identifies the hook without showing it.
    pub fn key(&self) -> &str {
        self.hook.key()
    }

    /// The audience of this hook.
    pub fn new(hook: Hook, web: WebSender) -> Self {
        Self { hook, web, turns: Arc::new(Semaphore::new(AT_ONCE)) }
    }

    /// Runs the hook once, after waiting for a free slot.
    async fn hear(&self, object: &Map<String, Value>) -> RunOutcome {
        // The semaphore is never closed.
        let _turn = self.turns.acquire().await;
        hooks::run(&self.hook, &self.web, object, LIMIT).await
    }
}

/// Delivers the events of one formation to one hook.
#[derive(Debug)]
pub struct HookTeller {
    /// The hook.
    pub audience: HookAudience,
    /// The formation.
    pub formation: FormationId,
    /// The database.
    pub store: RecordStore,
    /// Signals new events; closed when the formation is dropped.
    pub watched: watch::Receiver<WatchedGroup>,
    /// Where a failing hook is recorded.
    pub errors: HookErrors,
    /// Becomes true when the process is shutting down.
    pub stopping: watch::Receiver<bool>,
    /// Whether this monitor leads.
    pub leadership: Arc<Leadership>,
}

impl HookTeller {
    /// Runs until the formation is dropped or the process ends.
    pub async fn run(mut self) {
        let mut stopping = self.stopping.clone();
        let (mut role, mut watched) = (self.leadership.role(), self.watched.clone());
        loop {
            let is_leader = role.borrow_and_update().period().is_some();
            tokio::select! {
                _ = stopping.wait_for(|stopping| *stopping) => return,
                // The formation was dropped.
                _ = watched.wait_for(|_| false), if !is_leader => return,
                () = self.tell(), if is_leader => return,
                _ = role.changed() => {}
            }
            self.errors.note(self.hook(), None);
        }
    }

    async fn tell(&mut self) {
        let newest = self.watched.borrow().newest_event;
        let mut delivered = loop {
            match self.store.hook_cursor(&self.formation, self.hook().key(), newest).await {
                Ok(delivered) => break delivered,
                Err(error) => self.wait_for_store(&error).await,
            }
        };
        loop {
            if self.watched.wait_for(|watched| watched.newest_event > delivered).await.is_err() {
                return;
            }
            match self.store.events_after(&self.formation, delivered, BATCH).await {
                Ok(events) if events.is_empty() => tokio::time::sleep(PAUSE).await,
                Ok(events) => {
                    for event in events {
                        delivered = event.id;
                        if self.wants(&event) {
                            self.deliver(&event).await;
                            self.remember(delivered).await;
                        }
                    }
                    // The cursor also passes events that the hook is not for.
                    self.remember(delivered).await;
                }
                Err(error) => self.wait_for_store(&error).await,
            }
        }
    }

    fn hook(&self) -> &Hook {
        &self.audience.hook
    }

    fn wants(&self, event: &GroupEvent) -> bool {
        let wanted = &self.hook().event;
        wanted == ANY || *wanted == event.kind
    }

    /// Repeats the call until it succeeds.
    async fn deliver(&self, event: &GroupEvent) {
        let notice = notice(event);
        let (hook, id) = (self.hook(), &notice.id);
        let mut failures = 0;
        loop {
            let attempt = Map::from_iter([("attempt".to_owned(), Value::from(failures + 1))]);
            let why = match self.audience.hear(&notice.object(&attempt)).await {
                RunOutcome::Done => {
                    self.errors.note(hook, None);
                    return;
                }
                RunOutcome::Refused(why) | RunOutcome::Failed(why) => why,
                RunOutcome::TimedOut => "it timed out and was killed".to_owned(),
            };
            failures += 1;
            let pause = queue::pause(failures);
            tracing::warn!(
                formation.id = %self.formation,
                event.id = %id,
                "{hook}: event {id} was not delivered, retrying in {} s: {why}",
                pause.as_secs()
            );
            let problem = format!(
                "the monitor's hook {hook} failed for event {id}, and later events wait: {why}"
            );
            self.errors.note(hook, Some(problem));
            tokio::time::sleep(pause).await;
        }
    }

    async fn remember(&self, delivered: u64) {
        while let Err(error) =
            self.store.move_hook_cursor(&self.formation, self.hook().key(), delivered).await
        {
            self.wait_for_store(&error).await;
        }
    }

    async fn wait_for_store(&self, error: &StoreError) {
        tracing::warn!(
            formation.id = %self.formation,
            "the hook {} is paused, since the monitor's database does not respond: {error}",
            self.hook()
        );
        tokio::time::sleep(PAUSE).await;
    }
}

/// The event as a hook receives it: the same JSON as `pgtandem events --json`.
fn notice(event: &GroupEvent) -> HookNotice {
    let facts = match serde_json::to_value(event) {
        Ok(Value::Object(facts)) => facts,
        Ok(_) | Err(_) => Map::new(),
    };
    let id = format!("{}-{}", event.formation, event.id);
    HookNotice { id, event: event.kind.clone(), facts }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;

    #[test]
    fn every_kind_of_event_can_have_a_hook() {
        let takes = |kind: &str| Hook::parse(&format!("{kind}=true"), &kinds()).is_ok();
        assert!(takes("upstream") && takes("any") && !takes("primary"));
    }

    /// An outage of all formations at once must not fill the host with processes.
    #[tokio::test]
    async fn one_hook_runs_for_a_few_formations_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let (present, seen) = (dir.path().join("present"), dir.path().join("seen"));
        std::fs::create_dir(&present).unwrap();
        let (there, counts) = (present.display(), seen.display());
        let script =
            format!("touch {there}/$$; sleep 0.1; ls {there} | wc -l >> {counts}; rm {there}/$$");
        let hook = Hook::parse(&format!("any=sh -c '{script}'"), &kinds()).unwrap();
        let audience = HookAudience::new(hook, WebSender::new(&[], None).unwrap());
        let object = Map::new();
        let outcomes = join_all((0..4 * AT_ONCE).map(|_| audience.hear(&object))).await;
        assert!(outcomes.iter().all(|outcome| *outcome == RunOutcome::Done), "{outcomes:?}");
        let counts = std::fs::read_to_string(&seen).unwrap();
        let most = counts.lines().filter_map(|line| line.trim().parse::<usize>().ok()).max();
        assert!(most.is_some_and(|most| most <= AT_ONCE), "{counts}");
    }
}
