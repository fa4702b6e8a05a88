//! Processes by pidfd, and the data in `/proc` about those of one data directory.
//!
//! A pidfd always refers to the same process, so a signal cannot reach another one that has the same ID later. Not
//! here: the roles of the server's processes ([`crate::postmaster`]).

use procfs::FromRead as _;
use procfs::ProcError;
use procfs::process::{ProcState, Process, Stat, StatFlags, Status};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::{AddressFamily, Shutdown, sockopt};
use rustix::process::{Gid, Pid, PidfdFlags, PidfdGetfdFlags, Signal, Uid};
use std::collections::HashMap;
use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

/// How often the process list is read again for processes without a pidfd.
const POLL: Duration = Duration::from_millis(10);

/// By a signal or a debugger.
const STOPPED: &[ProcState] = &[ProcState::Stopped, ProcState::Tracing];
/// The process has ended, and was not reaped by its parent yet.
const ENDED: &[ProcState] = &[ProcState::Zombie];

/// A process with an open pidfd. It need not be a child of this process.
#[derive(Debug)]
pub struct ProcessHandle {
    pid: Pid,
    fd: AsyncFd<OwnedFd>,
}

impl ProcessHandle {
    /// Opens a process; `None` if there is none with this ID. Needs a tokio runtime.
    pub fn open(pid: i32) -> io::Result<Option<Self>> {
        if pid <= 0 {
            return Ok(None);
        }
        let Some(pid) = Pid::from_raw(pid) else { return Ok(None) };
        // The pidfd is only waited for, so it need not be non-blocking, which older kernels do not support.
        match rustix::process::pidfd_open(pid, PidfdFlags::empty()) {
            Ok(fd) => Ok(Some(Self { pid, fd: watch(fd)? })),
            // The last two errors mean that the ID belongs to a thread.
            Err(rustix::io::Errno::SRCH | rustix::io::Errno::NOENT | rustix::io::Errno::INVAL) => {
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// The process ID.
    pub fn pid(&self) -> i32 {
        self.pid.as_raw_nonzero().get()
    }

    /// Whether the process has not ended yet.
    pub fn is_alive(&self) -> bool {
        let mut fds = [PollFd::new(&self.fd, PollFlags::IN)];
        let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
        // A pidfd becomes readable when the process ends, even if it stays a zombie (pidfd_open(2)).
        !matches!(rustix::event::poll(&mut fds, Some(&at_once)), Ok(ready) if ready > 0)
    }

    /// Waits for the end of the process. Safe to cancel, to repeat, and to call from several tasks.
    pub async fn exited(&self) {
        while self.is_alive() {
            match self.fd.readable().await {
                Ok(mut guard) if self.is_alive() => guard.clear_ready(),
                // The process has ended, or the runtime is shutting down.
                Ok(_) | Err(_) => return,
            }
        }
    }

    /// Sends a signal; it is no error if the process has already ended.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        match rustix::process::pidfd_send_signal(&self.fd, signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Ends the network connections of a process that cannot do so itself. Needs the right to trace it.
    pub fn disconnect(&self) -> io::Result<()> {
        for entry in fs::read_dir(format!("/proc/{}/fd", self.pid()))?.flatten() {
            // Closing the copy of a file could wait for its disk.
            let is_socket = fs::read_link(entry.path())
                .is_ok_and(|it| it.to_string_lossy().starts_with("socket:"));
            let (true, Ok(number)) = (is_socket, entry.file_name().to_string_lossy().parse())
            else {
                continue;
            };
            let socket = rustix::process::pidfd_getfd(&self.fd, number, PidfdGetfdFlags::empty())?;
            if [AddressFamily::INET, AddressFamily::INET6]
                .contains(&sockopt::socket_domain(&socket)?)
            {
                rustix::net::shutdown(&socket, Shutdown::Both)?;
            }
        }
        Ok(())
    }
}

/// Waits for a descriptor to be readable, without blocking.
#[expect(
    deprecated,
    reason = "its successor is unsafe, which is forbidden here; an owned descriptor keeps its contract"
)]
pub fn watch(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(fd, Interest::READABLE)
}

/// Whether a process is a server process of this data directory (canonical path): its name is postgres, and the
/// directory is its working directory, as for the postmaster and all its children.
pub fn is_postgres_of(pid: i32, data_dir: &Path) -> bool {
    let proc = PathBuf::from(format!("/proc/{pid}"));
    matches!(name(&proc).as_deref(), Some("postgres" | "postmaster"))
        && as_its_user(&proc, || works_in(&proc, data_dir)).unwrap_or(false)
}

/// A container may have another directory at the same path. In this mount namespace the path is enough, so a server
/// still counts after its directory was covered by a mount.
fn works_in(proc: &Path, dir: &Path) -> io::Result<bool> {
    if fs::read_link(proc.join("cwd"))? != dir {
        return Ok(false);
    }
    let identity = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    let differ = |one: &Path, other: &Path| {
        identity(one).zip(identity(other)).is_some_and(|(one, other)| one != other)
    };
    let is_elsewhere = differ(&proc.join("ns/mnt"), Path::new("/proc/thread-self/ns/mnt"));
    Ok(!(is_elsewhere && differ(&proc.join("cwd"), dir)))
}

/// Linux shows the working directory to the user of the process, and to root only with `CAP_SYS_PTRACE`, which
/// containers do not have. In that case, a thread with the user of the process reads it.
fn as_its_user<T: Send>(proc: &Path, read: impl Fn() -> io::Result<T> + Sync) -> io::Result<T> {
    match read() {
        Err(error)
            if error.kind() == io::ErrorKind::PermissionDenied
                && rustix::process::geteuid().is_root() =>
        {
            let user = fs::metadata(proc)?;
            let observe = || {
                // Both calls change only this thread, which ends afterwards.
                rustix::thread::set_thread_gid(Gid::from_raw(user.gid()))?;
                rustix::thread::set_thread_uid(Uid::from_raw(user.uid()))?;
                read()
            };
            std::thread::scope(|scope| scope.spawn(observe).join()).unwrap_or(Err(error))
        }
        outcome => outcome,
    }
}

/// Whether a process has mapped a file with this text in its path.
pub(crate) fn has_mapped(pid: i32, part: &str) -> bool {
    let proc = PathBuf::from(format!("/proc/{pid}"));
    let read = || Ok(String::from_utf8_lossy(&fs::read(proc.join("maps"))?).contains(part));
    as_its_user(&proc, read).unwrap_or(false)
}

/// The variables with which a process was started.
pub(crate) fn variables(pid: i32) -> io::Result<HashMap<OsString, OsString>> {
    let read = || {
        Process::new(pid).and_then(|process| process.environ()).map_err(|error| {
            let is_denied = matches!(error, ProcError::PermissionDenied(_));
            if is_denied { io::ErrorKind::PermissionDenied.into() } else { io::Error::other(error) }
        })
    };
    as_its_user(Path::new(&format!("/proc/{pid}")), read)
}

/// Whether this is a server process that has ended and was not reaped by its parent yet.
pub fn is_dead_postgres(pid: i32) -> bool {
    let proc = PathBuf::from(format!("/proc/{pid}"));
    let zombie = stat(pid).is_some_and(|stat| is_in(&stat, ENDED));
    zombie && matches!(name(&proc).as_deref(), Some("postgres" | "postmaster"))
}

/// The server processes of a data directory (canonical path), including the postmaster.
pub fn postgres_in(data_dir: &Path) -> Vec<i32> {
    all().filter(|pid| is_postgres_of(*pid, data_dir)).collect()
}

/// The postmaster of a data directory (canonical path), independent of how it was started. It is the one server process
/// that was executed: its children are only forked. A title would not do, since a new child still has its parent's.
pub fn postmaster_in(data_dir: &Path) -> Option<i32> {
    let all = postgres_in(data_dir);
    let is_postmaster = |stat: &Stat| {
        let is_forked =
            StatFlags::from_bits_truncate(stat.flags).contains(StatFlags::PF_FORKNOEXEC);
        // A process that is ending has no title any more.
        !is_forked && !all.contains(&stat.ppid) && !title(stat.pid).is_empty()
    };
    all.iter().filter_map(|pid| stat(*pid)).find(is_postmaster).map(|stat| stat.pid)
}

/// The server processes of a data directory (canonical path) without a postmaster.
fn orphans_in(data_dir: &Path) -> Vec<i32> {
    if postmaster_in(data_dir).is_some() { Vec::new() } else { postgres_in(data_dir) }
}

/// The live children of a process.
pub(crate) fn children_of(parent: i32) -> Vec<i32> {
    living(|stat| stat.ppid == parent)
}

/// The kernel's list, which may miss a child while another one exits; without it, all processes.
pub(crate) fn likely_children(parent: i32) -> Vec<i32> {
    match fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")) {
        Ok(listed) => listed.split_whitespace().filter_map(|pid| pid.parse().ok()).collect(),
        Err(_) => all().collect(),
    }
}

