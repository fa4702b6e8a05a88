//! Old data that stay whole beside a clone, and count again if it is abandoned (docs/internals/safety.md, rule 11).
//!
//! What must hold: the clone changes them only after the keeper has stored that they are given up.

use super::error::CopyError;
use super::{begin_rebuilding, logs, save_own_files, staging};
use crate::disk::disk_in_task;
use crate::error::StepError;
use crate::integrity::continuity::after_own_stop;
use crate::member::LocalMember;
use crate::pgconfig::ServerConfiguration;
use crate::server::LocalServer;
use fsm::node::view::{LogEvent, PersistedState};
use postgres::datadir::DataDir;
use postgres::durable::remove_tree;
use shared::lsn::LogPosition;
use std::{fs, io};
use tokio::sync::{mpsc, oneshot};

/// The side of the clone. The default is that of a clone whose old data are given up already.
#[derive(Debug, Default)]
pub(super) struct ReplacementPermit(Option<mpsc::UnboundedSender<oneshot::Sender<()>>>);

/// The side of the keeper.
#[derive(Debug)]
pub struct ReplacementRequest(mpsc::UnboundedReceiver<oneshot::Sender<()>>);

impl ReplacementPermit {
    /// Waits until the old data may be changed.
    pub(super) async fn obtain(&self) -> Result<(), CopyError> {
        let Some(keeper) = &self.0 else { return Ok(()) };
        let (grant, granted) = oneshot::channel();
        keeper.send(grant).map_err(|_| CopyError::OldDataNeeded)?;
        granted.await.map_err(|_| CopyError::OldDataNeeded)
    }
}

impl ReplacementRequest {
    /// Gives up the old data if the clone waits for that.
    pub(super) fn answer(&mut self, local: &mut LocalMember, server: &mut LocalServer) {
        let Ok(grant) = self.0.try_recv() else { return };
        match begin_rebuilding(local, server, None) {
            Ok(()) => grant.send(()).unwrap_or_default(),
            Err(error) => tracing::warn!("cannot give up the old data: {error}"),
        }
    }
}

/// Sets the data of a stopped server aside if the clone `is_beside` them, and gives them up otherwise.
pub(super) fn begin(
    local: &mut LocalMember,
    server: &mut LocalServer,
    min_position: LogPosition,
    is_beside: bool,
) -> Result<(ReplacementPermit, Option<ReplacementRequest>), StepError> {
    let (is_whole, persisted) = (!local.state().rebuilding, local.persisted());
    let is_aside = persisted.is_some_and(|it| it.aside.is_some());
    let is_worth = is_whole && persisted.is_some_and(PersistedState::is_worth_setting_aside);
    if !is_beside || !is_worth && !is_aside {
        begin_rebuilding(local, server, Some(min_position))?;
        return Ok((ReplacementPermit::default(), None));
    }
    if is_worth {
        save_own_files(local, server)?;
        let stopped = after_own_stop(server);
        server.forget_data();
        local.persist(|state| {
            state.rebuilding = true;
            state.last_server = stopped.unwrap_or_else(|| state.last_server.clone());
            state.record(LogEvent::SetAside { min_position });
        })?;
    }
    let (permit, request) = mpsc::unbounded_channel();
    Ok((ReplacementPermit(Some(permit)), Some(ReplacementRequest(request))))
}

/// Removes the incomplete clone, and uses the old data again.
pub async fn take_back(
    local: &mut LocalMember,
    server: &mut LocalServer,
    pgconfig: &mut ServerConfiguration,
) -> Result<(), StepError> {
    server.stop_for_new_data().await?;
    let dir = server.instance().data_dir.clone();
    logs::bring_back(server.instance(), &dir).await;
    if let Err(error) = disk_in_task(move || discard_clone(&dir)).await {
        tracing::warn!("cannot remove the incomplete clone: {error}");
    }
    local.persist(|state| {
        state.rebuilding = false;
        state.record(LogEvent::TakenBack);
    })?;
    pgconfig.forget_written();
    server.forget_server();
    local.notices().clear("rebuild");
    tracing::info!(node.id = local.id().0, "the clone is abandoned, and the old data count again");
    Ok(())
}

/// An election does not wait for the removal of a large directory.
fn discard_clone(dir: &DataDir) -> io::Result<()> {
    staging::discard(dir)?;
    let (clone, waste) = (dir.beside("new"), dir.beside("old"));
    if clone.exists() {
        remove_tree(&waste)?;
        fs::rename(clone, &waste)?;
        std::thread::spawn(move || remove_tree(&waste));
    }
    Ok(())
}
