//! The steps by which a restored copy becomes the data of this node.

use super::{StepError, auto_conf};
use crate::archive::queue;
use crate::archive::tasks::mark_of;
use crate::node::{JobResult, LocalNode, disk, inherited};
use crate::options::restore::GroupOrigin;
use crate::restore::{CopyPurpose, RestoreJob, ScratchCopy};
use fsm::node::PlanStep;
use postgres::instance::ServerInstance;
use postgres::{config, durable};
use shared::goal::CopyOrigin;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;

/// The pause before another attempt for a new group, which transfers the whole backup again.
const RETRY: Duration = Duration::from_secs(15);

impl LocalNode {
    /// Without a complete copy nothing changes, and the election continues with the present data.
    pub(super) async fn install_restored(&mut self) -> Result<(), StepError> {
        let assignment = self.assignment()?;
        let order = assignment.orders.restore;
        let task = assignment.archive.as_ref().map(|it| mark_of(it, order)).unwrap_or_default();
        let copy = ScratchCopy::new(CopyPurpose::Restore, &self.instance, &self.config.state_dir);
        let complete = copy.of_task(&task).await;
        if let Some(complete) = &complete {
            self.stop(true).await?;
            self.crashes.forget();
            self.claim_wal_dir()?;
            if !self.state.rebuilding {
                self.keep_unarchived()?;
            }
            self.begin_rebuilding(None)?;
            if !complete.is_installed {
                self.give_own_files(&copy.instance).await?;
            }
            let installed = copy.install(complete, self.wal_dir()).await;
            installed.map_err(|error| {
                StepError::NotSo(format!("cannot move the copy into place: {error}"))
            })?;
            self.hba = None;
            self.forget_server();
        }
        self.persist(|state| {
            state.rebuilding &= complete.is_none();
            state.done.restore = order;
        })?;
        Ok(())
    }

    /// Without this WAL no later restore could return to the commits that are given up.
    fn keep_unarchived(&mut self) -> Result<(), StepError> {
        let ServerInstance { data_dir, owner, .. } = &self.instance;
        let (names, dir) = (
            disk(|| queue::waiting(data_dir)).unwrap_or_default(),
            super::beside(data_dir.path(), "unarchived"),
        );
        if names.is_empty() {
            return Ok(());
        }
        let keep = |name: &String| {
            let (from, to) = (data_dir.wal_dir().join(name), dir.join(name));
            drop(std::fs::remove_file(&to));
            std::fs::hard_link(&from, &to).or_else(|_| std::fs::copy(&from, &to).map(drop))?;
            owner.chown(&to).map_err(std::io::Error::other)
        };
        disk(|| durable::create_dir(&dir, 0o700, owner))?;
        let text = match disk(|| names.iter().try_for_each(keep)) {
            Ok(()) => format!(
                "are kept in {}: push them to the archive before a restore that needs them",
                dir.display()
            ),
            Err(error) => format!("could not be kept: {error}"),
        };
        self.in_force.repaired(format!(
            "WAL files of the data that were given up are not archived, and {text}"
        ));
        Ok(())
    }

    /// A restore sets back the data, not the configuration.
    async fn give_own_files(&self, copy: &ServerInstance) -> Result<(), StepError> {
        let ServerInstance { data_dir, owner, .. } = copy;
        disk(|| {
            durable::remove(&data_dir.join(config::FILE))?;
            if let Ok(text) = std::fs::read(self.instance.data_dir.join(auto_conf::FILE)) {
                data_dir.write(auto_conf::FILE, &text, owner)?;
            }
            data_dir.set_standby(owner)
        })?;
        self.carry_over(copy).await.map_err(StepError::NotSo)
    }

    /// Whether the group has no data yet, so that nothing depends on this node.
    pub(crate) fn is_restoring_origin(&self) -> bool {
        let is_new =
            self.persisted().is_some_and(|known| known.assignment.system_identifier.is_none());
        self.config.origin.is_some() && self.state.rebuilding && is_new
    }

    /// Begins the data of a new group with a backup. They are adopted afterwards like any existing cluster.
    pub(super) fn begin_from_origin(&mut self, origin: GroupOrigin) -> Result<(), StepError> {
        let copy = ScratchCopy::new(CopyPurpose::NewGroup, &self.instance, &self.config.state_dir);
        let pause = if self.warnings.contains_key("rebuild") { RETRY } else { Duration::ZERO };
        let wal_dir = self.wal_dir();
        let task = tokio::spawn(async move {
            tokio::time::sleep(pause).await;
            let made = make(&origin, &copy, wal_dir).await;
            made.and(copy.remove().await.map_err(|error| error.to_string()))
                .map(|()| JobResult::OfNewGroup)
        });
        self.begin_job(PlanStep::Restore, CopyOrigin::Archive, watch::channel(None).1, task)?;
        Err(StepError::NotYet("the restore"))
    }
}

async fn make(
    origin: &GroupOrigin,
    copy: &ScratchCopy,
    wal_dir: Option<PathBuf>,
) -> Result<(), String> {
    let last = watch::Sender::new(String::new());
    let show = |step: String| {
        if last.send_replace(step.clone()) != step {
            tracing::info!("{step}");
        }
    };
    let GroupOrigin { source, target, timeline } = origin;
    let job = RestoreJob {
        source,
        copy,
        target,
        timeline: *timeline,
        history: None,
        onto: None,
        archived: None,
        sql: None,
        show: &show,
    };
    let restored = job.run().await.map_err(|error| error.to_string())?;
    tracing::info!("{}", restored.text);
    inherited::disown(&copy.instance)
        .and_then(|()| inherited::end_archiving(&copy.instance))
        .map_err(|error| error.in_full())?;
    let task = crate::run::identity::process();
    copy.mark(task.to_owned(), restored).await.map_err(|error| error.to_string())?;
    let complete = copy.of_task(task).await.ok_or("the copy was removed")?;
    copy.install(&complete, wal_dir).await.map_err(|error| error.to_string())
}
