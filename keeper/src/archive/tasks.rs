//! Carries out the tasks in the assignment, beside the agent. A task runs as long as it is assigned; a keeper that
//! restarts begins it again.

use super::gate::{ArchiveGate, ArchiveOrders};
use super::{backups, probe, stanza, survey};
use crate::engine::catalog::StanzaInfo;
use crate::engine::error::ArchiveError;
use crate::restore::{CopyPurpose, RestoreError, RestoreJob, RestoredCopy, ScratchCopy};
use crate::roles;
use fsm::backups::GroupHistory;
use fsm::node::archive::is_confirmed_primary;
use postgres::session::SessionError;
use program::tasks::spawn_lasting;
use shared::backup::{ArchiveAssignment, ArchiveTask, RestoreTarget, StoredBackup, TaskProgress};
use shared::goal::Assignment;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// If nothing is archived for this time, a restore continues with what the archive has.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
enum TaskError {
    #[error("this keeper has no program that restores")]
    NoProgram,
    #[error("the cluster has no data yet")]
    NoData,
    #[error("the monitor has not answered")]
    NoAssignment,
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

/// Identifies a task, also among those of other groups.
pub(crate) fn mark_of(assigned: &ArchiveAssignment, id: u64) -> String {
    format!("{} {id}", assigned.owner)
}

/// Tasks with different copies run at the same time, and those without a copy one after the other.
pub(super) fn spawn(gate: &Arc<ArchiveGate>) {
    for purpose in
        [None, Some(CopyPurpose::Restore), Some(CopyPurpose::Verify), Some(CopyPurpose::Drill)]
    {
        spawn_lasting("archive-tasks", serve(Arc::clone(gate), purpose));
    }
}

fn purpose_of(task: &ArchiveTask) -> Option<CopyPurpose> {
    match task {
        ArchiveTask::Backup { .. } | ArchiveTask::Claim => None,
        ArchiveTask::Verify => Some(CopyPurpose::Verify),
        ArchiveTask::Restore { .. } => Some(CopyPurpose::Restore),
        ArchiveTask::Drill { .. } => Some(CopyPurpose::Drill),
    }
}

/// Runs until the keeper ends.
async fn serve(gate: Arc<ArchiveGate>, purpose: Option<CopyPurpose>) {
    let wanted = |orders: &Option<ArchiveOrders>| {
        let mut tasks = orders.as_ref()?.assigned.tasks.iter();
        tasks.find(|(_, task)| purpose_of(task) == purpose).cloned()
    };
    let mut orders = gate.orders.subscribe();
    drop(orders.wait_for(Option::is_some).await);
    loop {
        let present = wanted(&orders.borrow());
        let changes = async { drop(orders.wait_for(|orders| wanted(orders) != present).await) };
        let Some((id, task)) = &present else {
            remove_copy(&gate, purpose).await;
            changes.await;
            continue;
        };
        let running = RunningTask { gate: &gate, id: *id };
        let work = async {
            if let Err(error) = Box::pin(running.perform(task)).await {
                tracing::warn!("{} failed: {error}", task.name());
                remove_copy(&gate, purpose).await;
                running.report(TaskProgress::Failed { text: error.to_string() });
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = work => {}
            () = changes => {}
        }
        gate.condition.send_modify(|condition| drop(condition.tasks.remove(id)));
    }
}

async fn remove_copy(gate: &ArchiveGate, purpose: Option<CopyPurpose>) {
    let Some(copy) = purpose.map(|purpose| gate.copy_for(purpose)) else { return };
    if let Err(error) = copy.remove().await {
        tracing::warn!("cannot remove {}: {error}", copy.instance.data_dir.path().display());
    }
}

impl ArchiveGate {
    fn copy_for(&self, purpose: CopyPurpose) -> ScratchCopy {
        ScratchCopy::new(purpose, &self.instance(), &self.state_dir)
    }
}

struct RunningTask<'a> {
    gate: &'a ArchiveGate,
    id: u64,
}

impl RunningTask<'_> {
    async fn perform(&self, task: &ArchiveTask) -> Result<(), TaskError> {
        let (gate, assignment) = (self.gate, self.assignment()?);
        let assigned = assignment.archive.clone().unwrap_or_default();
        match task {
            ArchiveTask::Backup { kind } => {
                self.show(format!("taking a backup ({kind})"));
                let began = Instant::now();
                backups::back_up(gate, Some(*kind), &mut Vec::new()).await?;
                let newest = gate
                    .condition
                    .borrow()
                    .catalog
                    .as_ref()
                    .and_then(|all| all.last()?.label.clone());
                let name = newest
                    .map_or_else(|| "the backup".to_owned(), |label| format!("backup {label}"));
                self.done(format!("{name} is complete after {} s", began.elapsed().as_secs()));
            }
            ArchiveTask::Claim => {
                stanza::prepare(gate).await?;
                probe::claim(gate, &assigned.owner).await?;
                survey::survey(gate).await?;
                self.done(format!("the archive belongs to this cluster ({})", assigned.owner));
            }
            ArchiveTask::Verify => self.verify().await?,
            ArchiveTask::Restore { .. } => {
                let (copy, mark) =
                    (gate.copy_for(CopyPurpose::Restore), mark_of(&assigned, self.id));
                let RestoredCopy { text, history } =
                    if let Some(complete) = copy.of_task(&mark).await {
                        complete.result
                    } else {
                        let restored = self.restore(&copy, task, None).await?;
                        copy.mark(mark, restored.clone()).await.map_err(ArchiveError::Disk)?;
                        restored
                    };
                self.report(TaskProgress::Done { text, history: Some(history) });
            }
            ArchiveTask::Drill { port } => {
                let copy = gate.copy_for(CopyPurpose::Drill);
                let restored = self.restore(&copy, task, None).await?;
                let server = copy.open(*port).await?;
                let own = gate.persisted().and_then(|known| assignment.member(known.own?));
                let host = own.map_or("localhost", |own| &own.host);
                self.done(format!("a copy takes writes at host={host} port={port} until `pgtandem site drill --end`: {}", restored.text));
                return Err(server.failure().await.into());
            }
        }
        Ok(())
    }

