//! Copies, standbys, seals, the end of the log, promotions and rewinds.

use crate::harness::{
    LIMIT, RETRY_WAIT, SealSigns, TestPlace, clone, configure, connect, end_of_files, eventually,
    follow, source, start, stop,
};
use postgres::backup::{self, BackupOptions};
use postgres::control::ClusterState;
use postgres::datadir::DirectoryContents;
use postgres::instance::ServerInstance;
use postgres::postmaster::{Postmaster, ServerSignal};
use postgres::process;
use postgres::rewind::{self, RewindOptions, RewindResult};
use postgres::timelines;
use postgres::wal::{WalFiles, WalMark, marks_if_restore_point};
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

const SEGMENT: u64 = 16 << 20;

async fn wait_streaming(primary: &ServerInstance, application_name: &str) {
    let session = connect(primary).await;
    eventually("streaming", async || {
        let rows = session.replication().await.unwrap();
        let end = session.flush_lsn().await.unwrap();
        let fine = rows.iter().any(|row| {
            row.application_name == application_name
                && row.state == "streaming"
                && row.flush_lsn.is_some_and(|lsn| lsn >= end)
        });
        if fine { Ok(()) } else { Err(format!("{rows:?}, end {end}")) }
    })
    .await;
}

/// Seals a running standby by reload and returns its position.
async fn seal(standby: &ServerInstance, server: &Postmaster) -> Lsn {
    configure(standby, &[]);
    server.signal(ServerSignal::Reload).unwrap();
    eventually("the signs of the seal", async || {
        let signs = SealSigns::of(standby).await;
        signs.sealed_position().ok_or(format!("{signs:?}"))
    })
    .await
}

#[tokio::test]
async fn a_standby_streams_and_is_sealed() {
    let place = TestPlace::new();
    let (a, b) = (place.cluster("a").await, place.instance("b"));
    start(&a).await;
    let on_a = connect(&a).await;
    on_a.create_slot("pgtandem_2_7", false).await.unwrap();
    clone(&a, &b, "pgtandem_2", "pgtandem_2_7").await;
    let server = start(&b).await;
    wait_streaming(&a, "pgtandem_2").await;
    let row = on_a.replication().await.unwrap().remove(0);
    assert_eq!(row.slot_name.as_deref(), Some("pgtandem_2_7"));
    assert_eq!(row.sync_priority, 0);
    assert!(row.reply_time.is_some());

    let on_b = connect(&b).await;
    let recovery = on_b.recovery().await.unwrap();
    assert!(recovery.in_recovery && !recovery.replay_paused);
    assert_eq!(recovery.walreceivers, 1);
    let receiver = recovery.receiver.unwrap();
    assert_eq!(receiver.status, "streaming");
    assert_eq!(receiver.received_timeline, Some(TimelineId(1)));
    assert_eq!(recovery.primary_slot_name, "pgtandem_2_7");
    let signs = SealSigns::of(&b).await;
    assert!(!signs.is_sealed() && !signs.conninfo_empty, "{signs:?}");

    let position = seal(&b, &server).await;
    assert_eq!(position, on_a.flush_lsn().await.unwrap());
    // The old session continues to show its old setting.
    on_a.write_record().await.unwrap();
    assert_eq!(seal(&b, &server).await, position);
    // The same position after a restart.
    stop(&server, ServerSignal::ImmediateStop).await;
    let server = start(&b).await;
    assert_eq!(seal(&b, &server).await, position);
    let recovery = connect(&b).await.recovery().await.unwrap();
    assert_eq!(recovery.startup_wait_event.as_deref(), Some(RETRY_WAIT));
    assert_eq!((recovery.receive_lsn, recovery.receiver), (None, None));

    // A walsender does not save its slot.
    follow(&a, &b, "pgtandem_2", "pgtandem_2_7");
    server.signal(ServerSignal::Reload).unwrap();
    wait_streaming(&a, "pgtandem_2").await;
    assert!(on_a.drop_slot("pgtandem_2_7").await.unwrap());
}

