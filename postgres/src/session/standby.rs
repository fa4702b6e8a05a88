//! Queries for a standby: recovery and replay.

use super::{PostgresSession, SessionError, column};
use postgres_types::PgLsn;
use shared::ids::{SystemIdentifier, TimelineId};
use shared::lsn::Lsn;
use tokio_postgres::Row;

/// The state of recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryStatus {
    /// `pg_is_in_recovery()`.
    pub in_recovery: bool,
    /// `pg_last_wal_receive_lsn()`; NULL after each restart until WAL was received.
    pub receive_lsn: Option<Lsn>,
    /// `pg_last_wal_replay_lsn()`.
    pub replay_lsn: Option<Lsn>,
    /// `pg_is_wal_replay_paused()`.
    pub replay_paused: bool,
    /// The wait event of the startup process.
    pub startup_wait_event: Option<String>,
    /// The number of walreceiver processes, connected or not.
    pub walreceivers: i64,
    /// The `primary_conninfo` in force. It may contain a password that a user has set, so it must not be logged.
    pub primary_conninfo: String,
    /// The `primary_slot_name` in force.
    pub primary_slot_name: String,
    /// The row of `pg_stat_wal_receiver`. A missing row proves nothing.
    pub receiver: Option<WalReceiver>,
}

/// A row of `pg_stat_wal_receiver`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalReceiver {
    /// The process ID.
    pub pid: i32,
    /// Such as `streaming`.
    pub status: String,
    /// `received_tli`.
    pub received_timeline: Option<TimelineId>,
    /// `flushed_lsn`.
    pub flushed_lsn: Option<Lsn>,
    /// The slot it streams from.
    pub slot_name: Option<String>,
    /// The host that it is connected to.
    pub sender_host: Option<String>,
    /// The port that it is connected to.
    pub sender_port: Option<i32>,
    /// `latest_end_lsn`: the end of the sender's log according to its last message, which may contain no WAL
    /// (`ProcessWalSndrMessage` in `walreceiver.c`).
    pub latest_end_lsn: Option<Lsn>,
}

/// The stream of a server, as visible to a standby that wants to stream from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamStatus {
    /// `pg_is_in_recovery()`.
    pub in_recovery: bool,
    /// Identifies the cluster.
    pub system_identifier: SystemIdentifier,
    /// The slot and the timeline of its walreceiver, if that streams.
    pub receives: Option<(String, TimelineId)>,
}

impl PostgresSession {
    /// Queries the state of recovery. Only a superuser and members of `pg_monitor` can see `primary_conninfo` and the
    /// activity of other processes.
    pub async fn recovery(&self) -> Result<RecoveryStatus, SessionError> {
        let row = self.one("ask how recovery stands", RECOVERY, &[]).await?;
        Ok(RecoveryStatus {
            in_recovery: column(&row, 0, "pg_is_in_recovery")?,
            receive_lsn: lsn(&row, 1, "pg_last_wal_receive_lsn")?,
            replay_lsn: lsn(&row, 2, "pg_last_wal_replay_lsn")?,
            replay_paused: column::<Option<bool>>(&row, 3, "pg_is_wal_replay_paused")?
                .unwrap_or_default(),
            startup_wait_event: column(&row, 4, "wait_event")?,
            walreceivers: column(&row, 5, "walreceivers")?,
            primary_conninfo: column(&row, 6, "primary_conninfo")?,
            primary_slot_name: column(&row, 7, "primary_slot_name")?,
            receiver: receiver(&row)?,
        })
    }

    /// The stream that the server receives. The role needs `pg_read_all_stats`.
    pub async fn stream(&self) -> Result<StreamStatus, SessionError> {
        let sql = "SELECT pg_is_in_recovery(), c.system_identifier, r.slot_name, r.received_tli \
                     FROM pg_control_system() c \
                     LEFT JOIN pg_stat_wal_receiver r ON r.status = 'streaming'";
        let row = self.one("ask what it streams", sql, &[]).await?;
        let system: i64 = column(&row, 1, "system_identifier")?;
        let slot: Option<String> = column(&row, 2, "slot_name")?;
        let timeline: Option<i32> = column(&row, 3, "received_tli")?;
        let timeline = timeline.and_then(|number| u32::try_from(number).ok()).map(TimelineId);
        Ok(StreamStatus {
            in_recovery: column(&row, 0, "pg_is_in_recovery")?,
            system_identifier: SystemIdentifier(system.cast_unsigned()),
            receives: slot.zip(timeline),
        })
    }

    /// The replay position of a standby; available to every role.
    pub async fn replayed(&self) -> Result<Option<Lsn>, SessionError> {
        let sql = "SELECT pg_last_wal_replay_lsn()";
        lsn(&self.one("ask how far a standby is", sql, &[]).await?, 0, "pg_last_wal_replay_lsn")
    }

    /// Resumes a paused replay.
    pub async fn resume_replay(&self) -> Result<(), SessionError> {
        self.execute_as("resume replay", "SELECT pg_wal_replay_resume()", self.limit).await
    }
}

const RECOVERY: &str = "\
    SELECT pg_is_in_recovery(), pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn(), \
           CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END, \
           (SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup' LIMIT 1), \
           (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'walreceiver'), \
           current_setting('primary_conninfo'), current_setting('primary_slot_name'), \
           r.pid, r.status, r.received_tli, r.flushed_lsn, r.slot_name, r.sender_host, r.sender_port, \
           r.latest_end_lsn \
      FROM (SELECT 1) one LEFT JOIN pg_stat_wal_receiver r ON true";

fn receiver(row: &Row) -> Result<Option<WalReceiver>, SessionError> {
    let Some(pid) = column(row, 8, "pid")? else { return Ok(None) };
    let timeline: Option<i32> = column(row, 10, "received_tli")?;
    Ok(Some(WalReceiver {
        pid,
        status: column::<Option<String>>(row, 9, "status")?.unwrap_or_default(),
        received_timeline: timeline.and_then(|number| u32::try_from(number).ok()).map(TimelineId),
        flushed_lsn: lsn(row, 11, "flushed_lsn")?,
        slot_name: column(row, 12, "slot_name")?,
        sender_host: column(row, 13, "sender_host")?,
        sender_port: column(row, 14, "sender_port")?,
        latest_end_lsn: lsn(row, 15, "latest_end_lsn")?,
    }))
}

/// A nullable `pg_lsn` column.
pub(super) fn lsn(
    row: &Row,
    index: usize,
    name: &'static str,
) -> Result<Option<Lsn>, SessionError> {
    Ok(column::<Option<PgLsn>>(row, index, name)?.map(|lsn| Lsn(u64::from(lsn))))
}
