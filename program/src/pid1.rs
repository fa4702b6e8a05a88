//! Runs a program as the first process of a container. The first process becomes the parent of all orphaned
//! processes, and must reap them.
//!
//! The program itself must wait only for its own children, since it needs their exit status. So the first process
//! starts the program as its child, forwards signals to it, reaps all processes that end, and exits with the
//! program's exit code.

use crate::tasks::spawn_to_end;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, wait};
use std::io;
use std::process::{Command, ExitCode};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{Receiver, channel};

/// The signals that are forwarded: all that the programs handle.
const PASSED: [(SignalKind, Signal); 5] = [
    (SignalKind::terminate(), Signal::TERM),
    (SignalKind::interrupt(), Signal::INT),
    (SignalKind::quit(), Signal::QUIT),
    (SignalKind::hangup(), Signal::HUP),
    (SignalKind::user_defined2(), Signal::USR2),
];
/// Pending signals of the same kind are merged.
const WAITING: usize = 16;
/// The exit code of a program that was ended by a signal is this plus the signal's number, as in a shell.
const BY_SIGNAL: i32 = 128;

/// If this is the first process: runs the program as a child with the same arguments, and returns its exit code.
/// Otherwise returns `None`, and the caller is the program.
pub fn serve() -> io::Result<Option<ExitCode>> {
    if std::process::id() != 1 {
        return Ok(None);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(attend()).map(Some)
}

async fn attend() -> io::Result<ExitCode> {
    // Installed before the child is started, so that no signal is missed.
    let mut ended = signal(SignalKind::child())?;
    let mut signals = passed()?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args_os().skip(1));
    let program = i32::try_from(command.spawn()?.id()).ok().and_then(Pid::from_raw);
    let program = program.ok_or_else(|| io::Error::other("the program has no process id"))?;
    loop {
        tokio::select! {
            _ = ended.recv() => {
                if let Some(status) = take_in(program)? {
                    return Ok(code(status));
                }
            }
            Some(what) = signals.recv() => {
                if let Err(error) = kill_process(program, what) {
                    tracing::warn!("cannot pass on {what:?}: {error}");
                }
            }
        }
    }
}

fn passed() -> io::Result<Receiver<Signal>> {
    let (sender, receiver) = channel(WAITING);
    for (kind, number) in PASSED {
        let (mut arrives, sender) = (signal(kind)?, sender.clone());
        spawn_to_end(async move {
            while arrives.recv().await.is_some() && sender.send(number).await.is_ok() {}
        });
    }
    Ok(receiver)
}

/// Reaps all processes that have ended. Returns the status of the program, if it is one of them.
fn take_in(program: Pid) -> io::Result<Option<WaitStatus>> {
    loop {
        // `waitpid(None)` would only wait for processes of the own process group.
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) if pid == program => return Ok(Some(status)),
            Ok(Some(_)) => {}
            Ok(None) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
    }
}

fn code(status: WaitStatus) -> ExitCode {
    let code = status.exit_status().or_else(|| Some(BY_SIGNAL + status.terminating_signal()?));
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX))
}
