//! Queries and commands for a primary: its standbys, the end of its log, its timeline, and the probe commit.

use super::standby::lsn;
use super::{PostgresSession, ServerNotice, SessionError, column};
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use std::path::PathBuf;
use std::time::Duration;
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;

/// The wait event of a commit that waits for standbys.
pub const SYNC_WAIT: &str = "SyncRep";

/// The function of PostgreSQL that warns of a cancelled wait. A commit can get other warnings, as near a wraparound.
const SYNC_ROUTINE: &str = "SyncRepWaitForLSN";

/// The size of a tablespace takes a system call for each of its files, of which there may be millions. Sizes are
/// estimates for a copy, which can do without them.
const SIZE_LIMIT: Duration = Duration::from_secs(10);

/// On slow storage a commit takes seconds, and a second attempt would take as long.
const FLUSH_LIMIT: Duration = Duration::from_secs(30);

/// A row of `pg_stat_replication`. Do not use `sync_state` for decisions: it combines the walsender's priority with
/// the settings of the querying session (docs/internals/postgres-facts.md, section 1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalsenderRow {
    /// The process ID of the walsender.
    pub pid: i32,
    /// The name that the client has set.
    pub application_name: String,
    /// Such as `streaming`.
    pub state: String,
    /// NULL until the first reply; a priority of 0 has no meaning until then.
    pub flush_lsn: Option<Lsn>,
    /// The replay position.
    pub replay_lsn: Option<Lsn>,
    /// If it is 0 and `flush_lsn` is not NULL, the standby releases no commit.
    pub sync_priority: i32,
    /// Only for display.
    pub sync_state: String,
    /// When its last reply was sent, by the standby's clock, in microseconds since 1970.
    pub reply_time: Option<i64>,
    /// The slot that it uses.
    pub slot_name: Option<String>,
    /// `replay_lag` in milliseconds; NULL if nothing was written recently.
    pub replay_lag_ms: Option<i64>,
}

impl WalsenderRow {
    /// Whether the row differs from `before` only by newer replies.
    pub fn stands_as(&self, before: &Self) -> bool {
        let Self { reply_time, replay_lag_ms, .. } = *before;
        Self { reply_time, replay_lag_ms, ..self.clone() } == *before
    }

    /// Whether it differs only by newer replies and positions.
    pub fn continues(&self, before: &Self) -> bool {
        let Self { flush_lsn, replay_lsn, .. } = *before;
        flush_lsn.is_some() && Self { flush_lsn, replay_lsn, ..self.clone() }.stands_as(before)
    }
}

/// A tablespace outside the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutsideTablespace {
    /// The directory, the same on every node.
    pub location: PathBuf,
    /// In bytes; 0 if the role has no permission to read it, or that takes too long.
    pub size: u64,
    /// The name of PostgreSQL's own directory in it for this version (`TABLESPACE_VERSION_DIRECTORY`).
    pub directory: String,
}

/// The result of the probe commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeCommit {
    /// The commit returned by itself: commits are released.
    Released,
    /// The commit returned with the warning that its wait was cancelled, which proves nothing.
    Cancelled(ServerNotice),
}

impl PostgresSession {
    /// The walsenders, including those of copies.
    pub async fn replication(&self) -> Result<Vec<WalsenderRow>, SessionError> {
        let rows = self.rows("ask for the standbys", REPLICATION, &[]).await?;
        rows.iter().map(walsender).collect()
    }

    /// The names in the sync set if too few of them stream, so that commits wait; otherwise none.
    pub async fn awaited_standbys(&self) -> Result<Vec<String>, SessionError> {
        let rows = self.rows("ask whether commits wait", AWAITED_STANDBYS, &[]).await?;
        rows.iter().map(|row| column(row, 0, "synchronous_standby_names")).collect()
    }

    /// Whether a copy by pgtandem waits for the checkpoint with which it begins.
    pub async fn holds_copy_for_checkpoint(&self) -> Result<bool, SessionError> {
        let sql = "SELECT EXISTS (SELECT FROM pg_stat_progress_basebackup JOIN pg_stat_activity USING (pid) \
                   WHERE application_name = $1 AND phase = 'waiting for checkpoint to finish')";
        let row = self.one("ask for the copies", sql, &[&super::COPY_APPLICATION_NAME]).await?;
        column(&row, 0, "exists")
    }

    /// `pg_current_wal_flush_lsn()`; an error on a standby.
    pub async fn flush_lsn(&self) -> Result<Lsn, SessionError> {
        let row = self.one("ask for the end of the log", FLUSH_LSN, &[]);
        lsn(&row.await?, 0, "pg_current_wal_flush_lsn")?
            .ok_or(SessionError::Answer("pg_current_wal_flush_lsn"))
    }

    /// `pg_current_wal_insert_lsn()`: the start of the next record, or of the page header before it. Fails on a
    /// standby.
    pub async fn insert_lsn(&self) -> Result<Lsn, SessionError> {
        let sql = "SELECT pg_current_wal_insert_lsn()";
        let row = self.one("ask where the log is written", sql, &[]).await?;
        lsn(&row, 0, "pg_current_wal_insert_lsn")?
            .ok_or(SessionError::Answer("pg_current_wal_insert_lsn"))
    }

