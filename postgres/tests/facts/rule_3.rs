//! Rule 3, the seal by reload: what its signs prove, and when they are missing (C19).
//!
//! # Section 10
//!
//! After a reload with an empty `primary_conninfo`, the walreceiver ends within milliseconds. The startup process shows
//! `WalReceiverExit`, then `RecoveryRetrieveRetryInterval`. The received position does not change afterwards.
//!
//! - **With replay paused or delayed, a recovery conflict, or a held startup process, the walreceiver still streams one
//!   second after the reload, and a new commit on A is acknowledged through B.** Only the startup process ends a
//!   walreceiver, and only when it looks for the next record. A restart with the same files ends it (C19).
//! - `pg_terminate_backend` does not end a walreceiver: it returns false, with
//!   `PID is not a PostgreSQL backend process`. SIGTERM does, but that is no proof: a startup process that has not yet
//!   read the file can request a new one.
//! - A walreceiver that has reached the end of a timeline survives a reload while the startup process reads the
//!   archive. The next stream then uses its old connection, whatever `primary_conninfo` says.
//! - A held walreceiver remains visible, with status `stopping`, and ends after SIGCONT.
//! - An empty `pg_stat_wal_receiver` is no proof, since it hides the row until the walreceiver has connected.
//!   `pg_stat_activity.backend_type` shows the process, but it too can be read just before a start.
//! - With an unreachable upstream and `primary_conninfo` still set, `RecoveryRetrieveRetryInterval` without a
//!   walreceiver is the normal state. So the wait event counts only after a new session has shown the empty setting.
//!   Then it is a proof (*source*): the startup process enters this wait only after it has ended the walreceiver, and
//!   handles a pending reload right after the wait, before it can request another one.
//! - A reply that is already on its way still counts after the walreceiver has ended. The commit is then on B (C12,
//!   allowed). *Source*: at its end the walreceiver flushes but sends nothing, and only then clears its row.

use crate::commit::SentCommit;
use crate::harness::eventually;
use crate::node::FactNode;
use crate::stage::{FACT_LIMIT, FactStage, any, meanwhile};
use postgres::postmaster::ServerSignal;
use postgres::session::primary::ProbeCommit;
use shared::lsn::Lsn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// For `recovery_min_apply_delay`, in milliseconds: longer than any test.
const DELAY: &str = "3600000";

fact!(
    by_reload,
    "10 (seal)",
    "after a reload with empty primary_conninfo the signs come, with a position behind all that was acknowledged through it, and what was received does not move afterwards"
);

pub async fn by_reload(stage: &FactStage) {
    let (a, mut b) = pair(stage).await;
    let load = CommitLoad::on(&a).await;
    let signs = b.seal_signs().await;
    assert!(!signs.is_sealed() && signs.walreceivers == 1, "{signs:?}");
    let before = load.wait_for_more(Lsn(0)).await;
    load.wait_for_more(before).await;

    b.apply(&[("primary_conninfo", "")]).await;
    let position = b.sealed().await;
    let received = b.received().await;
    assert!(received.is_some_and(|received| received <= position));
    meanwhile("the seal holds", async || {
        let signs = b.seal_signs().await;
        // The wait event is only a sample: the startup process leaves its wait at each attempt.
        let has_no_upstream = signs.conninfo_empty && signs.walreceivers == 0;
        let fine =
            has_no_upstream && signs.position == Some(position) && b.received().await == received;
        if fine { Ok(()) } else { Err(format!("{signs:?}, sealed at {position}")) }
    })
    .await;
    SentCommit::probe(&a).await.waits(&a).await;
    assert!(a.flushed().await > position, "there was something to receive");
    let acknowledged = load.acknowledged();
    assert!(acknowledged < position, "{acknowledged} is acknowledged, {position} is on B");
}

/// Repeats commits as long as they are acknowledged.
struct CommitLoad(Arc<AtomicU64>);