/// The shutdown checkpoint is placed at several positions relative to the end of a page and of a segment.
#[tokio::test]
async fn the_end_of_the_log_of_a_stopped_primary_is_what_its_standby_has() {
    let place = TestPlace::new();
    let (a, b) = (place.cluster("a").await, place.instance("b"));
    let mut server = start(&a).await;
    clone(&a, &b, "pgtandem_2", "").await;
    start(&b).await;
    let on_b = connect(&b).await;
    for (space, of_segment) in [
        (4096, false),
        (120, false),
        (112, false),
        (56, false),
        (24, false),
        (56, true),
        (24, true),
    ] {
        wait_streaming(&a, "pgtandem_2").await;
        if of_segment {
            fill_segment(&a).await;
        }
        pad_page(&a, space).await;
        wait_streaming(&a, "pgtandem_2").await;
        stop(&server, ServerSignal::FastStop).await;
        let control = a.control_data().await.unwrap();
        assert_eq!(control.state, ClusterState::ShutDown);
        assert_eq!(control.checkpoint.0 % 8192, 8192 - space, "the record is where it was wanted");
        assert!(!of_segment || control.checkpoint.0 % SEGMENT == SEGMENT - space);
        let later = made_for_later(&a);
        let end = end_of_files(&a).await;
        for path in later {
            fs::remove_file(path).unwrap();
        }
        eventually("the end of the log on the standby", async || {
            let recovery = on_b.recovery().await.unwrap();
            let position = recovery.receive_lsn.max(recovery.replay_lsn).unwrap();
            assert!(position <= end, "{position} is behind the end {end}");
            if position == end { Ok(()) } else { Err(format!("{position}, not {end}")) }
        })
        .await;
        server = start(&a).await;
    }
    stop(&server, ServerSignal::ImmediateStop).await;
}

/// Preallocated segments without content. There are so many that the first file in the directory is one of them.
fn made_for_later(instance: &ServerInstance) -> Vec<PathBuf> {
    let name = |number| format!("0000000100000000000000{:02X}", 0x80 + number);
    let paths: Vec<_> = (0..64).map(|it| instance.data_dir.wal_dir().join(name(it))).collect();
    for path in &paths {
        fs::write(path, vec![0; 8192]).unwrap();
    }
    paths
}

/// Writes WAL up to the second last page of a segment.
async fn fill_segment(primary: &ServerInstance) {
    let session = connect(primary).await;
    loop {
        let space = SEGMENT - session.insert_lsn().await.unwrap().0 % SEGMENT;
        let Some(more) = space.checked_sub(2 * 8192) else { break };
        // The page headers need some of the space.
        let bytes = more * 99 / 100;
        let sql = format!("SELECT pg_logical_emit_message(false, '', repeat('x', {bytes}))");
        session.execute(&sql).await.unwrap();
    }
}

/// Writes WAL until the next record starts `space` bytes before the end of a page.
async fn pad_page(primary: &ServerInstance, space: u64) {
    let session = connect(primary).await;
    let emit = async |bytes: u64| {
        let sql = format!("SELECT pg_logical_emit_message(false, '', repeat('x', {bytes}))");
        session.execute(&sql).await.unwrap();
    };
    let end = async || session.insert_lsn().await.unwrap();
    // The overhead of a message, measured in the middle of a page.
    emit(9000 - end().await.0 % 8192).await;
    let before = end().await;
    emit(96).await;
    let overhead = end().await.0 - before.0 - 96;
    let left = 8192 - end().await.0 % 8192;
    emit(left - space - overhead).await;
    assert_eq!(end().await.0 % 8192, 8192 - space);
}

#[tokio::test]
async fn restore_points_are_found_at_the_end_of_a_page() {
    let place = TestPlace::new();
    let a = place.cluster("a").await;
    start(&a).await;
    let session = connect(&a).await;
    let history = timelines::own_history(&a.data_dir, &a.control_data().await.unwrap()).unwrap();
    for space in [8, 16, 24] {
        pad_page(&a, space).await;
        let begin = Lsn(session.insert_lsn().await.unwrap().0 / SEGMENT * SEGMENT);
        session.execute("SELECT pg_create_restore_point('here')").await.unwrap();
        session.switch_wal().await.unwrap();
        let marks = marks_if_restore_point(&a.data_dir.wal_dir(), &history, begin, SEGMENT);
        assert!(marks.unwrap().iter().any(|(_, it)| matches!(it, WalMark::RestorePoint(..))));
    }
}

