//! Rule 29: another program receives WAL for a standby, into its `pg_wal`.
//!
//! # Section 19
//!
//! - Its replies release commits. If it reports no replay position, commits under `remote_apply` continue to wait.
//! - A standby without an upstream replays those files, also on a new timeline, and needs no restart.
//! - It looks for a promotion before it looks for a newer timeline. One that is promoted in the last segment of the old
//!   timeline leaves out the new one.
//! - Without its own receiver, a standby removes old segments and recycles none. So it never renames a file over one
//!   that the program writes.
//! - While the program holds the slot, the standby's own receiver fails with `is active for PID`, and tries again.

use crate::commit::SentCommit;
use crate::harness::{LIMIT, end_of_files, eventually};
use crate::node::FactNode;
use crate::stage::{FactStage, any, holds};
use postgres::postmaster::ServerSignal;
use postgres::session::wal_stream::{StreamMessage, StreamRequest, WalStream};
use postgres::timelines::place_placeholders;
use postgres::wal::{ContinuedLog, WalWriter};
use shared::history::ServerHistory;
use shared::ids::TimelineId;

const SEGMENT: u64 = 16 << 20;
const SLOT: &str = "admission";
const NEW: TimelineId = TimelineId(3);

/// Stores and confirms the WAL of `primary` for `standby`, until the task is aborted.
async fn receive(primary: &FactNode, standby: &FactNode) -> tokio::task::JoinHandle<()> {
    let file = primary.connect().await.history_file(NEW).await.unwrap();
    let history_text = String::from_utf8(file).unwrap();
    let from = end_of_files(&standby.instance).await;
    let mut writer = WalWriter::new(ContinuedLog {
        dir: standby.instance.data_dir.clone(),
        owner: standby.instance.owner.clone(),
        segment_size: SEGMENT,
        archives: false,
        timeline: TimelineId(1),
        end: from,
        history: ServerHistory::parse(NEW, &history_text).unwrap(),
        history_text,
    });
    let (mut stream, name) = (WalStream::connect(&primary.target()).await.unwrap(), standby.name());
    let request = StreamRequest { name: &name, slot: SLOT, timeline: NEW, from, silence: LIMIT };
    stream.request(request).await.unwrap();
    tokio::spawn(async move {
        while let Ok(message) = stream.next().await {
            if let StreamMessage::Wal(at, bytes) = message {
                writer.append(at, &bytes).unwrap();
            }
            stream.confirm(writer.flush().unwrap(), false).await.unwrap();
        }
    })
}

fn segments(node: &FactNode) -> Vec<String> {
    let files = std::fs::read_dir(node.instance.data_dir.wal_dir()).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.len() == 24).collect()
}

fact!(
    another_receiver,
    "19 (another receiver)",
    "its replies release commits but no remote_apply; a standby without an upstream replays its files, recycles none of them, and streams only after it has released the slot"
);

pub async fn another_receiver(stage: &FactStage) {
    let a = stage.primary(1, &[]).await;
    let (mut b, mut c) = (stage.standby(2, &a).await, stage.standby(3, &a).await);
    c.apply(&[("primary_conninfo", ""), ("wal_keep_size", "0")]).await;
    c.sealed().await;
    c.connect().await.execute("SELECT pg_wal_replay_pause()").await.unwrap();
    a.connect().await.execute("CREATE TABLE t (id int)").await.unwrap();
    a.streams_to(&b).await;
    a.stop(ServerSignal::ImmediateStop).await;
    place_placeholders(&b.instance.data_dir, TimelineId(1), NEW, &b.instance.owner).unwrap();
    b.promote().await;
    let on_b = b.connect().await;
    on_b.create_slot(SLOT, true).await.unwrap();
    b.apply_spec(&any(1, &[&c])).await;
    let receiver = receive(&b, &c).await;
    for _ in 0..2 {
        on_b.execute("INSERT INTO t VALUES (1)").await.unwrap();
        on_b.switch_wal().await.unwrap();
    }
    on_b.checkpoint(LIMIT).await.unwrap();
    b.connect().await.probe(LIMIT).await.unwrap();
    SentCommit::of(&b, "remote_apply", "INSERT INTO t VALUES (2)").await.waits(&b).await;

    let (on_c, end) = (c.connect().await, b.flushed().await);
    on_c.resume_replay().await.unwrap();
    eventually("the replay", async || {
        if on_c.replayed().await.unwrap() >= Some(end) { Ok(()) } else { Err(String::new()) }
    })
    .await;
    assert!(holds(&on_c, "(SELECT sum(id) FROM t) = 4").await);
    let before = segments(&c);
    on_c.checkpoint(LIMIT).await.unwrap();
    let after = segments(&c);
    assert!(after.len() < before.len() && after.iter().all(|it| before.contains(it)), "{after:?}");

    c.follow(&b, SLOT);
    c.server.signal(ServerSignal::Reload).unwrap();
    c.logs("is active for PID").await;
    receiver.abort();
    b.sees(&c, "its own receiver", |row| row.replay_lsn >= Some(end)).await;
}
