//! The identity of this keeper process. A copied machine has the keeper's state, and with it the identity of the
//! node. The monitor tells the two apart by the data from here (`fsm::group::join`). A keeper that was rejected as a
//! copy stores that.
//!
//! What must hold: a process that may be a copy claims no lease (rule 13).

use crate::disk::disk;
use crate::failure::KeeperFailure;
use crate::options::config::KeeperConfig;
use crate::state::file::StateError;
use crate::state::{KeeperState, StateDirectory};
use fsm::node::view::PersistedState;
use postgres::durable;
use program::tasks::{OwnedTask, spawn_owned, spawn_to_end};
use shared::api::{ApiError, JoinRequest, KeeperProcess, NodeIdentity};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// In the state directory of a copy; contains the reason why the keeper does not start.
const FILE: &str = "copy";
/// The limit for a client's request and for the keeper's call to itself, both on the same host.
const SHORT: Duration = Duration::from_millis(300);

static PROCESS: LazyLock<String> = LazyLock::new(|| format!("{:016x}", rand::random::<u64>()));
static NODE: OnceLock<NodeIdentity> = OnceLock::new();
static AFTER: OnceLock<String> = OnceLock::new();

/// A random identifier of this process.
pub(crate) fn process() -> &'static str {
    &PROCESS
}

/// The header in responses of the REST interface, see [`KeeperProcess::HEADER`].
pub(crate) fn header() -> String {
    KeeperProcess::header(process(), NODE.get())
}

/// The identity of the node after it has joined.
pub(crate) fn node() -> Option<&'static NodeIdentity> {
    NODE.get()
}

/// Sets the node that the REST interface answers for.
pub(super) fn is_node(identity: &NodeIdentity) {
    NODE.get_or_init(|| identity.clone());
}

/// Increments the stored process counter before the monitor is called.
pub(super) fn begin(
    config: &KeeperConfig,
    store: &StateDirectory,
    state: &mut KeeperState,
) -> Result<(), StateError> {
    if let Some(identity) = &state.identity {
        is_node(identity);
    }
    state.starts = state.starts.saturating_add(1);
    if has_moved(state, &config.host, config.port) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now = u64::try_from(now.as_millis()).unwrap_or_default();
        state.since = now.max(state.since.saturating_add(1));
    }
    let place = place_of(&config.state_dir);
    if let Some((last, at)) = &state.last_process
        && place.as_ref() == Some(at)
    {
        AFTER.get_or_init(|| last.clone());
    }
    state.last_process = place.map(|place| (process().to_owned(), place));
    if state.claim.is_empty() {
        state.claim = format!("{:016x}", rand::random::<u64>());
    }
    disk(|| store.save(state))
}

/// Identifies the state directory on this kernel, where only one process can hold its lock. Copies of it have another
/// identifier.
fn place_of(state_dir: &Path) -> Option<String> {
    let boot = Some(crate::clock::boot_id()).filter(|id| !id.is_empty())?;
    let directory = std::fs::metadata(state_dir).ok()?;
    Some(format!("{boot} {}:{}", directory.dev(), directory.ino()))
}

/// Whether the node had another address when it last joined. It was moved, or it is a copy.
fn has_moved(state: &KeeperState, host: &str, port: u16) -> bool {
    let announced = state.announced.as_ref();
    state.identity.is_some()
        && announced.is_none_or(|known| known.host != host || known.port != port)
}

/// The description of this process for the join request.
pub(super) fn describe(state: &KeeperState) -> KeeperProcess {
    KeeperProcess {
        id: process().to_owned(),
        start: state.starts,
        since: state.since,
        after: AFTER.get().cloned(),
    }
}

/// Continues without an answer of the monitor. The keeper may claim a lease only if it is certainly the original, and
/// no election relies on the end of its last one.
pub(super) async fn go_on_alone(
    store: &StateDirectory,
    state: &mut KeeperState,
    request: &JoinRequest,
) -> Result<(), StateError> {
    let is_elsewhere =
        has_moved(state, &request.host, request.port) || leads_elsewhere(&request.rest).await;
    if is_elsewhere && !state.right.has_claimed() {
        tracing::warn!(
            "{} has moved: this primary starts only after the monitor has accepted it",
            request.name
        );
    }
    // The monitor waits only for the leases that it has granted.
    let is_awaited = state.persisted.as_ref().is_some_and(PersistedState::is_replaced_after_lease);
    if (is_elsewhere || is_awaited) && !state.right.has_claimed() {
        state.right.claim();
        disk(|| store.save(state))?;
    }
    Ok(())
}

/// Whether another process answers at the address of this keeper. No answer proves nothing: not every host can reach
/// itself at its external address.
async fn leads_elsewhere(rest: &str) -> bool {
    match timeout(SHORT, net::keeper_call::get(rest, "/liveness", None)).await {
        Ok(Ok(answer)) => {
            answer.header(KeeperProcess::HEADER).map(KeeperProcess::id_in) != Some(process())
        }
        Ok(Err(error)) => {
            matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::InvalidData)
        }
        Err(_) => false,
    }
}

