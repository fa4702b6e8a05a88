//! Starts and stops PostgreSQL. A stage of a stop is given up only if it makes no progress.

use super::{StepError, auto_conf};
use crate::node::upstream::UpstreamQuestion;
use crate::node::{LocalNode, disk, managed};
use postgres::config;
use postgres::postmaster::{Postmaster, PostmasterError, ServerSignal, end_children};
use postgres::timelines;
use postgres::timelines::skipped::SkippedTimelines;
use shared::goal::NodeGoal;
use std::time::Duration;

/// How long a fast shutdown may take while its checkpoint does not advance.
const FAST_PATIENCE: Duration = Duration::from_secs(30);
/// An immediate shutdown writes nothing. After 5 s, PostgreSQL kills its remaining processes.
const IMMEDIATE_PATIENCE: Duration = Duration::from_secs(6);
/// A killed process ends unless the kernel hangs.
const KILL_PATIENCE: Duration = Duration::from_secs(5);
/// A fast shutdown without progress, an immediate one and a kill, one after the other.
pub(crate) const LONGEST_STOP: Duration = FAST_PATIENCE.saturating_add(LONGEST_IMMEDIATE_STOP);
/// An immediate shutdown and a kill.
pub(super) const LONGEST_IMMEDIATE_STOP: Duration =
    IMMEDIATE_PATIENCE.saturating_add(KILL_PATIENCE);

/// The wait for the exit of the last postmaster is interrupted this often, so that a new goal is accepted meanwhile.
const EXIT_SLICE: Duration = Duration::from_millis(50);

/// A standby without an upstream must replay all of its log. These options override a delay or a
/// recovery target that an operator has set.
const TO_THE_END: &[&str] = &[
    "recovery_min_apply_delay=0",
    "recovery_target=",
    "recovery_target_lsn=",
    "recovery_target_name=",
    "recovery_target_time=",
    "recovery_target_xid=",
];

impl LocalNode {
    /// Starts PostgreSQL, without waiting until it accepts connections.
    pub(super) async fn start(&mut self, standby: bool) -> Result<(), StepError> {
        if self.running().is_some() {
            return Ok(());
        }
        if !self.exits_within(EXIT_SLICE).await {
            return Err(StepError::NotYet("the exit of the last postmaster"));
        }
        match end_children(&self.instance).await {
            // The next look finds the server after it has written its lock file.
            Err(PostmasterError::Another { .. }) => {
                return Err(StepError::NotYet("the server that was started outside pgtandem"));
            }
            outcome => outcome?,
        }
        self.check_tablespaces_to_start(standby)?;
        let control = self.instance.control_data().await?;
        let instance = self.instance.clone();
        disk(|| -> Result<(), StepError> {
            postgres::durable::create_dir(&instance.socket_dir, 0o755, &instance.owner)?;
            config::ensure_included(&instance.data_dir, &instance.owner)?;
            config::write_start_file(&instance.data_dir, &instance.owner)?;
            auto_conf::forget(&instance.data_dir, &instance.owner, auto_conf::is_of_replication)?;
            if standby {
                auto_conf::forget(&instance.data_dir, &instance.owner, auto_conf::is_of_standby)?;
                instance.data_dir.set_standby(&instance.owner)?;
                if let Some(skipped) = SkippedTimelines::find(&instance.data_dir, &control) {
                    skipped.replace(&instance.data_dir, &instance.owner)?;
                }
            } else {
                instance.data_dir.clear_standby()?;
            }
            // If a placeholder were the newest history file, a standby could not start.
            timelines::remove_trailing_placeholders(&instance.data_dir, &control)?;
            Ok(())
        })?;
        self.allow_slots().await?;
        let mut settings = self.lacking_settings(&control).await;
        let log = std::mem::take(&mut self.seen.log);
        self.forget_server();
        (self.seen.log, self.written) = (log, None);
        self.warn_of_raised(&settings);
        self.crashes.is_starting();
        self.expect_own_server()?;
        if standby && self.has_no_connection_info() {
            settings.extend(TO_THE_END.iter().map(|setting| (*setting).to_owned()));
        }
        // The log of a standby that gets no WAL cannot grow, so its end stays known.
        let file = self.managed().as_ref().map(managed::read);
        if standby && file.is_some_and(|file| managed::is_sealed_standby(self, &file)) {
            self.await_mark();
        } else {
            self.seen.log.open();
        }
        let file = self.instance.data_dir.join(config::START_FILE);
        settings.push(format!("config_file={}", file.display()));
        let postmaster = Postmaster::start_with(&self.instance, settings).await?;
        self.postmaster.send_replace(Some(postmaster));
        Ok(())
    }

