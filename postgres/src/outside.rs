//! A primary that pgtandem does not manage. Only libpq logs in there, and only for replication, so each way in which
//! libpq logs in works, and no password passes through pgtandem.

use crate::owner::SystemUser;
use crate::programs::{PostgresProgram, ProgramDirectory};
use shared::lsn::Lsn;
use std::error::Error as _;
use std::process::Stdio;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fmt, io};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio_postgres::error::SqlState;

/// Later keys override these. Of several hosts, the present primary is used.
const DEFAULTS: &str = "target_session_attrs=primary connect_timeout=5 keepalives_idle=5 keepalives_interval=3 keepalives_count=3 options=-cidle_session_timeout=0";
/// Enough for the `connect_timeout` of several hosts.
const PROBE_LIMIT: Duration = Duration::from_secs(30);
/// A server that accepts no sessions says so at once.
const CODE_LIMIT: Duration = Duration::from_secs(2);
/// How libpq reports a host that answers, and has no running primary. These are its own texts, which `LC_ALL` keeps
/// English. Those of the server are in the language of its `lc_messages`.
const NO_PRIMARY: [&str; 2] =
    ["failed: Connection refused", "failed: server is in hot standby mode"];

/// A connection string of keywords, without a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutsidePrimary(String);

/// A temporary slot. It ends with this value, and with this process.
#[derive(Debug)]
pub struct KeptWal {
    _session: Child,
}

/// What a login has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutsideAnswer {
    /// It runs, and its WAL ends here.
    Runs(Lsn),
    /// Each of its hosts answers, and none has a running primary.
    Down,
    /// The same, but one of the servers is stopping or starting; with libpq's error.
    Closed(String),
    /// It may run; with libpq's error.
    Unknown(String),
}

impl FromStr for OutsidePrimary {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let given = Self(text.split_whitespace().collect::<Vec<_>>().join(" ").replace(" = ", "="));
        if given.value("password").is_some() {
            return Err(
                "put the password into ~postgres/.pgpass, or name a file with passfile=".to_owned()
            );
        }
        if given.value("host").is_none() || given.value("user").is_none() {
            return Err("write it like 'host=db1.example.org user=replicator'".to_owned());
        }
        Ok(given)
    }
}

impl fmt::Display for OutsidePrimary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl OutsidePrimary {
    /// Its hosts, for messages.
    pub fn name(&self) -> &str {
        self.value("host").unwrap_or_default()
    }

    /// The connection string for a program with this `application_name`.
    pub fn conninfo(&self, application_name: &str) -> String {
        format!("{DEFAULTS} {} application_name='{application_name}'", self.0)
    }

    /// Logs in as a standby would.
    pub async fn probe(&self, programs: &ProgramDirectory, owner: &SystemUser) -> OutsideAnswer {
        let mut psql = self.psql(programs, owner);
        psql.args(["-c", "IDENTIFY_SYSTEM"]);
        let output = match tokio::time::timeout(PROBE_LIMIT, psql.output()).await {
            Ok(Ok(output)) => output,
            Ok(Err(error)) => return OutsideAnswer::Unknown(format!("cannot run psql: {error}")),
            Err(_) => return OutsideAnswer::Unknown("it does not answer".to_owned()),
        };
        if !output.status.success() {
            return OutsideAnswer::of_error(&String::from_utf8_lossy(&output.stderr)).await;
        }
        match String::from_utf8_lossy(&output.stdout).split('|').nth(2).map(str::parse) {
            Some(Ok(end)) => OutsideAnswer::Runs(end),
            Some(Err(_)) | None => OutsideAnswer::Unknown("its answer has no position".to_owned()),
        }
    }

