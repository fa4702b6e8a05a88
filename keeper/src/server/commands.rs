//! Starts, reloads, promotes and stops the postmaster. A stage of a stop is given up only if it makes no progress.

use super::LocalServer;
use crate::clock;
use crate::error::StepError;
use crate::limits::{FAST_TIMEOUT, IMMEDIATE_TIMEOUT, KILL_TIMEOUT};
use crate::member::LocalMember;
use crate::pgconfig::hold;
use postgres::postmaster::{Postmaster, ServerSignal};
use shared::goal::Assignment;
use std::time::Duration;

/// A signal, and how long the stop may make no progress after it.
type StopStage = (ServerSignal, Duration);

const FAST: StopStage = (ServerSignal::FastStop, FAST_TIMEOUT);
const IMMEDIATE: StopStage = (ServerSignal::ImmediateStop, IMMEDIATE_TIMEOUT);
const KILL: StopStage = (ServerSignal::Kill, KILL_TIMEOUT);

impl LocalServer {
    /// A new run begins. The end of the log stays known.
    pub fn begin_run(&mut self) {
        let log = std::mem::take(&mut self.run.log);
        self.forget_server();
        (self.run.log, self.written) = (log, None);
        self.crashes.record_start(clock::now());
    }

    pub async fn spawn(
        &mut self,
        local: &LocalMember,
        settings: Vec<String>,
    ) -> Result<(), StepError> {
        let postmaster = if hold::is_wanted(local) {
            Postmaster::start_holding(&self.instance, settings).await?
        } else {
            Postmaster::start_with(&self.instance, settings).await?
        };
        self.postmaster.send_replace(Some(postmaster));
        Ok(())
    }

    pub fn reload(&mut self) {
        self.expect_replay();
        self.scopes.configuration.end();
        if let Some(postmaster) = self.running()
            && let Err(error) = postmaster.signal(ServerSignal::Reload)
        {
            tracing::warn!("cannot reload PostgreSQL: {error}");
        }
    }

    pub async fn request_promotion(&mut self) -> Result<(), StepError> {
        let postmaster = self.running().ok_or(StepError::NotYet("a running standby"))?;
        postmaster.promote().await?;
        self.run.promoting = true;
        Ok(())
    }

    /// A switchover does not wait for the exit of the postmaster.
    pub async fn stop_fast(&mut self, local: &LocalMember) -> Result<(), StepError> {
        let handover = if local.drains() { local.assignment().ok() } else { None };
        self.stop(&[FAST, IMMEDIATE, KILL], handover).await
    }

    pub async fn stop_immediately(&mut self) -> Result<(), StepError> {
        self.stop(&[IMMEDIATE, KILL], None).await
    }

    /// Earlier crashes say nothing about the data that follow.
    pub async fn stop_for_new_data(&mut self) -> Result<(), StepError> {
        self.stop_immediately().await?;
        self.crashes.forget();
        Ok(())
    }

    /// Stops PostgreSQL for a restart.
    pub async fn stop_to_restart(&mut self, local: &mut LocalMember) -> Result<(), StepError> {
        let order = local.assignment()?.orders.restart;
        self.stop_fast(local).await?;
        local.persist(|state| state.done.restart = order)?;
        Ok(())
    }

    async fn stop(
        &mut self,
        stages: &[StopStage],
        handover: Option<&Assignment>,
    ) -> Result<(), StepError> {
        self.await_exit().await;
        let Some(postmaster) = self.running() else { return Ok(()) };
        self.session = None;
        // The keeper has requested this stop, so it must not count as a crash.
        self.postmaster.send_replace(None);
        let exited = tokio::select! {
            stopped = postmaster.stop(stages) => Some(stopped),
            () = postmaster.has_shut_down(), if handover.is_some() => None,
            () = is_held_up(&postmaster, handover) => Some(postmaster.stop(&[IMMEDIATE, KILL]).await),
        };
        self.forget_server();
        match exited {
            Some(Ok(_)) => {}
            Some(Err(error)) => {
                self.postmaster.send_replace(Some(postmaster));
                return Err(error.into());
            }
            None => self.record_shutdown(postmaster),
        }
        Ok(())
    }
}

/// Ends if a handover is faster without a clean stop. A restart always waits, to keep the unlogged tables.
async fn is_held_up(postmaster: &Postmaster, handover: Option<&Assignment>) {
    let needs_clean_stop = |it: &Assignment| {
        it.versions.upgrade.is_some() || it.site.as_ref().is_some_and(|site| site.hands_over)
    };
    let Some(assignment) = handover.filter(|it| !needs_clean_stop(it)) else {
        return std::future::pending().await;
    };
    let sessions = postmaster.ignoring_sessions(assignment.timers.node_timeout()).await;
    tracing::warn!(
        "stopping PostgreSQL immediately, since the shutdown is ignored by {}",
        sessions.join(", ")
    );
}
