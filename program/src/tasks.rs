//! Keeps a program whole, or ends it. With a task less, it would look alive to systemd and fail at the next fault.
//!
//! What must hold: such an end is like a kill. It runs no destructor, so PostgreSQL keeps running, a watchdog stays
//! armed, and the next process takes over. Each task is started by one of the three functions here, which say who ends it;
//! `clippy.toml` rejects other ways.

use std::fmt::Display;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// For tests: `panic:NAME` or `end:NAME` lets the task of that name do so at its start.
pub const FAULT_VARIABLE: &str = "PGTANDEM_TASK_FAULT";

/// The exit code of an internal error. The units restart the program after it.
const INTERNAL_ERROR: i32 = 8;
/// The limit for the last line, since the disk of the log may hang.
const LOG_LIMIT: Duration = Duration::from_secs(1);

/// The name of a lasting task that has ended.
static ENDED: LazyLock<watch::Sender<Option<&str>>> = LazyLock::new(watch::Sender::default);

/// Aborts its task when it is dropped.
pub type OwnedTask<T> = tokio_util::task::AbortOnDropHandle<T>;

/// Runs the main task of a service. Meanwhile a panic in any task or thread ends the process.
pub fn run_main<T>(runtime: &Runtime, main: impl Future<Output = T>) -> T {
    std::panic::set_hook(Box::new(|panic| end_process(panic)));
    let result = runtime.block_on(main);
    drop(std::panic::take_hook());
    result
}

/// Starts a task that must run as long as the program. Its owner is [`watch_lasting`].
pub fn spawn_lasting(
    name: &'static str,
    work: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    let work = named(name, work);
    spawn_to_end(async move {
        if !has_fault("end", name) {
            work.await;
        }
        ENDED.send_modify(|ended| *ended = ended.or(Some(name)));
    })
}

/// Starts a task that ends with its owner, who holds the result.
#[must_use = "a dropped task is aborted"]
pub fn spawn_owned<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> OwnedTask<T> {
    OwnedTask::new(spawn_to_end(work))
}

/// Starts work that must not be cut off halfway. The work has to end by itself: at a time limit, or with the connection,
/// the channel or the process that it serves.
#[expect(clippy::disallowed_methods, reason = "the one place that spawns")]
pub fn spawn_to_end<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(work)
}

/// Names a task whose end has a meaning for its owner.
pub fn named<T>(name: &'static str, work: impl Future<Output = T>) -> impl Future<Output = T> {
    let work = Box::pin(work);
    async move {
        tracing::debug!("starting the task {name}");
        assert!(!has_fault("panic", name), "{FAULT_VARIABLE} names the task {name}");
        work.await
    }
}

/// Ends the process once a lasting task has ended. The caller drops this when the program begins to stop.
pub async fn watch_lasting() -> ! {
    let mut ended = ENDED.subscribe();
    let name = ended.wait_for(Option::is_some).await.ok().and_then(|name| *name);
    end_process(&format!("the task {} has ended", name.unwrap_or_default()))
}

fn has_fault(kind: &str, name: &str) -> bool {
    std::env::var(FAULT_VARIABLE).is_ok_and(|fault| fault.split_once(':') == Some((kind, name)))
}

#[expect(clippy::exit, reason = "other tasks may hang, and destructors would undo the fencing")]
fn end_process(cause: &dyn Display) -> ! {
    drop(std::thread::Builder::new().spawn(|| {
        std::thread::sleep(LOG_LIMIT);
        std::process::exit(INTERNAL_ERROR)
    }));
    tracing::error!("exiting after an internal error, please report it: {cause}");
    std::process::exit(INTERNAL_ERROR)
}
