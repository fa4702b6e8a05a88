//! Tells a server whose sessions compete for the processors from one that hangs. Nothing here waits for a disk or for
//! another thread, which would wait for a processor too.

use fsm::node::health::OVERLOAD_PER_CORE;
use postgres::process;

/// Three times the share of a session. Under a container's CPU limit, Linux lets a thread with a far higher one wait
/// longer than the sessions.
pub const NICENESS: i32 = -5;

/// The processors are those that a container may use.
pub fn is_overloaded(postmaster: i32) -> bool {
    let crowd = OVERLOAD_PER_CORE * std::thread::available_parallelism().map_or(1, usize::from);
    !process::stands_still(postmaster) && process::runnable_children(postmaster, crowd) == crowd
}

/// Outside a control group for processors, Linux shares them between sessions first, and each process of PostgreSQL has
/// one of its own (sched(7)). A service leads its session; that of a shell is left alone.
pub fn raise_own_session() {
    if process::leads_session(rustix::process::getpid().as_raw_pid())
        && let Err(error) = std::fs::write("/proc/self/autogroup", "-10")
    {
        tracing::debug!("cannot raise the priority of the keeper's session: {error}");
    }
}
