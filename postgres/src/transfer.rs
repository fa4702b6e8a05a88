//! A child process that transfers much data and reports its progress on its output, such as `pg_basebackup`,
//! `pg_rewind`, pgBackRest and the operator's commands.
//!
//! What must hold: it ends when it is cancelled or its handle is dropped, together with its whole process group,
//! since `pg_basebackup` has a child process. Its messages are kept for the error. Not here: the meaning of the
//! messages.

use crate::run::last_lines;
use program::process_group::ProcessGroup;
use program::tasks::spawn_to_end;
use rustix::process::Signal;
use std::collections::VecDeque;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The progress of a transfer. The total is an estimate and may be exceeded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransferProgress {
    /// In bytes.
    pub done: u64,
    /// In bytes; 0 if it is unknown.
    pub total: u64,
}

/// Why a transfer failed.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// The program could not be started, or its end could not be awaited.
    #[error("cannot run {program}")]
    Spawn {
        /// The program.
        program: String,
        /// The cause.
        source: io::Error,
    },
    /// The program ended with an error.
    #[error("{program} failed ({status}): {output}")]
    Failed {
        /// The program.
        program: String,
        /// The exit status.
        status: ExitStatus,
        /// The last lines of its output.
        output: String,
    },
}

/// Enough for the messages of an error; progress lines are not kept.
const KEPT_LINES: usize = 40;
/// A grandchild may keep the pipes open after the program has ended; later output is not needed.
const LAST_WORDS: Duration = Duration::from_secs(1);

/// Parses the progress in a line of output; `None` for a message.
pub type ProgressReader = fn(&str) -> Option<TransferProgress>;

/// A running transfer; dropping it kills it.
#[derive(Debug)]
pub struct RunningTransfer {
    program: String,
    /// Before the child, so that the group is killed before its leader is reaped.
    group: ProcessGroup,
    child: Child,
    progress: watch::Receiver<TransferProgress>,
    log: Arc<Mutex<TransferLog>>,
    readers: Vec<JoinHandle<()>>,
}

/// The output of the program.
#[derive(Debug, Default)]
struct TransferLog {
    messages: VecDeque<String>,
    lines: u64,
}

impl RunningTransfer {
    /// Starts a command and reads its output line by line; messages call it `program`.
    pub fn start(
        mut command: Command,
        program: impl Into<String>,
        reader: ProgressReader,
    ) -> Result<Self, TransferError> {
        let program = program.into();
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().map_err(|source| {
            let program = program.clone();
            TransferError::Spawn { program, source }
        })?;
        let (sender, progress) = watch::channel(TransferProgress::default());
        let log = Arc::new(Mutex::new(TransferLog::default()));
        let mut readers = Vec::new();
        if let Some(pipe) = child.stdout.take() {
            let (sender, log) = (sender.clone(), Arc::clone(&log));
            readers.push(spawn_to_end(read_lines(pipe, reader, sender, log)));
        }
        if let Some(pipe) = child.stderr.take() {
            readers.push(spawn_to_end(read_lines(pipe, reader, sender, Arc::clone(&log))));
        }
        Ok(Self { program, group: ProcessGroup::of(&child), child, progress, log, readers })
    }

    /// The number of output lines, including progress: a program with new output is working.
    pub fn lines(&self) -> u64 {
        self.log.lock().unwrap_or_else(PoisonError::into_inner).lines
    }

    /// The present progress.
    pub fn progress(&self) -> watch::Receiver<TransferProgress> {
        self.progress.clone()
    }

    /// Waits for the end; returns the output without progress lines. Safe to cancel and to call again.
    pub async fn wait(&mut self) -> Result<String, TransferError> {
        let status = self.child.wait().await.map_err(|source| {
            let program = self.program.clone();
            TransferError::Spawn { program, source }
        })?;
        let all = async {
            for reader in &mut self.readers {
                drop(reader.await);
            }
        };
        if tokio::time::timeout(LAST_WORDS, all).await.is_ok() {
            self.readers.clear();
        }
        let lines =
            std::mem::take(&mut self.log.lock().unwrap_or_else(PoisonError::into_inner).messages);
        let output = Vec::from(lines).join("\n");
        if status.success() {
            self.group.release();
            return Ok(output);
        }
        // Its child processes must not continue.
        self.group.signal(Signal::KILL);
        self.group.release();
        let program = self.program.clone();
        Err(TransferError::Failed { program, status, output: last_lines(&output, 10) })
    }