    /// The timeline that a primary writes. The control file has that of the last checkpoint, which is too low for a
    /// while after a promotion.
    pub async fn current_timeline(&self) -> Result<TimelineId, SessionError> {
        let row = self.one("ask for the timeline", TIMELINE, &[]).await?;
        let digits: String = column(&row, 0, "pg_walfile_name")?;
        u32::from_str_radix(&digits, 16)
            .map(TimelineId)
            .map_err(|_| SessionError::Answer("pg_walfile_name"))
    }

    /// The timeline of the last checkpoint, which changes some time after a promotion. `pg_rewind` of PostgreSQL 15
    /// uses it: if it is still the old one on the source, no rewind is found to be required.
    pub async fn checkpoint_timeline(&self) -> Result<TimelineId, SessionError> {
        let sql = "SELECT timeline_id FROM pg_control_checkpoint()";
        let row = self.one("ask for the checkpoint's timeline", sql, &[]).await?;
        let number: i32 = column(&row, 0, "timeline_id")?;
        let number = u32::try_from(number).map_err(|_| SessionError::Answer("timeline_id"))?;
        Ok(TimelineId(number))
    }

    /// The history file of this timeline; empty for the first timeline of a cluster.
    pub async fn history_file(&self, timeline: TimelineId) -> Result<Vec<u8>, SessionError> {
        // The same name as in PostgreSQL's `TLHistoryFileName`.
        let name = format!("{:08X}.history", timeline.0);
        let rows = self.rows("ask for the history of the timeline", HISTORY_FILE, &[&name]).await?;
        rows.first().map_or(Ok(Vec::new()), |row| column(row, 0, "pg_read_binary_file"))
    }

    /// The tablespaces outside the data directory.
    pub async fn tablespaces(&self) -> Result<Vec<OutsideTablespace>, SessionError> {
        let rows = self.rows_with_sizes("ask for the tablespaces", TABLESPACES).await?;
        let read = |row: &Row| {
            let location: String = column(row, 0, "pg_tablespace_location")?;
            let size: i64 = column(row, 1, "pg_tablespace_size")?;
            let size = u64::try_from(size).unwrap_or_default();
            let directory = column(row, 2, "catalog_version_no")?;
            Ok(OutsideTablespace { location: location.into(), size, directory })
        };
        rows.iter().map(read).collect()
    }

    /// The size of the databases in the data directory, in bytes; `None` if that takes too long to find.
    pub async fn data_size(&self) -> Result<Option<u64>, SessionError> {
        let rows = self.rows_with_sizes("ask for the size of the data", DATA_SIZE).await?;
        let row = rows.first().ok_or(SessionError::Answer("a row"))?;
        let bytes: Option<i64> = column(row, 0, "pg_tablespace_size")?;
        Ok(bytes.and_then(|bytes| u64::try_from(bytes).ok()))
    }

    /// The size of the retained WAL, in bytes.
    pub async fn wal_size(&self) -> Result<u64, SessionError> {
        let row = self.one("ask for the size of the WAL", WAL_SIZE, &[]).await?;
        Ok(u64::try_from(column::<i64>(&row, 0, "pg_stat_file")?).unwrap_or_default())
    }

    /// Runs a query whose parameter says whether it measures sizes, and repeats it without them if that takes too long.
    async fn rows_with_sizes(
        &self,
        what: &'static str,
        sql: &'static str,
    ) -> Result<Vec<Row>, SessionError> {
        match self.rows_within(SIZE_LIMIT, what, sql, &[&true]).await {
            Err(SessionError::Timeout { .. }) => self.rows(what, sql, &[&false]).await,
            answer => answer,
        }
    }

    /// Writes a small record and commits it locally. All standbys reply to it immediately. Without a new record,
    /// waiting commits might wait for another `wal_receiver_status_interval`.
    pub async fn write_record(&self) -> Result<(), SessionError> {
        let sql = "SET synchronous_commit = local; \
                   SELECT pg_logical_emit_message(true, 'pgtandem', '')";
        match self.execute_as("write a record", sql, self.limit.max(FLUSH_LIMIT)).await {
            // Before a wraparound there is no transaction ID. The WAL writer flushes this record a moment later.
            Err(error) if error.code() == Some(&SqlState::PROGRAM_LIMIT_EXCEEDED) => {
                let sql = "SELECT pg_logical_emit_message(false, 'pgtandem', '')";
                self.execute_as("write a record", sql, self.limit).await
            }
            written => written,
        }
    }

    /// The oldest database, and how many transaction IDs are left until PostgreSQL refuses them (`SetTransactionIdLimit`).
    pub async fn transaction_ids_left(&self) -> Result<(String, i64), SessionError> {
        let sql = "SELECT datname::text, 2147483647::int8 - 3000000 - age(datfrozenxid) \
                     FROM pg_database WHERE datconnlimit <> -2 ORDER BY 2 LIMIT 1";
        let row = self.one("ask for the age of the databases", sql, &[]).await?;
        Ok((column(&row, 0, "datname")?, column(&row, 1, "age")?))
    }

