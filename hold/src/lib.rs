//! The library that holds commits (docs/internals/safety.md, rule 34). Each session of an application loads it, and
//! `workers` brings it to the other processes that commit.
//!
//! PostgreSQL ends a commit's wait for standbys at a cancel request, at the termination of the session, and at the death
//! of the postmaster. The transaction then becomes visible, although a failover may lose it. In the first two cases
//! PostgreSQL logs a warning before that. This library takes over at the warning: it ends the connection with an error,
//! and waits again. It turns the third case into the second.
//!
//! What must hold: a transaction ends only after its confirmation, or after all sessions were signalled to end. PostgreSQL
//! may leave any function here by `longjmp`, so no value has a destructor.

#![no_std]

mod server;
mod workers;

use core::ffi::{CStr, c_char, c_int};
use core::ptr::null_mut;
use core::sync::atomic::Ordering::SeqCst;
use core::sync::atomic::{AtomicBool, AtomicI32};
#[allow(clippy::wildcard_imports, reason = "the names of a C header")]
use server::*;

/// The pauses in which a cancelled commit may still succeed, as it does with healthy standbys.
const GRACE_US: [u32; 7] = [1000, 2000, 4000, 8000, 15_000, 30_000, 40_000];

static MAGIC: Magic = Magic {
    length: AtomicI32::new(0),
    version: AtomicI32::new(0),
    limits: [100, 32, 64, 1],
    product: *b"PostgreSQL\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
    description: [0; 2],
};

static mut NEXT_MESSAGE_HOOK: Option<MessageHook> = None;
static mut NEXT_UTILITY_HOOK: UtilityHook = standard_ProcessUtility;

/// The values that a commit replaces, or their replacements during a commit.
static OTHER_PIPE: AtomicI32 = AtomicI32::new(0);
static OTHER_LOG_LEVEL: AtomicI32 = AtomicI32::new(0);

static IS_ON: AtomicBool = AtomicBool::new(false);
static IS_COMMITTING: AtomicBool = AtomicBool::new(false);
static IS_HOLDING: AtomicBool = AtomicBool::new(false);
/// The library's own wait has ended without a confirmation.
static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Describes the server for which the library is made. PostgreSQL rejects it if that is not its own description.
#[unsafe(no_mangle)]
extern "C" fn Pg_magic_func() -> &'static Magic {
    // SAFETY: the value ends with a zero.
    let major = unsafe { atoi(setting(c"server_version_num")) } / 10_000;
    MAGIC.length.store(if major < 18 { 56 } else { 72 }, SeqCst);
    // An assertion forbids a second wait within the first one.
    if MAJORS.contains(&major) && !setting_contains(c"debug_assertions", c"on") {
        MAGIC.version.store(major * 100, SeqCst);
    }
    &MAGIC
}

#[unsafe(no_mangle)]
extern "C" fn _PG_init() {
    turn_on();
}

fn turn_on() {
    if !IsUnderPostmaster || IS_ON.swap(true, SeqCst) {
        return;
    }
    // SAFETY: this runs once, before any hook, in the only thread.
    unsafe {
        NEXT_MESSAGE_HOOK = emit_log_hook;
        emit_log_hook = Some(on_message);
        NEXT_UTILITY_HOOK = ProcessUtility_hook.unwrap_or(standard_ProcessUtility);
        ProcessUtility_hook = Some(on_utility);
        RegisterXactCallback(on_transaction, null_mut());
    }
    // A worker may have its own handler of `SIGTERM`, which ends no wait.
    let signal = if MyBgworkerEntry.load(SeqCst).is_null() { SIGTERM } else { SIGQUIT };
    // SAFETY: this option takes a signal.
    let is_signalled = unsafe { prctl(PR_SET_PDEATHSIG, signal) } == 0 && has_postmaster();
    let idle = if is_signalled { socket(AF_UNIX, IDLE_SOCKET, 0) } else { -1 };
    OTHER_PIPE.store(if idle < 0 { postmaster_alive_fds.load(SeqCst) } else { idle }, SeqCst);
}

extern "C" fn on_transaction(event: c_int, _: Opaque) {
    // A session that exits ignores signals. It only drops its temporary tables.
    set_committing(event >= PRE_COMMIT && !proc_exit_inprogress.load(SeqCst));
}