/// Fails if the monitor has rejected this keeper as a copy. It does not try to join again, since the original may be
/// down at that time.
pub(super) fn check_original(state_dir: &Path) -> Result<(), ApiError> {
    match std::fs::read_to_string(state_dir.join(FILE)) {
        Ok(message) => Err(KeeperFailure::Copy.error(message.trim())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => {
            Err(KeeperFailure::StateDirectory.error(format!("cannot read {FILE}: {error}")))
        }
    }
}

/// Stores that the monitor has rejected this keeper as a copy. If an operator removes the file, the node counts as
/// moved.
pub(super) fn record_copy(
    store: &StateDirectory,
    state: &mut KeeperState,
    refused: &ApiError,
) -> ApiError {
    let (dir, marker) = (store.dir().display(), store.dir().join(FILE));
    let message = format!(
        "{} {dir}; if the node itself was moved here, stop its other keeper and remove {}",
        refused.message,
        marker.display()
    );
    state.announced = None;
    let noted = disk(|| {
        store.save(state)?;
        durable::write(&marker, message.as_bytes(), 0o600, store.owner())?;
        Ok::<_, StateError>(())
    });
    if let Err(error) = noted {
        tracing::error!("cannot store that this is a copy: {error}");
    }
    KeeperFailure::Copy.error(message)
}

/// The error with which a keeper ends after it has discarded its identity. A process has only one, and its supervisor
/// starts the next.
pub(crate) fn joins_again() -> ApiError {
    KeeperFailure::JoinsAgain.error(
        "this node was dropped in its absence; at its next start it joins as a new one, with its data",
    )
}

/// Answers at the keeper's address until the REST interface starts, so that the monitor can identify the process.
pub(super) struct IdentityServer {
    listener: Arc<TcpListener>,
    task: OwnedTask<()>,
}

impl IdentityServer {
    pub(super) fn start(listener: TcpListener) -> Self {
        let listener = Arc::new(listener);
        let accepting = Arc::clone(&listener);
        let task = spawn_owned(async move {
            while let Ok((stream, _)) = accepting.accept().await {
                spawn_to_end(timeout(SHORT, answer(stream)));
            }
        });
        Self { listener, task }
    }

    /// Ends the server and returns the listener.
    pub(super) async fn leave(self) -> Option<TcpListener> {
        self.task.abort();
        // The task was aborted, so its result is an error.
        drop(self.task.await);
        Arc::into_inner(self.listener)
    }
}

async fn answer(mut stream: TcpStream) -> std::io::Result<()> {
    let mut question = [0; 1024];
    let _ = stream.read(&mut question).await?;
    // A keeper that waits for the monitor is not stuck.
    let is_liveness = question.split(|byte| *byte == b' ').nth(1) == Some(b"/liveness");
    let status = if is_liveness { "200 OK" } else { "503 Service Unavailable" };
    let answer = format!(
        "HTTP/1.1 {status}\r\n{}: {}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n",
        KeeperProcess::HEADER,
        header()
    );
    stream.write_all(answer.as_bytes()).await?;
    stream.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A state file without a process counter is read as zero, and its node has not moved.
    #[test]
    fn a_missing_process_counter_is_zero() {
        let state: KeeperState = serde_json::from_str(
            r#"{"identity": {"formation": "default", "node_id": 1, "secret": "s"},
                "announced": {"name": "node1", "host": "a", "port": 5432, "zone": null}}"#,
        )
        .unwrap();
        assert_eq!((state.starts, state.since), (0, 0));
        assert!(!has_moved(&state, "a", 5432) && has_moved(&state, "b", 5432));
        assert!(!has_moved(&KeeperState::default(), "a", 5432), "a new node");
    }

    #[tokio::test]
    async fn the_identity_server_names_its_process() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let rest = listener.local_addr().unwrap().to_string();
        let identity_server = IdentityServer::start(listener);
        assert!(!leads_elsewhere(&rest).await);
        drop(identity_server.leave().await.unwrap());
        assert!(leads_elsewhere(&rest).await, "refused");
    }

    #[tokio::test]
    async fn another_keeper_at_the_same_address_is_detected() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let rest = listener.local_addr().unwrap().to_string();
        let other = spawn_owned(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut question = [0; 64];
            assert!(stream.read(&mut question).await.unwrap() > 0);
            let answer = format!("HTTP/1.1 200 OK\r\n{}: other\r\n\r\n", KeeperProcess::HEADER);
            stream.write_all(answer.as_bytes()).await.unwrap();
        });
        assert!(leads_elsewhere(&rest).await);
        other.await.unwrap();
    }
}
