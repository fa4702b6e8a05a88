//! The clients of a test. One writer is connected to each node, whatever its role, and another one finds the primary
//! by a list of hosts, as an application would. A job changes batches of a larger table. Some tests also have callers,
//! which share registers and lists. Chaos also has buyers and readers of orders.
//!
//! The writers on the nodes write to every server that accepts writes, so a second primary is detected. On a standby
//! they only check its role repeatedly.

mod batches;
mod caller;
mod orders;
mod session;
mod writer;

pub use batches::check_batches;

use super::history::orders::OrderEvidence;
use super::history::{InsertAttempt, WorkloadHistory};
use super::marks;
use super::sql::SqlSession;
use super::wait::{DEADLINE, eventually};
use crate::network::NetworkHost;
use anyhow::{Context as _, Result};
use batches::BatchJob;
use caller::{OperationCaller, SharedCalls};
use orders::{OrderBuyer, OrderReader, SharedOrders};
use session::{ATTEMPT_LIMIT, LEISURELY_PACE, PaceWatch, SessionWork, WorkloadPace, to_nodes};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio_postgres::Config;
use writer::RowInserter;

/// The table of the writers. It has no key, so that duplicate rows are detected.
const TABLE: &str = "create table if not exists ledger (\
    writer int not null, id bigint not null, at timestamptz not null default clock_timestamp())";

/// The attempts so far, shared by the writers.
type AttemptLedger = Arc<Mutex<Vec<InsertAttempt>>>;

/// The running clients. They stop when this is dropped.
#[derive(Debug)]
pub struct ClientWorkload {
    nodes: Vec<SocketAddr>,
    ledger: AttemptLedger,
    shared: Arc<SharedCalls>,
    orders: Arc<SharedOrders>,
    pace: watch::Sender<WorkloadPace>,
    clients: JoinSet<()>,
}

impl ClientWorkload {
    /// Creates the tables on the primary, and starts one writer for each node, one for all, and the job.
    pub async fn start(primary: SocketAddr, nodes: &[SocketAddr]) -> Result<Self> {
        let tables = format!("{TABLE}; {}; {}", batches::TABLE, caller::tables());
        SqlSession::connect(primary).await?.run(&tables).await.context("cannot make the tables")?;
        let mut workload = Self {
            nodes: nodes.to_vec(),
            ledger: AttemptLedger::default(),
            shared: Arc::default(),
            orders: Arc::default(),
            pace: watch::Sender::new(WorkloadPace::Leisurely),
            clients: JoinSet::new(),
        };
        for nodes in nodes.iter().map(|node| vec![*node]).chain([nodes.to_vec()]) {
            let writer = RowInserter::new(workload.next_number(), Arc::clone(&workload.ledger));
            workload.clients.spawn(workload.client(&nodes, writer));
        }
        let mut pace = workload.pace.subscribe();
        let job = workload.client(nodes, BatchJob { pace: PaceWatch(pace.clone()), done: 0 });
        workload.clients.spawn(async move {
            tokio::select! {
                () = job => {}
                _ = pace.wait_for(|pace| *pace == WorkloadPace::Hurried) => {}
            }
        });
        marks::set_lead(LEISURELY_PACE);
        workload.goes_on().await?;
        Ok(workload)
    }

    /// Ends the job and shortens the pauses of all clients, for measurements and for callers. Otherwise they hurry only around a fault,
    /// and leave the processor to the tests beside them.
    pub fn hurry(&self) {
        marks::set_lead(Duration::ZERO);
        self.pace.send_replace(WorkloadPace::Hurried);
    }

    /// The clients hurry only around a fault again.
    pub fn relax(&self) {
        marks::set_lead(LEISURELY_PACE);
        self.pace.send_replace(WorkloadPace::Leisurely);
    }

    /// Starts a writer on a separate host, which may be cut off together with its node.
    pub fn start_writer_on(&mut self, host: &NetworkHost, node: SocketAddr) -> Result<()> {
        let writer = RowInserter::new(self.next_number(), Arc::clone(&self.ledger));
        self.spawn_on(host, self.client(&[node], writer))
    }

    /// Starts callers that find the primary by the list of nodes.
    pub fn start_callers(&mut self, count: usize) {
        self.hurry();
        for _ in 0..count {
            let caller = OperationCaller::new(self.next_number(), Arc::clone(&self.shared));
            self.clients.spawn(self.client(&self.nodes, caller));
        }
    }

    /// Starts a caller on a separate host, for one node.
    pub fn start_caller_on(&mut self, host: &NetworkHost, node: SocketAddr) -> Result<()> {
        let caller = OperationCaller::new(self.next_number(), Arc::clone(&self.shared));
        self.spawn_on(host, self.client(&[node], caller))
    }

