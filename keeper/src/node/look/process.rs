//! Observes the postmaster: whether it runs, and why it has ended.

use crate::clock;
use crate::node::{LocalNode, disk};
use fsm::node::crashes::RESTARTS;
use fsm::node::{PlanStep, PostmasterState};
use postgres::pidfile::PidStatus;
use postgres::postmaster::Postmaster;

impl LocalNode {
    /// Finds the postmaster, and records a crash if it has ended by itself. It is no crash if the guard stopped it
    /// because its lease ended: a short cut must cause no failover.
    pub(crate) async fn find_postmaster(&mut self, fenced: Option<i32>) -> Option<Postmaster> {
        if let Some(running) = self.running() {
            return Some(running);
        }
        let ended = self.postmaster.borrow().clone();
        if let Some(ended) = ended {
            self.postmaster.send_replace(None);
            self.forget_server();
            if fenced != Some(ended.pid()) && !self.crashes.lacks_wal {
                self.note_end(&ended).await;
            }
        }
        if self.exiting().is_some() {
            return None;
        }
        match Postmaster::adopt(&self.instance).await {
            Ok(Some(found)) => {
                tracing::info!(pid = found.pid(), "found the running postmaster {}", found.pid());
                self.forget_server();
                self.written = None;
                self.postmaster.send_replace(Some(found.clone()));
                Some(found)
            }
            Ok(None) => None,
            Err(error) => {
                tracing::warn!("cannot check for a running PostgreSQL: {error}");
                None
            }
        }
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

    async fn note_end(&mut self, ended: &Postmaster) {
        if !self.was_stopped(ended).await {
            return self.note_crash(ended).await;
        }
        tracing::warn!(
            node.id = self.id.0,
            "PostgreSQL on node {} was stopped or restarted outside pgtandem",
            self.id
        );
        self.crashes.stopped(clock::now());
    }

    /// The server accepts no session at present. For a primary that is neither starting nor stopping, that means that a
    /// child has crashed (`canAcceptConnections` in postmaster.c).
    pub(super) async fn note_refusal(&mut self) {
        let Some(postmaster) = self.running().filter(|_| self.written.is_some()) else { return };
        if matches!(postmaster.status().await, Ok(Some(PidStatus::Ready))) {
            self.end_crashed(postmaster.clone());
            self.note_crash(&postmaster).await;
        }
    }

    async fn note_crash(&mut self, ended: &Postmaster) {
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
            self.backoff.failed(&step, now);
        }
        if starting {
            let outcome = self.instance.check_start().await;
            self.crashes.checked(outcome.map_err(|error| error.to_string()));
        }
    }

    pub(super) fn note_ready(&mut self) {
        self.crashes.is_ready();
        for step in [PlanStep::StartStandby, PlanStep::StartPrimary] {
            self.backoff.succeeded(&step);
        }
    }
}

pub(super) async fn status(postmaster: &Postmaster) -> PostmasterState {
    match postmaster.status().await {
        Ok(Some(PidStatus::Ready | PidStatus::Standby)) => PostmasterState::Running,
        Ok(Some(PidStatus::Starting | PidStatus::Stopping) | None) | Err(_) => {
            PostmasterState::Starting
        }
    }
}
