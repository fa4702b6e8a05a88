//! The pipe by whose end the processes of a server learn that their postmaster has died (`InitPostmasterDeathWatchHandle`
//! in postmaster.c). A commit then stops waiting for its standbys, and its process continues for a moment. The worker of a
//! subscription uses that moment to confirm the commit to its publisher, unless it has the library that holds commits. A
//! server that was adopted lacks that until its next start.

use super::Postmaster;
use rustix::fs::{Mode, OFlags};
use std::fs;
use std::os::fd::OwnedFd;

/// While this exists, the processes of the server take their postmaster for alive.
#[derive(Debug)]
pub struct LifeSign {
    _pipes: Vec<OwnedFd>,
}

impl Postmaster {
    /// Opens the postmaster's pipes for writing. Its standard streams are left out: the logger waits for their end.
    pub fn life_sign(&self) -> LifeSign {
        let files =
            fs::read_dir(format!("/proc/{}/fd", self.pid())).into_iter().flatten().flatten();
        let is_pipe = |file: &fs::DirEntry| {
            !["0", "1", "2"].iter().any(|stream| file.file_name() == *stream)
                && fs::read_link(file.path())
                    .is_ok_and(|it| it.to_string_lossy().starts_with("pipe:"))
        };
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let open = |file: fs::DirEntry| rustix::fs::open(file.path(), flags, Mode::empty()).ok();
        LifeSign { _pipes: files.filter(is_pipe).filter_map(open).collect() }
    }
}
