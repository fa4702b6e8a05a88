//! Observes the postmaster: whether it runs, and why it has ended.

use super::LocalServer;
use crate::backoff::Backoff;
use crate::clock;
use crate::disk::disk;
use crate::member::LocalMember;
use fsm::node::crashes::{RESTARTS, is_broken};
use fsm::node::{PlanStep, PostmasterState};
use postgres::pidfile::PidStatus;
use postgres::postmaster::Postmaster;
use postgres::process::end_postgres_in;
use std::time::Duration;

impl LocalServer {
    /// Finds the postmaster, and records a crash if it has ended by itself. It is no crash if the guard stopped it
    /// because its lease ended.
    pub async fn find_postmaster(
        &mut self,
        backoff: &mut Backoff,
        fenced: Option<i32>,
    ) -> Option<Postmaster> {
        if let Some(running) = self.running() {
            return Some(running);
        }
        let ended = self.postmaster.borrow().clone();
        if let Some(ended) = ended {
            self.postmaster.send_replace(None);
            if self.run.life_sign.is_some() {
                end_postgres_in(&self.instance.data_dir.canonical(), Duration::ZERO).await;
            }
            self.forget_server();
            if fenced == Some(ended.pid()) {
                self.crashes.record_fence();
            } else {
                self.record_end(backoff, &ended).await;
            }
        }
        if self.exiting().is_some() {
            return None;
        }
        let logged = self.adoption_error.take();
        match Postmaster::adopt(&self.instance).await {
            Ok(Some(found)) => {
                tracing::info!(pid = found.pid(), "found the running postmaster {}", found.pid());
                // The guard of the last keeper may have left it so. Its commits wait for a standby (`stop_if_left_suspended`).
                if found.is_suspended()
                    && let Err(error) = found.resume()
                {
                    tracing::warn!("cannot resume PostgreSQL: {error}");
                }
                self.forget_server();
                self.written = None;
                self.postmaster.send_replace(Some(found.clone()));
                // It may have read the files just before the keeper wrote them for its own start.
                if found.age_if_started_by_hand().is_some() {
                    self.reload();
                }
                Some(found)
            }
            Ok(None) => None,
            Err(error) => {
                self.adoption_error = Some(error.to_string());
                if self.adoption_error != logged {
                    tracing::warn!("cannot check for a running PostgreSQL: {error}");
                }
                None
            }
        }
    }

    /// If the postmaster dies, the keeper then kills its children before they notice that, so that no worker of a
    /// subscription confirms a commit that still waits.
    pub fn set_life_sign(&mut self, is_needed: bool) {
        if is_needed != self.run.life_sign.is_some() {
            let postmaster = if is_needed { self.running() } else { None };
            self.run.life_sign = postmaster.map(|it| it.life_sign());
        }
    }

    /// Reads the state of the postmaster, and the port that it has taken, from its lock file.
    pub(super) async fn read_state(&mut self, postmaster: &Postmaster) -> PostmasterState {
        let Ok(Some(file)) = postmaster.pid_file().await else { return PostmasterState::Starting };
        if let Some(port) = file.port.filter(|port| *port != postmaster.instance().port) {
            self.postmaster.send_replace(Some(postmaster.with_port(port)));
        }
        self.run.is_hidden = !file.listens && !self.instance.listen_addresses.is_empty();
        match file.status {
            Some(PidStatus::Ready | PidStatus::Standby) => PostmasterState::Running,
            Some(PidStatus::Starting | PidStatus::Stopping) | None => PostmasterState::Starting,
        }
    }

    /// The server accepts no session at present. For a primary that is neither starting nor stopping, that means that a
    /// child has crashed (`canAcceptConnections` in postmaster.c).
    pub(super) async fn record_refusal(&mut self, backoff: &mut Backoff) {
        if self.written.is_none() {
            return;
        }
        let Some(postmaster) = self.running() else { return };
        if matches!(postmaster.status().await, Ok(Some(PidStatus::Ready))) {
            self.end_crashed(postmaster.clone());
            self.record_crash(backoff, &postmaster).await;
        }
    }

    pub(super) fn record_ready(&mut self, backoff: &mut Backoff) {
        self.crashes.record_ready();
        for step in [PlanStep::StartStandby, PlanStep::StartPrimary] {
            backoff.succeeded(&step);
        }
    }

    pub fn is_broken(&self, local: &LocalMember) -> bool {
        let budget = local.persisted().map_or(0, |p| p.assignment.timers.restart_budget_ms);
        self.crashes.lacks_wal || is_broken(&self.crashes.times_as_standby(), clock::now(), budget)
    }

    /// Whether the server was stopped or restarted outside pgtandem: it has shut down in order, or it runs again.
    async fn was_stopped(&self, ended: &Postmaster) -> bool {
        if matches!(Postmaster::adopt(&self.instance).await, Ok(Some(_))) {
            return true;
        }
        if let Some(requested) = ended.ended_by_request() {
            return requested;
        }
        let control = self.instance.control_data().await;
        control.is_ok_and(|control| control.state.is_clean())
    }

    async fn record_end(&mut self, backoff: &mut Backoff, ended: &Postmaster) {
        if !self.was_stopped(ended).await {
            return self.record_crash(backoff, ended).await;
        }
        tracing::warn!(
            node.id = self.id.0,
            "PostgreSQL on node {} was stopped or restarted outside pgtandem",
            self.id
        );
        self.crashes.stopped(clock::now());
    }

    async fn record_crash(&mut self, backoff: &mut Backoff, ended: &Postmaster) {
        let now = clock::now();
        let standby = disk(|| self.instance.data_dir.is_standby());
        let starting = self.crashes.was_starting();
        let cause = ended.crash_cause(starting).await;
        let suspects_data = cause.as_ref().map_or(starting, |cause| cause.suspects_data);
        let why = cause.map(|cause| cause.words);
        tracing::warn!(
            node.id = self.id.0,
            "PostgreSQL on node {} exited by itself: {}",
            self.id,
            why.as_deref().unwrap_or("no reason was logged")
        );
        self.crashes.ended(now, standby && suspects_data, why);
        if starting || self.crashes.times().len() > RESTARTS {
            let step = if standby { PlanStep::StartStandby } else { PlanStep::StartPrimary };
            backoff.failed(&step, now);
        }
        if starting {
            let outcome = self.instance.check_start().await;
            self.crashes.checked(outcome.map_err(|error| error.to_string()));
        }
    }
}