impl CommitLoad {
    async fn on(node: &FactNode) -> Self {
        let session = node.connect().await;
        let acknowledged = Arc::new(AtomicU64::new(0));
        let shared = Arc::clone(&acknowledged);
        tokio::spawn(async move {
            loop {
                let begin = session.insert_lsn().await.unwrap();
                if !matches!(session.probe(FACT_LIMIT).await, Ok(ProbeCommit::Released)) {
                    return;
                }
                shared.store(begin.0, Ordering::Relaxed);
            }
        });
        Self(acknowledged)
    }

    /// The start of the last acknowledged commit.
    fn acknowledged(&self) -> Lsn {
        Lsn(self.0.load(Ordering::Relaxed))
    }

    async fn wait_for_more(&self, than: Lsn) -> Lsn {
        eventually("commits under load", async || {
            let now = self.acknowledged();
            if now > than { Ok(now) } else { Err(format!("the last begins at {now}")) }
        })
        .await
    }
}

fact!(
    paused,
    "10 (seal)",
    "with replay paused the walreceiver goes on after the reload, and a commit is acknowledged through it; a restart with the same files seals"
);

pub async fn paused(stage: &FactStage) {
    let (mut a, mut b) = pair(stage).await;
    b.connect().await.execute("SELECT pg_wal_replay_pause()").await.unwrap();
    a.connect().await.write_record().await.unwrap();
    b.startup_waits_for("RecoveryPause").await;
    goes_on(&a, &mut b).await;

    b.stop(ServerSignal::FastStop).await;
    b.start().await;
    b.sealed().await;
    no_more(&mut a, &b).await;
}

fact!(
    delayed,
    "10 (seal)",
    "with recovery_min_apply_delay the walreceiver goes on after the reload, and a commit is acknowledged through it; after a restart with the same files there is none"
);

pub async fn delayed(stage: &FactStage) {
    let (mut a, mut b) = pair(stage).await;
    b.apply(&[("recovery_min_apply_delay", DELAY)]).await;
    SentCommit::probe(&a).await.returns().await;
    b.startup_waits_for("RecoveryApplyDelay").await;
    goes_on(&a, &mut b).await;

    b.stop(ServerSignal::FastStop).await;
    b.start().await;
    no_more(&mut a, &b).await;
    // No commit is acknowledged, but the position is known only after the delay.
    assert!(!b.seal_signs().await.is_sealed());
    b.apply(&[("recovery_min_apply_delay", "0")]).await;
    b.sealed().await;
}

/// A with the spec `ANY 1 (B)`.
pub async fn pair(stage: &FactStage) -> (FactNode, FactNode) {
    let mut a = stage.primary(1, &[]).await;
    let b = stage.standby(2, &a).await;
    a.apply_spec(&any(1, &[&b])).await;
    a.sees(&b, "counts", |row| row.sync_priority == 1).await;
    SentCommit::probe(&a).await.returns().await;
    (a, b)
}

/// The hole: the file is empty, a new connection shows it, and B still acknowledges.
async fn goes_on(a: &FactNode, b: &mut FactNode) {
    b.apply(&[("primary_conninfo", "")]).await;
    meanwhile("the walreceiver goes on", async || {
        let signs = b.seal_signs().await;
        let fine = signs.conninfo_empty && signs.walreceivers == 1 && !signs.is_sealed();
        if fine { Ok(()) } else { Err(format!("{signs:?}")) }
    })
    .await;
    SentCommit::probe(a).await.returns().await;
    let receiver = b.connect().await.recovery().await.unwrap().receiver.unwrap();
    assert_eq!(receiver.status, "streaming");
}

/// B receives and acknowledges nothing.
async fn no_more(a: &mut FactNode, b: &FactNode) {
    SentCommit::probe(a).await.waits(a).await;
    let recovery = b.connect().await.recovery().await.unwrap();
    assert_eq!((recovery.walreceivers, recovery.receiver, recovery.receive_lsn), (0, None, None));
}
