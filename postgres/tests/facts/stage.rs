//! The environment of one fact: servers of one version in one directory. If the test fails, it prints the fact and
//! the version.

use crate::harness::TestPlace;
use crate::node::FactNode;
use postgres::datadir::DataDir;
use postgres::session::PostgresSession;
use shared::ids::{Epoch, Gen, NodeId};
use shared::spec::SyncSpec;
use std::io::Write as _;
use std::time::{Duration, Instant};
use tokio_postgres::error::SqlState;

/// How long the tests observe that something does not happen. If it did happen, it would take some milliseconds
/// (docs/internals/postgres-facts.md, sections 1, 2 and 10).
pub const LOOK: Duration = Duration::from_millis(400);

/// The limit for a whole fact, so that a hanging test fails and ends its servers before the test runner kills it
/// (`.config/nextest.toml`).
pub const FACT_LIMIT: Duration = Duration::from_secs(100);

/// The poll interval for conditions that send no event.
pub const POLL: Duration = Duration::from_millis(5);

/// The in-memory file system of Linux (`shm_overview(7)`).
const MEMORY: &str = "/dev/shm";

/// For several facts at the same time, each with up to four clusters of about 100 MB.
const ROOM_BYTES: u64 = 2 << 30;

/// Servers of one version.
pub struct FactStage {
    pub place: TestPlace,
}

impl FactStage {
    /// A new running primary with these settings.
    pub async fn primary(&self, id: u64, settings: &[(&str, &str)]) -> FactNode {
        let instance = self.place.cluster(&format!("n{id}")).await;
        FactNode::begin(NodeId(id), instance, settings).await
    }

    /// A copy of `upstream` that streams from it with its member name.
    pub async fn standby(&self, id: u64, upstream: &FactNode) -> FactNode {
        let node = self.copy(id, upstream).await;
        upstream.streams_to(&node).await;
        node
    }

    /// A copy of `upstream`, started as its standby without waiting until it streams.
    pub async fn copy(&self, id: u64, upstream: &FactNode) -> FactNode {
        let instance = self.place.instance(&format!("n{id}"));
        FactNode::copy(NodeId(id), instance, upstream).await
    }
}

/// Tests a fact on one major version. The message of a panic includes the fact.
pub async fn observe(
    programs: postgres::programs::ProgramDirectory,
    section: &'static str,
    says: &'static str,
    fact: impl AsyncFnOnce(&FactStage),
) {
    let version = programs.version().unwrap().to_string();
    let teller = PanicTeller { section, says, version };
    let stage = FactStage { place: TestPlace::within(parent(), programs) };
    tokio::time::timeout(FACT_LIMIT, fact(&stage)).await.unwrap();
    drop(stage);
    drop(teller);
}

/// Uses memory if there is enough: nearly all of the time would be spent on a disk that other tests use too, and no
/// fact depends on a power failure.
fn parent() -> &'static str {
    let free = DataDir::new(MEMORY).free_bytes();
    if free.is_ok_and(|free| free >= ROOM_BYTES) { MEMORY } else { "/tmp" }
}

/// Prints the fact if it is dropped by a panic.
struct PanicTeller {
    section: &'static str,
    says: &'static str,
    version: String,
}

impl Drop for PanicTeller {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Self { section, says, version } = self;
            // The test is already failing, so an error here is ignored.
            drop(writeln!(
                std::io::stderr(),
                "PostgreSQL {version} was not seen to behave as docs/internals/postgres-facts.md, section {section}, says: {says}"
            ));
        }
    }
}

/// The value of `synchronous_standby_names` for these standbys of node 1; asynchronous if there are none.
pub fn any(required: usize, standbys: &[&FactNode]) -> String {
    let spec = SyncSpec {
        generation: Gen(1),
        epoch: Epoch(1),
        primary: NodeId(1),
        required,
        standbys: standbys.iter().map(|node| node.id).collect(),
    };
    spec.setting()
}

/// Evaluates a condition in SQL.
pub async fn holds(session: &PostgresSession, condition: &str) -> bool {
    match session.execute(&format!("SELECT 1 / ({condition})::int")).await {
        Ok(()) => true,
        Err(error) if error.code() == Some(&SqlState::DIVISION_BY_ZERO) => false,
        Err(error) => panic!("{condition}: {error}"),
    }
}

/// Checks repeatedly that a condition holds for the whole of [`LOOK`].
pub async fn meanwhile(what: &str, mut ask: impl AsyncFnMut() -> Result<(), String>) {
    let begun = Instant::now();
    while begun.elapsed() < LOOK {
        if let Err(found) = ask().await {
            panic!("{what}: {found} after {} ms", begun.elapsed().as_millis());
        }
        tokio::time::sleep(POLL).await;
    }
}
