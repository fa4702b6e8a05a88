//! Rule 9: if the file contains the blocking spec, a primary acknowledges nothing from the first moment after a start
//! or a promotion.
//!
//! # Section 4
//!
//! - **Promotion.** If clients write to B during its promotion, every first commit waits. The flag of the checkpointer
//!   is set since the start of the standby. An attached C has priority 0, and `ANY 1 (C)` then releases the commits.
//! - **Restart of a primary.** After a fast and an immediate stop, every commit waits from the first moment on. Minor
//!   versions before 15.13, 16.9 and 17.5 can acknowledge a commit right after the start (*source*, by the date of the
//!   fix). pgtandem refuses them.
//! - **Cascading.** A walsender of a standby shows priority 0 under any value, and applies the value at the moment of
//!   the promotion. With `ANY 1 (C)` in the standby's file, C counts at once. With BLOCK its priority remains 0. So
//!   every standby must have BLOCK in its file.

use crate::harness::{LIMIT, eventually};
use crate::node::FactNode;
use crate::stage::{FACT_LIMIT, FactStage, POLL, any, holds, meanwhile};
use postgres::postmaster::ServerSignal;
use postgres::session::primary::{ProbeCommit, WalsenderRow};
use postgres::session::{PostgresSession, SessionError, SessionTarget};
use shared::spec::SyncSpec;
use tokio::task::JoinHandle;
use tokio_postgres::error::SqlState;

/// The number of commits that are tried from the first moment.
const CLIENTS: usize = 4;

/// Clients that commit once, as soon as they can.
struct CommitClients(Vec<JoinHandle<Result<ProbeCommit, SessionError>>>);

impl CommitClients {
    fn begin(node: &FactNode) -> Self {
        let target = node.target();
        Self((0..CLIENTS).map(|_| tokio::spawn(first_commit(target.clone()))).collect())
    }

    /// All of them wait for standbys, and continue to wait.
    async fn wait(&self, node: &FactNode) {
        let watcher = node.connect().await;
        let all = format!(
            "(SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep') = {CLIENTS}"
        );
        eventually("the first commits wait", async || {
            assert_eq!(self.none_returned(), Ok(()));
            if holds(&watcher, &all).await { Ok(()) } else { Err("not all".to_owned()) }
        })
        .await;
        meanwhile("the first commits wait", async || self.none_returned()).await;
    }

    fn none_returned(&self) -> Result<(), String> {
        let returned = self.0.iter().filter(|client| client.is_finished()).count();
        if returned == 0 { Ok(()) } else { Err(format!("{returned} commits returned")) }
    }

    /// All of them are acknowledged.
    async fn return_all(self) {
        for client in self.0 {
            assert_eq!(client.await.unwrap().unwrap(), ProbeCommit::Released);
        }
    }
}

/// Connects and commits, repeated until a server accepts it; then waits for the commit.
async fn first_commit(target: SessionTarget) -> Result<ProbeCommit, SessionError> {
    loop {
        match PostgresSession::connect(&target, LIMIT).await {
            Ok(session) => match session.probe(FACT_LIMIT).await {
                // The server is still in recovery: "cannot assign TransactionIds" (varsup.c), which has no specific
                // error code.
                Err(error) if error.code() == Some(&SqlState::INTERNAL_ERROR) => {}
                outcome => return outcome,
            },
            Err(SessionError::Refused { .. } | SessionError::NotNow { .. }) => {}
            Err(error) => return Err(error),
        }
        tokio::time::sleep(POLL).await;
    }
}

fact!(
    restarted,
    "4 (standby that is promoted with BLOCK in its file)",
    "a primary that starts with the blocking spec in its file acknowledges no commit from the first moment on"
);

pub async fn restarted(stage: &FactStage) {
    let block = SyncSpec::blocking_setting();
    let mut a = stage.primary(1, &[("synchronous_standby_names", &block)]).await;
    for signal in [ServerSignal::FastStop, ServerSignal::ImmediateStop] {
        a.stop(signal).await;
        let clients = CommitClients::begin(&a);
        a.start().await;
        clients.wait(&a).await;
    }
}

fact!(
    promoted,
    "4 (standby that is promoted with BLOCK in its file)",
    "a standby promoted with the blocking spec in its file acknowledges no commit from the first one on, also with a standby of its own attached"
);

pub async fn promoted(stage: &FactStage) {
    let block = SyncSpec::blocking_setting();
    let a = stage.primary(1, &[]).await;
    let mut b = stage.standby(2, &a).await;
    b.apply_spec(&block).await;
    let c = stage.copy(3, &b).await;
    a.stop(ServerSignal::ImmediateStop).await;
    let silent = |row: &WalsenderRow| row.flush_lsn.is_some() && row.sync_priority == 0;
    b.sees(&c, "a standby of a standby", silent).await;

    let clients = CommitClients::begin(&b);
    b.promote().await;
    clients.wait(&b).await;
    b.streams_to(&c).await;
    assert_eq!(b.walsender_of(&c).await.unwrap().sync_priority, 0);
    clients.none_returned().unwrap();

    b.apply_spec(&any(1, &[&c])).await;
    b.sees(&c, "counts", |row| row.sync_priority == 1).await;
    b.connect().await.write_record().await.unwrap();
    clients.return_all().await;
}