#[tokio::test]
async fn a_diverged_old_primary_is_rewound() {
    let place = TestPlace::new();
    let (a, b) = (place.cluster("a").await, place.instance("b"));
    let old = start(&a).await;
    clone(&a, &b, "pgtandem_2", "").await;
    let new = start(&b).await;
    wait_streaming(&a, "pgtandem_2").await;
    connect(&a).await.execute("CREATE TABLE public.t AS SELECT 1 AS a").await.unwrap();
    wait_streaming(&a, "pgtandem_2").await;
    let fork = seal(&b, &new).await;

    // Both continue: B is promoted to a reserved timeline, and A writes WAL that no other node has.
    let (own, reserved) = (TimelineId(1), TimelineId(5));
    let control = b.control_data().await.unwrap();
    assert_eq!(timelines::own_history(&b.data_dir, &control).unwrap().timeline, own);
    let placed = timelines::place_placeholders(&b.data_dir, own, reserved, &b.owner).unwrap();
    assert_eq!(placed, 3);
    let on_b = connect(&b).await;
    Postmaster::adopt(&b).await.unwrap().unwrap().promote().await.unwrap();
    eventually("the promotion", async || {
        let recovery = on_b.recovery().await.unwrap();
        if recovery.in_recovery { Err("in recovery".to_owned()) } else { Ok(()) }
    })
    .await;
    assert_eq!(on_b.current_timeline().await.unwrap(), reserved);
    let control = b.control_data().await.unwrap();
    let history = timelines::own_history(&b.data_dir, &control).unwrap();
    assert_eq!((history.timeline, history.start()), (reserved, fork));
    assert!(!b.data_dir.is_standby());
    on_b.execute("INSERT INTO public.t VALUES (2)").await.unwrap();
    connect(&a).await.execute("INSERT INTO public.t VALUES (3)").await.unwrap();
    stop(&old, ServerSignal::ImmediateStop).await;

    // Otherwise pg_rewind might read the old timeline from the source.
    on_b.checkpoint(LIMIT).await.unwrap();
    assert_eq!(on_b.checkpoint_timeline().await.unwrap(), reserved);
    a.single_user("", LIMIT).await.unwrap();
    assert_eq!(a.control_data().await.unwrap().state, ClusterState::ShutDown);
    let mut rewind = rewind::start(&a, &source(&b), "postgres", RewindOptions::default()).unwrap();
    let progress = rewind.progress();
    assert_eq!(rewind.wait().await.unwrap(), RewindResult::Changed);
    let progress = *progress.borrow();
    assert!(progress.total > 0 && progress.done == progress.total, "{progress:?}");

    a.data_dir.set_standby(&a.owner).unwrap();
    follow(&b, &a, "pgtandem_1", "");
    let again = start(&a).await;
    wait_streaming(&b, "pgtandem_1").await;
    let sql = "SELECT 1 / (count(*) = 2 AND max(a) = 2)::int FROM public.t";
    eventually("the rows of the new primary", async || {
        connect(&a).await.execute(sql).await.map_err(|error| error.to_string())
    })
    .await;
    stop(&again, ServerSignal::FastStop).await;
    let mut rewind = rewind::start(&a, &source(&b), "postgres", RewindOptions::default()).unwrap();
    assert_eq!(rewind.wait().await.unwrap(), RewindResult::NotRequired);
}

#[tokio::test]
async fn a_rewound_server_stops_at_a_fork_whose_segment_its_source_has_removed() {
    let place = TestPlace::new();
    let (a, b) = (place.cluster("a").await, place.instance("b"));
    let old = start(&a).await;
    clone(&a, &b, "pgtandem_2", "").await;
    let new = start(&b).await;
    connect(&a).await.execute("CREATE TABLE public.t AS SELECT 1 AS a").await.unwrap();
    wait_streaming(&a, "pgtandem_2").await;
    let fork = seal(&b, &new).await;
    let on_b = connect(&b).await;
    on_b.execute("SELECT pg_promote()").await.unwrap();
    on_b.execute("INSERT INTO public.t VALUES (2)").await.unwrap();
    connect(&a).await.execute("INSERT INTO public.t VALUES (3)").await.unwrap();
    stop(&old, ServerSignal::FastStop).await;
    on_b.switch_wal().await.unwrap();
    let first = postgres::segment::name(TimelineId(2), fork, SEGMENT);
    on_b.checkpoint(LIMIT).await.unwrap();
    let archived = place.path().join("archived");
    fs::rename(b.data_dir.wal_dir().join(&first), &archived).unwrap();

    let mut rewind = rewind::start(&a, &source(&b), "postgres", RewindOptions::default()).unwrap();
    assert_eq!(rewind.wait().await.unwrap(), RewindResult::Changed);
    let history = timelines::own_history(&a.data_dir, &a.control_data().await.unwrap()).unwrap();
    rewind::end_at_forks(&a.data_dir, &a.owner, &history, SEGMENT).unwrap();
    a.data_dir.set_standby(&a.owner).unwrap();
    let late = format!("test -e arrived && test %f = {first} && cp {} %p", archived.display());
    let conninfo = source(&b).conninfo("pgtandem_1", &[]);
    configure(&a, &[("primary_conninfo", &conninfo), ("restore_command", &late)]);
    fs::write(&a.log_path, "").unwrap();
    Postmaster::start(&a).await.unwrap();
    eventually("the end of the local WAL", async || {
        let log = fs::read_to_string(&a.log_path).unwrap();
        if log.contains("started streaming") { Ok(()) } else { Err(log) }
    })
    .await;
    fs::write(a.data_dir.join("arrived"), "").unwrap();
    wait_streaming(&b, "pgtandem_1").await;
    connect(&a).await.execute("SELECT 1 / (sum(a) = 3)::int FROM public.t").await.unwrap();
}

