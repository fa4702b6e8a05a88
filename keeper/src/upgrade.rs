//! The node's part in a major upgrade (docs/internals/safety.md, rule 26): one job at a time, in the background.
//!
//! What must hold: the progress is that of the assigned upgrade. Files of any other upgrade are deleted, and its
//! programs have ended before the old data are observed again.

mod afterwards;
mod jobs;
mod rehearsal;
mod spare;
mod steps;

pub(crate) use jobs::programs_of;

use crate::disk::{disk, disk_in_task};
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use crate::server::facts::NodeObservation;
use fsm::node::{PostmasterState, UpgradeView};
use jobs::{JobContext, JobKind, UpgradeJob};
use postgres::control::ClusterState;
use postgres::upgrade::{ClusterConversion, PACKAGE, UpgradeDirs};
use program::tasks::spawn_to_end;
use shared::goal::NodeGoal;
use shared::upgrade::{MajorUpgrade, UpgradeProgress, UpgradeStage};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, watch};

const WARNING: &str = "upgrade";

/// Writes must not stop long after the rehearsal, when the operator no longer expects it.
const LONGEST_PREPARED: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub struct UpgradeWork {
    /// The id of the upgrade that all of this is about; the outer `None`: the files were not examined yet.
    #[expect(clippy::option_option, reason = "unknown, or known to be none")]
    of: Option<Option<u64>>,
    progress: watch::Sender<Option<UpgradeProgress>>,
    job: Option<UpgradeJob>,
    /// The empty cluster that this process has created for the conversion, and when.
    prepared: Option<(ClusterConversion, Instant)>,
    /// The last observation before the conversion. The servers of pg_upgrade must not be observed.
    held: Option<NodeObservation>,
    /// Locked by work on the files, which an aborted job cannot interrupt.
    files: Arc<Mutex<()>>,
    /// A switch has failed half-way.
    is_switching: bool,
    /// The old data of a switch may still exist.
    has_former: bool,
    spare: spare::SparePrograms,
}

impl Default for UpgradeWork {
    fn default() -> Self {
        Self {
            of: None,
            progress: watch::Sender::new(None),
            job: None,
            prepared: None,
            held: None,
            files: Arc::default(),
            is_switching: false,
            has_former: true,
            spare: spare::SparePrograms::default(),
        }
    }
}

/// At the start of a keeper, before the data directory is read: completes a switch, and ends a conversion.
pub async fn recover(dirs: &UpgradeDirs) -> Result<(), StepError> {
    disk(|| dirs.complete_switch())?;
    Ok(dirs.end_programs().await?)
}

fn dirs_of(local: &LocalMember, server: &LocalServer) -> UpgradeDirs {
    let instance = server.instance();
    disk(|| UpgradeDirs::new(&instance.data_dir, &local.config().state_dir, &instance.owner))
}

fn assigned(local: &LocalMember) -> Option<&MajorUpgrade> {
    local.persisted()?.assignment.versions.upgrade.as_deref()
}

impl UpgradeWork {
    pub fn view(&self, server: &LocalServer, process: PostmasterState) -> UpgradeView {
        let is_stopped = process == PostmasterState::Stopped && self.of.flatten().is_some();
        let control = server
            .control()
            .filter(|it| is_stopped && it.state == ClusterState::ShutDownInRecovery);
        UpgradeView {
            progress: self.progress.borrow().clone(),
            shut_down_at: control.map(|it| it.checkpoint),
        }
    }

    /// See [`shared::upgrade::UpgradeReport::lacks`].
    pub fn lacks(&self) -> Vec<u32> {
        self.spare.lacks()
    }

    /// The observation that stands for all later ones, while pg_upgrade runs.
    pub fn held(&self) -> Option<&NodeObservation> {
        self.held.as_ref()
    }

    pub fn hold(&mut self, observed: &NodeObservation) {
        if self.job.as_ref().is_some_and(|job| job.kind == JobKind::Convert) {
            self.held = Some(observed.clone());
        }
    }

    /// Waits for the end of a job. Safe to cancel.
    pub async fn job_ended(&mut self) {
        match &mut self.job {
            Some(job) => job.ended().await,
            None => std::future::pending().await,
        }
    }

    /// Takes the result of a job, ends one that the assignment no longer needs, and begins those that are no steps.
    pub async fn update(&mut self, local: &LocalMember, server: &mut LocalServer) {
        if local.persisted().is_none() {
            return;
        }
        self.spare.update(local);
        let upgrade = assigned(local);
        if self.of != Some(upgrade.map(|it| it.id)) {
            self.end_job(local, server).await;
            self.begin_with(local, server, upgrade);
        }
        if let Some(job) = self.job.take_if(|job| job.has_ended()) {
            self.take_result(local, server, job).await;
        }
        if let Some(upgrade) = upgrade {
            if self.job.as_ref().is_some_and(|job| !job.kind.is_needed(local, upgrade)) {
                self.end_job(local, server).await;
                self.progress.send_replace(None);
            }
            let is_late = |(_, since): &mut (_, Instant)| since.elapsed() > LONGEST_PREPARED;
            if upgrade.stage == UpgradeStage::Preparing && self.prepared.take_if(is_late).is_some()
            {
                self.fail(local, server, "it has waited a minute for the cluster".to_owned());
            }
            self.begin_due_job(local, server, upgrade);
        }
        if self.is_switching
            && let Err(error) = self.complete_switch(local, server)
        {
            local
                .notices()
                .warn(WARNING, format!("cannot switch to the new version: {}", error.in_full()));
        }
    }