/// `COMMIT PREPARED` and `ROLLBACK PREPARED` wait before any event of their own transaction.
unsafe extern "C" fn on_utility(
    statement: Opaque,
    text: Opaque,
    is_read_only: bool,
    context: c_int,
    parameters: Opaque,
    environment: Opaque,
    receiver: Opaque,
    completion: Opaque,
) {
    // SAFETY: the arguments are PostgreSQL's own, and each tag has a name.
    unsafe {
        if contains(GetCommandTagName(CreateCommandTag(statement)), c" PREPARED") {
            set_committing(true);
        }
        let next = NEXT_UTILITY_HOOK;
        next(statement, text, is_read_only, context, parameters, environment, receiver, completion);
    }
}

/// Makes each early end of the wait reach [`on_message`]. Warnings are logged, and the postmaster's pipe is replaced by a
/// socket that stays empty, so that its death is only a signal.
fn set_committing(is_committing: bool) {
    if IS_COMMITTING.swap(is_committing, SeqCst) == is_committing {
        return;
    }
    OTHER_PIPE.store(postmaster_alive_fds.swap(OTHER_PIPE.load(SeqCst), SeqCst), SeqCst);
    let index = if MAGIC.version.load(SeqCst) < 1900 { 0 } else { MyBackendType as usize };
    // SAFETY: the variable has this element.
    let level = unsafe { AtomicI32::from_ptr((&raw mut log_min_messages).wrapping_add(index)) };
    if is_committing {
        OTHER_LOG_LEVEL.store(level.load(SeqCst), SeqCst);
        // `LOG` has a lower number than `WARNING`, and yet suppresses it.
        level.store(WARNING, SeqCst);
    } else {
        level.store(OTHER_LOG_LEVEL.load(SeqCst), SeqCst);
    }
}

unsafe extern "C" fn on_message(message: *mut Message) {
    // SAFETY: the message is the one that PostgreSQL is reporting.
    unsafe {
        if (*message).level != WARNING || !contains((*message).function, c"SyncRepWaitForLSN") {
            if let Some(next) = NEXT_MESSAGE_HOOK {
                next(message);
            }
            return;
        }
        if IS_HOLDING.swap(true, SeqCst) {
            IS_INTERRUPTED.store(true, SeqCst);
        } else {
            hold(message);
            IS_HOLDING.store(false, SeqCst);
        }
        (*message).to_server = false;
        (*message).to_client = false;
    }
}

/// Returns once the transaction may become visible.
unsafe fn hold(warning: *mut Message) {
    // The session leaves the queue of waiters, which each further wait enters again.
    SyncRepCleanupAtProcExit(0, 0);
    for pause in GRACE_US {
        if is_confirmed() {
            // A procedure would continue after its commit.
            if SPI_inside_nonatomic_context() {
                interrupt(&QueryCancelPending);
            }
            return;
        }
        if is_server_stopping() {
            break;
        }
        usleep(pause);
    }
    // SAFETY: the caller has this message from PostgreSQL.
    unsafe { end_connection(warning) };
    await_confirmation();
    interrupt(&ProcDiePending);
}

/// Sends the warning as a fatal error, without the exit that follows one.
unsafe fn end_connection(warning: *mut Message) {
    let client = MyProcPort.load(SeqCst);
    // SAFETY: these functions change and report the newest message, which is the warning. The texts have no `%`.
    unsafe {
        errcode(RESOLUTION_UNKNOWN);
        errmsg_internal(c"the result of the commit is unknown: it was interrupted while it waited for a standby".as_ptr());
        errdetail_internal(c"The transaction becomes visible once enough standbys have it. A failover before that may roll it back.".as_ptr());
        (*warning).level = FATAL;
        (*warning).to_client = !client.is_null();
        EmitErrorReport();
        (*warning).level = WARNING;
        if !client.is_null() {
            if ProcDiePending.load(SeqCst) == 0 {
                end_cancel();
            }
            shutdown(*client, SHUT_RDWR);
        }
    }
    whereToSendOutput.store(NO_CLIENT, SeqCst);
}