/// How many children compute or wait for a processor, up to `most`. It reads no more than needed, since the caller
/// competes with them.
pub fn runnable_children(parent: i32, most: usize) -> usize {
    let newest_first = likely_children(parent).into_iter().rev().filter_map(stat);
    newest_first
        .filter(|stat| stat.ppid == parent && is_in(stat, &[ProcState::Running]))
        .take(most)
        .count()
}

/// Whether a signal or a debugger has stopped a process.
pub fn is_stopped(pid: i32) -> bool {
    stat(pid).is_some_and(|stat| is_in(&stat, STOPPED))
}

/// Whether a process is stopped, or waits for a disk.
pub fn stands_still(pid: i32) -> bool {
    stat(pid).is_some_and(|stat| is_in(&stat, STOPPED) || is_in(&stat, &[ProcState::Waiting]))
}

/// Whether a signal has stopped a process. A debugger does not count.
pub(crate) fn is_suspended(pid: i32) -> bool {
    stat(pid).is_some_and(|stat| is_in(&stat, &[ProcState::Stopped]))
}

/// The children that a signal or a debugger has stopped.
pub fn stopped_children(parent: i32) -> Vec<i32> {
    let is_stopped =
        |pid: &i32| stat(*pid).is_some_and(|stat| stat.ppid == parent && is_in(&stat, STOPPED));
    likely_children(parent).into_iter().filter(is_stopped).collect()
}

