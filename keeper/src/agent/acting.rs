//! Carries out a plan: its step, with a delay after failures, or the work of a node that has reached its goal.

use super::{KeeperAgent, StopMode};
use crate::backoff::is_heavy;
use crate::clock;
use crate::node::look::LocalLook;
use crate::steps::{LONGEST_STEP, StepError};
use fsm::node::plan::NextAction;
use fsm::node::{NodePlan, PlanStep, StepKind};
use shared::report::StepView;
use std::time::Duration;

/// Poll interval while waiting for a condition that sends no event.
const LOOK_AGAIN: Duration = Duration::from_millis(10);
/// Poll interval during a copy or a long wait.
const LOOK_AT_COPY: Duration = Duration::from_millis(100);
/// Poll interval of a primary that holds its lease only by the replies of its standbys. It must be shorter than the
/// time in which one of them could be sealed and promoted.
const LOOK_AT_STANDBYS: Duration = Duration::from_millis(100);
/// Longer than the usual waits in a change of the primary.
const SHORT_WAIT_MS: u64 = 250;
/// After this time, a wait may last for hours, as one for an operator does.
const LONG_WAIT_MS: u64 = 5000;

impl KeeperAgent {
    /// Carries out the plan; returns how long to wait for an event afterwards.
    pub(super) async fn act(
        &mut self,
        plan: &NodePlan,
        look: &LocalLook,
        rebuilding: bool,
    ) -> Duration {
        let interval = self.interval();
        match &plan.next {
            NextAction::Do(step) => self.act_on(step, look).await,
            NextAction::Wait(what) => {
                if !rebuilding {
                    self.begin(what);
                    if self.has_waited() {
                        self.look_after_settings(look).await;
                    }
                    let since = self.since.1;
                    let progress =
                        self.node.seen.replay.progress().filter(|_| *what == StepView::REPLAY);
                    self.node.show_step(what, progress, since);
                }
                // A primary that has to drain may wait long for its hook and still needs its lease.
                self.ask_for_proof(look).await;
                let is_long = self.node.seen.replay.backlog.is_some_and(|it| it.is_notable())
                    || clock::now().since(self.since.1) > LONG_WAIT_MS;
                if rebuilding || is_long { LOOK_AT_COPY } else { LOOK_AGAIN }
            }
            NextAction::Reached => {
                self.node.step.send_replace(None);
                // The same wait may come again, and counts from then.
                self.since.0.clear();
                self.trouble = None;
                if self.node.persisted().is_some_and(|it| it.sealed.is_some()) && !self.has_waited()
                {
                    return interval / 4;
                }
                self.look_after_settings(look).await;
                if look.view.server.is_some() {
                    self.node.look_after_origin();
                    let positions = self.heard.borrow().slot_positions();
                    self.node.look_after_slots(&positions, look.postgres.lsn).await;
                }
                self.ask_for_proof(look).await;
                // No event reports that a standby starts or stops streaming.
                let alone = self.lease.serves() && !self.lease.is_granted();
                if alone { LOOK_AT_STANDBYS.min(interval / 4) } else { interval / 4 }
            }
        }
    }

    /// Whether the last step or wait began a while ago. Before that, other work could prolong a change of the primary.
    pub(super) fn has_waited(&self) -> bool {
        clock::now().since(self.since.1) > SHORT_WAIT_MS
    }

    /// Restores what others have changed, also while a step cannot end because of that.
    pub(super) async fn keep_in_force(&mut self, look: &LocalLook) {
        if !self.has_waited() {
            return;
        }
        let (check, broken) = (self.heard.borrow().check(), self.health.borrow().broken.clone());
        self.node.keep_in_force(look, check).await;
        if let Some((pid, why)) = broken
            && let Err(error) = self.node.restart_if_broken(pid, &why).await
        {
            tracing::warn!("cannot restart PostgreSQL: {}", error.in_full());
        }
    }

