//! Rule 10: the admission slot of this node on its upstream.

use super::compare::{check_end_of_log, history_of};
use super::confirm::{confirm_standby, confirmed};
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::pgconfig::managed::has_upstream;
use crate::server::LocalServer;
use fsm::node::view::{LogEvent, ProvenAdmission};
use postgres::instance::ServerInstance;
use postgres::session::PostgresSession;
use postgres::timelines;
use postgres::wal::TornRecord;
use shared::ids::{NodeId, Ticket};

/// Rule 10: after the log was verified, creates the admission slot for this node and drops older ones. If it `is_new`,
/// a clone or a rewind has just made it.
pub async fn admit(
    local: &mut LocalMember,
    server: &mut LocalServer,
    upstream: NodeId,
    admission: Ticket,
    is_new: bool,
) -> Result<(), StepError> {
    let session = confirmed(local, upstream).await?;
    let name = local.id().admission_slot(admission);
    if !is_new && has_upstream(server) {
        // It connects as soon as the slot exists.
        check_end_of_log(local, server, &session).await?;
    }
    if session.slots().await?.iter().any(|slot| slot.name == name && slot.is_lost()) {
        session.drop_slot(&name).await?;
    }
    session.create_slot(&name, true).await?;
    if local.follows_standby()? {
        // The upstream may have been promoted before the slot existed. It has then already dropped older slots,
        // and this slot would admit a log that was not compared with its new WAL.
        confirm_standby(local, &session, upstream).await?;
    }
    // The log of a copy is a prefix of the primary's by the way it was made, and has no established end yet.
    if !is_new {
        check_end_of_log(local, server, &session).await?;
        give_up_torn_record(local, server, &session).await?;
    }
    let epoch = local.assignment()?.epoch;
    local.persist(|state| {
        state.rebuilding = false;
        state.record(LogEvent::Admitted(ProvenAdmission { upstream, epoch, admission }));
    })?;
    Ok(())
}

/// Stops a server that waits for the rest of a record which no node will send, and lets its next start skip that record.
async fn give_up_torn_record(
    local: &LocalMember,
    server: &mut LocalServer,
    upstream: &PostgresSession,
) -> Result<(), StepError> {
    let control = server.known_control().await?;
    let (log, size) = (server.log(), control.wal_segment_size);
    let is_torn = log.extent.is_some_and(|extent| extent.is_torn_across_segments(size));
    let (true, Some(end)) = (is_torn, log.end().lsn()) else { return Ok(()) };
    let ServerInstance { data_dir, owner, .. } = server.instance().clone();
    let own = disk(|| timelines::own_history(&data_dir, &control))?;
    let theirs = history_of(local, upstream).await?;
    let Some(torn) = TornRecord::find(end, &own, &theirs, size) else { return Ok(()) };
    let file = upstream.history_file(theirs.timeline).await?;
    tracing::info!(
        node.id = local.id().0,
        "restarting PostgreSQL: it waits for the rest of the record at {end}, where a new timeline begins"
    );
    server.stop_immediately().await?;
    let newest = (theirs.timeline, &*String::from_utf8_lossy(&file));
    disk(|| timelines::write_histories(&data_dir, own.timeline, newest, &owner))?;
    disk(|| torn.supersede(&data_dir, &owner)).map_err(|error| {
        StepError::NotSo(format!("cannot create the first segment of the new timeline: {error}"))
    })
}
