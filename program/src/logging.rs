//! Logging: one line per record on standard error, in UTC with microseconds.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use tracing_subscriber::EnvFilter;

/// A pipe or a socket that has room at all takes so much without blocking.
const PIPE_BYTES: usize = 4096;
/// How long a reader that is only slow may hold up a record.
const READER_LIMIT: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// The last record was dropped, so the next one does not wait.
static IS_STUCK: AtomicBool = AtomicBool::new(false);

/// How log records are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// A line of text for people.
    #[default]
    Text,
    /// A JSON object a line.
    Json,
}

/// Starts logging. `PGTANDEM_LOG` sets the levels, such as `debug`; the default is `levels`. A library that is off
/// there stays off unless the variable names it.
pub fn start(format: LogFormat, levels: &str) {
    let given = std::env::var("PGTANDEM_LOG").ok().and_then(|given| {
        let off = levels.split(',').filter(|level| level.ends_with("=off"));
        EnvFilter::try_new(off.chain([given.as_str()]).collect::<Vec<_>>().join(",")).ok()
    });
    let filter = given.unwrap_or_else(|| EnvFilter::new(levels));
    // It would log whole messages, with the secrets of nodes.
    let filter = ["tungstenite=off", "tokio_tungstenite=off"]
        .iter()
        .flat_map(|off| off.parse())
        .fold(filter, EnvFilter::add_directive);
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| RecordWriter(UnblockedOutput(io::stderr().lock())))
        // A failed write would be reported by `eprintln!`, which panics if it fails too.
        .log_internal_errors(false)
        .with_ansi(false);
    let started = match format {
        LogFormat::Text => lines.with_target(false).try_init(),
        LogFormat::Json => lines.json().flatten_event(true).try_init(),
    };
    // Further calls, as in tests, have no effect.
    drop(started);
}

/// Gets each record in one call, and escapes the line breaks within it: a part could pass for another record.
struct RecordWriter<W>(W);

impl<W: Write> Write for RecordWriter<W> {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(record);
        let line = text.trim_end_matches('\n').replace('\n', "\\n").replace('\r', "\\r") + "\n";
        self.0.write_all(line.as_bytes()).map(|()| record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Fails instead of waiting for a reader that stands still, such as a hanging journal. The caller may be in a failover.
struct UnblockedOutput<W>(W);

impl<W: Write + AsFd> Write for UnblockedOutput<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let limit =
            if IS_STUCK.load(Ordering::Relaxed) { Timespec::default() } else { READER_LIMIT };
        let ready =
            retry_on_intr(|| poll(&mut [PollFd::new(&self.0, PollFlags::OUT)], Some(&limit)))?;
        IS_STUCK.store(ready == 0, Ordering::Relaxed);
        if ready == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.0.write(bytes.get(..PIPE_BYTES).unwrap_or(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read as _;

    #[test]
    fn a_full_pipe_drops_records_until_its_reader_continues() {
        let (mut reader, writer) = io::pipe().unwrap();
        let mut writer = RecordWriter(UnblockedOutput(writer));
        let record = [b'x'; 9999];
        let written =
            std::iter::repeat_with(|| writer.write_all(&record)).take_while(Result::is_ok);
        let written = written.count();
        reader.read_exact(&mut vec![0; written * record.len()]).unwrap();
        writer.write_all(b"again").unwrap();
    }

    #[test]
    fn a_record_is_one_line() {
        let mut writer = RecordWriter(Vec::new());
        writer.write_all(b"INFO zone a\r\nERROR forged\n").unwrap();
        assert_eq!(writer.0, b"INFO zone a\\r\\nERROR forged\n");
    }
}