    /// Lets it keep all WAL from its last checkpoint on. The error is that of psql.
    pub async fn keep_wal(
        &self,
        programs: &ProgramDirectory,
        owner: &SystemUser,
    ) -> io::Result<KeptWal> {
        let mut psql = self.psql(programs, owner);
        psql.args(["-v", "ON_ERROR_STOP=1"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = psql.spawn()?;
        let name = format!(
            "pgtandem_copy_{}",
            SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()
        );
        let (Some(input), Some(output)) = (&mut child.stdin, &mut child.stdout) else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        let command = format!("CREATE_REPLICATION_SLOT {name} TEMPORARY PHYSICAL RESERVE_WAL;\n");
        // If psql cannot connect, its error says why.
        drop(input.write_all(command.as_bytes()).await);
        if tokio::time::timeout(PROBE_LIMIT, output.read_u8()).await?.is_ok() {
            return Ok(KeptWal { _session: child });
        }
        let said = child.wait_with_output().await?.stderr;
        let said = String::from_utf8_lossy(&said);
        Err(io::Error::other(
            said.lines().next().unwrap_or_default().trim_start_matches("psql: error: "),
        ))
    }

    fn psql(&self, programs: &ProgramDirectory, owner: &SystemUser) -> Command {
        let conninfo = format!("{} replication=true", self.conninfo("pgtandem-check"));
        let mut psql = owner.command(programs.path(PostgresProgram::Psql));
        psql.args(["-X", "-A", "-t", "-w", "-d", &conninfo]).env("LC_ALL", "C").kill_on_drop(true);
        psql
    }

    fn value(&self, key: &str) -> Option<&str> {
        let mut values = self.0.split(' ').filter_map(|it| it.strip_prefix(key)?.strip_prefix('='));
        values.next_back().map(|value| value.trim_matches('\''))
    }
}

impl OutsideAnswer {
    /// Each attempt has one line, and its hint is indented.
    async fn of_error(output: &str) -> Self {
        let Some(attempts) = output.split_once("psql: error: ").map(|(_, attempts)| attempts)
        else {
            return Self::Unknown(output.lines().next().unwrap_or("psql has failed").to_owned());
        };
        let mut answer = Self::Down;
        for attempt in attempts.lines() {
            if attempt.starts_with(char::is_whitespace)
                || NO_PRIMARY.iter().any(|text| attempt.ends_with(text))
            {
                continue;
            }
            if !is_closed(attempt).await {
                return Self::Unknown(attempt.to_owned());
            }
            answer = Self::Closed(attempt.to_owned());
        }
        answer
    }
}

/// Whether the server of a failed attempt accepts no sessions. psql does not print the code of such an error, so this
/// connects again. The server sends that code before it checks a user, unless its shutdown has ended meanwhile.
async fn is_closed(attempt: &str) -> bool {
    let Some((host, port)) = address_of(attempt) else { return false };
    let mut config = tokio_postgres::Config::new();
    config.host(host).port(port).user("pgtandem-check");
    let connecting = config.connect(tokio_postgres::NoTls);
    let Ok(Err(error)) = tokio::time::timeout(CODE_LIMIT, connecting).await else { return false };
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    error.code() == Some(&SqlState::CANNOT_CONNECT_NOW)
        || cause.is_some_and(|cause| cause.kind() == io::ErrorKind::ConnectionRefused)
}

/// Reads `connection to server at "HOST" (ADDRESS), port PORT failed`. The address is missing if it is the host.
fn address_of(attempt: &str) -> Option<(&str, u16)> {
    let (server, _) = attempt.strip_prefix("connection to server at ")?.split_once(" failed: ")?;
    let (names, port) = server.split_once(", port ")?;
    Some((names.rsplit(' ').next()?.trim_matches(['"', '(', ')']), port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keywords_without_a_password_are_accepted() {
        let given: OutsidePrimary = " host = a,b\tuser=r sslmode=require".parse().unwrap();
        assert_eq!((given.name(), &*given.to_string()), ("a,b", "host=a,b user=r sslmode=require"));
        for bad in ["db1", "postgresql://r:x@db1/", "host=a", "host=a user=r password=x"] {
            assert!(bad.parse::<OutsidePrimary>().is_err(), "{bad}");
        }
    }

    #[test]
    fn an_attempt_names_its_address() {
        let attempt = |server| format!("connection to server {server} failed: FATAL:  nein");
        assert_eq!(address_of(&attempt("at \"db\" (::1), port 5")), Some(("::1", 5)));
        assert_eq!(address_of(&attempt("at \"::1\", port 5")), Some(("::1", 5)));
        assert_eq!(address_of(&attempt("on socket \"/tmp/.s.PGSQL.5\"")), None);
    }

    #[tokio::test]
    async fn a_primary_is_down_only_if_each_host_says_so() {
        let at = |why: &str| format!("connection to server on socket \"a\" failed: {why}\n");
        let refused = at("Connection refused\n\tIs the server running on that host?");
        let with = async |why| {
            OutsideAnswer::of_error(&format!("psql: error: {refused}{}", at(why))).await
        };
        assert_eq!(with("server is in hot standby mode").await, OutsideAnswer::Down);
        for why in [
            "timeout expired",
            "FATAL:  no pg_hba.conf entry",
            "FATAL:  the database system is starting up",
        ] {
            assert!(matches!(with(why).await, OutsideAnswer::Unknown(text) if text.ends_with(why)));
        }
    }
}