    /// Complete new data count only for their upgrade. The monitor may have decided on a report of the last keeper.
    fn begin_with(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
        upgrade: Option<&MajorUpgrade>,
    ) {
        let dirs = dirs_of(local, server);
        let marked = disk(|| dirs.ready()).and_then(|text| serde_json::from_slice(&text).ok());
        let is_of_it = |(id, package): &_| upgrade.is_some_and(|it| it.has_made(*id, package));
        let ready = marked.filter(is_of_it).map(|(_, package)| UpgradeProgress::Ready { package });
        (self.of, self.prepared) = (Some(upgrade.map(|it| it.id)), None);
        local.notices().clear(WARNING);
        if ready.is_none() && upgrade.is_none_or(|it| it.package.is_none()) {
            drop(disk(|| std::fs::remove_file(dirs.data.join(PACKAGE))));
        }
        if ready.is_none() {
            self.spawn(JobKind::Discard, local, server, JobContext::discard_all);
        }
        self.progress.send_replace(ready);
    }

    fn begin_due_job(&mut self, local: &LocalMember, server: &LocalServer, upgrade: &MajorUpgrade) {
        if self.job.is_some() || server.open_session().is_none() {
            return;
        }
        let (progress, upgrade) = (self.progress.borrow().clone(), upgrade.clone());
        let measures = upgrade.source == local.id() && upgrade.stage == UpgradeStage::Preparing;
        let is_rehearsed = JobKind::Rehearse.is_needed(local, &upgrade);
        if is_rehearsed
            && (progress.is_none() || measures && progress == Some(UpgradeProgress::Checked))
        {
            let is_quick = upgrade.source == local.id() && !measures;
            self.spawn(JobKind::Rehearse, local, server, |job| job.rehearse(upgrade, is_quick));
        } else if JobKind::Flush.is_needed(local, &upgrade) {
            self.spawn(JobKind::Flush, local, server, JobContext::flush);
        } else if JobKind::Analyze.is_needed(local, &upgrade)
            && !matches!(progress, Some(UpgradeProgress::Analyzed { .. }))
        {
            self.spawn(JobKind::Analyze, local, server, |job| job.analyze(upgrade.options.to));
        }
    }

    async fn take_result(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        job: UpgradeJob,
    ) {
        let kind = job.kind;
        let result = job.result().await;
        if kind == JobKind::Convert {
            self.release(local, server, result.is_err()).await;
        }
        match result {
            Ok(None) if kind == JobKind::Discard => {}
            Ok(outcome) => {
                let (progress, prepared) =
                    outcome.map_or((None, None), |it| (Some(it.progress), it.prepared));
                self.prepared = prepared.map(|conversion| (conversion, Instant::now()));
                if let Some(UpgradeProgress::Converted { package }) = progress.clone() {
                    self.spawn(JobKind::Assemble, local, server, |job| job.mark_ready(package));
                }
                self.progress.send_replace(progress);
            }
            Err(error) if kind == JobKind::Discard => {
                local.notices().warn(
                    WARNING,
                    format!("cannot delete the files of an upgrade: {}", error.in_full()),
                );
            }
            Err(error) => self.fail(local, server, error.in_full()),
        }
    }

    fn fail(&mut self, local: &LocalMember, server: &LocalServer, text: String) {
        tracing::warn!(node.id = local.id().0, "this node cannot be upgraded: {text}");
        self.progress.send_replace(Some(UpgradeProgress::Failed { text }));
        self.spawn(JobKind::Discard, local, server, JobContext::discard_all);
    }

    /// Also when the keeper ends.
    pub async fn end_job(&mut self, local: &LocalMember, server: &mut LocalServer) {
        if let Some(job) = self.job.take() {
            job.abort().await;
            self.release(local, server, true).await;
        }
    }

    /// The old data can be observed again.
    async fn release(&mut self, local: &LocalMember, server: &mut LocalServer, has_programs: bool) {
        if has_programs && let Err(error) = dirs_of(local, server).end_programs().await {
            tracing::error!(
                "cannot end the programs of the upgrade: {}",
                StepError::from(error).in_full()
            );
        }
        if self.held.take().is_some() {
            server.forget_server();
        }
    }

    /// Deletes the old data of a switch. That would slow down the first commits, so it waits until the goal is reached.
    pub fn discard_former(&mut self, local: &LocalMember, server: &LocalServer) {
        if local.goal().is_some_and(|goal| !matches!(goal, NodeGoal::Seal { .. }))
            && std::mem::take(&mut self.has_former)
        {
            let (dirs, files) = (dirs_of(local, server), Arc::clone(&self.files));
            spawn_to_end(async move {
                let files = files.lock_owned().await;
                if let Err(error) =
                    disk_in_task(move || dirs.discard_former().map(|()| drop(files))).await
                {
                    tracing::warn!("cannot delete the data of the old version: {error}");
                }
            });
        }
    }

    fn spawn<F>(
        &mut self,
        kind: JobKind,
        local: &LocalMember,
        server: &LocalServer,
        work: impl FnOnce(JobContext) -> F,
    ) where
        F: Future<Output = jobs::JobResult> + Send + 'static,
    {
        let context =
            JobContext::new(local, server, self.progress.clone(), Arc::clone(&self.files));
        self.job = Some(UpgradeJob::spawn(kind, work(context)));
    }
}