    /// Checks whether the operator's settings are in force, and restarts the server if they need it.
    async fn look_after_settings(&mut self, look: &LocalLook) {
        let Some(overview) = &look.overview else { return };
        let wants_catalogue = self.wants_catalogue();
        self.node.look_after_settings(overview, wants_catalogue).await;
        if self.archive.as_mut().is_some_and(|archive| archive.is_due(clock::now())) {
            self.node.look_after_archiving().await;
        }
        let is_streaming = look.view.server.as_ref().is_some_and(|server| server.streaming);
        self.node.examine_held_replay(is_streaming).await;
        let restarted = self.node.restart_if_stuck().await;
        if let Err(error) = restarted.and(self.node.restart_if_misled().await) {
            tracing::warn!("cannot restart PostgreSQL: {}", error.in_full());
        }
    }

    async fn act_on(&mut self, step: &PlanStep, look: &LocalLook) -> Duration {
        self.begin(step.name());
        let since = self.since.1;
        self.node.show_work(step, since);
        let left = self.node.backoff.left(step, clock::now());
        if left > 0 {
            self.show_wait(step);
            return Duration::from_millis(left);
        }
        if self.postpones(step, look) {
            return LOOK_AGAIN;
        }
        // Another restore can then return to the commits that this one gives up.
        if *step == PlanStep::InstallRestored
            && self.node.running().is_none()
            && !self.node.state.rebuilding
        {
            self.store_rest_of_log().await;
        }
        let Some(result) = self.carry_out(step).await else { return Duration::ZERO };
        self.refused = matches!(result, Err(StepError::NoRoom { .. }));
        if let Some(trace) = &mut self.trace {
            trace.acted(step, &result);
        }
        match result {
            Ok(()) => {
                // These steps only start a background job; its end is logged with the job.
                if step.kind() != StepKind::Copy {
                    tracing::info!(
                        node.id = self.node.id.0,
                        duration_ms = clock::now().since(since),
                        "{} done",
                        step.name()
                    );
                }
                self.trouble = None;
                if !is_heavy(step) {
                    self.node.backoff.succeeded(step);
                }
                Duration::ZERO
            }
            Err(StepError::NotYet(what)) => {
                tracing::debug!("{}: waiting for {what}", step.name());
                LOOK_AGAIN
            }
            Err(error) => {
                let text = error.in_full();
                let known = self.trouble.as_ref().is_some_and(|(_, known)| *known == text);
                if !known {
                    tracing::warn!(
                        node.id = self.node.id.0,
                        "{} failed, retrying: {text}",
                        step.name()
                    );
                }
                self.trouble = Some((step.clone(), text));
                self.note_failure(step)
            }
        }
    }

    /// Carries out a step. Returns `None` if an immediate stop was requested while a slower stop was running.
    async fn carry_out(&mut self, step: &PlanStep) -> Option<Result<(), StepError>> {
        let may_be_hurried = matches!(step, PlanStep::StopFast | PlanStep::Restart);
        let mut ending = self.ending.clone();
        // A fast shutdown has its own limit for the time without progress; a rewind begins with one.
        // An adoption may begin with a crash recovery.
        let grows = may_be_hurried
            || matches!(
                step,
                PlanStep::Rewind { .. } | PlanStep::Adopt | PlanStep::InstallRestored
            );
        let limit = if grows { Duration::MAX } else { LONGEST_STEP };
        tokio::select! {
            result = self.line.alive_during(limit, self.node.carry_out(step)) => Some(result),
            Ok(_) = ending.wait_for(|ending| *ending == StopMode::Immediate), if may_be_hurried => None,
        }
    }

    /// Delays the next attempt of a failed step. If PostgreSQL is down, the failure is reported as the reason.
    fn note_failure(&mut self, step: &PlanStep) -> Duration {
        let now = clock::now();
        self.node.backoff.failed(step, now);
        if self.node.running().is_none() {
            self.node.crashes.is_kept_down(now);
        }
        Duration::from_millis(self.node.backoff.left(step, now))
    }

    /// Shows a step that was refused because a disk is full as a wait.
    fn show_wait(&self, step: &PlanStep) {
        if self.refused {
            let what = format!("room on the disk for the {}", step.name());
            self.node.show_step(&what, None, self.since.1);
        }
    }

    fn begin(&mut self, what: &str) {
        if self.since.0 != what {
            self.since = (what.to_owned(), clock::now());
        }
    }
}