    /// Each repository must do without the others.
    async fn verify(&self) -> Result<(), TaskError> {
        let (gate, mut results) = (self.gate, Vec::new());
        let mut repositories = vec![None];
        if gate.source.as_ref().is_some_and(|it| it.command.is_none()) {
            let all = StanzaInfo::read(&gate.archive, &gate.owner).await?.repositories();
            if all.len() > 1 {
                repositories = all.into_iter().map(Some).collect();
            }
        }
        let mut failures = Vec::new();
        for repository in repositories {
            let name = repository.map_or_default(|number| format!("repo{number}: "));
            let copy = gate.copy_for(CopyPurpose::Verify);
            match self.restore(&copy, &ArchiveTask::Verify, repository).await {
                Ok(restored) => results.push(name + &restored.text),
                Err(error) => failures.push(format!("{name}{error}")),
            }
        }
        if !failures.is_empty() {
            return Err(RestoreError::Other([failures, results].concat().join(". ")).into());
        }
        remove_copy(gate, Some(CopyPurpose::Verify)).await;
        self.done(results.join(". "));
        Ok(())
    }

    async fn restore(
        &self,
        copy: &ScratchCopy,
        task: &ArchiveTask,
        repository: Option<u32>,
    ) -> Result<RestoredCopy, TaskError> {
        let (gate, assignment) = (self.gate, self.assignment()?);
        let source = gate.source.as_ref().ok_or(TaskError::NoProgram)?;
        let in_place = matches!(task, ArchiveTask::Restore { in_place: true, .. });
        if in_place {
            self.show("waiting until the node has stopped".to_owned());
            drop(gate.has_made_room.subscribe().wait_for(|it| *it).await);
        } else if gate.persisted().is_some_and(|known| is_confirmed_primary(&known))
            && let Err(error) = self.archive_newest().await
        {
            tracing::warn!("restoring without the newest WAL: {error}");
        }
        let mut history = GroupHistory::present(&assignment.lineage).ok_or(TaskError::NoData)?;
        let (mut stop, mut timeline, mut complete) = (&RestoreTarget::Latest, None, None);
        if let ArchiveTask::Restore { target, from, onto, complete_at, .. } = task {
            complete = *complete_at;
            (stop, history.timeline, timeline) = (target, *from, Some(*onto));
        }
        let archived = gate.condition.borrow().known.archived.segment;
        // The passwords may have been rotated since the target.
        let sql = gate.passwords.borrow().passwords.first().map(roles::create_sql);
        let job = RestoreJob {
            source,
            copy,
            target: stop,
            timeline: Some(history.timeline),
            history: Some(history),
            onto: timeline,
            archived: archived.filter(|it| it.timeline == history.timeline).map(|it| it.end),
            sql: sql.as_deref(),
            complete_at: complete,
            repository,
            in_place,
            show: &|step| self.show(step),
            found_damage: &|backup| self.record_damage(backup),
        };
        Ok(job.run().await?)
    }

    fn record_damage(&self, backup: &StoredBackup) {
        let found = backup.repository.map(|repository| (repository, backup.finished_at));
        self.gate.condition.send_modify(|it| {
            it.damaged.retain(|known| Some(*known) != found);
            it.damaged.extend(found);
        });
    }

    /// The target may be in the present segment, and a replay finds a time only by a later commit.
    async fn archive_newest(&self) -> Result<(), SessionError> {
        self.show("waiting until the newest WAL is archived".to_owned());
        let session = self.gate.session().await?;
        session.write_record().await?;
        let wanted = Some((session.current_timeline().await?, session.flush_lsn().await?));
        session.switch_wal().await?;
        let mut condition = self.gate.condition.subscribe();
        loop {
            let archived = condition.borrow().known.archived.segment;
            let advances = condition.wait_for(|it| it.known.archived.segment != archived);
            if archived.map(|it| (it.timeline, it.end)) >= wanted
                || tokio::time::timeout(ARCHIVE_TIMEOUT, advances).await.is_err()
            {
                return Ok(());
            }
        }
    }

    fn assignment(&self) -> Result<Assignment, TaskError> {
        let link_state = self.gate.link_state.borrow();
        link_state
            .answer
            .as_ref()
            .map(|answer| (*answer.assignment).clone())
            .ok_or(TaskError::NoAssignment)
    }

    fn show(&self, text: String) {
        self.report(TaskProgress::Running { text });
    }

    fn done(&self, text: String) {
        tracing::info!("{text}");
        self.report(TaskProgress::Done { text, history: None });
    }

    fn report(&self, progress: TaskProgress) {
        self.gate
            .condition
            .send_modify(|condition| drop(condition.tasks.insert(self.id, progress)));
    }
}
