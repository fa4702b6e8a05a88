//! Rule 19: logs with the same positions and different contents, which only a comparison of their bytes can tell
//! apart.

use crate::harness::LIMIT;
use crate::node::FactNode;
use crate::stage::FactStage;
use postgres::comparison::{ComparedRange, LogComparison};
use postgres::control_file::ControlFile;
use postgres::postmaster::ServerSignal;
use postgres::timelines::own_history;
use shared::history::ServerHistory;
use shared::lsn::Lsn;

fact!(
    same_numbers,
    "16 (contents)",
    "what a standby has of the log is its primary's byte for byte, and of two logs with the same numbers and other contents it is not; pg_control says where recovery begins"
);

pub async fn same_numbers(stage: &FactStage) {
    let a = stage.primary(1, &[]).await;
    let (b, c) = (stage.standby(2, &a).await, stage.standby(3, &a).await);
    a.connect()
        .await
        .execute("CREATE TABLE t AS SELECT generate_series(1, 1000) AS n")
        .await
        .unwrap();
    a.connect().await.checkpoint(LIMIT).await.unwrap();
    let end = a.flushed().await;
    for standby in [&b, &c] {
        a.streams_to(standby).await;
        crate::harness::eventually("the log", async || {
            if standby.received().await >= Some(end) { Ok(()) } else { Err("behind".to_owned()) }
        })
        .await;
    }
    assert_eq!(compare((&b, &a), None, end).await, LogComparison::Same);
    let first = Some(Lsn(0));
    // No server has the segment with the number 0.
    assert_eq!(compare((&b, &a), first, end).await, LogComparison::Missing(Lsn(0)));

    a.stop(ServerSignal::FastStop).await;
    // Each server writes a different row of the same size.
    for (node, number) in [(&b, 1), (&c, 2)] {
        node.promote().await;
        let insert = format!("INSERT INTO t VALUES ({number})");
        node.connect().await.execute(&insert).await.unwrap();
        node.connect().await.checkpoint(LIMIT).await.unwrap();
    }
    let end = b.flushed().await.min(c.flushed().await);
    assert!(matches!(compare((&b, &c), None, end).await, LogComparison::Different(_)));
    // A missing part hides no difference after it.
    assert!(matches!(compare((&b, &c), first, end).await, LogComparison::Different(_)));
}

/// Starts at `from`, or where the recovery of the first server would start.
async fn compare(
    (own, other): (&FactNode, &FactNode),
    from: Option<Lsn>,
    to: Lsn,
) -> LogComparison {
    let control = own.instance.control_data().await.unwrap();
    let file = ControlFile::read(&own.instance.data_dir).unwrap();
    assert_eq!((file.checkpoint, file.redo), (control.checkpoint, control.redo));
    assert!(std::time::UNIX_EPOCH.elapsed().unwrap().as_secs().abs_diff(file.redo_time) < 3600);
    assert_eq!(file.is_shut_down, control.state == postgres::control::ClusterState::ShutDown);
    let session = other.connect().await;
    let timeline = session.current_timeline().await.unwrap();
    let content = session.history_file(timeline).await.unwrap();
    let theirs = ServerHistory::parse(timeline, &String::from_utf8_lossy(&content)).unwrap();
    let history = own_history(&own.instance.data_dir, &control).unwrap();
    let segment_size = control.wal_segment_size;
    let from = from.unwrap_or(Lsn(file.redo.0 - file.redo.0 % segment_size));
    let range = ComparedRange { from, to, segment_size };
    range.compare((&own.instance.data_dir, &history), (&session, &theirs)).await.unwrap()
}
