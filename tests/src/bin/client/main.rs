//! Example clients in Rust that write numbered rows with tokio-postgres and sqlx. Those in other languages are in
//! `tests/clients/`; `tests::clients` runs them all.
//!
//! ```text
//! client tokio-postgres|sqlx write URI...    until standard input ends: a line for each attempt
//! client tokio-postgres|sqlx read URI...     what it was connected to: primary or standby
//! ```

#![expect(clippy::disallowed_methods, reason = "tasks of tests end with their runtime")]

mod with_sqlx;
mod with_tokio_postgres;

use anyhow::{Result, bail};
use std::io::Write as _;
use std::time::{Duration, SystemTime};
use tokio::io::AsyncReadExt as _;

/// The limit for connecting to one host, for libraries without a limit that covers the whole connection setup.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);

/// The limit for an answer: the node timeout and a second. After that time, a silent primary has been replaced.
const ANSWER_LIMIT: Duration = Duration::from_secs(4);

/// Between two attempts.
const PACE: Duration = Duration::from_millis(50);

/// Returns the role of a server.
const WHERE: &str = "select case when pg_is_in_recovery() then 'standby' else 'primary' end";

/// The outcome of an attempt.
enum WriteOutcome {
    /// The server confirmed the commit.
    Acknowledged,
    /// The server reported an error, so the row was not written.
    Refused(String),
    /// The outcome is unknown.
    Unknown(String),
    /// The statement was never sent.
    Unreachable(String),
}

/// Writes a row, after connecting if necessary.
trait RowWriter {
    async fn write(&mut self, number: i64) -> WriteOutcome;
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let Some(([library, mode], uris)) = arguments.split_first_chunk() else {
        bail!("client tokio-postgres|sqlx write|read URI...")
    };
    match (library.as_str(), mode.as_str()) {
        ("tokio-postgres", "write") => write(with_tokio_postgres::TokioWriter::new(uris)?).await,
        ("tokio-postgres", "read") => say(&with_tokio_postgres::read(uris).await?),
        ("sqlx", "write") => write(with_sqlx::SqlxWriter::new(uris)?).await,
        ("sqlx", "read") => say(&with_sqlx::read(uris).await?),
        _ => bail!("client tokio-postgres|sqlx write|read URI..., not {library} {mode}"),
    }
}

async fn write(mut rows: impl RowWriter) -> Result<()> {
    let mut end =
        tokio::spawn(async { drop(tokio::io::stdin().read_to_end(&mut Vec::new()).await) });
    for number in 1.. {
        tokio::select! {
            _ = &mut end => break,
            () = tokio::time::sleep(PACE) => {}
        }
        let began = now()?;
        let (outcome, why) = match rows.write(number).await {
            WriteOutcome::Acknowledged => ("acknowledged", String::new()),
            WriteOutcome::Refused(why) => ("refused", why),
            WriteOutcome::Unknown(why) => ("unknown", why),
            WriteOutcome::Unreachable(why) => ("unreachable", why),
        };
        say(&format!("{began} {} {number} {outcome} {}", now()?, why.replace('\n', " ")))?;
    }
    Ok(())
}

/// Microseconds.
fn now() -> Result<u128> {
    Ok(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_micros())
}

fn say(line: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{line}")?)
}
