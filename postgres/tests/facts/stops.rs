//! A fast shutdown that would wait for the archiver, and the state after the archiver was ended (section 12).
//!
//! # Section 12
//!
//! With `archive_command = 'sleep 1000'` and no standby, the control file says `shut down` right after a fast stop.
//! Only the archiver remains below the postmaster, for as long as the command runs (18: also the checkpointer and I/O
//! workers). A standby that archives is held up in the same way.
//!
//! - **SIGTERM to the process group of the archiver** ends the command. The archiver logs
//!   `FATAL: archive command was terminated by signal 15`, and the server stops normally. The next start needs no
//!   recovery. The segments keep their `.ready` files and are archived then.
//! - **SIGQUIT to the postmaster** does the same, but 18 loses all statistics, since its checkpointer writes them last.
//! - *Source*: with `archive_mode = on` a standby archives nothing, marks what it has streamed as archived
//!   (`XLogArchiveForceDone` in walreceiver.c), and may remove segments that have a `.ready` file
//!   (`XLogArchiveCheckDone`). So the archive lacks what an old primary has not archived when it becomes a standby.
//! - *With `archive_mode = always`*, a standby marks a segment when it has received it to its last byte. After
//!   `pg_switch_wal()` the records end earlier. A standby whose stream breaks in the empty rest replays all of them,
//!   streams on from the next segment, and has no status file for this one. PostgreSQL adds the `.ready` file only when
//!   a checkpoint wants to remove the segment. If that standby is promoted, the archive lacks the segment until then.

use crate::harness::LIMIT;
use crate::node::FactNode;
use crate::stage::{FactStage, holds};
use postgres::control::ClusterState;
use postgres::instance::ServerInstance;
use postgres::postmaster::ServerSignal;
use std::time::{Duration, Instant};

/// Longer than any test.
const HANGS: [(&str, &str); 2] = [("archive_mode", "always"), ("archive_command", "sleep 1000")];

/// One second for a working archiver, half a second for its end, and the rest for a busy machine.
const SOON: Duration = Duration::from_secs(6);

fact!(
    hanging_archive_command,
    "12 (archiver)",
    "once the control file says 'shut down' the archiver can be ended: nothing is recovered, statistics and segments to be archived stay"
);

pub async fn hanging_archive_command(stage: &FactStage) {
    let mut a = stage.primary(1, &HANGS).await;
    let session = a.connect().await;
    session.execute("CREATE TABLE t AS SELECT generate_series(1, 100)").await.unwrap();
    session.execute("SELECT count(*) FROM t").await.unwrap();
    session.execute("SELECT pg_switch_wal()").await.unwrap();
    stops_soon(&a).await;
    assert_eq!(a.instance.control_data().await.unwrap().state, ClusterState::ShutDown);
    let waiting = archive_status(&a.instance, ".ready");
    assert!(!waiting.is_empty());

    a.write(&[("archive_command", "true")]);
    a.start().await;
    let log = a.server.log_tail().await;
    assert!(log.contains("database system was shut down at"), "{log}");
    assert!(!log.contains("recovery"), "{log}");
    let session = a.connect().await;
    assert!(
        holds(&session, "(SELECT seq_scan > 0 FROM pg_stat_user_tables)").await,
        "no statistics"
    );
    crate::harness::eventually("the archiver", async || {
        let left = archive_status(&a.instance, ".ready");
        if left.iter().any(|left| waiting.contains(left)) { Err(left.join(", ")) } else { Ok(()) }
    })
    .await;
}

fact!(
    hanging_on_a_standby,
    "12 (archiver)",
    "a standby that archives is held up in the same way, and ends shut down in recovery"
);

pub async fn hanging_on_a_standby(stage: &FactStage) {
    let a = stage.primary(1, &[]).await;
    let mut b = stage.standby(2, &a).await;
    b.stop(ServerSignal::FastStop).await;
    b.write(&HANGS);
    b.start().await;
    let session = a.connect().await;
    for _ in 0..2 {
        session.execute("SELECT pg_logical_emit_message(true, '', '')").await.unwrap();
        session.execute("SELECT pg_switch_wal()").await.unwrap();
    }
    a.streams_to(&b).await;
    stops_soon(&b).await;
    let state = b.instance.control_data().await.unwrap().state;
    assert_eq!(state, ClusterState::ShutDownInRecovery);
}

async fn stops_soon(node: &FactNode) {
    crate::harness::eventually("a segment to archive", async || {
        let waiting = archive_status(&node.instance, ".ready");
        if waiting.is_empty() { Err("none".to_owned()) } else { Ok(()) }
    })
    .await;
    let began = Instant::now();
    let stages = [(ServerSignal::FastStop, LIMIT)];
    assert_eq!(node.server.stop(&stages).await.unwrap(), Some(ServerSignal::FastStop));
    assert!(began.elapsed() < SOON, "{:?}", began.elapsed());
}

/// The names in `archive_status` with this ending.
fn archive_status(instance: &ServerInstance, end: &str) -> Vec<String> {
    let dir = instance.data_dir.join("pg_wal/archive_status");
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.ends_with(end)).collect()
}
