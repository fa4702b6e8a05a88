//! Rule 10: the admission slot of this node on its upstream. Writes may wait for it, so independent queries are sent
//! together.
//!
//! Base backups and fetches never run under a member name, since two walsenders with one name would count twice. If the
//! slot of a valid admission was dropped by hand, the standby creates it again: all WAL since its proof came from that
//! upstream.

use super::compare::{UpstreamLog, check_end_of_log};
use super::confirm::{confirm, confirm_standby, connect};
use super::logins::{EarlyLogins, log_in_for_stream};
use super::receiver::{AdmittedLog, KeeperReceiver};
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::pgconfig::managed::{has_upstream, stream_silence};
use crate::server::LocalServer;
use fsm::node::LogEnd;
use fsm::node::view::{LogEvent, ProvenAdmission};
use postgres::instance::ServerInstance;
use postgres::session::PostgresSession;
use postgres::timelines;
use postgres::wal::{ContinuedLog, TornRecord};
use shared::ids::{NodeId, Ticket};

/// Verifies the log, and creates the admission slot for this node. If it `is_new`, a clone or a rewind has just made it.
pub async fn admit(
    local: &mut LocalMember,
    server: &mut LocalServer,
    upstream: NodeId,
    admission: Ticket,
    is_new: bool,
) -> Result<(), StepError> {
    let session = connect(local, upstream).await?;
    let epoch = local.assignment()?.epoch;
    let admitted = ProvenAdmission { upstream, epoch, admission };
    admit_by(local, server, &session, admitted, is_new).await.map(drop)
}

/// The same for a standby without an upstream, whose keeper then receives the WAL (rule 29). `None` if the standby had to
/// be stopped.
pub async fn admit_and_receive(
    local: &mut LocalMember,
    server: &mut LocalServer,
    logins: &mut EarlyLogins,
    upstream: NodeId,
    admission: Ticket,
) -> Result<Option<KeeperReceiver>, StepError> {
    let assignment = local.assignment()?;
    let (epoch, silence) = (assignment.epoch, stream_silence(assignment));
    let member = assignment.member(upstream).ok_or(StepError::NotYet("its upstream"))?;
    let (session, login) = if let Some(early) = logins.take(upstream).await {
        early
    } else {
        let login = log_in_for_stream(local.replicator_at(member));
        (connect(local, upstream).await?, login)
    };
    let admitted = ProvenAdmission { upstream, epoch, admission };
    let theirs = admit_by(local, server, &session, admitted, false).await?;
    let (Some(end), Some(_)) = (server.log().end().lsn(), server.running()) else {
        return Ok(None);
    };
    let control = server.known_control().await?;
    let ServerInstance { data_dir, owner, .. } = server.instance().clone();
    let log = ContinuedLog {
        timeline: disk(|| timelines::own_history(&data_dir, &control))?.timeline,
        archives: archive_mode(server).await? == "always",
        dir: data_dir,
        owner,
        segment_size: control.wal_segment_size,
        end,
        history: theirs.history,
        history_text: theirs.history_text,
    };
    server.set_receiving(true);
    let slot = local.id().admission_slot(admission);
    Ok(Some(KeeperReceiver::start(local, AdmittedLog { log, slot, silence, session, login })))
}

/// From the files if the standby admits no session.
async fn archive_mode(server: &LocalServer) -> Result<String, StepError> {
    if let Some(session) = server.open_session() {
        return Ok(session.current_setting("archive_mode").await?);
    }
    let configured = server.instance().configured("archive_mode").await;
    configured.map_err(|error| StepError::NotSo(error.to_string()))
}

async fn admit_by(
    local: &mut LocalMember,
    server: &mut LocalServer,
    session: &PostgresSession,
    admitted: ProvenAdmission,
    is_new: bool,
) -> Result<UpstreamLog, StepError> {
    let name = local.id().admission_slot(admitted.admission);
    let (confirmed, slots, theirs) = tokio::join!(
        confirm(local, session, admitted.upstream),
        session.slots(),
        UpstreamLog::query(local, session)
    );
    confirmed?;
    let theirs = theirs?;
    if !is_new && has_upstream(server) {
        // It connects as soon as the slot exists.
        check_end_of_log(local, server, session, &theirs).await?;
    }
    if slots?.iter().any(|slot| slot.name == name && slot.is_lost()) {
        session.drop_slot(&name).await?;
    }
    // The log of a copy is a prefix of the primary's by the way it was made, and has no established end yet.
    let compared = async {
        if is_new { Ok(()) } else { check_end_of_log(local, server, session, &theirs).await }
    };
    let (created, compared) = tokio::join!(session.create_slot(&name, true), compared);
    created?;
    if local.follows_standby()? {
        // The upstream may have been promoted before the slot existed. It has then already dropped older slots,
        // and this slot would admit a log that was not compared with its new WAL.
        confirm_standby(local, session, admitted.upstream).await?;
    }
    compared?;
    if !is_new {
        give_up_torn_record(local, server, &theirs).await?;
    }
    local.persist(|state| {
        state.rebuilding = false;
        state.record(LogEvent::Admitted(admitted));
    })?;
    Ok(theirs)
}

/// Stops a server that waits for the rest of a record which no node will send, and lets its next start skip that record.
async fn give_up_torn_record(
    local: &LocalMember,
    server: &mut LocalServer,
    theirs: &UpstreamLog,
) -> Result<(), StepError> {
    let control = server.known_control().await?;
    let (log, size) = (server.log(), control.wal_segment_size);
    let is_torn = log.extent.is_some_and(|extent| extent.is_torn_across_segments(size));
    let (true, Some(end)) = (is_torn, log.end().lsn()) else { return Ok(()) };
    let ServerInstance { data_dir, owner, .. } = server.instance().clone();
    let own = disk(|| timelines::own_history(&data_dir, &control))?;
    let Some(torn) = TornRecord::find(end, &own, &theirs.history, size) else { return Ok(()) };
    if server.running().is_some() && log.end() == LogEnd::Final(end) {
        // A start would begin the replay again.
        return Err(StepError::NotYet("the replay"));
    }
    tracing::info!(
        node.id = local.id().0,
        "restarting PostgreSQL: it waits for the rest of the record at {end}, where a new timeline begins"
    );
    server.stop_immediately().await?;
    let newest = (theirs.history.timeline, &*theirs.history_text);
    disk(|| timelines::write_histories(&data_dir, own.timeline, newest, &owner))?;
    disk(|| torn.supersede(&data_dir, &owner)).map_err(|error| {
        StepError::NotSo(format!("cannot create the first segment of the new timeline: {error}"))
    })
}
