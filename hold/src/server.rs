//! What the library uses of PostgreSQL and of the C library. All of it is the same in the versions of [`MAJORS`].
//!
//! Variables are declared as atomics of the same size, since signal handlers write some of them. A backend has one thread.

use core::ffi::{c_char, c_int, c_uint, c_ulong, c_void};
use core::ops::RangeInclusive;
use core::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, AtomicU64};

/// The versions whose source was read, and on which the tests have run. Others reject the library.
pub const MAJORS: RangeInclusive<c_int> = 15..=19;

pub const WARNING: c_int = 19;
pub const FATAL: c_int = 22;
/// `08007`, `transaction_resolution_unknown`, with six bits for each character.
pub const RESOLUTION_UNKNOWN: c_int = 8 << 6 | 7 << 24;
/// `DestNone`.
pub const NO_CLIENT: c_int = 0;
/// `XACT_EVENT_PRE_COMMIT`. The events from here on precede the end of a transaction, and the others follow it.
pub const PRE_COMMIT: c_int = 5;
/// `SYNCHRONOUS_COMMIT_ON`. Lower levels wait for less.
pub const REMOTE_FLUSH: c_int = 3;
pub const PGC_SUSET: c_int = 5;
pub const PGC_S_OVERRIDE: c_int = 10;

pub const SIGINT: c_int = 2;
pub const SIGQUIT: c_ulong = 3;
pub const SIGTERM: c_ulong = 15;
pub const PR_SET_PDEATHSIG: c_int = 1;
pub const SHUT_RDWR: c_int = 2;
pub const AF_UNIX: c_int = 1;
/// `SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC`.
pub const IDLE_SOCKET: c_int = 2 | 0o4000 | 0o2_000_000;

/// `Pg_magic_struct`.
#[repr(C)]
pub struct Magic {
    pub length: AtomicI32,
    pub version: AtomicI32,
    /// `FUNC_MAX_ARGS`, `INDEX_MAX_KEYS`, `NAMEDATALEN` and `FLOAT8PASSBYVAL`.
    pub limits: [c_int; 4],
    pub product: [u8; 32],
    /// From version 18 on, the name and the version of the library may follow.
    pub description: [usize; 2],
}

/// The first fields of `ErrorData`.
#[repr(C)]
pub struct Message {
    pub level: c_int,
    pub to_server: bool,
    pub to_client: bool,
    _hidden_parts: [bool; 2],
    _file: *const c_char,
    _line: c_int,
    pub function: *const c_char,
}

/// `PQcommMethods`, with the two functions that never wait for the client.
#[repr(C)]
pub struct Channel {
    _before: [usize; 2],
    pub flush: unsafe extern "C" fn() -> c_int,
    _between: [usize; 2],
    pub put_message: unsafe extern "C" fn(u8, *const u8, usize),
}

pub type MessageHook = unsafe extern "C" fn(*mut Message);
pub type Opaque = *mut c_void;
pub type UtilityHook =
    unsafe extern "C" fn(Opaque, Opaque, bool, c_int, Opaque, Opaque, Opaque, Opaque);

unsafe extern "C" {
    pub safe static QueryCancelPending: AtomicI32;
    pub safe static ProcDiePending: AtomicI32;
    pub safe static InterruptPending: AtomicI32;
    pub safe static whereToSendOutput: AtomicI32;
    pub safe static proc_exit_inprogress: AtomicBool;
    pub safe static IsUnderPostmaster: bool;
    pub safe static PostmasterPid: c_int;
    pub safe static MyBackendType: c_uint;
    pub safe static MyBgworkerEntry: AtomicPtr<c_void>;
    pub safe static MyLogicalRepWorker: AtomicPtr<c_void>;
    pub safe static ParallelWorkerNumber: AtomicI32;
    pub safe static am_db_walsender: bool;
    pub safe static synchronous_commit: AtomicI32;
    /// The end of the last WAL record that this session has written.
    pub safe static XactLastRecEnd: AtomicU64;
    /// The first field of `Port` is the client's socket.
    pub safe static MyProcPort: AtomicPtr<c_int>;
    pub safe static PqCommMethods: AtomicPtr<Channel>;
    /// The first element: the pipe that shows the death of the postmaster.
    pub safe static postmaster_alive_fds: AtomicI32;
    /// From version 19 on, an array with a level for each type of process.
    pub static mut log_min_messages: c_int;
    pub static mut emit_log_hook: Option<MessageHook>;
    pub static mut ProcessUtility_hook: Option<UtilityHook>;

    pub fn GetConfigOption(name: *const c_char, missing_ok: bool, restrict: bool) -> *const c_char;
    pub fn SetConfigOption(
        name: *const c_char,
        value: *const c_char,
        context: c_int,
        source: c_int,
    );
    pub fn RegisterXactCallback(callback: extern "C" fn(c_int, Opaque), argument: Opaque);
    pub fn standard_ProcessUtility(
        statement: Opaque,
        text: Opaque,
        is_read_only: bool,
        context: c_int,
        parameters: Opaque,
        environment: Opaque,
        receiver: Opaque,
        completion: Opaque,
    );
    pub fn CreateCommandTag(statement: Opaque) -> c_int;
    pub fn GetCommandTagName(tag: c_int) -> *const c_char;
    pub safe fn SPI_inside_nonatomic_context() -> bool;
    pub fn assign_synchronous_commit(level: c_int, extra: Opaque);
    pub fn SyncRepWaitForLSN(lsn: u64, is_commit: bool);
    pub safe fn SyncRepCleanupAtProcExit(code: c_int, argument: usize);
    pub fn errcode(code: c_int) -> c_int;
    pub fn errmsg_internal(format: *const c_char, ...) -> c_int;
    pub fn errdetail_internal(format: *const c_char, ...) -> c_int;
    pub fn EmitErrorReport();

    pub safe fn _exit(code: c_int) -> !;
    pub safe fn getppid() -> c_int;
    pub safe fn kill(pid: c_int, signal: c_int) -> c_int;
    pub safe fn usleep(microseconds: c_uint) -> c_int;
    pub safe fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int;
    pub safe fn shutdown(socket: c_int, how: c_int) -> c_int;
    pub fn prctl(option: c_int, ...) -> c_int;
    pub fn open(path: *const c_char, flags: c_int, ...) -> c_int;
    pub fn read(file: c_int, buffer: *mut c_void, size: usize) -> isize;
    pub fn close(file: c_int) -> c_int;
    /// glibc links that name statically, and exports it with a further argument.
    #[cfg_attr(target_env = "gnu", link_name = "__register_atfork")]
    pub safe fn pthread_atfork(before: extern "C" fn(), _: Opaque, _: Opaque, _: Opaque) -> c_int;
    pub fn getenv(name: *const c_char) -> *mut c_char;
    pub fn strcspn(text: *const c_char, ends: *const c_char) -> usize;
    pub fn atoi(text: *const c_char) -> c_int;
    pub fn strstr(text: *const c_char, part: *const c_char) -> *const c_char;
    pub fn snprintf(buffer: *mut c_char, size: usize, format: *const c_char, ...) -> c_int;
}
