//! Copies and rewinds run in the background and report progress. The old data directory is kept until a new copy is
//! complete, if both fit. `make` creates a copy, `check` verifies it before it replaces the old data.
//!
//! *What a copy brings.* After a copy, PostgreSQL calls the archive gate for all segments again, since pg_basebackup
//! marks segments as archived that may not be stored. The copy also gets the older files that still wait on its
//! primary: history files, and segments of the primary's history up to the copy's redo position. The keeper reads them
//! from the primary's `pg_wal` before it puts the copy in place. So each member has all files that are not stored yet.
//! A file that was read to its end is complete, since PostgreSQL removes only archived files and does not reuse names.
//! These files are no part of the proof of rule 10. If one is stored in the meantime, the gate releases it.

pub mod aside;
pub mod begin;
mod check;
mod discarded;
pub mod disk_space;
mod error;
mod install;
pub mod job;
mod logs;
mod make;
mod outside;
mod own_files;
pub mod restored;
mod staging;
mod thin_link;
mod unarchived;

use crate::backoff::Backoff;
use crate::clock;
use crate::disk::{disk, disk_in_task};
use crate::error::StepError;
use crate::member::LocalMember;
use crate::pgconfig::ServerConfiguration;
use crate::replication::admission::admit;
use crate::server::LocalServer;
use crate::state::KeeperState;
use error::CopyError;
use fsm::node::continuity::LastServer;
use fsm::node::view::LogEvent;
use job::{BackgroundJob, JobResult};
use own_files::SavedFiles;
use postgres::datadir::DataDir;
use postgres::instance::ServerInstance;
use shared::goal::CopyOrigin;
use shared::ids::NodeId;
use shared::lsn::LogPosition;

#[derive(Debug, Default)]
pub struct DataCopies {
    job: Option<BackgroundJob>,
}

impl DataCopies {
    pub fn job(&self) -> Option<&BackgroundJob> {
        self.job.as_ref()
    }

    /// Waits for the end of a job. Safe to cancel.
    pub async fn job_ended(&mut self) {
        match &mut self.job {
            Some(job) => job.ended().await,
            None => std::future::pending().await,
        }
    }

    pub fn run(&mut self, server: &mut LocalServer, job: BackgroundJob) {
        server.forget_server();
        self.job = Some(job);
    }

    /// Checks whether the background job has ended, and cancels it if the goal has changed.
    pub async fn poll(
        &mut self,
        local: &mut LocalMember,
        server: &mut LocalServer,
        pgconfig: &mut ServerConfiguration,
        backoff: &mut Backoff,
    ) {
        let wanted = local.persisted().and_then(|persisted| {
            let assignment = &persisted.assignment;
            Some((assignment.goal.copies_from()?, assignment.epoch))
        });
        let installs = local.state().installs_clone;
        if let (None, Some(from)) = (&self.job, installs) {
            self.job = install::resume(local, server, from).ok();
        }
        let Some(job) = &mut self.job else { return };
        let (is_wanted, source) = (wanted == Some(job.purpose), job.cloned_node());
        // A complete clone has more than the old data.
        let is_complete = installs.is_some() || source.is_some() && job.has_ended();
        if !is_wanted && !is_complete {
            tracing::info!("{} was cancelled: the goal has changed", job.step.name());
            self.job = None;
            return;
        }
        if !job.has_ended() {
            job.update_source(local);
            if let Some(request) = &mut job.replacement {
                request.answer(local, source);
            }
            return;
        }
        job.ended().await;
        let Some(ended) = job.outcome.take() else { return };
        let (step, from, began) = (job.step.clone(), job.purpose.0, job.began);
        let name = step.name();
        self.job = None;
        pgconfig.forget_written();
        server.forget_data();
        let took = clock::now().since(began);
        match ended {
            Ok(made) => {
                tracing::info!(duration_ms = took, "{name} completed in {took} ms");
                local.notices().clear("rebuild");
                backoff.succeeded(&step);
                if let Some(dir) = disk(|| saved_files(local).rejected()) {
                    local.notices().repaired(format!(
                        "PostgreSQL rejected the configuration of this node, so it now has the postgresql.conf and pg_hba.conf of its source; the former files are in {}",
                        dir.display()
                    ));
                }
                server.read_addresses_of_copy(local);
                let from = is_wanted.then_some(from);
                if let Err(error) = complete(local, server, made, from).await {
                    tracing::warn!("{name} completed, but this node cannot follow yet: {error}");
                }
                tidy_up(local, server);
            }
            Err(error) => {
                let text = format!("{name} failed: {}", error.to_string().trim());
                tracing::warn!("{text}");
                local.notices().warn("rebuild", text);
                backoff.failed(&step, clock::now());
                if let Err(error) = local.persist(|state| state.installs_clone = None) {
                    tracing::warn!("{error}");
                }
            }
        }
    }
}

