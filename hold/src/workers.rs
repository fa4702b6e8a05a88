//! Turns the library on in background workers and replication connections, which load no libraries of sessions.
//!
//! They inherit it from a postmaster that was started with it in `LD_PRELOAD`. `shared_preload_libraries` would not do:
//! `ALTER SYSTEM` replaces that list, and a missing file in it keeps the server from starting.
//!
//! What must hold: the inherited library is turned on only while sessions load one too.

#[allow(clippy::wildcard_imports, reason = "the names of a C header")]
use crate::server::*;
use crate::{
    IS_ON, OTHER_PIPE, Pg_magic_func, contains, on_transaction, setting, setting_contains, turn_on,
};
use core::ffi::{CStr, c_int};
use core::ptr::null_mut;
use core::sync::atomic::AtomicBool;
use core::sync::atomic::Ordering::SeqCst;

/// How the name of the library's file begins.
const NAME: &CStr = c"pgtandem.hold-";

#[cfg_attr(panic = "abort", used, unsafe(link_section = ".init_array"))]
#[cfg_attr(not(panic = "abort"), expect(dead_code, reason = "only the shared library runs it"))]
static ON_LOAD: extern "C" fn() = on_load;

/// Runs before `main` in such a postmaster. No other program could load the library, so it leaves the variable. The value
/// keeps its length, since PostgreSQL writes the titles of its processes over the environment.
extern "C" fn on_load() {
    // SAFETY: the value ends with a zero, and its first entry is this library.
    unsafe {
        let list = getenv(c"LD_PRELOAD".as_ptr());
        if contains(list, NAME) {
            list.write_bytes(b' ', strcspn(list, c":".as_ptr()));
            pthread_atfork(before_fork, null_mut(), null_mut(), null_mut());
        }
    }
}

/// A hook of PostgreSQL would depend on each extension to call the previous one.
extern "C" fn before_fork() {
    static IS_REGISTERED: AtomicBool = AtomicBool::new(false);
    if !IS_REGISTERED.swap(true, SeqCst) {
        // SAFETY: the postmaster can allocate memory by now.
        unsafe { RegisterXactCallback(before_commit, null_mut()) };
    }
}

extern "C" fn before_commit(event: c_int, _: Opaque) {
    // A parallel worker gets the libraries of its session.
    let is_worker =
        !MyBgworkerEntry.load(SeqCst).is_null() && ParallelWorkerNumber.load(SeqCst) < 0;
    if event < PRE_COMMIT || !(is_worker || am_db_walsender) {
        return;
    }
    let is_subscriber = !MyLogicalRepWorker.load(SeqCst).is_null();
    if !IS_ON.load(SeqCst) {
        if !setting_contains(c"session_preload_libraries", NAME)
            || Pg_magic_func().version.load(SeqCst) == 0
        {
            return;
        }
        turn_on();
        if is_subscriber {
            commit_at_any_time();
        }
        on_transaction(event, null_mut());
    }
    if is_subscriber {
        wait_for_standbys();
    }
}

/// No event precedes the `COMMIT PREPARED` of a subscription. So what [`crate::set_committing`] does lasts in its workers.
fn commit_at_any_time() {
    postmaster_alive_fds.store(OTHER_PIPE.load(SeqCst), SeqCst);
    let name = c"log_min_messages";
    if !setting_contains(name, c"debug") {
        // SAFETY: both texts end with a zero, and each version takes this value.
        unsafe { SetConfigOption(name.as_ptr(), c"warning".as_ptr(), PGC_SUSET, PGC_S_OVERRIDE) };
    }
}

/// A new subscription has `synchronous_commit = off` until the keeper has found it.
fn wait_for_standbys() {
    // SAFETY: the value ends with a zero, and the function takes a level.
    unsafe {
        if synchronous_commit.load(SeqCst) < REMOTE_FLUSH
            && *setting(c"synchronous_standby_names") != 0
        {
            synchronous_commit.store(REMOTE_FLUSH, SeqCst);
            assign_synchronous_commit(REMOTE_FLUSH, null_mut());
        }
    }
}
