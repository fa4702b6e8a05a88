//! Sessions of the keeper that wait for a lock on a catalog. A backend does not notice that its client has left, and
//! takes a connection of the applications.

use crate::roles;
use postgres::children::ServerChild;
use std::sync::atomic::{AtomicU64, Ordering};

/// How often this process has ended sessions that waited. Such a session gets no error that says so.
static ENDED_WAITS: AtomicU64 = AtomicU64::new(0);

/// Changes whenever [`end_lock_waits`] ends a session.
pub(crate) fn ended_waits() -> u64 {
    ENDED_WAITS.load(Ordering::SeqCst)
}

/// Ends the sessions of pgtandem that wait for a lock. Returns whether there was one.
pub(crate) async fn end_lock_waits(postmaster: i32) -> bool {
    let mut children = ServerChild::all(postmaster).await;
    children.retain(|child| child.waits_for_lock(roles::KEEPER));
    ENDED_WAITS.fetch_add(u64::from(!children.is_empty()), Ordering::SeqCst);
    children.iter().for_each(ServerChild::terminate);
    !children.is_empty()
}
