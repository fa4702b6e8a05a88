//! Logging: one line per record on standard error, in UTC with microseconds.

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
        .with_writer(std::io::stderr)
        .with_ansi(false);
    let started = match format {
        LogFormat::Text => lines.with_target(false).try_init(),
        LogFormat::Json => lines.json().flatten_event(true).try_init(),
    };
    // Further calls, as in tests, have no effect.
    drop(started);
}
