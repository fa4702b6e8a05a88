//! The steps by which a restored copy becomes the data of this node.

use super::disk_space::{claim_wal_dir, outside_wal_dir};
use super::error::CopyError;
use super::job::{BackgroundJob, JobResult, begin_job};
use super::{begin_rebuilding, carry_over};
use crate::archive::queue;
use crate::archive::tasks::mark_of;
use crate::auto_conf;
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::options::restore::GroupOrigin;
use crate::pgconfig::{ServerConfiguration, inherited};
use crate::restore::{CopyPurpose, RestoreJob, ScratchCopy};
use crate::server::LocalServer;
use fsm::node::PlanStep;
use postgres::datadir::beside;
use postgres::instance::ServerInstance;
use postgres::{config, durable};
use program::tasks::spawn_owned;
use shared::goal::CopyOrigin;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;

/// The pause before another attempt for a new group, which transfers the whole backup again.
const RETRY: Duration = Duration::from_secs(15);

/// Without a complete copy nothing changes, and the election continues with the present data.
pub async fn install_restored(
    local: &mut LocalMember,
    server: &mut LocalServer,
    pgconfig: &mut ServerConfiguration,
) -> Result<(), StepError> {
    let assignment = local.assignment()?;
    let order = assignment.orders.restore;
    let task = assignment.archive.as_ref().map_or_default(|it| mark_of(it, order));
    let copy = ScratchCopy::new(CopyPurpose::Restore, server.instance(), &local.config().state_dir);
    let complete = copy.of_task(&task).await;
    if let Some(complete) = &complete {
        server.stop_for_new_data().await?;
        claim_wal_dir(local, server)?;
        if !local.state().rebuilding {
            keep_unarchived(local, server)?;
        }
        begin_rebuilding(local, server, None)?;
        if !complete.is_installed {
            give_own_files(local, server, &copy.instance).await?;
        }
        let installed = copy.install(complete, outside_wal_dir(local, server)).await;
        installed.map_err(|error| {
            StepError::NotSo(format!("cannot move the copy into place: {error}"))
        })?;
        pgconfig.forget_written();
        server.forget_server();
        local.notices().clear("rebuild");
    }
    local.persist(|state| {
        state.rebuilding &= complete.is_none();
        state.done.restore = order;
    })?;
    Ok(())
}

/// The task of the restore takes the files afterwards.
pub async fn give_up_data(
    local: &mut LocalMember,
    server: &mut LocalServer,
) -> Result<(), StepError> {
    server.stop_for_new_data().await?;
    if local.persisted().is_some_and(|it| it.promoted.is_some()) {
        keep_unarchived(local, server)?;
    }
    begin_rebuilding(local, server, None)
}

/// Begins the data of a new group with a backup. They are adopted afterwards like any existing cluster.
pub fn begin_from_origin(
    local: &LocalMember,
    server: &LocalServer,
    origin: GroupOrigin,
) -> Result<BackgroundJob, StepError> {
    let copy =
        ScratchCopy::new(CopyPurpose::NewGroup, server.instance(), &local.config().state_dir);
    let pause = if local.notices().warning("rebuild").is_some() { RETRY } else { Duration::ZERO };
    let wal_dir = outside_wal_dir(local, server);
    let notices = local.notices().clone();
    let task = spawn_owned(async move {
        tokio::time::sleep(pause).await;
        let made = make(&origin, &copy, wal_dir).await.map(|text| notices.repaired(text));
        made.and(copy.remove().await.map_err(CopyError::from)).map(|()| JobResult::OfNewGroup)
    });
    begin_job(local, PlanStep::Restore, CopyOrigin::Archive, watch::channel(None).1, task)
}

/// Without this WAL no later restore could return to the commits that are given up.
fn keep_unarchived(local: &LocalMember, server: &LocalServer) -> Result<(), StepError> {
    let ServerInstance { data_dir, owner, .. } = server.instance();
    let (names, dir) = (
        disk(|| queue::waiting(data_dir)).unwrap_or_default(),
        beside(data_dir.path(), "unarchived"),
    );
    if names.is_empty() {
        return Ok(());
    }
    let keep = |name: &String| {
        let (from, to) = (data_dir.wal_dir().join(name), dir.join(name));
        drop(std::fs::remove_file(&to));
        std::fs::hard_link(&from, &to).or_else(|_| durable::copy(&from, &to, owner))
    };
    disk(|| durable::create_dir(&dir, 0o700, owner))?;
    let sync = |()| durable::sync_dir(&dir).map_err(std::io::Error::other);
    let text = match disk(|| names.iter().try_for_each(keep).and_then(sync)) {
        Ok(()) => format!(
            "are kept in {}: push them to the archive before a restore that needs them",
            dir.display()
        ),
        Err(error) => format!("could not be kept: {error}"),
    };
    local
        .notices()
        .repaired(format!("WAL files of the data that were given up are not archived, and {text}"));
    Ok(())
}

/// A restore sets back the data, not the configuration.
async fn give_own_files(
    local: &LocalMember,
    server: &LocalServer,
    copy: &ServerInstance,
) -> Result<(), StepError> {
    let ServerInstance { data_dir, owner, .. } = copy;
    disk(|| {
        durable::remove(&data_dir.join(config::FILE))?;
        if let Ok(text) = std::fs::read(server.instance().data_dir.join(auto_conf::FILE)) {
            data_dir.write(auto_conf::FILE, &text, owner)?;
        }
        data_dir.set_standby(owner)
    })?;
    carry_over(local, server, copy).await.map_err(|error| StepError::NotSo(error.to_string()))
}

/// Returns what was restored, for an event.
async fn make(
    origin: &GroupOrigin,
    copy: &ScratchCopy,
    wal_dir: Option<PathBuf>,
) -> Result<String, CopyError> {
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
        complete_at: None,
        repository: None,
        in_place: false,
        show: &show,
        found_damage: &|_| (),
    };
    let restored = job.run().await?;
    inherited::disown(&copy.instance)?;
    inherited::end_archiving(&copy.instance)?;
    let task = crate::identity::process();
    copy.mark(task.to_owned(), restored).await?;
    let complete = copy.of_task(task).await.ok_or(CopyError::Removed)?;
    copy.install(&complete, wal_dir).await?;
    Ok(complete.result.text)
}
