//! Finds the end of the log of a cleanly stopped primary, and whether that of a standby is complete.
//!
//! A fast shutdown ends the log with a shutdown checkpoint, whose *start* is in the control file. Its length differs
//! between major versions, so it is read with `pg_waldump`; its end follows from the page layout of WAL
//! (`XLogBytePosToEndRecPtr` in PostgreSQL's xlog.c). A search for the first unreadable record would depend on the
//! old content of recycled segments.
//!
//! Not here: the end of the log of a standby, which only its startup process can establish (rule 4).

use crate::control::{ClusterState, ControlData, ControlError};
use crate::instance::ServerInstance;
use crate::programs::PostgresProgram;
use crate::run::{self, ProgramError};
use crate::{segment, timelines};
use shared::lsn::Lsn;
use std::time::Duration;

/// The program reads one record of one segment.
const LIMIT: Duration = Duration::from_secs(10);
/// The program reads all WAL since the last checkpoint.
const READ_LIMIT: Duration = Duration::from_mins(10);

/// `SizeOfXLogShortPHD` and `SizeOfXLogLongPHD` in PostgreSQL's `xlog_internal.h`: the header of each
/// WAL page, and of the first page of a segment.
const SHORT_HEADER: u64 = 24;
const LONG_HEADER: u64 = 40;

