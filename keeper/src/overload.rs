//! Tells a server whose sessions compete for the processors from one that hangs. Nothing here waits for a disk or for
//! another thread, which would wait for a processor too.

use fsm::node::health::OVERLOAD_PER_CORE;
use std::io::Read as _;

/// Three times the share of a session. Under a container's CPU limit, Linux lets a thread with a far higher one wait
/// longer than the sessions.
pub const NICENESS: i32 = -5;

/// The processors are those that a container may use.
pub fn is_overloaded(postmaster: i32) -> bool {
    let crowd = OVERLOAD_PER_CORE * std::thread::available_parallelism().map_or(1, usize::from);
    !is_stopped(postmaster) && postgres::process::runnable_children(postmaster, crowd) == crowd
}

/// Whether a process was suspended by a signal or a debugger, or waits for a disk.
pub fn is_stopped(pid: i32) -> bool {
    // `pid (name) state ...` (proc_pid_stat(5)); the name may contain any character.
    let mut start = [0; 64];
    drop(
        std::fs::File::open(format!("/proc/{pid}/stat"))
            .and_then(|mut file| file.read_exact(&mut start)),
    );
    let stat = String::from_utf8_lossy(&start);
    let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
    matches!(state, Some('T' | 't' | 'D'))
}

/// Outside a control group for processors, Linux shares them between sessions first, and each process of PostgreSQL has
/// one of its own (sched(7)). A service leads its session; that of a shell is left alone.
pub fn raise_own_session() {
    if postgres::process::leads_session(rustix::process::getpid().as_raw_pid())
        && let Err(error) = std::fs::write("/proc/self/autogroup", "-10")
    {
        tracing::debug!("cannot raise the priority of the keeper's session: {error}");
    }
}