/// After a cancel request, asyncpg 0.27 hangs for good without a `ReadyForQuery`. But a regular one lets libpq report a
/// sound connection, which programs take for a rollback. libpq drops its connection at one of this length.
unsafe fn end_cancel() {
    // The state of a failed transaction keeps a pooler from lending the connection.
    #[expect(clippy::large_stack_arrays, reason = "a static would quadruple the library")]
    let state = [b'E'; 30_000];
    // SAFETY: the caller has a client, and no message to it is under way.
    unsafe {
        let channel = &*PqCommMethods.load(SeqCst);
        (channel.put_message)(b'Z', state.as_ptr(), state.len());
        (channel.flush)();
    }
}

/// Waits for the standbys, or for a shutdown that has reached all other sessions.
fn await_confirmation() {
    loop {
        QueryCancelPending.store(0, SeqCst);
        let is_terminated = ProcDiePending.swap(0, SeqCst) != 0;
        exit_without_postmaster();
        // A worker may have its own handler of `SIGTERM`.
        if (is_terminated || !MyBgworkerEntry.load(SeqCst).is_null()) && is_server_stopping() {
            // A smart shutdown would let other sessions continue.
            kill(PostmasterPid, SIGINT);
            while is_postmaster_busy() && !is_confirmed() {
                usleep(1000);
            }
            return exit_without_postmaster();
        }
        if wait() {
            return;
        }
    }
}

/// Waits for the standbys or a signal. Returns whether the commit is confirmed.
fn wait() -> bool {
    IS_INTERRUPTED.store(false, SeqCst);
    // SAFETY: this is the call that was interrupted, and interrupts are still held off.
    unsafe { SyncRepWaitForLSN(XactLastRecEnd.load(SeqCst), true) };
    !IS_INTERRUPTED.load(SeqCst)
}

fn is_confirmed() -> bool {
    QueryCancelPending.store(1, SeqCst);
    let is_confirmed = wait();
    QueryCancelPending.store(0, SeqCst);
    is_confirmed
}

fn interrupt(cause: &AtomicI32) {
    cause.store(1, SeqCst);
    InterruptPending.store(1, SeqCst);
}

fn has_postmaster() -> bool {
    getppid() == PostmasterPid
}

/// Ends the process as a crash does, so that its transaction stays in progress for the remaining sessions.
fn exit_without_postmaster() {
    if !has_postmaster() {
        _exit(2);
    }
}

/// The postmaster writes this before it signals the sessions.
fn is_server_stopping() -> bool {
    // SAFETY: the path ends with a zero.
    unsafe { file_contains(c"postmaster.pid".as_ptr(), c"\nstopping") }
}

/// Whether the postmaster may still be signalling the sessions: it does not sleep before it has signalled all.
fn is_postmaster_busy() -> bool {
    let mut path: [c_char; 32] = [0; 32];
    // SAFETY: the path fits, and ends with a zero.
    unsafe {
        snprintf(path.as_mut_ptr(), path.len(), c"/proc/%d/stat".as_ptr(), PostmasterPid);
        [c") R ", c") D ", c") T "].iter().any(|state| file_contains(path.as_ptr(), state))
    }
}

fn setting(name: &CStr) -> *const c_char {
    // SAFETY: the name ends with a zero.
    unsafe { GetConfigOption(name.as_ptr(), false, false) }
}

fn setting_contains(name: &CStr, part: &CStr) -> bool {
    // SAFETY: the value ends with a zero.
    unsafe { contains(setting(name), part) }
}

unsafe fn file_contains(path: *const c_char, part: &CStr) -> bool {
    let mut text: [c_char; 4096] = [0; 4096];
    // SAFETY: the last byte stays zero. The calls fail without harm if the file cannot be opened.
    unsafe {
        let file = open(path, 0);
        read(file, text.as_mut_ptr().cast(), text.len() - 1);
        close(file);
        contains(text.as_ptr(), part)
    }
}

unsafe fn contains(text: *const c_char, part: &CStr) -> bool {
    // SAFETY: the caller's text is null, or ends with a zero.
    !text.is_null() && unsafe { !strstr(text, part.as_ptr()).is_null() }
}

#[cfg(panic = "abort")]
#[panic_handler]
fn crash(_: &core::panic::PanicInfo<'_>) -> ! {
    _exit(2)
}