/// Removes what was kept until the new data count.
fn tidy_up(local: &LocalMember, server: &LocalServer) {
    if local.state().rebuilding {
        return;
    }
    if let Err(error) = disk(|| saved_files(local).discard()) {
        tracing::warn!("cannot remove the saved configuration: {error}");
    }
    if let Err(error) = aside::remove_replaced(server) {
        tracing::warn!("{error}");
    }
}

/// Gives the configuration and the logs of this host to a copy that replaces its data.
async fn carry_over(
    local: &LocalMember,
    server: &LocalServer,
    copy: &ServerInstance,
) -> Result<(), CopyError> {
    logs::keep(server.instance()).await;
    saved_files(local).bring_back(copy).await?;
    logs::bring_back(copy, &server.instance().data_dir).await;
    Ok(copy.data_dir.admit_group()?)
}

fn saved_files(local: &LocalMember) -> SavedFiles {
    SavedFiles::of(&local.config().state_dir)
}

fn save_own_files(local: &LocalMember, server: &LocalServer) -> Result<(), StepError> {
    if local.state().rebuilding {
        return Ok(());
    }
    let (files, instance) = (saved_files(local), server.instance());
    disk(|| files.save(&instance.data_dir, &instance.owner)).map_err(|error| {
        StepError::NotSo(format!("cannot save the configuration of this node: {error}"))
    })
}

/// Marks the data directory as incomplete, and discards everything proved about its log.
fn begin_rebuilding(
    local: &mut LocalMember,
    server: &mut LocalServer,
    min_position: Option<LogPosition>,
) -> Result<(), StepError> {
    save_own_files(local, server)?;
    server.forget_data();
    local.persist(|state| {
        forget_log(state, min_position);
        state.rebuilding = true;
    })?;
    Ok(())
}

fn forget_log(state: &mut KeeperState, min_position: Option<LogPosition>) {
    state.shared_slots.clear();
    state.installs_clone = None;
    (state.last_server, state.landmark) = (LastServer::Unknown, None);
    state.record(LogEvent::CopyBegun { min_position });
}

/// Completes a copy; `from` is its source, unless the goal has changed. A clone has its own WAL, so it counts even if
/// its source is gone. Data from a backup has an older log whose end is unknown: the end is established first, and
/// then the log is verified.
async fn complete(
    local: &mut LocalMember,
    server: &mut LocalServer,
    made: JobResult,
    from: Option<CopyOrigin>,
) -> Result<(), StepError> {
    if made == JobResult::Cloned {
        local.persist(|state| {
            forget_log(state, None);
            state.rebuilding = false;
        })?;
    }
    match (made, from) {
        (JobResult::Cloned | JobResult::Rewound, Some(CopyOrigin::Node(from))) => {
            admit_rebuilt(local, server, from).await
        }
        (JobResult::Cloned | JobResult::Rewound, Some(CopyOrigin::Archive) | None) => {
            Err(StepError::NotYet("a primary"))
        }
        (JobResult::OfNewGroup, _) => Ok(local.persist(|state| state.rebuilding = false)?),
        (JobResult::Restored { way }, _) => {
            server.use_programs_of_data(local);
            local.persist(|state| {
                forget_log(state, None);
                state.rebuilding = false;
                state.made_by = Some(way);
                state.record(LogEvent::Restored);
            })?;
            Ok(())
        }
    }
}

/// Admits a copy or a rewound server. Its log is a prefix of its source by the way it was made. No comparison is
/// possible yet, since it is not consistent.
async fn admit_rebuilt(
    local: &mut LocalMember,
    server: &mut LocalServer,
    from: NodeId,
) -> Result<(), StepError> {
    let assignment = local.assignment()?;
    let admission = assignment
        .member(local.id())
        .map(|member| member.admission)
        .ok_or(StepError::NotYet("an assignment that names this node"))?;
    admit(local, server, from, admission, true).await
}

/// Syncs a new copy to disk, so that a power failure after its start loses nothing.
async fn sync(dir: &DataDir) -> Result<(), CopyError> {
    let dir = dir.clone();
    Ok(disk_in_task(move || postgres::storage::sync(&dir)).await?)
}
