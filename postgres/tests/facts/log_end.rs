//! Rule 4: the end of a log in its files is the position that replay reaches.
//!
//! # Section 9
//!
//! - **The files show the same end without replay**: that of the last record with a valid link and checksum. This holds
//!   after records of several segments, a switch of the segment, recycled segments, a new timeline, a torn page, and an
//!   incomplete record that a later start has overwritten. *Source*: each segment is flushed before the next one
//!   begins, so only the last one can be torn.
//! - A damaged record ends the replay, although later segments are complete.

use crate::harness::{end_of_files, eventually};
use crate::node::FactNode;
use crate::stage::{FactStage, POLL};
use postgres::postmaster::ServerSignal;
use postgres::wal::WalFiles;
use postgres::{segment, timelines};
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;

const SEGMENT: u64 = 16 << 20;

/// A committed record of this size.
async fn write(node: &FactNode, bytes: u64) {
    let sql = format!("SELECT pg_logical_emit_message(true, '', repeat('x', {bytes}))");
    node.connect().await.execute(&sql).await.unwrap();
}

/// Starts a stopped node as a standby without upstream, and returns the position that it replays to.
async fn replay(node: &mut FactNode) -> Lsn {
    node.write(&[("primary_conninfo", "")]);
    node.instance.data_dir.set_standby(&node.instance.owner).unwrap();
    node.start().await;
    node.sealed().await
}

fn overwrite(node: &FactNode, at: Lsn, bytes: &[u8]) {
    let name = segment::name(TimelineId(1), at, SEGMENT);
    let file = OpenOptions::new().write(true).open(node.instance.data_dir.wal_dir().join(name));
    file.unwrap().write_all_at(bytes, at.0 % SEGMENT).unwrap();
}

fact!(
    of_a_standby,
    "9 (the end of a log)",
    "the files of a standby show the end that its replay reaches later: after large records, a switch, recycled segments and a new timeline"
);

pub async fn of_a_standby(stage: &FactStage) {
    let mut a = stage.primary(1, &[]).await;
    let b = stage.standby(2, &a).await;
    let on_b = b.connect().await;
    let agree = async |a: &FactNode| {
        a.streams_to(&b).await;
        eventually("the same end", async || {
            let (files, replayed) =
                (end_of_files(&b.instance).await, on_b.replayed().await.unwrap());
            if Some(files) == replayed { Ok(()) } else { Err(format!("{files}, {replayed:?}")) }
        })
        .await;
    };
    on_b.execute("SELECT pg_wal_replay_pause()").await.unwrap();
    write(&a, 2 * SEGMENT + 5).await;
    a.streams_to(&b).await;
    let early = end_of_files(&b.instance).await;
    assert!(early.bytes_since(on_b.replayed().await.unwrap().unwrap()) > 2 * SEGMENT);
    on_b.resume_replay().await.unwrap();
    agree(&a).await;

    a.connect().await.switch_wal().await.unwrap();
    agree(&a).await;
    a.connect().await.execute("CHECKPOINT").await.unwrap();
    agree(&a).await;
    on_b.execute("CHECKPOINT").await.unwrap();
    for bytes in [SEGMENT, 1, 8000, 8100, 8200] {
        write(&a, bytes).await;
        agree(&a).await;
    }

    a.stop(ServerSignal::FastStop).await;
    replay(&mut a).await;
    a.promote().await;
    write(&a, 100).await;
    agree(&a).await;
}

fact!(
    of_a_crashed_primary,
    "9 (the end of a log)",
    "the files of a crashed primary show the end that its recovery reaches, also with an incomplete record and after that was overwritten"
);

pub async fn of_a_crashed_primary(stage: &FactStage) {
    let mut a = stage.primary(1, &[]).await;
    let (session, writer) = (a.connect().await, a.connect().await);
    let begun = session.flush_lsn().await.unwrap();
    let sql = "SELECT pg_logical_emit_message(true, '', repeat('x', 3000000))";
    let writer = tokio::spawn(async move { while writer.execute(sql).await.is_ok() {} });
    while session.flush_lsn().await.unwrap().bytes_since(begun) < SEGMENT {
        tokio::time::sleep(POLL).await;
    }
    a.stop(ServerSignal::ImmediateStop).await;
    writer.await.unwrap();
    // A page in the last complete record has not reached the disk.
    let whole = end_of_files(&a.instance).await;
    let torn = Lsn((whole.0 - 50_000) / 8192 * 8192);
    overwrite(&a, torn, &[0; 8192]);
    let end = end_of_files(&a.instance).await;
    assert!(end < torn, "{end}, torn at {torn}");
    assert_eq!(replay(&mut a).await, end);

    a.stop(ServerSignal::ImmediateStop).await;
    a.instance.data_dir.clear_standby().unwrap();
    a.start().await;
    write(&a, 100).await;
    a.stop(ServerSignal::ImmediateStop).await;
    let end = end_of_files(&a.instance).await;
    assert!(end > torn);
    assert_eq!(replay(&mut a).await, end);
}

fact!(
    with_a_damaged_record,
    "9 (the end of a log)",
    "a damaged record ends the replay, although later segments are complete"
);

pub async fn with_a_damaged_record(stage: &FactStage) {
    let mut a = stage.primary(1, &[]).await;
    write(&a, 100).await;
    let sound = a.flushed().await;
    for _ in 0..3 {
        write(&a, SEGMENT).await;
    }
    a.stop(ServerSignal::ImmediateStop).await;
    overwrite(&a, Lsn((sound.0 + 20_000) / 8192 * 8192 + 100), b"damage");
    assert!(end_of_files(&a.instance).await.bytes_since(sound) > 3 * SEGMENT);

    let replayed = replay(&mut a).await;
    let (dir, control) = (&a.instance.data_dir, a.instance.control_data().await.unwrap());
    let history = timelines::own_history(dir, &control).unwrap();
    let near = WalFiles { dir, control: &control, history: &history }.end_near(replayed);
    assert_eq!(near.unwrap().map(|extent| extent.end), Some(replayed));
    assert!(replayed.bytes_since(sound) < 20_000);
}
