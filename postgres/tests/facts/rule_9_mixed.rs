//! Rule 9: the reason for the blocking step (C7). The spec on A changes from `ANY 2 (B, C)`
//! to `ANY 1 (C)`. B's walsender has not reloaded and still counts; C's has reloaded and needs only one standby. So W
//! is acknowledged by B alone, although {C} satisfies both specs and lacks it.

use crate::commit::SentCommit;
use crate::harness::eventually;
use crate::node::FactNode;
use crate::processes::{HeldProcess, walreceiver};
use crate::stage::{FactStage, any, holds, meanwhile};
use shared::lsn::Lsn;
use shared::spec::SyncSpec;

/// A, B and C with the spec `ANY 2 (B, C)`, and W waiting: B has it and has replied, C lacks it.
struct MixedServers {
    a: FactNode,
    b: FactNode,
    c: FactNode,
    commit: SentCommit,
    /// The end of W in the log.
    end: Lsn,
    walsender_of_b: HeldProcess,
    /// Its socket contains an unread reply of C from before W.
    walsender_of_c: HeldProcess,
    walreceiver_of_c: HeldProcess,
}

impl MixedServers {
    async fn set(stage: &FactStage) -> Self {
        let mut a = stage.primary(1, &[]).await;
        let (b, c) = (stage.standby(2, &a).await, stage.standby(3, &a).await);
        a.apply_spec(&any(2, &[&b, &c])).await;
        for standby in [&b, &c] {
            a.sees(standby, "counts", |row| row.sync_priority == 1).await;
        }
        let (walsender_of_c, walreceiver_of_c) = queue_an_answer(&a, &c).await;

        let mut commit = SentCommit::probe(&a).await;
        commit.waits(&a).await;
        let end = a.flushed().await;
        let row =
            a.sees(&b, "W on B", |row| row.flush_lsn.is_some_and(|flushed| flushed >= end)).await;
        let walsender_of_b = HeldProcess::new(row.pid).await;
        let servers =
            Self { a, b, c, commit, end, walsender_of_b, walsender_of_c, walreceiver_of_c };
        servers.c_lacks_it().await;
        servers
    }

    async fn c_lacks_it(&self) {
        let received = self.c.received().await.unwrap();
        assert!(received < self.end, "C has W: {received}, W ends at {}", self.end);
    }

    /// The hole: these files are written while both walsenders are suspended, and C's continues first.
    async fn acknowledged_by_b_alone(mut self, specs: &[String]) {
        for spec in specs {
            self.a.apply_spec(spec).await;
        }
        self.commit.waits(&self.a).await;
        drop(self.walsender_of_c);
        self.commit.returns().await;
        let received = self.c.received().await.unwrap();
        assert!(received < self.end, "C has W, so nothing was shown");
        drop((self.walsender_of_b, self.walreceiver_of_c));
    }
}

/// Suspends C's walsender while a reply of C waits in its socket, and then C's walreceiver.
async fn queue_an_answer(a: &FactNode, c: &FactNode) -> (HeldProcess, HeldProcess) {
    let walreceiver = walreceiver(c).await;
    let silent = HeldProcess::new(walreceiver).await;
    let on_a = a.connect().await;
    on_a.write_record().await.unwrap();
    let sent = on_a.flush_lsn().await.unwrap();
    let is_sent = format!(
        "(SELECT sent_lsn >= '{sent}' FROM pg_stat_replication WHERE application_name = '{}')",
        c.name()
    );
    eventually("a record on its way to C", async || {
        if holds(&on_a, &is_sent).await { Ok(()) } else { Err(is_sent.clone()) }
    })
    .await;
    let walsender = HeldProcess::new(a.walsender_of(c).await.unwrap().pid).await;
    drop(silent);
    // The standby replies immediately after a flush (XLogWalRcvFlush in walreceiver.c), then waits for more.
    eventually("the record on C", async || match c.received().await {
        Some(received) if received >= sent => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    let on_c = c.connect().await;
    eventually("C's walreceiver waits for more", async || {
        match on_c.backend_wait_event(walreceiver).await.unwrap() {
            Some(event) if event == "WalReceiverMain" => Ok(()),
            other => Err(format!("it waits for {other:?}")),
        }
    })
    .await;
    (walsender, HeldProcess::new(walreceiver).await)
}

fact!(
    without_blocking,
    "3 (C7)",
    "between ANY 2 (B, C) and ANY 1 (C), without the blocking step, a commit on B alone is acknowledged"
);

pub async fn without_blocking(stage: &FactStage) {
    let servers = MixedServers::set(stage).await;
    let after = any(1, &[&servers.c]);
    servers.acknowledged_by_b_alone(&[after]).await;
}

fact!(
    unseen_blocking,
    "3 (C7)",
    "with the blocking step, but without waiting for its signs, the same commit is acknowledged"
);

pub async fn unseen_blocking(stage: &FactStage) {
    let servers = MixedServers::set(stage).await;
    let after = any(1, &[&servers.c]);
    servers.acknowledged_by_b_alone(&[SyncSpec::blocking_setting(), after]).await;
}

fact!(
    with_blocking,
    "3 (C7)",
    "with the blocking step and its signs a commit on B alone is not acknowledged, in whichever order walsenders reload"
);

pub async fn with_blocking(stage: &FactStage) {
    let mut servers = MixedServers::set(stage).await;
    let after = any(1, &[&servers.c]);
    servers.a.apply_spec(&SyncSpec::blocking_setting()).await;
    meanwhile("no sign of (i) while walsenders are held", async || {
        for standby in [&servers.b, &servers.c] {
            let row = servers.a.walsender_of(standby).await.unwrap();
            if row.sync_priority == 0 {
                return Err(format!("{row:?}"));
            }
        }
        Ok(())
    })
    .await;
    // The reply that acknowledged W above is read at this point.
    drop(servers.walsender_of_c);
    servers.a.sees(&servers.c, "the sign of (i)", |row| row.sync_priority == 0).await;
    servers.commit.stays().await;
    drop(servers.walsender_of_b);
    servers.a.sees(&servers.b, "the sign of (i)", |row| row.sync_priority == 0).await;

    servers.a.apply_spec(&after).await;
    servers.a.sees(&servers.c, "the sign of (ii)", |row| row.sync_priority == 1).await;
    servers.a.connect().await.write_record().await.unwrap();
    servers.commit.stays().await;
    let received = servers.c.received().await.unwrap();
    assert!(received < servers.end, "C has W, so nothing was shown");

    drop(servers.walreceiver_of_c);
    servers.a.connect().await.write_record().await.unwrap();
    servers.commit.returns().await;
    assert!(servers.c.received().await.unwrap() >= servers.end);
}
