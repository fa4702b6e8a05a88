//! The agent's access to the hooks: forwards observations of the node, and calls the hooks before a change of role.
//! The agent's loop does not wait for an answer, but checks whether it has arrived.

use super::facts::{ClientRole, HookFacts};
use super::runner::{HookRunner, RunnerMessage};
use crate::clock;
use crate::disk::disk_in_task;
use crate::options::config::KeeperConfig;
use crate::options::hook_events::{PRE_DEMOTE, PRE_PROMOTE};
use fsm::Millis;
use fsm::node::consent::{RoleChange, coming, hold_ms, still_in_a_row};
use fsm::node::view::PersistedState;
use fsm::node::{HookAnswer, LocalView};
use futures::future::join_all;
use hooks::{Hook, HookNotice, RunOutcome, WebSender};
use postgres::owner::SystemUser;
use program::tasks::{OwnedTask, spawn_lasting, spawn_owned};
use serde_json::{Map, Value, json};
use shared::ids::{Epoch, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// The capacity of the channel to the runner, which is slow only if its disk is.
const UNDER_WAY: usize = 64;
/// How long a stopping keeper waits for the delivery of its last events. The rest is delivered after its next start.
const FLUSH_LIMIT: Duration = Duration::from_secs(10);

/// How often the programs of the hooks are checked for existence.
const PROGRAMS_POLL: Duration = Duration::from_mins(1);

/// A call of the hooks before a change, and their answers.
#[derive(Debug)]
struct ConsentQuestion {
    about: (RoleChange, Epoch),
    answer: ConsentAnswer,
}

#[derive(Debug)]
enum ConsentAnswer {
    Awaited(OwnedTask<Vec<(String, RunOutcome)>>),
    Given(HookAnswer),
}

/// A rejection, as long as it is valid.
#[derive(Debug)]
struct HookRefusal {
    why: String,
    until: Millis,
}

#[derive(Debug)]
pub struct HookClient {
    hooks: Vec<Hook>,
    web: WebSender,
    limit: Duration,
    formation: String,
    id: NodeId,
    /// `None` without a hook.
    runner: Option<mpsc::Sender<RunnerMessage>>,
    passed_on: Option<HookFacts>,
    question: Option<ConsentQuestion>,
    refusal: Option<HookRefusal>,
    refusals: u32,
    /// The last failure of a hook before a change.
    warning: Option<String>,
    /// The warnings of the runner.
    warnings: watch::Receiver<BTreeMap<usize, String>>,
}

impl HookClient {
    /// Opens the client for this node and starts to deliver stored events.
    pub fn open(
        id: NodeId,
        config: &KeeperConfig,
        owner: &SystemUser,
        fences: watch::Receiver<u64>,
    ) -> Self {
        let (sender, messages) = mpsc::channel(UNDER_WAY);
        let warnings = watch::Sender::default();
        let link_state = warnings.subscribe();
        let runner = (!config.hooks.is_empty()).then(|| {
            let runner = HookRunner {
                hooks: config.hooks.clone(),
                web: config.hook_web.clone(),
                limit: config.hook_timeout,
                formation: config.formation.to_string(),
                id,
                place: (config.state_dir.clone(), owner.clone()),
                messages,
                fences,
                warnings,
            };
            let programs = watch_programs(config.hooks.clone(), runner.warnings.clone());
            spawn_lasting("hook-programs", programs);
            spawn_lasting("hooks", runner.run());
            sender
        });
        Self {
            hooks: config.hooks.clone(),
            web: config.hook_web.clone(),
            limit: config.hook_timeout,
            formation: config.formation.to_string(),
            id,
            runner,
            passed_on: None,
            question: None,
            refusal: None,
            refusals: 0,
            warning: None,
            warnings: link_state,
        }
    }

    /// Forwards the state of the node if it has changed.
    pub fn note(
        &mut self,
        view: &LocalView,
        persisted: Option<&PersistedState>,
        takes_writes: bool,
    ) {
        let Some(persisted) = persisted else { return };
        // A starting server has no role yet. So a restart of the keeper alone causes no event.
        let Some(role) = self.role(view, persisted) else { return };
        self.pass_on(HookFacts::of((self.id, role), view, persisted, takes_writes));
    }

    fn role(&self, view: &LocalView, persisted: &PersistedState) -> Option<ClientRole> {
        ClientRole::of(view, persisted).or(self.passed_on.as_ref().map(|facts| facts.role))
    }

    /// Records that PostgreSQL has stopped, since no further observation follows.
    pub fn record_end(&mut self) {
        let before = self.passed_on.clone().unwrap_or_default();
        self.pass_on(HookFacts { role: ClientRole::None, takes_writes: false, ..before });
    }

    fn pass_on(&mut self, facts: HookFacts) {
        let is_new = self.passed_on.as_ref() != Some(&facts);
        if !is_new {
            return;
        }
        let Some(runner) = self.runner.as_ref() else { return };
        // If the channel is full, the next observation sends them again.
        if runner.try_send(RunnerMessage::Facts(Box::new(facts.clone()))).is_ok() {
            self.passed_on = Some(facts);
        }
    }

    /// Ends when all events are delivered, or are left to the next keeper process.
    pub fn flush(&self) -> impl Future<Output = ()> + use<> {
        let (runner, limit) = (self.runner.clone(), self.limit.min(FLUSH_LIMIT));
        async move {
            let Some(runner) = runner else { return };
            let (sender, flushed) = oneshot::channel();
            let flush = async {
                runner.send(RunnerMessage::Flush(sender)).await.is_ok() && flushed.await.is_ok()
            };
            if tokio::time::timeout(limit, flush).await.is_err() {
                tracing::warn!(
                    "some hooks were not notified before the end; the next start notifies them"
                );
            }
        }
    }

    /// The answer of the hooks before the change of role that the assignment requests.
    pub fn asked(&mut self, view: &LocalView, persisted: Option<&PersistedState>) -> HookAnswer {
        let coming = persisted.and_then(|it| Some((it, coming(view, it)?)));
        let Some((persisted, coming)) = coming else {
            self.question = None;
            return HookAnswer::Clear;
        };
        let about = (coming, persisted.assignment.epoch);
        let known = self.question.as_ref().is_some_and(|question| question.about == about);
        let over = self.refusal.as_ref().is_none_or(|refusal| clock::now() >= refusal.until);
        let refused = self.question.as_ref().is_some_and(ConsentQuestion::is_refused);
        if !known && let Some(refusal) = &self.refusal {
            self.refusals = still_in_a_row(self.refusals, clock::now().since(refusal.until));
        }
        if !known || refused && over {
            let limit = match coming {
                RoleChange::Promotion => self.limit,
                // The remaining time is for the stop itself.
                RoleChange::Demotion => {
                    let drain = persisted.assignment.timers.drain_timeout_ms;
                    self.limit.min(Duration::from_millis(drain / 2))
                }
            };
            let role = self.role(view, persisted).unwrap_or_default();
            let facts = HookFacts::of((self.id, role), view, persisted, false);
            self.question = self.ask(about, limit, &facts);
        }
        self.question.as_ref().map_or(HookAnswer::Clear, ConsentQuestion::state)
    }

    /// Calls the hooks; `None` if there is none for this change.
    fn ask(
        &self,
        about: (RoleChange, Epoch),
        limit: Duration,
        known: &HookFacts,
    ) -> Option<ConsentQuestion> {
        let (coming, epoch) = about;
        let event = match coming {
            RoleChange::Promotion => PRE_PROMOTE,
            RoleChange::Demotion => PRE_DEMOTE,
        };
        let wanted: Vec<_> =
            self.hooks.iter().filter(|hook| hook.event == event).cloned().collect();
        if wanted.is_empty() {
            return None;
        }
        let mut facts = known.fields();
        facts.insert("formation".to_owned(), json!(self.formation));
        facts.insert("node_id".to_owned(), json!(self.id));
        facts.insert("old_role".to_owned(), json!(known.role));
        facts.insert("at".to_owned(), json!(chrono::Utc::now().to_rfc3339()));
        // The ID is the same for a repeated call, also after a restart, and changes after a rejection.
        let (formation, id, turn) = (&self.formation, self.id, self.refusals + 1);
        let id = format!("{formation}-{id}-{event}-{epoch}-{turn}");
        let notice = HookNotice { id, event: event.to_owned(), facts };
        let now = [("role_now", json!(known.role)), ("attempt", json!(1)), ("missed", json!(0))];
        let now: Map<String, Value> =
            now.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        tracing::info!(event.id = notice.id, "running the {event} hook");
        let web = self.web.clone();
        let task = spawn_owned(async move {
            let object = notice.object(&now);
            let runs = wanted.iter().map(|hook| async {
                (hook.to_string(), hooks::run(hook, &web, &object, limit).await)
            });
            join_all(runs).await
        });
        Some(ConsentQuestion { about, answer: ConsentAnswer::Awaited(task) })
    }

    /// Waits for a pending answer and stores it. Safe to cancel and to call again.
    pub async fn answered(&mut self) {
        let Some(ConsentQuestion { about, answer: ConsentAnswer::Awaited(task) }) =
            &mut self.question
        else {
            return std::future::pending().await;
        };
        let (coming, _) = *about;
        let outcomes = task.await.unwrap_or_default();
        let given = self.answer_of(coming, outcomes);
        if let Some(question) = &mut self.question {
            question.answer = ConsentAnswer::Given(given);
        }
    }

    /// Evaluates the answers. Only a promotion can be rejected, and only by an explicit answer.
    fn answer_of(&mut self, coming: RoleChange, outcomes: Vec<(String, RunOutcome)>) -> HookAnswer {
        let mut refused = None;
        self.warning = None;
        for (hook, outcome) in outcomes {
            let why = match outcome {
                RunOutcome::Done => continue,
                RunOutcome::Refused(why) if coming == RoleChange::Promotion => {
                    refused = refused.or(Some(why));
                    continue;
                }
                RunOutcome::Refused(why) | RunOutcome::Failed(why) => why,
                RunOutcome::TimedOut => "it timed out and was killed".to_owned(),
            };
            let text = format!("the hook {hook} failed; continuing without it: {why}");
            tracing::warn!("{text}");
            self.warning = Some(text);
        }
        let Some(why) = refused else {
            if coming == RoleChange::Promotion {
                (self.refusal, self.refusals) = (None, 0);
            }
            return HookAnswer::Clear;
        };
        self.refusals = self.refusals.saturating_add(1);
        let hold = hold_ms(self.refusals);
        tracing::warn!("the pre_promote hook rejected the promotion, for {hold} ms: {why}");
        self.refusal = Some(HookRefusal { why, until: clock::now().plus(hold) });
        HookAnswer::Refused
    }

    /// The reason of the hook that currently rejects a promotion of this node.
    pub fn vetoes(&self) -> Option<String> {
        let refusal = self.refusal.as_ref().filter(|refusal| clock::now() < refusal.until)?;
        Some(refusal.why.clone())
    }

    /// The warnings for the operator.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.borrow().values().chain(&self.warning).cloned().collect()
    }
}

