//! Processes: those that the harness starts, and those that it finds.

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process, kill_process_group};
use std::fs::{self, OpenOptions};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use super::marks::fault;
use super::sandbox::postgres_user;
use super::wait::{DEADLINE, eventually};

/// The variable that names a program's trace file.
pub const TRACE: &str = "PGTANDEM_TRACE";

/// A program that runs until it is stopped. Its sandbox ends it, not the drop of this value.
#[derive(Debug)]
pub struct TestDaemon {
    name: String,
    child: Child,
}

impl TestDaemon {
    /// Starts a command in a new process group, with its output in `log`.
    pub fn start(name: &str, mut command: Command, log: &Path) -> Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(log);
        let file = file.with_context(|| format!("cannot open {}", log.display()))?;
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        // `setsid` makes the group itself, and would fork if it led one.
        if !command.get_args().any(|word| word == "setsid") {
            command.process_group(0);
        }
        let child = command.spawn().with_context(|| format!("cannot start {name}"))?;
        Ok(Self { name: name.to_owned(), child })
    }

    /// Its process id.
    pub fn pid(&self) -> Result<i32> {
        Ok(i32::try_from(self.child.id())?)
    }

    /// Its exit status, if it has ended.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Kills it.
    pub fn kill(&mut self) -> Result<()> {
        if let Some(status) = self.ended()? {
            bail!("{} was to be killed, but has ended already: {status}", self.name);
        }
        fault(|| self.child.kill())?;
        self.child.wait()?;
        Ok(())
    }

    /// Kills it with its children. The sandbox ends only the programs of pgtandem and PostgreSQL.
    pub fn kill_group(&mut self) -> Result<()> {
        kill_process_group(Pid::from_child(&self.child), Signal::KILL)?;
        self.take_in()
    }

    /// Reaps it after its host was powered off; the exit status is ignored.
    pub fn take_in(&mut self) -> Result<()> {
        self.child.wait()?;
        Ok(())
    }

    /// Sends a signal.
    pub fn signal(&self, what: Signal) -> Result<()> {
        signal(self.pid()?, what)
    }

    /// Waits for its end.
    pub async fn wait(&mut self) -> Result<ExitStatus> {
        let what = format!("the end of {}", self.name);
        eventually(&what, DEADLINE, async || {
            Ok(self.ended()?.ok_or_else(|| "it is running".to_owned()))
        })
        .await
    }
}

/// A command that does not inherit the test's environment.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("PG") {
            command.env_remove(&name);
        }
    }
    // Backtraces only for panics, since errors are frequent.
    command.env("RUST_BACKTRACE", "1").env("RUST_LIB_BACKTRACE", "0");
    command.env("PGTANDEM_TEST_HOOKS", "1");
    command
}

/// The same for a program on a host, in a session of its own like a service. Linux shares a processor between sessions.
pub fn service(program: &Path) -> Command {
    let mut command = command("setsid".as_ref());
    command.arg(program);
    command
}

/// Sends a signal to an existing process.
pub fn signal(pid: i32, what: Signal) -> Result<()> {
    let process = Pid::from_raw(pid).with_context(|| format!("{pid} is no process id"))?;
    fault(|| kill_process(process, what)).with_context(|| format!("cannot send {what:?} to {pid}"))
}

/// Sets how many processes a server may have, or ends that limit. This runs as the server's user, since root would need
/// `CAP_SYS_RESOURCE`.
pub fn limit_processes(postmaster: i32, most: Option<u64>) -> Result<()> {
    let most = most.or(getrlimit(Resource::Nproc).current).unwrap_or(u64::MAX);
    let mut prlimit = Command::new("prlimit");
    prlimit.arg(format!("--pid={postmaster}")).arg(format!("--nproc={most}:"));
    if let Some((uid, gid)) = postgres_user()? {
        prlimit.uid(uid).gid(gid);
    }
    let output = prlimit.output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// The processes whose working directory or arguments are in a directory. Only programs of PostgreSQL and pgtandem
/// count, not for example an editor.
pub fn working_in(dir: &Path) -> Vec<i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok().zip(Some(entry.path())))
        .filter(|(_, proc)| is_ours(proc) && works_in(proc, dir))
        .map(|(pid, _)| pid)
        .collect()
}

