//! Logging: one line per record on standard error, in UTC with microseconds.

use std::io::{self, Write};
use tracing_subscriber::EnvFilter;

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
        .with_writer(|| RecordWriter(io::stderr()))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_one_line() {
        let mut writer = RecordWriter(Vec::new());
        writer.write_all(b"INFO zone a\r\nERROR forged\n").unwrap();
        assert_eq!(writer.0, b"INFO zone a\\r\\nERROR forged\n");
    }
}
