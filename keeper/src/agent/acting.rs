//! Carries out a plan: its step, with a delay after failures, or the work of a node that has reached its goal.

use super::ShownStep;
use super::{KeeperAgent, StopMode};
use crate::backoff::is_heavy;
use crate::clock;
use crate::error::StepError;
use crate::limits::LONGEST_STEP;
use crate::node::steps;
use crate::server::facts::NodeObservation;
use fsm::Millis;
use fsm::node::archive::left_by_restore;
use fsm::node::delay::ANNOUNCED_STOPS;
use fsm::node::delay::{SHORT_WAIT_MS, StepDelay, StepSituation};
use fsm::node::right::RightSource;
use fsm::node::view::PersistedState;
use fsm::node::{AwaitedEvent, NextAction, NodePlan, PlanStep, StepKind};
use shared::report::StepView;
use std::time::Duration;

/// Poll interval while waiting for a condition that sends no event.
const POLL: Duration = Duration::from_millis(10);
/// Poll interval during a copy or a long wait.
const COPY_POLL: Duration = Duration::from_millis(100);
/// Poll interval of a primary that holds its lease only by the replies of its standbys. It must be shorter than the
/// time in which one of them could be sealed and promoted.
const STANDBYS_POLL: Duration = Duration::from_millis(100);
/// After this time, a wait may last for hours, as one for an operator does.
const LONG_WAIT_MS: u64 = 5000;

/// The step or wait that the last plans have named.
#[derive(Debug, Default)]
pub(super) struct CurrentAction {
    name: &'static str,
    since: Millis,
    /// The last failed step and its error.
    last_error: Option<(PlanStep, String)>,
    /// The last step was refused because a disk is full.
    lacks_space: bool,
    delay: StepDelay,
}

impl CurrentAction {
    pub(super) fn last_error(&self) -> Option<&(PlanStep, String)> {
        self.last_error.as_ref()
    }

    fn begin(&mut self, name: &'static str) {
        if self.name != name {
            (self.name, self.since) = (name, clock::now());
        }
    }
}

impl KeeperAgent {
    /// Carries out the plan; returns how long to wait for an event afterwards.
    pub(super) async fn follow_plan(
        &mut self,
        plan: &NodePlan,
        observed: &NodeObservation,
    ) -> Duration {
        let (interval, rebuilding) = (self.interval(), self.node.job().is_some());
        match &plan.next {
            NextAction::Do(step) => self.act_on(step, observed).await,
            NextAction::Wait(awaited) => {
                let what = awaited.text();
                if !rebuilding {
                    self.action.begin(what);
                    if self.has_waited() {
                        self.maintain_settings(observed).await;
                    }
                    let since = self.action.since;
                    let progress = if *awaited == AwaitedEvent::Replay {
                        self.node.server().replay().progress()
                    } else {
                        None
                    };
                    self.show_step(what, progress, since);
                }
                // A primary that has to drain may wait long for its hook and still needs its lease.
                self.request_proof(observed).await;
                let is_long = self.node.server().replay().backlog.is_some_and(|it| it.is_notable())
                    || clock::now().since(self.action.since) > LONG_WAIT_MS;
                if rebuilding || is_long { COPY_POLL } else { POLL }
            }
            NextAction::Reached => {
                self.channels.step.send_replace(None);
                // The same wait may come again, and counts from then.
                self.action.name = "";
                self.action.last_error = None;
                if self.node.persisted().is_some_and(|it| it.sealed.is_some()) && !self.has_waited()
                {
                    return interval / 4;
                }
                self.maintain_settings(observed).await;
                if observed.view.server.is_some() {
                    self.node.local_mut().record_origin();
                    let positions = self.channels.link.borrow().slot_positions();
                    self.node.maintain_slots(&positions, observed.postgres.lsn).await;
                }
                self.request_proof(observed).await;
                // No event reports that a standby starts or stops streaming.
                let alone = self.lease.serves() && !self.lease.right().is_by(RightSource::Lease);
                if alone { STANDBYS_POLL.min(interval / 4) } else { interval / 4 }
            }
        }
    }

    /// Whether the last step or wait began a while ago. Before that, other work could prolong a change of the primary.
    pub(super) fn has_waited(&self) -> bool {
        clock::now().since(self.action.since) > SHORT_WAIT_MS
    }

    /// Restores what others have changed, also while a step cannot end because of that.
    pub(super) async fn keep_in_force(&mut self, observed: &NodeObservation) {
        if !self.has_waited() {
            return;
        }
        let (check, broken) =
            (self.channels.link.borrow().check(), self.channels.health.borrow().broken.clone());
        self.node.keep_in_force(observed, check).await;
        let archiver = self.channels.link.borrow().archiver();
        self.node.maintain_own_archive(observed, archiver).await;
        if let Some((pid, why)) = broken {
            self.node.record_broken_sessions(pid, &why);
        }
        if let Some(pid) = self.channels.health.borrow().moved {
            self.node.server_mut().record_move(pid);
        }
    }

    async fn maintain_settings(&mut self, observed: &NodeObservation) {
        self.node.maintain_settings(observed, self.wants_catalogue()).await;
        if observed.overview.is_some()
            && self.archive.as_mut().is_some_and(|archive| archive.is_due(clock::now()))
        {
            self.node.check_archiving().await;
        }
    }