fn is_ours(proc: &Path) -> bool {
    let name = name_of(proc);
    name.starts_with("pg") || ["postgres", "initdb", "psql"].contains(&name.as_str())
}

fn name_of(proc: &Path) -> String {
    let name = fs::read_to_string(proc.join("comm")).unwrap_or_default();
    name.trim_end().to_owned()
}

fn works_in(proc: &Path, dir: &Path) -> bool {
    if fs::read_link(proc.join("cwd")).is_ok_and(|cwd| cwd.starts_with(dir)) {
        return true;
    }
    let arguments = fs::read(proc.join("cmdline")).unwrap_or_default();
    arguments.split(|byte| *byte == 0).any(|argument| {
        let argument = String::from_utf8_lossy(argument);
        argument.split('=').any(|part| Path::new(part).starts_with(dir))
    })
}

/// The server processes among those that work in a directory.
pub fn servers_in(dir: &Path) -> Vec<i32> {
    let is_postgres = |pid: &i32| name_of(&PathBuf::from(format!("/proc/{pid}"))) == "postgres";
    working_in(dir).into_iter().filter(is_postgres).collect()
}

/// The CPU time of a process and its reaped children; `None`: it has ended.
pub fn cpu_seconds(pid: i32) -> Option<f64> {
    seconds_from_field(pid, 14)
}

/// The same for its reaped children alone.
pub fn children_cpu_seconds(pid: i32) -> Option<f64> {
    seconds_from_field(pid, 16)
}

fn seconds_from_field(pid: i32, first: usize) -> Option<f64> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // `pid (name) state ...`: utime, stime, cutime and cstime are the fields 14 to 17 (proc_pid_stat(5)).
    let fields = text.rsplit_once(')')?.1.split_whitespace().take(15).skip(first - 3);
    let ticks: u32 = fields.filter_map(|field| field.parse::<u32>().ok()).sum();
    let per_second = u32::try_from(rustix::param::clock_ticks_per_second()).ok()?;
    Some(f64::from(ticks) / f64::from(per_second))
}

/// The proportional memory of a process.
pub fn kilobytes(pid: i32) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("Pss:"))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Whether a process exists and has not ended (a zombie has).
pub fn is_alive(pid: i32) -> bool {
    let stat = fs::read_to_string(PathBuf::from(format!("/proc/{pid}/stat"))).unwrap_or_default();
    let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
    state.is_some_and(|state| !matches!(state, 'Z' | 'X'))
}

/// Ends all processes that work in a directory: first pgtandem's, which would restart others, then PostgreSQL, which
/// gets time to remove its shared memory. After a kill, that memory stays until the next start in the same directory,
/// and a machine has only 4096 such segments.
pub fn end_all_in(dir: &Path) {
    let is_postgres = |pid: &i32| name_of(&PathBuf::from(format!("/proc/{pid}"))) == "postgres";
    for pid in working_in(dir).into_iter().filter(|pid| !is_postgres(pid)) {
        drop(signal(pid, Signal::KILL));
    }
    for pid in working_in(dir).into_iter().filter(is_postgres) {
        drop(signal(pid, Signal::QUIT));
        drop(signal(pid, Signal::CONT));
    }
    for _ in 0..200 {
        if !working_in(dir).into_iter().any(is_alive) {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    kill_all_in(dir);
}

/// Kills all processes that work in a directory, repeatedly until none is left, since a process may have started
/// others.
pub fn kill_all_in(dir: &Path) {
    for _ in 0..200 {
        let left: Vec<_> = working_in(dir).into_iter().filter(|pid| is_alive(*pid)).collect();
        if left.is_empty() {
            return;
        }
        for pid in left {
            // It may have ended already.
            drop(signal(pid, Signal::KILL));
        }
        // A killed process needs a moment to end, and this code cannot be async.
        std::thread::sleep(Duration::from_millis(10));
    }
    eprintln!("processes in {} do not end: {:?}", dir.display(), working_in(dir));
}