/// The live descendants of a process; parents come first.
pub fn descendants_of(ancestor: i32) -> Vec<i32> {
    let mut found = children_of(ancestor);
    let mut next = 0;
    while let Some(parent) = found.get(next) {
        let more = children_of(*parent);
        found.extend(more);
        next += 1;
    }
    found
}

/// The live processes of a process group.
pub(crate) fn members_of(group: i32) -> Vec<i32> {
    living(|stat| stat.pgrp == group)
}

/// Whether a process has begun its session, as by `setsid`.
pub fn leads_session(pid: i32) -> bool {
    stat(pid).is_some_and(|stat| stat.session == pid)
}

/// The parent of a live process.
pub(crate) fn parent(pid: i32) -> Option<i32> {
    stat(pid).filter(|stat| !is_in(stat, ENDED)).map(|stat| stat.ppid)
}

/// What a process has done since its start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProcessEffort {
    /// Its processor time.
    pub(crate) ticks: u64,
    /// How often it has begun to wait.
    pub(crate) waits: u64,
    pub(crate) waits_for_disk: bool,
}

pub(crate) fn effort(pid: i32) -> Option<ProcessEffort> {
    let stat = stat(pid)?;
    Some(ProcessEffort {
        ticks: stat.utime + stat.stime,
        waits: status(pid)?.voluntary_ctxt_switches.unwrap_or_default(),
        waits_for_disk: is_in(&stat, &[ProcState::Waiting]),
    })
}

/// The time since the start of a process; `None` if it has ended.
pub(crate) fn age(pid: i32) -> Option<Duration> {
    let started = stat(pid)?.starttime.checked_mul(1000)?;
    let started = started.checked_div(rustix::param::clock_ticks_per_second())?;
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let now = Duration::new(u64::try_from(now.tv_sec).ok()?, u32::try_from(now.tv_nsec).ok()?);
    Some(now.saturating_sub(Duration::from_millis(started)))
}

/// Whether a process has a handler for this signal.
pub(crate) fn handles(pid: i32, signal: Signal) -> bool {
    // Without this information, the process gets its signals.
    status(pid).is_none_or(|status| status.sigcgt & (1 << (signal.as_raw() - 1)) != 0)
}

/// The title of a process; empty if it has ended.
pub(crate) fn title(pid: i32) -> String {
    let arguments = arguments(&PathBuf::from(format!("/proc/{pid}")));
    arguments.first().map_or_default(|first| first.to_string_lossy().into_owned())
}