    async fn act_on(&mut self, step: &PlanStep, observed: &NodeObservation) -> Duration {
        self.action.begin(step.name());
        let since = self.action.since;
        self.show_work(step, since);
        let left = self.node.backoff().left(step, clock::now());
        if left > 0 {
            self.show_wait(step);
            return Duration::from_millis(left);
        }
        if self.postpones(step, observed) {
            return POLL;
        }
        // Another restore can then return to the commits that this one gives up.
        // Likewise for the last commits before an upgrade.
        let is_primary = self.node.persisted().is_some_and(PersistedState::is_primary);
        let is_left = self.node.persisted().and_then(left_by_restore).is_some();
        if (matches!(step, PlanStep::InstallRestored | PlanStep::Convert { .. })
            || is_left
            || is_primary && *step == PlanStep::GiveUpData)
            && self.node.server().running().is_none()
            && !self.node.local().state().rebuilding
        {
            self.store_final_wal().await;
        }
        let Some(result) = self.carry_out(step).await else { return Duration::ZERO };
        if result.is_err() && matches!(step, PlanStep::Promote { .. } | PlanStep::ConfirmPromotion)
        {
            self.node.server_mut().read_restart_point().await;
        }
        self.node.hold(observed);
        self.action.lacks_space = matches!(result, Err(StepError::NoSpace { .. }));
        if let Some(trace) = &mut self.trace {
            trace.acted(step, &result);
        }
        match result {
            Ok(()) => {
                // These steps only start a background job; its end is logged with the job.
                if step.kind() != StepKind::Copy {
                    tracing::info!(
                        node.id = self.node.local().id().0,
                        duration_ms = clock::now().since(since),
                        "{} done",
                        step.name()
                    );
                }
                self.action.last_error = None;
                if !is_heavy(step) {
                    self.node.backoff().succeeded(step);
                }
                Duration::ZERO
            }
            Err(StepError::NotYet(what)) => {
                tracing::debug!("{}: waiting for {what}", step.name());
                POLL
            }
            Err(error) => {
                let text = error.in_full();
                let known =
                    self.action.last_error.as_ref().is_some_and(|(_, known)| *known == text);
                if !known {
                    tracing::warn!(
                        node.id = self.node.local().id().0,
                        "{} failed, retrying: {text}",
                        step.name()
                    );
                }
                self.action.last_error = Some((step.clone(), text));
                self.record_failure(step)
            }
        }
    }

    /// Carries out a step. Returns `None` if an immediate stop was requested while a slower stop was running.
    async fn carry_out(&mut self, step: &PlanStep) -> Option<Result<(), StepError>> {
        let may_be_hurried = matches!(step, PlanStep::StopFast | PlanStep::Restart);
        let mut ending = self.channels.ending.clone();
        // A fast shutdown has its own limit for the time without progress; a rewind begins with one.
        // An adoption may begin with a crash recovery.
        let grows = may_be_hurried
            || matches!(
                step,
                PlanStep::Rewind { .. }
                    | PlanStep::Adopt
                    | PlanStep::InstallRestored
                    | PlanStep::SwitchVersion
            );
        let limit = if grows { Duration::MAX } else { LONGEST_STEP };
        tokio::select! {
            result = self.line.alive_during(limit, self.node.carry_out(step)) => Some(result),
            Ok(_) = ending.wait_for(|ending| *ending == StopMode::Immediate), if may_be_hurried => None,
        }
    }

    /// Delays the next attempt of a failed step. If PostgreSQL is down, the failure is reported as the reason.
    fn record_failure(&mut self, step: &PlanStep) -> Duration {
        let now = clock::now();
        self.node.backoff().failed(step, now);
        if self.node.server().running().is_none() {
            self.node.server_mut().record_start_failure(None);
        }
        Duration::from_millis(self.node.backoff().left(step, now))
    }

    /// Shows a step that was refused because a disk is full as a wait.
    fn show_wait(&self, step: &PlanStep) {
        if self.action.lacks_space {
            let what = format!("room on the disk for the {}", step.name());
            self.show_step(&what, None, self.action.since);
        }
    }

    /// Shows what the keeper waits for, or a long step and its progress.
    pub(super) fn show_step(&self, name: &str, progress: Option<(u64, u64)>, since: Millis) {
        let (name, elapsed_ms) = (name.to_owned(), clock::now().since(since));
        let is_wait = progress.is_none() && self.node.job().is_none();
        let view = StepView { name, progress, elapsed_ms, limit_ms: None, is_wait };
        self.channels.step.send_replace(Some(ShownStep { view, is_announced_stop: false }));
    }

    /// Shows the step that the keeper carries out.
    fn show_work(&self, step: &PlanStep, since: Millis) {
        let (name, elapsed_ms) = (step.name().to_owned(), clock::now().since(since));
        let limit_ms = steps::limit(step).and_then(|limit| u64::try_from(limit.as_millis()).ok());
        let view = StepView { name, progress: None, elapsed_ms, limit_ms, is_wait: false };
        let is_announced_stop = ANNOUNCED_STOPS.contains(step);
        self.channels.step.send_replace(Some(ShownStep { view, is_announced_stop }));
    }

    fn postpones(&mut self, step: &PlanStep, observed: &NodeObservation) -> bool {
        let (Some(persisted), now) = (self.node.persisted(), clock::now()) else { return false };
        let situation = StepSituation {
            view: &observed.view,
            persisted,
            contact: self.contact(),
            holds_lease: self.lease.right().lasts(),
            planned_ms: now.since(self.action.since),
            backlog: self.node.server().replay().backlog,
            is_failed: self.failed(observed).is_some(),
            balancer: self.channels.balancer_checks.borrow().kind(now),
        };
        self.action.delay.postpones(step, &situation, now)
    }
}