#[tokio::test]
async fn another_cluster_is_no_source_of_a_rewind() {
    let place = TestPlace::new();
    let (a, b) = (place.cluster("a").await, place.cluster("b").await);
    start(&a).await;
    let mut rewind = rewind::start(&b, &source(&a), "postgres", RewindOptions::default()).unwrap();
    let error = rewind.wait().await.unwrap_err();
    assert!(matches!(error, rewind::RewindError::NoCommonAncestor(_)), "{error}");
}

#[tokio::test]
async fn a_copy_tells_its_progress_and_can_be_cancelled() {
    let place = TestPlace::new();
    let (a, b) = (place.cluster("a").await, place.instance("b"));
    start(&a).await;
    let slow = BackupOptions { max_rate: Some("2M".to_owned()), ..BackupOptions::default() };
    let mut copy = backup::start(&b, &source(&a), &slow).await.unwrap();
    let mut progress = copy.progress();
    let seen = tokio::time::timeout(LIMIT, progress.wait_for(|p| p.total > 0 && p.done > 0)).await;
    let seen = *seen.unwrap().unwrap();
    assert!(seen.total > 10 << 20, "{seen:?}");
    let rows = connect(&a).await.replication().await.unwrap();
    assert!(
        rows.iter().any(|row| row.application_name == postgres::session::COPY_APPLICATION_NAME),
        "{rows:?}"
    );
    assert_eq!(process::tools_on(b.data_dir.path()).len(), 2, "pg_basebackup has a child");
    copy.cancel(Duration::from_secs(5)).await;
    eventually("the end of the copy", async || match process::tools_on(b.data_dir.path()) {
        pids if pids.is_empty() => Ok(()),
        pids => Err(format!("{pids:?}")),
    })
    .await;
    assert!(matches!(
        b.data_dir.contents(),
        DirectoryContents::Empty | DirectoryContents::Unusable { .. }
    ));

    // The process that a killed keeper has left is found and ended.
    let c = place.instance("c");
    let orphan = backup::start(&c, &source(&a), &slow).await.unwrap();
    eventually("a copy that has begun", async || match process::tools_on(c.data_dir.path()) {
        pids if pids.is_empty() => Err("no program".to_owned()),
        _ => Ok(()),
    })
    .await;
    assert!(process::end_tools_on(c.data_dir.path(), Duration::ZERO).await);
    drop(orphan);
}

#[tokio::test]
async fn a_copy_that_fails_tells_why() {
    let place = TestPlace::new();
    let (a, b) = (place.instance("a"), place.instance("b"));
    let mut copy = backup::start(&b, &source(&a), &BackupOptions::default()).await.unwrap();
    let error = copy.wait().await.unwrap_err().to_string();
    assert!(error.contains("pg_basebackup") && error.contains(".s.PGSQL.5432"), "{error}");
}

#[tokio::test]
async fn the_files_of_the_slots_give_the_oldest_retained_wal() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let _server = start(&instance).await;
    let session = connect(&instance).await;
    let retained = || postgres::slot_files::oldest_retained(&instance.data_dir);
    session.execute("SELECT pg_create_physical_replication_slot('unused')").await.unwrap();
    assert_eq!(retained().unwrap(), None);

    session.execute("SELECT pg_create_physical_replication_slot('used', true)").await.unwrap();
    let lsn = retained().unwrap().unwrap();
    let is_same =
        format!("SELECT 1 / count(*) FROM pg_replication_slots WHERE restart_lsn = '{lsn}'");
    session.execute(&is_same).await.unwrap();

    let path = instance.data_dir.join("pg_replslot/used/state");
    let whole = fs::read(&path).unwrap();
    for damaged in [&[], &whole[..100], &whole[1..]] {
        fs::write(&path, damaged).unwrap();
        retained().unwrap_err();
    }
}

#[tokio::test]
async fn the_end_of_the_log_is_found_after_a_switch_that_crosses_a_page() {
    let place = TestPlace::new();
    let a = place.cluster("a").await;
    let server = start(&a).await;
    let session = connect(&a).await;
    for space in [8, 16, 24] {
        pad_page(&a, space).await;
        session.switch_wal().await.unwrap();
        session.execute("SELECT pg_logical_emit_message(true, '', 'x')").await.unwrap();
        let known = session.flush_lsn().await.unwrap();
        let control = a.control_data().await.unwrap();
        let history = timelines::own_history(&a.data_dir, &control).unwrap();
        let files = WalFiles { dir: &a.data_dir, control: &control, history: &history };
        assert!(files.readable_end(Some(known)).unwrap() >= Some(known), "{space}");
    }
    stop(&server, ServerSignal::FastStop).await;
}