    fn warn_of_raised(&mut self, settings: &[String]) {
        if !settings.is_empty() {
            let settings = settings.join(" ");
            let text = format!(
                "PostgreSQL was started with {settings}, since the primary has more than this node's files: set it for all nodes with `pgtandem config set {settings}`, and restart this node"
            );
            tracing::warn!(node.id = self.id.0, "{text}");
            self.warnings.insert("raised", text);
        }
    }

    /// Stops PostgreSQL to apply settings that need a restart. The next plan starts it again.
    pub(crate) async fn stop_for_settings(&mut self) -> Result<(), StepError> {
        self.stop(false).await
    }

    /// Stops a standby that may wait for a timeline that never existed. Its next start removes the cause.
    pub(crate) async fn restart_if_misled(&mut self) -> Result<(), StepError> {
        if !self.seen.question.as_ref().is_some_and(UpstreamQuestion::is_unexplained) {
            return Ok(());
        }
        let control = self.known_control().await?;
        if disk(|| SkippedTimelines::find(&self.instance.data_dir, &control)).is_none() {
            return Ok(());
        }
        tracing::warn!(
            node.id = self.id.0,
            "restarting PostgreSQL: it does not stream, and may wait for a skipped timeline"
        );
        self.stop(false).await
    }

    /// Stops a server that ends each new session with an error, if it is to run. The next plan starts it again.
    pub(crate) async fn restart_if_broken(&mut self, pid: i32, why: &str) -> Result<(), StepError> {
        let runs = matches!(
            self.assignment()?.goal,
            NodeGoal::Primary { .. } | NodeGoal::Follow { .. } | NodeGoal::FollowArchive { .. }
        );
        if !runs || self.running().is_none_or(|server| server.pid() != pid) {
            return Ok(());
        }
        self.in_force.repaired(format!("the keeper restarts PostgreSQL: {why}"));
        self.stop(false).await
    }

    /// Immediately stops a standby that would write replayed changes to the wrong place.
    pub(crate) async fn stop_before_it_writes(&mut self) -> Result<(), StepError> {
        self.stop(true).await
    }

    /// Stops PostgreSQL for a restart.
    pub(super) async fn stop_to_restart(&mut self) -> Result<(), StepError> {
        let order = self.assignment()?.orders.restart;
        self.stop(false).await?;
        self.persist(|state| state.done.restart = order)?;
        Ok(())
    }

    /// Stops PostgreSQL with an immediate or a fast shutdown. A switchover does not wait for the exit of the postmaster.
    pub(super) async fn stop(&mut self, at_once: bool) -> Result<(), StepError> {
        self.await_exit().await;
        let Some(postmaster) = self.running() else { return Ok(()) };
        self.session = None;
        let immediate = (ServerSignal::ImmediateStop, IMMEDIATE_PATIENCE);
        let kill = (ServerSignal::Kill, KILL_PATIENCE);
        let fast = (ServerSignal::FastStop, FAST_PATIENCE);
        let stages: &[_] = if at_once { &[immediate, kill] } else { &[fast, immediate, kill] };
        // The keeper has requested this stop, so it must not count as a crash.
        self.postmaster.send_replace(None);
        let exited = tokio::select! {
            stopped = postmaster.stop(stages) => Some(stopped),
            () = postmaster.has_shut_down(), if !at_once && self.drains() => None,
        };
        self.forget_server();
        match exited {
            Some(Ok(_)) => {}
            Some(Err(error)) => {
                self.postmaster.send_replace(Some(postmaster));
                return Err(error.into());
            }
            None => self.note_shutdown(postmaster),
        }
        Ok(())
    }
}
