//! The observed commit, called W in these tests.

use crate::harness::{LIMIT, eventually};
use crate::node::{FactNode, with_tables};
use crate::stage::{FACT_LIMIT, LOOK};
use postgres::session::primary::{ProbeCommit, SYNC_WAIT};
use postgres::session::{PostgresSession, SessionError};
use tokio::task::JoinHandle;

/// A commit that has been sent.
pub struct SentCommit {
    pid: i32,
    task: JoinHandle<Result<ProbeCommit, SessionError>>,
}

impl SentCommit {
    /// The probe commit of the product, with `synchronous_commit = on`.
    pub async fn probe(on: &FactNode) -> Self {
        let session = connect(on).await;
        let pid = session.backend_pid().await.unwrap();
        Self { pid, task: tokio::spawn(async move { session.probe(FACT_LIMIT).await }) }
    }

    /// A given statement with any `synchronous_commit`.
    pub async fn of(on: &FactNode, level: &str, sql: &'static str) -> Self {
        let session = connect(on).await;
        // A separate message, since the setting applies only to statements in later messages.
        session.execute(&format!("SET synchronous_commit = {level}")).await.unwrap();
        let pid = session.backend_pid().await.unwrap();
        Self { pid, task: tokio::spawn(run(session, sql)) }
    }

    /// The commit waits for standbys, and still waits after the observation time.
    pub async fn waits(&mut self, on: &FactNode) {
        let watcher = on.connect().await;
        eventually("a commit that waits", async || {
            assert!(!self.task.is_finished(), "the commit has returned");
            match watcher.backend_wait_event(self.pid).await.unwrap() {
                Some(event) if event == SYNC_WAIT => Ok(()),
                other => Err(format!("it waits for {other:?}")),
            }
        })
        .await;
        self.stays().await;
    }

    /// The commit does not return within the observation time.
    pub async fn stays(&mut self) {
        if let Ok(outcome) = tokio::time::timeout(LOOK, &mut self.task).await {
            panic!("the commit returned: {outcome:?}");
        }
    }

    /// The commit returns as acknowledged: by itself and without a warning.
    pub async fn returns(self) {
        let Ok(outcome) = tokio::time::timeout(LIMIT, self.task).await else {
            panic!("the commit goes on waiting");
        };
        assert_eq!(outcome.unwrap().unwrap(), ProbeCommit::Released);
    }

    /// Repeats commits until one waits, which is the end of step (i).
    pub async fn first_that_waits(on: &FactNode) -> Self {
        eventually("a commit that waits", async || {
            let commit = Self::probe(on).await;
            if commit.is_seen_waiting(on).await {
                Ok(commit)
            } else {
                Err("it returned".to_owned())
            }
        })
        .await
    }

    /// Whether the commit waits for standbys; otherwise it has returned.
    async fn is_seen_waiting(&self, on: &FactNode) -> bool {
        let watcher = on.connect().await;
        eventually("a commit that waits or has returned", async || {
            if self.task.is_finished() {
                return Ok(false);
            }
            match watcher.backend_wait_event(self.pid).await.unwrap() {
                Some(event) if event == SYNC_WAIT => Ok(true),
                other => Err(format!("it waits for {other:?}")),
            }
        })
        .await
    }
}

/// A session whose statements may take as long as the whole test.
async fn connect(on: &FactNode) -> PostgresSession {
    with_tables(PostgresSession::connect(&on.target(), FACT_LIMIT).await.unwrap()).await
}

async fn run(session: PostgresSession, sql: &str) -> Result<ProbeCommit, SessionError> {
    drop(session.take_notices());
    session.execute(sql).await?;
    let warning = session.take_notices().into_iter().find(|notice| notice.is_warning);
    Ok(warning.map_or(ProbeCommit::Released, ProbeCommit::Cancelled))
}
