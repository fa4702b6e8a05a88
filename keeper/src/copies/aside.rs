//! Old data that stay whole beside a clone, and count again if it is abandoned (docs/internals/safety.md, rule 11).
//!
//! What must hold: the clone changes or moves them only after the keeper has stored that they are given up.
//!
//! The old data may have the only other copy of a commit. So if they stay whole, the keeper stores what it knew of
//! them, and gives them up durably before the clone changes one of their files, or when it is complete. Until then, a
//! goal other than to follow in the same epoch abandons the clone. The node then is as if its PostgreSQL had only been
//! stopped: a witness and a source. It ranks with the damaged candidates, and is cloned again unless it is elected or
//! rule 28 keeps its data. A complete clone has the WAL up to its end, which is beyond F. So it counts even if its
//! source is lost before the admission. The keeper stores that it is complete before it moves it into place, and
//! continues with that after a crash.

use super::error::CopyError;
use super::{begin_rebuilding, forget_log, logs, save_own_files, staging};
use crate::disk::{disk, disk_in_task};
use crate::error::StepError;
use crate::integrity::continuity::after_own_stop;
use crate::member::LocalMember;
use crate::pgconfig::ServerConfiguration;
use crate::server::LocalServer;
use fsm::node::view::{LogEvent, PersistedState};
use postgres::datadir::DataDir;
use postgres::durable::{parent, remove_tree, sync_dir};
use shared::ids::NodeId;
use shared::lsn::LogPosition;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;
use std::{fs, io};
use tokio::sync::{mpsc, oneshot};

/// Why a clone needs the place of the old data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplacementCause {
    /// It cannot continue otherwise.
    MakeRoom,
    /// It is a complete clone of the primary, and counts from now on.
    Install,
}

type AskedPermit = (ReplacementCause, oneshot::Sender<()>);

/// The side of the clone. The default is that of a clone whose old data are given up already.
#[derive(Debug, Default)]
pub(super) struct ReplacementPermit(Option<mpsc::UnboundedSender<AskedPermit>>);

/// The side of the keeper.
#[derive(Debug)]
pub struct ReplacementRequest(mpsc::UnboundedReceiver<AskedPermit>);

impl ReplacementPermit {
    /// Waits until the old data may be changed.
    pub(super) async fn obtain(&mut self, cause: ReplacementCause) -> Result<(), CopyError> {
        let Some(keeper) = &self.0 else { return Ok(()) };
        let (grant, granted) = oneshot::channel();
        keeper.send((cause, grant)).map_err(|_| CopyError::OldDataNeeded)?;
        granted.await.map_err(|_| CopyError::OldDataNeeded)?;
        self.0 = None;
        Ok(())
    }
}

impl ReplacementRequest {
    /// Gives up the old data if the clone from this source waits for that.
    pub(super) fn answer(&mut self, local: &mut LocalMember, source: Option<NodeId>) {
        let Ok((cause, grant)) = self.0.try_recv() else { return };
        let stored = local.persist(|state| {
            forget_log(state, None);
            state.installs_clone = source.filter(|_| cause == ReplacementCause::Install);
        });
        match stored {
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
        remove_replaced(server)?;
        let stopped = after_own_stop(server);
        server.forget_data();
        local.persist(|state| {
            state.rebuilding = true;
            state.last_server = stopped.unwrap_or_else(|| state.last_server.clone());
            state.record(LogEvent::SetAside { min_position });
        })?;
    }
    let (permit, asked) = mpsc::unbounded_channel();
    Ok((ReplacementPermit(Some(permit)), Some(ReplacementRequest(asked))))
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
    if let Err(error) = disk_in_task(move || {
        staging::discard(&dir).and_then(|()| throw_away(&dir, &dir.beside("new")))
    })
    .await
    {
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

/// Removes data that were given up after a clone had taken their place.
pub(super) fn remove_replaced(server: &LocalServer) -> Result<(), StepError> {
    let dir = &server.instance().data_dir;
    disk(|| throw_away(dir, &dir.beside("old")))
        .map_err(|error| StepError::NotSo(format!("cannot remove the replaced data: {error}")))
}

/// Removes a directory in the background, so that no election waits for a large one.
fn throw_away(data: &DataDir, dir: &Path) -> io::Result<()> {
    static REMOVAL: Mutex<Option<JoinHandle<io::Result<()>>>> = Mutex::new(None);
    if !dir.exists() {
        return Ok(());
    }
    let (waste, mut removal) =
        (data.beside("waste"), REMOVAL.lock().unwrap_or_else(PoisonError::into_inner));
    drop(removal.take().map(JoinHandle::join));
    remove_tree(&waste)?;
    fs::rename(dir, &waste)?;
    sync_dir(parent(&waste)).map_err(io::Error::other)?;
    *removal = Some(std::thread::spawn(move || remove_tree(&waste)));
    Ok(())
}