    /// Ends the transfer with SIGTERM, and with SIGKILL after `max_wait`.
    pub async fn cancel(&mut self, max_wait: Duration) {
        self.group.signal(Signal::TERM);
        if tokio::time::timeout(max_wait, self.child.wait()).await.is_err() {
            self.group.signal(Signal::KILL);
            drop(self.child.wait().await);
        }
        // Ends the other processes of the group.
        self.group.signal(Signal::KILL);
        self.group.release();
    }
}

async fn read_lines(
    mut pipe: impl AsyncRead + Unpin,
    reader: ProgressReader,
    progress: watch::Sender<TransferProgress>,
    log: Arc<Mutex<TransferLog>>,
) {
    let mut pending: Vec<u8> = Vec::new();
    let mut buffer = [0; 4096];
    let take = |line: &[u8]| {
        let line = String::from_utf8_lossy(line);
        let line = line.trim();
        if line.is_empty() {
            return;
        }
        let now = reader(line);
        let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
        log.lines += 1;
        if let Some(now) = now {
            progress.send_replace(now);
            return;
        }
        tracing::debug!("{line}");
        if log.messages.len() == KEPT_LINES {
            log.messages.pop_front();
        }
        log.messages.push_back(line.to_owned());
    };
    while let Ok(count @ 1..) = pipe.read(&mut buffer).await {
        for byte in buffer.iter().take(count) {
            if matches!(byte, b'\r' | b'\n') {
                take(&pending);
                pending.clear();
            } else {
                pending.push(*byte);
            }
        }
    }
    take(&pending);
}

/// `123/456 kB (27%), 0/1 tablespace` (`progress_report` in `pg_basebackup.c` and `pg_rewind.c`).
pub fn parse_progress(line: &str) -> Option<TransferProgress> {
    let (numbers, _) = line.split_once(" kB (")?;
    let (done, total) = numbers.split_once('/')?;
    let bytes = |text: &str| text.trim().parse::<u64>().ok()?.checked_mul(1024);
    Some(TransferProgress { done: bytes(done)?, total: bytes(total)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_read() {
        let read = |text| parse_progress(text).map(|p| (p.done / 1024, p.total / 1024));
        assert_eq!(read("  123/456 kB (27%), 0/1 tablespace"), Some((123, 456)));
        assert_eq!(read("38912/38912 kB (100%) copied"), Some((38912, 38912)));
        assert_eq!(read("pg_basebackup: checkpoint completed"), None);
    }

    #[tokio::test]
    async fn messages_and_progress_are_separated() {
        let mut command = Command::new("sh");
        command.arg("-c").arg("printf '1/4 kB (25%%)\\r3/4 kB (75%%)\\rhello\\n' >&2; exit 3");
        let mut transfer = RunningTransfer::start(command, "sh", parse_progress).unwrap();
        let progress = transfer.progress();
        let error = transfer.wait().await.unwrap_err().to_string();
        assert!(error.ends_with("hello"), "{error}");
        assert_eq!(*progress.borrow(), TransferProgress { done: 3072, total: 4096 });
    }

    #[tokio::test]
    async fn a_child_that_ignores_sigterm_is_killed_with_its_children() {
        let mut command = Command::new("sh");
        command.arg("-c").arg("trap '' TERM; sleep 600 & while :; do sleep 1; done");
        command.process_group(0);
        let mut transfer = RunningTransfer::start(command, "sh", parse_progress).unwrap();
        let group = transfer.group.id().unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
        transfer.cancel(Duration::from_millis(50)).await;
        let deadline = tokio::time::Instant::now() + Duration::from_secs(5);
        while rustix::process::test_kill_process_group(group).is_ok() {
            assert!(tokio::time::Instant::now() < deadline, "a member of the group lives on");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
