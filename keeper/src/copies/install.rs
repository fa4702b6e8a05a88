//! Moves a complete copy into the place of the old data.
//!
//! What must hold: each step can be repeated, so a keeper that has ended in between continues. The old data are given up
//! by then, and the copy may be the last one.

use super::error::CopyError;
use super::job::{BackgroundJob, JobResult, begin_job};
use super::staging;
use crate::disk::disk_in_task;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use fsm::node::PlanStep;
use postgres::backup_label;
use postgres::datadir::DataDir;
use postgres::durable::{parent, remove_tree, sync_dir};
use postgres::instance::ServerInstance;
use program::tasks::spawn_owned;
use shared::goal::CopyOrigin;
use shared::ids::{Epoch, NodeId};
use std::{fs, io};
use tokio::sync::watch;

/// Leaves the old data in the directory `old` beside it. Blocks on the disk.
pub(super) fn install(data: &DataDir, copy: &ServerInstance) -> io::Result<()> {
    let (place, new, old) = (data.place(), copy.data_dir.path(), data.beside("old"));
    staging::install(data, copy)?;
    if place.exists() {
        remove_tree(&old)?;
        fs::rename(&place, &old)?;
    }
    if let Err(error) = fs::rename(new, &place) {
        fs::rename(old, &place)?;
        return Err(error);
    }
    sync_dir(parent(&place)).map_err(io::Error::other)
}

/// Continues the installation that an earlier process has begun.
pub(super) fn resume(
    local: &LocalMember,
    server: &LocalServer,
    from: NodeId,
) -> Result<BackgroundJob, StepError> {
    let data = server.instance().data_dir.clone();
    let copy =
        ServerInstance { data_dir: DataDir::new(data.beside("new")), ..server.instance().clone() };
    let task = spawn_owned(disk_in_task(move || {
        if copy.data_dir.path().exists() {
            install(&data, &copy)?;
        }
        fs::metadata(data.join(backup_label::FILE))
            .map(|_| JobResult::Cloned)
            .map_err(|error| CopyError::Cannot("find the complete clone", error))
    }));
    let (origin, progress) = (CopyOrigin::Node(from), watch::channel(None).1);
    let job = begin_job(local, PlanStep::Clone { from }, origin, progress, task)?;
    // Its epoch is not known, so the log is compared before its admission.
    Ok(BackgroundJob { purpose: (origin, Epoch(0)), ..job })
}