/// Programs that a killed keeper has left and that still write to a data directory: copies, rewinds, `initdb`, and
/// servers in single-user mode. They are recognized by their arguments.
pub fn tools_on(data_dir: &Path) -> Vec<i32> {
    let is_tool = |pid: &i32| {
        let proc = PathBuf::from(format!("/proc/{pid}"));
        let arguments = arguments(&proc);
        let about_it = arguments.iter().any(|a| Path::new(a) == data_dir);
        let single = arguments.iter().any(|a| a == "--single");
        match name(&proc).as_deref() {
            Some("pg_basebackup" | "pg_rewind" | "initdb") => about_it,
            Some("pgbackrest") => {
                let target = format!("--pg1-path={}", data_dir.display());
                let writes = |a: &OsString| {
                    a == "restore" || a.to_string_lossy().starts_with("archive-get:")
                };
                arguments.contains(&target.into()) && arguments.iter().any(writes)
            }
            Some("postgres") => about_it && single,
            _ => false,
        }
    };
    all().filter(is_tool).collect()
}

/// Ends the processes that a dead postmaster of a data directory (canonical path) has left: waits up to `max_wait`,
/// then kills them. Returns whether they have ended. A new postmaster does not start beside them. If there is already
/// a new one, it and its children are not touched.
pub async fn end_postgres_in(data_dir: &Path, max_wait: Duration) -> bool {
    end_all(|| orphans_in(data_dir), max_wait).await
}

/// The same for [`tools_on`].
pub async fn end_tools_on(data_dir: &Path, max_wait: Duration) -> bool {
    end_all(|| tools_on(data_dir), max_wait).await
}

/// Kills all programs with this working directory.
pub(crate) async fn kill_programs_in(dir: &Path) -> bool {
    let works_there = |pid: &i32| {
        let proc = PathBuf::from(format!("/proc/{pid}"));
        as_its_user(&proc, || works_in(&proc, dir)).unwrap_or(false)
    };
    end_all(|| all().filter(works_there).collect(), Duration::ZERO).await
}

/// Stops the server of a data directory (canonical path) immediately, if it was started with this argument. Returns
/// whether none of its processes is left.
pub(crate) async fn stop_server_with(data_dir: &Path, argument: &str, max_wait: Duration) -> bool {
    let has_it = |pid: &i32| {
        arguments(&PathBuf::from(format!("/proc/{pid}"))).iter().any(|it| it == argument)
    };
    if let Some(pid) = postmaster_in(data_dir).filter(has_it) {
        if let Ok(Some(postmaster)) = ProcessHandle::open(pid) {
            drop(postmaster.signal(Signal::QUIT));
        }
        return end_all(|| postgres_in(data_dir), max_wait).await;
    }
    true
}

async fn end_all(find: impl Fn() -> Vec<i32>, max_wait: Duration) -> bool {
    if wait_until_none(&find, max_wait).await {
        return true;
    }
    // A process may start another one before it is killed. And it still has to leave the kernel, which may take forever
    // if the disk hangs.
    let deadline = Instant::now() + Duration::from_secs(5);
    let mut killed = Vec::new();
    while Instant::now() < deadline {
        for process in find().into_iter().filter_map(|pid| ProcessHandle::open(pid).ok().flatten())
        {
            // Checked again with the pidfd open, since the process ID may have been reused.
            let pid = process.pid();
            if !killed.contains(&pid) && find().contains(&pid) {
                tracing::warn!(pid, "killing a left-over process of the data directory");
                // Its client would wait for as long as a disk keeps the process from ending.
                if let Err(error) = process.disconnect() {
                    tracing::debug!(pid, %error, "cannot disconnect its client");
                }
                if let Err(error) = process.signal(Signal::KILL) {
                    tracing::warn!(pid, %error, "cannot kill the process");
                }
                killed.push(pid);
            }
        }
        if wait_until_none(&find, POLL).await {
            return true;
        }
    }
    false
}

async fn wait_until_none(find: &impl Fn() -> Vec<i32>, max_wait: Duration) -> bool {
    let deadline = Instant::now() + max_wait;
    while !find().is_empty() {
        if Instant::now() >= deadline {
            return false;
        }
        tokio::time::sleep(POLL).await;
    }
    true
}

/// The IDs of all processes.
pub fn all() -> impl Iterator<Item = i32> {
    procfs::process::all_processes().into_iter().flatten().flatten().map(|process| process.pid())
}

fn living(wanted: impl Fn(&Stat) -> bool) -> Vec<i32> {
    let stats = all().filter_map(stat);
    stats.filter(|stat| !is_in(stat, ENDED) && wanted(stat)).map(|stat| stat.pid).collect()
}

/// `None` if there is no such process.
fn stat(pid: i32) -> Option<Stat> {
    Stat::from_file(format!("/proc/{pid}/stat")).ok()
}

fn status(pid: i32) -> Option<Status> {
    Status::from_file(format!("/proc/{pid}/status")).ok()
}