/// Why the end of the log is unknown.
#[derive(Debug, thiserror::Error)]
pub enum EndOfWalError {
    /// The control file cannot be read.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// `pg_waldump` failed.
    #[error(transparent)]
    Run(#[from] ProgramError),
    /// The cluster was not a primary, or was not stopped cleanly.
    #[error("the cluster is {0:?}, not a primary that was shut down cleanly")]
    NotCleanlyShutDown(ClusterState),
    /// The record at the checkpoint's location is not a shutdown checkpoint.
    #[error("pg_waldump shows no shutdown checkpoint at {location}: {output}")]
    NoShutdownCheckpoint {
        /// The location of the checkpoint.
        location: Lsn,
        /// The output of `pg_waldump`.
        output: String,
    },
}

/// The end of the log of a cleanly stopped primary. It equals the receive position of a standby that has received
/// everything.
pub async fn end_of_wal_after_clean_shutdown(
    instance: &ServerInstance,
    control: &ControlData,
) -> Result<Lsn, EndOfWalError> {
    if control.state != ClusterState::ShutDown {
        return Err(EndOfWalError::NotCleanlyShutDown(control.state));
    }
    let location = control.checkpoint;
    let mut command = run::command(instance, PostgresProgram::PgWaldump);
    command.arg("-p").arg(instance.data_dir.wal_dir());
    command.args(["-t", &control.timeline.to_string(), "-s", &location.to_string(), "-n", "1"]);
    command.args(segments(instance, control));
    let output = run::run(command, PostgresProgram::PgWaldump, "", LIMIT).await?;
    let length = shutdown_checkpoint_length(&output.stdout, location);
    let (page, segment) = (control.wal_block_size, control.wal_segment_size);
    length.and_then(|length| end_of_record(location, length, page, segment)).ok_or_else(|| {
        EndOfWalError::NoShutdownCheckpoint { location, output: run::last_lines(&output.stdout, 2) }
    })
}

/// Whether the WAL files end before the position at which a standby becomes consistent; `None` if that is unknown. Only
/// the newest timeline is read.
pub async fn ends_before_consistency(instance: &ServerInstance) -> Option<bool> {
    let control = instance.control_data().await.ok()?;
    let (end, timeline) = control.min_recovery_end.zip(control.min_recovery_timeline)?;
    let history = timelines::own_history(&instance.data_dir, &control).ok()?;
    let start = control.redo.max(history.start());
    if history.timeline != timeline || start >= end {
        return None;
    }
    let mut command = run::command(instance, PostgresProgram::PgWaldump);
    command.arg("-q").arg("-p").arg(instance.data_dir.wal_dir());
    command.args(["-s", &start.to_string(), "-e", &end.to_string()]);
    command.args(
        [start, Lsn(end.0 - 1)].map(|it| segment::name(timeline, it, control.wal_segment_size)),
    );
    let Err(error) = run::run(command, PostgresProgram::PgWaldump, "", READ_LIMIT).await else {
        return Some(false);
    };
    // A restartpoint may have removed the first files meanwhile.
    let is_same = instance.control_data().await.ok()?.redo == control.redo;
    let has_failed =
        matches!(error, ProgramError::Failed { status, .. } if status.code() == Some(1));
    (is_same && has_failed).then_some(true)
}

/// The segment of the checkpoint, and the next one if it exists, since the record may cross the boundary. Without a
/// file name, `pg_waldump` reads the segment size from the first file in the directory, and fails if that is a
/// preallocated segment without content.
fn segments(instance: &ServerInstance, control: &ControlData) -> Vec<String> {
    let size = control.wal_segment_size;
    let name = |lsn| segment::name(control.timeline, lsn, size);
    let next = name(Lsn(control.checkpoint.0.saturating_add(size)));
    let has_next = instance.data_dir.wal_dir().join(&next).exists();
    [name(control.checkpoint)].into_iter().chain(has_next.then_some(next)).collect()
}

/// Parses the total length in `rmgr: XLOG len (rec/tot): 114/ 114, tx: 0, lsn: 0/01500028, prev 0/014FFFB0, desc:
/// CHECKPOINT_SHUTDOWN redo ...`.
fn shutdown_checkpoint_length(text: &str, location: Lsn) -> Option<u32> {
    let line = text.lines().find(|line| line.starts_with("rmgr:"))?;
    if !line.contains("CHECKPOINT_SHUTDOWN") {
        return None;
    }
    let shown = line.split_once("lsn:")?.1.split_once(',')?.0.trim();
    if shown.parse() != Ok(location) {
        return None;
    }
    let lengths = line.split_once("len (rec/tot):")?.1.split_once(',')?.0;
    lengths.split_once('/')?.1.trim().parse().ok()
}

/// The end of a record of `length` bytes that starts at `start`. Records are aligned to 8 bytes. A record that
/// crosses the end of a page continues after the next page header. A record that ends exactly at the end of a page
/// ends before the next header. `None` for a record that ends after the last position.
fn end_of_record(start: Lsn, length: u32, page: u64, segment: u64) -> Option<Lsn> {
    let mut left = u64::from(length).next_multiple_of(8);
    let mut at = start.0;
    loop {
        let room = page - at % page;
        if left <= room {
            return at.checked_add(left).map(Lsn);
        }
        left -= room;
        at = at.checked_add(room)?;
        at += if at.is_multiple_of(segment) { LONG_HEADER } else { SHORT_HEADER };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: u64 = 8192;
    const SEGMENT: u64 = 16 << 20;

    #[test]
    fn ends_of_records() {
        let end = |start, length| end_of_record(Lsn(start), length, PAGE, SEGMENT).unwrap().0;
        assert_eq!(end(40, 114), 160);
        assert_eq!(end(PAGE - 120, 114), PAGE, "ends with the page");
        assert_eq!(end(PAGE - 112, 114), PAGE + SHORT_HEADER + 8, "eight bytes over");
        assert_eq!(end(SEGMENT - 8, 114), SEGMENT + LONG_HEADER + 112);
    }

    #[test]
    fn damaged_records_have_no_impossible_end() {
        damage::check_text("pg_waldump", |text| {
            // The locations in the samples.
            [0x0600_0028, 0x016E_D3E0].map(Lsn).into_iter().any(|start| {
                let length = shutdown_checkpoint_length(text, start);
                let end = length.and_then(|it| end_of_record(start, it, PAGE, SEGMENT));
                assert!(end.is_none_or(|end| end >= start), "{length:?} bytes end at {end:?}");
                end.is_some()
            })
        });
    }

    #[test]
    fn lengths_are_read() {
        let line = "rmgr: XLOG        len (rec/tot):    114/   114, tx:          0, lsn: 0/01500028, prev 0/014FFFB0, desc: CHECKPOINT_SHUTDOWN redo 0/1500028; tli 1;";
        assert_eq!(shutdown_checkpoint_length(line, Lsn(0x0150_0028)), Some(114));
        assert_eq!(shutdown_checkpoint_length(line, Lsn(1)), None);
        assert_eq!(
            shutdown_checkpoint_length(&line.replace("SHUTDOWN", "ONLINE"), Lsn(0x0150_0028)),
            None
        );
    }
}