    /// Commits the smallest transaction that waits for synchronous standbys, and waits for it up to `limit`. It needs
    /// a separate session. Another session can observe it by [`PostgresSession::backend_wait_event`] = [`SYNC_WAIT`].
    /// If the future or the session is dropped, the backend continues to wait until standbys reply, since it does not
    /// check its client meanwhile. End it with [`PostgresSession::terminate`] from another session.
    pub async fn probe(&self, limit: Duration) -> Result<ProbeCommit, SessionError> {
        // Two messages: SET applies only to statements in later messages.
        let set = "SET synchronous_commit = on";
        self.execute_as("prepare the probe", set, self.limit).await?;
        drop(self.take_notices());
        let sql = "SELECT pg_logical_emit_message(true, 'pgtandem', '')";
        self.execute_as("commit the probe", sql, limit).await?;
        let warning = self.take_notices().into_iter().find(|notice| notice.routine == SYNC_ROUTINE);
        Ok(warning.map_or(ProbeCommit::Released, ProbeCommit::Cancelled))
    }

    /// `CHECKPOINT`, which may take long on a slow disk.
    pub async fn checkpoint(&self, limit: Duration) -> Result<(), SessionError> {
        self.execute_as("write a checkpoint", "CHECKPOINT", limit).await
    }

    /// `pg_switch_wal()`.
    pub async fn switch_wal(&self) -> Result<(), SessionError> {
        self.execute_as("switch to a new WAL segment", "SELECT pg_switch_wal()", self.limit).await
    }
}

pub(super) const FLUSH_LSN: &str = "SELECT pg_current_wal_flush_lsn()";

pub(super) const TIMELINE: &str =
    "SELECT substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8)";

pub(super) const HISTORY_FILE: &str = "\
    SELECT pg_read_binary_file('pg_wal/' || name) \
      FROM pg_ls_dir('pg_wal', true, false) AS name WHERE name = $1";

/// The first number of `ANY 1 (...)` is that of the required standbys.
const AWAITED_STANDBYS: &str = "\
    SELECT regexp_split_to_table(substring(names FROM '[(](.*)[)]'), ', ') \
      FROM current_setting('synchronous_standby_names') AS names \
     WHERE substring(names FROM '[0-9]+')::int > \
           (SELECT count(*) FROM pg_stat_replication WHERE sync_priority > 0 AND state = 'streaming')";

/// `reserved_connections` exists from PostgreSQL 16 on.
const DATA_SIZE: &str = "\
    SELECT CASE WHEN $1 THEN pg_tablespace_size(dattablespace) END \
      FROM pg_database WHERE datname = current_database()";

const WAL_SIZE: &str = "\
    SELECT coalesce(sum((pg_stat_file('pg_wal/' || name, true)).size), 0)::int8 \
      FROM pg_ls_dir('pg_wal', true, false) AS name";

/// A tablespace in the data directory has a relative path (`allow_in_place_tablespaces`).
const TABLESPACES: &str = "\
    SELECT pg_tablespace_location(oid), \
           CASE WHEN $1 AND pg_has_role('pg_read_all_stats', 'USAGE') THEN pg_tablespace_size(oid) \
                ELSE 0 END::int8, \
           format('PG_%s_%s', current_setting('server_version_num')::int / 10000, \
                  catalog_version_no) \
      FROM pg_tablespace, pg_control_system() WHERE pg_tablespace_location(oid) LIKE '/%'";

const REPLICATION: &str = "\
    SELECT r.pid, r.application_name, r.state, r.flush_lsn, r.replay_lsn, r.sync_priority, \
           r.sync_state, (extract(epoch FROM r.reply_time) * 1000000)::int8, s.slot_name::text, \
           (extract(epoch FROM r.replay_lag) * 1000)::int8 \
      FROM pg_stat_replication r LEFT JOIN pg_replication_slots s ON s.active_pid = r.pid \
     ORDER BY r.application_name, r.pid";

fn walsender(row: &Row) -> Result<WalsenderRow, SessionError> {
    let text = |index, name| Ok(column::<Option<String>>(row, index, name)?.unwrap_or_default());
    Ok(WalsenderRow {
        pid: column(row, 0, "pid")?,
        application_name: text(1, "application_name")?,
        state: text(2, "state")?,
        flush_lsn: lsn(row, 3, "flush_lsn")?,
        replay_lsn: lsn(row, 4, "replay_lsn")?,
        sync_priority: column::<Option<i32>>(row, 5, "sync_priority")?.unwrap_or_default(),
        sync_state: text(6, "sync_state")?,
        reply_time: column(row, 7, "reply_time")?,
        slot_name: column(row, 8, "slot_name")?,
        replay_lag_ms: column(row, 9, "replay_lag")?,
    })
}
