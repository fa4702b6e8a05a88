//! What a promotion needs of the server's processes. Open sessions and the stream show neither fault.

use crate::disk::disk;
use crate::server::LocalServer;
use postgres::children::ChildRole;
use postgres::process;
use shared::report::{FailedCondition, ReadyCondition};
use std::time::Duration;

/// A postmaster that cannot fork says so at once. Otherwise the check takes all of this time.
const FORK_LIMIT: Duration = Duration::from_millis(50);

pub(super) async fn check_processes(server: &LocalServer) -> Option<FailedCondition> {
    let postmaster = server.running()?.pid();
    if server.target().cannot_fork(FORK_LIMIT).await {
        return Some(ReadyCondition::Processes.fails(
            "PostgreSQL cannot start a process: raise TasksMax of its unit or the limit of its user, or free memory",
        ));
    }
    let is_servers_own = |pid: &i32| !matches!(ChildRole::of(*pid), ChildRole::Session { .. });
    let own = process::is_stopped(postmaster).then_some(postmaster);
    let stopped = own.or_else(|| {
        disk(|| process::stopped_children(postmaster).into_iter().find(is_servers_own))
    })?;
    Some(ReadyCondition::Processes.fails(format!(
        "process {stopped} of PostgreSQL is stopped by a signal or a debugger: let it continue with `kill -CONT {stopped}`"
    )))
}