fn is_in(stat: &Stat, states: &[ProcState]) -> bool {
    stat.state().is_ok_and(|state| states.contains(&state))
}

fn name(proc: &Path) -> Option<String> {
    Some(fs::read_to_string(proc.join("comm")).ok()?.trim_end().to_owned())
}

/// Not by `procfs`, which rejects a title or a path that is not UTF-8.
fn arguments(proc: &Path) -> Vec<OsString> {
    let line = fs::read(proc.join("cmdline")).unwrap_or_default();
    line.split(|byte| *byte == 0).map(|part| OsString::from_vec(part.to_vec())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_server_in_a_container_with_the_same_path_is_another_one() {
        use tokio::io::AsyncReadExt as _;
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().canonicalize().unwrap();
        for (mount, is_ours) in [("true", true), ("mount -t tmpfs other \"$0\"", false)] {
            let script = format!(
                "{mount} && cd \"$0\" && printf postgres >/proc/$$/comm && echo && read -r end"
            );
            let mut child = tokio::process::Command::new("unshare");
            child.args(["--map-root-user", "--mount", "sh", "-c", &script]).arg(&dir);
            let piped = std::process::Stdio::piped;
            let mut child = child.stdin(piped()).stdout(piped()).spawn().unwrap();
            child.stdout.as_mut().unwrap().read_u8().await.unwrap();
            let pid = i32::try_from(child.id().unwrap()).unwrap();
            assert_eq!(is_postgres_of(pid, &dir), is_ours, "{mount}");
            child.wait().await.unwrap();
        }
    }

    /// The child was stopped right after its fork, and has the command line of the dead postmaster.
    #[tokio::test]
    async fn a_child_without_a_title_is_no_postmaster() {
        use tokio::io::AsyncReadExt as _;
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().canonicalize().unwrap();
        let script = "printf postgres >/proc/$$/comm; exec 3<&0; (echo; read -r end <&3) & wait";
        let mut postmaster = tokio::process::Command::new("sh");
        let piped = std::process::Stdio::piped;
        postmaster.args(["-c", script]).current_dir(&dir).stdin(piped()).stdout(piped());
        let mut postmaster = postmaster.spawn().unwrap();
        let _input = postmaster.stdin.take();
        postmaster.stdout.as_mut().unwrap().read_u8().await.unwrap();
        assert_eq!(postmaster_in(&dir), postmaster.id().map(u32::cast_signed));
        postmaster.kill().await.unwrap();
        assert_eq!((postgres_in(&dir).len(), postmaster_in(&dir)), (1, None));
        assert!(end_postgres_in(&dir, Duration::ZERO).await && postgres_in(&dir).is_empty());
    }

    #[tokio::test]
    async fn the_end_of_a_process_is_detected() {
        let mut child = tokio::process::Command::new("sleep").arg("60").spawn().unwrap();
        let pid = i32::try_from(child.id().unwrap()).unwrap();
        let process = ProcessHandle::open(pid).unwrap().unwrap();
        assert!(process.is_alive());
        assert!(age(pid).unwrap() < Duration::from_secs(10), "{:?}", age(pid));
        assert!(age(1).unwrap() > age(pid).unwrap());
        let soon = tokio::time::timeout(Duration::from_millis(50), process.exited());
        assert!(soon.await.is_err());
        process.signal(Signal::KILL).unwrap();
        tokio::time::timeout(Duration::from_secs(5), process.exited()).await.unwrap();
        assert!(!process.is_alive());
        process.exited().await;
        child.wait().await.unwrap();
        process.signal(Signal::KILL).unwrap();
        assert!(ProcessHandle::open(pid).unwrap().is_none());
        assert!(ProcessHandle::open(-1).unwrap().is_none());
    }

    /// The test keeps the process's end of the connection open, as a process does that waits for a disk.
    #[tokio::test]
    async fn the_client_of_a_left_over_process_is_disconnected() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (session, _) = listener.accept().unwrap();
        let input = OwnedFd::from(session.try_clone().unwrap());
        let mut child =
            tokio::process::Command::new("sleep").arg("60").stdin(input).spawn().unwrap();
        let process = ProcessHandle::open(child.id().unwrap().cast_signed()).unwrap().unwrap();
        let find = || Vec::from_iter(process.is_alive().then(|| process.pid()));
        assert!(end_all(find, Duration::ZERO).await);
        child.wait().await.unwrap();
        client.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        assert_eq!(client.peek(&mut [0]).unwrap(), 0);
    }
}
