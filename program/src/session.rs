//! Starts programs in a session of their own. Linux shares the processors between sessions first (sched(7)), so a child
//! in the keeper's session would have its priority.

use std::ffi::OsStr;
use std::path::Path;

const SETSID: &str = "/usr/bin/setsid";

/// The program that runs `program`, its first argument, in a new session and process group. The caller must not make
/// that group itself: `setsid` would fork if it led one. `None` if either program is missing.
pub fn starter(program: &OsStr) -> Option<&'static str> {
    let path = Path::new(program);
    let exists = path.is_relative() || path.exists();
    (exists && Path::new(SETSID).exists()).then_some(SETSID)
}