    /// Creates the table of orders, and starts a buyer and a reader on the host of each node. Returns when an order was
    /// stored and read.
    pub async fn start_orders(
        &mut self,
        primary: SocketAddr,
        nodes: &[(&NetworkHost, SocketAddr)],
    ) -> Result<()> {
        SqlSession::connect(primary).await?.run(&orders::tables()).await?;
        for (host, node) in nodes {
            let mut login = to_nodes(&[*node]);
            login.user(orders::ROLE);
            let buyer = OrderBuyer::new(*node, Arc::clone(&self.orders));
            self.spawn_on(host, self.client_with(login.clone(), buyer))?;
            self.spawn_on(host, self.client_with(login, OrderReader(Arc::clone(&self.orders))))?;
        }
        eventually("an order that was stored and read", DEADLINE, async || {
            let answers = &self.orders.history().answers;
            let is_read = |evidence| matches!(evidence, OrderEvidence::Read(_));
            let reads = answers.keys().filter(|answer| is_read(answer.evidence)).count();
            let stored = answers.len() - reads;
            Ok(if stored > 0 && reads > 0 {
                Ok(())
            } else {
                Err(format!("{stored} stored, {reads} read"))
            })
        })
        .await
    }

    /// The number of the next client.
    fn next_number(&self) -> i32 {
        i32::try_from(self.clients.len()).unwrap_or(i32::MAX).saturating_add(1)
    }

    /// Starts a client on a host; [`ClientWorkload::finish`] waits for it too.
    fn spawn_on(
        &mut self,
        host: &NetworkHost,
        client: impl Future<Output = ()> + Send + 'static,
    ) -> Result<()> {
        let (done, ended) = oneshot::channel();
        host.spawn(async move {
            client.await;
            // The workload may have been dropped.
            let _ = done.send(());
        })?;
        self.clients.spawn(async move { drop(ended.await) });
        Ok(())
    }

    fn client<W: SessionWork + 'static>(
        &self,
        nodes: &[SocketAddr],
        work: W,
    ) -> impl Future<Output = ()> + use<W> {
        self.client_with(to_nodes(nodes), work)
    }

    fn client_with<W: SessionWork + 'static>(
        &self,
        login: Config,
        work: W,
    ) -> impl Future<Output = ()> + use<W> {
        let mut pace = self.pace.subscribe();
        let working = session::run(login, work, PaceWatch(pace.clone()));
        async move {
            tokio::select! {
                () = working => {}
                // After a while, clients with a hanging attempt are abandoned.
                () = async {
                    // An error means that the workload was dropped.
                    drop(pace.wait_for(|pace| *pace == WorkloadPace::Stopped).await);
                    tokio::time::sleep(ATTEMPT_LIMIT).await;
                } => {}
            }
        }
    }

    /// Waits until a write that begins after this call is acknowledged.
    pub async fn goes_on(&self) -> Result<()> {
        self.goes_on_for(Duration::ZERO).await
    }

    /// Waits until a write that begins after this time span is acknowledged.
    pub async fn goes_on_for(&self, span: Duration) -> Result<()> {
        let since = Instant::now() + span;
        eventually("an acknowledged write", span + DEADLINE, async || {
            let ledger = self.ledger();
            let acknowledged = |a: &&InsertAttempt| a.acknowledged_by().is_some();
            let last = ledger.iter().rev().find(acknowledged).map(|a| a.started);
            Ok(match last {
                Some(last) if last >= since => Ok(()),
                Some(last) => Err(format!("the last one began {:?} ago", last.elapsed())),
                None => Err("there was none yet".to_owned()),
            })
        })
        .await
    }

    /// Waits until an operation and a write that begin after this call are acknowledged.
    pub async fn callers_go_on(&self) -> Result<()> {
        let since = Instant::now();
        self.goes_on().await?;
        eventually("an acknowledged operation", DEADLINE, async || {
            let operations = self.shared.operations();
            let last = operations.iter().rev().find(|operation| operation.reply().is_some());
            Ok(match last.map(|operation| operation.started) {
                Some(last) if last >= since => Ok(()),
                Some(last) => Err(format!("the last one began {:?} ago", last.elapsed())),
                None => Err("there was none yet".to_owned()),
            })
        })
        .await
    }

    /// The number of acknowledged writes.
    pub fn acknowledged(&self) -> usize {
        self.ledger().iter().filter(|attempt| attempt.acknowledged_by().is_some()).count()
    }

    /// Waits for this number of further acknowledged writes.
    pub async fn acknowledges(&self, more: usize) -> Result<()> {
        let wanted = self.acknowledged() + more;
        eventually("acknowledged writes", DEADLINE, async || {
            let count = self.acknowledged();
            Ok(if count >= wanted { Ok(()) } else { Err(format!("{count} of {wanted}")) })
        })
        .await
    }

    /// The history so far.
    pub fn so_far(&self) -> WorkloadHistory {
        let operations = self.shared.operations().clone();
        let orders = self.orders.history().clone();
        WorkloadHistory::new(self.ledger().clone(), Instant::now())
            .with_operations(operations)
            .with_orders(orders)
    }

    /// Stops the clients.
    pub async fn finish(mut self) -> WorkloadHistory {
        self.pace.send_replace(WorkloadPace::Stopped);
        while self.clients.join_next().await.is_some() {}
        self.so_far()
    }

    fn ledger(&self) -> MutexGuard<'_, Vec<InsertAttempt>> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