/// Warns about missing hook programs before they are needed.
async fn watch_programs(hooks: Vec<Hook>, warnings: watch::Sender<BTreeMap<usize, String>>) {
    let hooks = Arc::new(hooks);
    loop {
        let named = Arc::clone(&hooks);
        let found = disk_in_task(move || named.iter().map(hooks::presence::missing).collect());
        let found: Vec<_> = found.await;
        // These warnings use the numbers after those of the runner.
        for (index, missing) in (hooks.len() + 1..).zip(found) {
            let known = warnings.borrow().contains_key(&index);
            match missing {
                Some(text) if !known => {
                    tracing::warn!("{text}");
                    warnings.send_modify(|warnings| drop(warnings.insert(index, text)));
                }
                None if known => warnings.send_modify(|warnings| drop(warnings.remove(&index))),
                Some(_) | None => {}
            }
        }
        tokio::select! {
            () = tokio::time::sleep(PROGRAMS_POLL) => {}
            () = warnings.closed() => return,
        }
    }
}

impl ConsentQuestion {
    fn state(&self) -> HookAnswer {
        match self.answer {
            ConsentAnswer::Awaited(_) => HookAnswer::Running,
            ConsentAnswer::Given(given) => given,
        }
    }

    fn is_refused(&self) -> bool {
        self.state() == HookAnswer::Refused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_missing_program_is_reported_before_it_is_needed() {
        let lines = ["on_fence=sh -c x", "pre_promote=/no/such/veto"].map(str::to_owned);
        let hooks = Hook::parse_all(&lines, &crate::options::hook_events::EVENTS).unwrap();
        let (warnings, mut link_state) = watch::channel(BTreeMap::new());
        let task = spawn_owned(watch_programs(hooks, warnings));
        let found = link_state.wait_for(|warnings| !warnings.is_empty()).await.unwrap().clone();
        assert!(found.values().all(|text| text.contains("pre_promote (veto)")), "{found:?}");
        drop(link_state);
        tokio::time::timeout(Duration::from_mins(1), task).await.unwrap().unwrap();
    }
}
