//! A connection of pgtandem to a PostgreSQL server, for queries and commands.
//!
//! What must hold: every connection attempt and every statement has a time limit, and a statement that exceeds it is
//! cancelled at the server. Commits do not wait for standbys (`synchronous_commit = local`) except for probes, so
//! that no command of pgtandem is blocked by a synchronous standby. Notices are kept, since a commit whose wait was
//! cancelled differs from a successful one only by its warning. Not here: the meaning of the answers.
//!
//! The statements are in `session/`, with one file each for standbys, primaries, slots and settings.

use crate::instance::ServerInstance;
use postgres_types::{FromSql, ToSql};
use program::names;
use program::tasks::spawn_to_end;
use rustls::ClientConfig;
use shared::span::format_duration;
use std::collections::HashMap;
use std::error::Error as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_postgres::config::SslMode;
use tokio_postgres::error::{DbError, Severity, SqlState};
use tokio_postgres::{AsyncMessage, Client, Config, Connection, NoTls, Row, Socket, Statement};
use verified::VerifiedServer;

mod admission;
pub mod application;
mod bandwidth;
pub mod buffers;
pub mod clients;
pub mod conditions;
pub mod files;
mod fork_failure;
pub mod former_primary;
pub mod identify;
pub mod overview;
pub mod primary;
pub mod retention;
pub mod settings;
pub mod slots;
pub mod standby;
pub mod subscriptions;
pub mod upgrade;
mod verified;
mod wal_hash;
pub mod wal_stream;

/// The `application_name` of all sessions of pgtandem; no member has it.
pub const APPLICATION_NAME: &str = "pgtandem";
/// The `application_name` of copies, which no member has.
pub const COPY_APPLICATION_NAME: &str = "pgtandem-clone";

/// The highest number of stored notices; the oldest are removed first.
const KEPT_NOTICES: usize = 100;

/// Why a connection or a statement failed.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// No process listens on the port: the host is running, but PostgreSQL is not.
    #[error("connection to {to} refused")]
    Refused {
        /// The host and the port.
        to: String,
        /// The cause.
        source: tokio_postgres::Error,
    },
    /// There was no answer within the time limit.
    #[error("no answer from {to} within {} while trying to {action}", format_duration(*limit))]
    Timeout {
        /// The host and the port.
        to: String,
        /// The operation.
        action: &'static str,
        /// The time limit.
        limit: Duration,
    },
    /// The server is starting, shutting down, or in recovery without hot standby (`cannot_connect_now`).
    #[error("{to} is not accepting connections: {message}")]
    NotNow {
        /// The host and the port.
        to: String,
        /// The server's message.
        message: String,
    },
    /// The connection failed for another reason.
    #[error("cannot connect to {to}: {}", message_of(.source))]
    Connect {
        /// The host and the port.
        to: String,
        /// The cause.
        source: tokio_postgres::Error,
    },
    /// A statement failed; `what` describes it without its values.
    #[error("cannot {what}: {}", message_of(.source))]
    Query {
        /// A description of the statement.
        what: &'static str,
        /// The cause.
        source: tokio_postgres::Error,
    },
    /// The answer has an unexpected type.
    #[error("unexpected answer when asking for {0}")]
    Answer(&'static str),
}

/// They override what an operator has set for applications, in the server or a database. These sessions have their own
/// limits of time, and a standby refuses serializable transactions.
const OPTIONS: &str = "-c synchronous_commit=local -c client_min_messages=warning \
    -c statement_timeout=0 -c lock_timeout=0 -c idle_session_timeout=0 \
    -c default_transaction_read_only=off -c search_path=pg_catalog \
    -c default_transaction_isolation=read\\ committed";

/// Keeps the later statements of a superuser out of the server's log. A query is logged before it runs, so this must be
/// one of its own.
pub const STOP_LOGGING: &str = "SET log_statement = none; SET log_min_error_statement = panic; \
    SET log_min_duration_statement = -1; SET log_min_duration_sample = -1; SET log_transaction_sample_rate = 0;";
const RESUME_LOGGING: &str = "RESET log_statement; RESET log_min_error_statement; \
    RESET log_min_duration_statement; RESET log_min_duration_sample; RESET log_transaction_sample_rate";

impl SessionError {
    /// Whether the server has no connection left for this role.
    pub fn is_full(&self) -> bool {
        self.code() == Some(&SqlState::TOO_MANY_CONNECTIONS)
    }

    /// Whether a statement has reached its `lock_timeout`.
    pub fn is_locked(&self) -> bool {
        self.code() == Some(&SqlState::LOCK_NOT_AVAILABLE)
    }

    /// Whether the server works, and does not admit this role to this database or statement.
    pub fn is_rejection(&self) -> bool {
        self.code().is_some_and(|code| {
            let of_database = [SqlState::INSUFFICIENT_PRIVILEGE, SqlState::INVALID_CATALOG_NAME];
            let is_closed = matches!(self, Self::Connect { .. })
                && *code == SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE;
            code.code().starts_with("28") || of_database.contains(code) || is_closed
        })
    }

    /// Whether a system error or an internal one ends new sessions, whatever their role and database.
    pub fn is_server_fault(&self) -> bool {
        let class = self.code().and_then(|code| code.code().get(..2));
        matches!(class, Some("58" | "XX")) && !self.is_missing_locale()
    }

    /// Whether a login has failed for lack of the database, or of one of its files.
    pub fn lacks_files(&self) -> bool {
        let Self::Connect { source, .. } = self else { return false };
        let Some(error) = source.as_db_error() else { return false };
        *error.code() == SqlState::INVALID_CATALOG_NAME
            || error.routine() == Some("ValidatePgVersion")
            || error.file().is_some_and(|file| file == "md.c" || file == "relmapper.c")
    }

    /// Whether the server has rejected a library, or cannot find or map it.
    pub fn is_failed_load(&self) -> bool {
        let Self::Query { source, .. } = self else { return false };
        source.as_db_error().and_then(DbError::file).is_some_and(|file| file.ends_with("dfmgr.c"))
    }

    /// Whether the host lacks the locale of a database or a collation. PostgreSQL has no code for that.
    pub fn is_missing_locale(&self) -> bool {
        let (Self::Connect { source, .. } | Self::Query { source, .. }) = self else {
            return false;
        };
        let routines = ["CheckMyDatabase", "get_collation_actual_version", "pg_ucol_open"];
        let routine = source.as_db_error().and_then(DbError::routine).unwrap_or_default();
        routines.iter().any(|it| routine.starts_with(it)) && !self.is_rejection() && !self.is_full()
    }

    /// The error code of PostgreSQL, if the error came from the server.
    pub fn code(&self) -> Option<&SqlState> {
        match self {
            Self::Refused { source, .. }
            | Self::Connect { source, .. }
            | Self::Query { source, .. } => source.code(),
            Self::NotNow { .. } => Some(&SqlState::CANNOT_CONNECT_NOW),
            Self::Timeout { .. } | Self::Answer(_) => None,
        }
    }
}

/// The message of the server, or of the underlying error.
fn message_of(error: &tokio_postgres::Error) -> String {
    if let Some(db) = error.as_db_error() {
        return format!("{} ({})", db.message(), db.code().code());
    }
    error.source().map_or_else(|| error.to_string(), ToString::to_string)
}

/// The address, the role and the database of a connection. `Debug` hides the password.
#[derive(Clone)]
pub struct SessionTarget {
    host: SessionHost,
    port: u16,
    user: String,
    /// Tried in this order.
    passwords: Vec<String>,
    dbname: String,
    verified: Option<VerifiedServer>,
    has_preloads: bool,
}

#[derive(Clone)]
enum SessionHost {
    Socket(PathBuf),
    Tcp(String),
}

impl SessionTarget {
    /// Connects over the Unix socket of an instance.
    pub fn socket(instance: &ServerInstance, user: &str, dbname: &str) -> Self {
        Self {
            host: SessionHost::Socket(instance.socket_dir.clone()),
            port: instance.port,
            user: user.to_owned(),
            passwords: Vec::new(),
            dbname: dbname.to_owned(),
            verified: None,
            has_preloads: true,
        }
    }

    /// Connects over the network.
    pub fn tcp(host: &str, port: u16, user: &str, dbname: &str) -> Self {
        Self {
            host: SessionHost::Tcp(host.to_owned()),
            port,
            user: user.to_owned(),
            passwords: Vec::new(),
            dbname: dbname.to_owned(),
            verified: None,
            has_preloads: true,
        }
    }

    /// Encrypts the connection, and accepts only a server whose certificate has this name.
    #[must_use]
    pub fn verified(mut self, config: &Arc<ClientConfig>, name: String) -> Self {
        self.verified = Some(VerifiedServer::new(config, name));
        self
    }

    /// Loads none of the `session_preload_libraries`. The role must be a superuser.
    #[must_use]
    pub fn without_preloads(mut self) -> Self {
        self.has_preloads = false;
        self
    }

    /// The same target with another database.
    #[must_use]
    pub fn database(mut self, name: &str) -> Self {
        name.clone_into(&mut self.dbname);
        self
    }

    /// Sets the password.
    #[must_use]
    pub fn password(self, password: &str) -> Self {
        self.passwords([password.to_owned()])
    }

    /// Sets several passwords. The next one is tried if the server rejects one.
    #[must_use]
    pub fn passwords(mut self, passwords: impl IntoIterator<Item = String>) -> Self {
        self.passwords = passwords.into_iter().collect();
        self
    }

    /// Host and port, for messages.
    pub fn name(&self) -> String {
        match &self.host {
            SessionHost::Socket(dir) => format!("{}/.s.PGSQL.{}", dir.display(), self.port),
            SessionHost::Tcp(host) if host.contains(':') => format!("[{host}]:{}", self.port),
            SessionHost::Tcp(host) => format!("{host}:{}", self.port),
        }
    }

    async fn config(&self, password: usize, limit: Duration) -> Config {
        let mut config = Config::new();
        config.user(&self.user).dbname(&self.dbname).port(self.port);
        config.application_name(APPLICATION_NAME).connect_timeout(limit);
        let preloads = if self.has_preloads { "" } else { " -c session_preload_libraries=" };
        config.options(format!("{OPTIONS}{preloads}"));
        match &self.host {
            SessionHost::Socket(dir) => config.host_path(dir),
            // Detects a dead peer both on an idle connection and during a transfer.
            SessionHost::Tcp(host) => with_host(&mut config, host)
                .await
                .tcp_user_timeout(limit.max(Duration::from_secs(1)))
                .keepalives_idle(Duration::from_secs(5))
                .keepalives_interval(Duration::from_secs(2))
                .keepalives_retries(3),
        };
        if let Some(password) = self.passwords.get(password) {
            config.password(password);
        }
        if self.verified.is_some() {
            config.ssl_mode(SslMode::Require);
        }
        config
    }
}

/// Servers before 17 would reject `transaction_timeout` among the [`OPTIONS`].
async fn begin<T: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    (client, connection): (Client, Connection<Socket, T>),
    notices: Arc<Mutex<Vec<ServerNotice>>>,
) -> Result<Client, tokio_postgres::Error> {
    let has_limit = connection.parameter("server_version") >= Some("17");
    spawn_to_end(receive(connection, notices));
    if has_limit {
        client.batch_execute("SET transaction_timeout = 0").await?;
    }
    Ok(client)
}

/// Sets the host and its known addresses. Without any, the library looks it up and reports the error.
async fn with_host<'a>(config: &'a mut Config, host: &str) -> &'a mut Config {
    if names::is_name(host) {
        drop(Box::pin(names::lookup(host, 0)).await);
    }
    for address in names::known(host) {
        config.host(host).hostaddr(address);
    }
    if config.get_hosts().is_empty() { config.host(host) } else { config }
}

impl std::fmt::Debug for SessionTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Target({} as {} in {})", self.name(), self.user, self.dbname)
    }
}

/// A message in addition to an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerNotice {
    /// The severity is at least WARNING.
    pub is_warning: bool,
    /// The text in the server's language.
    pub message: String,
    /// The PostgreSQL function that raised it, which does not depend on the language.
    pub routine: String,
}

impl ServerNotice {
    fn from_server(error: &DbError) -> Self {
        Self {
            is_warning: matches!(
                error.parsed_severity(),
                Some(Severity::Warning | Severity::Error | Severity::Fatal | Severity::Panic)
            ),
            message: error.message().to_owned(),
            routine: error.routine().unwrap_or_default().to_owned(),
        }
    }
}

/// A connection. Dropping it closes it.
pub struct PostgresSession {
    client: Client,
    verified: Option<VerifiedServer>,
    to: String,
    limit: Duration,
    password: usize,
    notices: Arc<Mutex<Vec<ServerNotice>>>,
    /// By their SQL text. The keeper repeats the same queries several times per second, and planning some of them
    /// costs PostgreSQL ten times as much as executing them.
    prepared: Mutex<HashMap<&'static str, Statement>>,
}

impl std::fmt::Debug for PostgresSession {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Session({})", self.to)
    }
}

impl PostgresSession {
    /// Connects; `limit` applies to the connection and then to each statement.
    pub async fn connect(target: &SessionTarget, limit: Duration) -> Result<Self, SessionError> {
        let mut password = 0;
        loop {
            match Self::connect_with(target, password, limit).await {
                Err(error)
                    if error.code() == Some(&SqlState::INVALID_PASSWORD)
                        && password + 1 < target.passwords.len() =>
                {
                    password += 1;
                }
                outcome => return outcome,
            }
        }
    }

    async fn connect_with(
        target: &SessionTarget,
        password: usize,
        limit: Duration,
    ) -> Result<Self, SessionError> {
        let to = target.name();
        let notices = Arc::new(Mutex::new(Vec::new()));
        let kept = Arc::clone(&notices);
        let verified = target.verified.clone();
        let work = async {
            let config = target.config(password, limit).await;
            if let Some(verified) = verified.clone() {
                begin(config.connect(verified).await?, kept).await
            } else {
                begin(config.connect(NoTls).await?, kept).await
            }
        };
        let client = match tokio::time::timeout(limit, work).await {
            Err(_) => return Err(SessionError::Timeout { to, action: "connect", limit }),
            Ok(Err(error)) => return Err(connect_error(to, error)),
            Ok(Ok(client)) => client,
        };
        let prepared = Mutex::default();
        Ok(Self { client, verified, to, limit, password, notices, prepared })
    }

    /// The process ID of the backend of this session.
    pub async fn backend_pid(&self) -> Result<i32, SessionError> {
        let row = self.one("ask for the backend's number", "SELECT pg_backend_pid()", &[]).await?;
        column(&row, 0, "pg_backend_pid")
    }

    /// Which of the target's passwords the server has accepted, from 0.
    pub fn accepted_password(&self) -> usize {
        self.password
    }

    /// Whether the connection is known to be broken.
    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Checks whether the backend of this session answers, with almost no cost for the server.
    pub async fn ping(&self, limit: Duration) -> Result<(), SessionError> {
        let action = "have the session answer";
        match tokio::time::timeout(limit, self.client.check_connection()).await {
            Ok(answer) => answer.map_err(|source| SessionError::Query { what: action, source }),
            Err(_) => Err(SessionError::Timeout { to: self.to.clone(), action, limit }),
        }
    }

    /// Returns the notices since the last call.
    pub fn take_notices(&self) -> Vec<ServerNotice> {
        std::mem::take(&mut *self.notices.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Runs statements without parameters, for example `CREATE ROLE`. Errors never contain `sql`.
    pub async fn execute(&self, sql: &str) -> Result<(), SessionError> {
        self.execute_as("run a statement", sql, self.limit).await
    }

    /// The same for statements with a secret, which the server does not log. It needs a superuser.
    pub async fn execute_unlogged(&self, sql: &str) -> Result<(), SessionError> {
        self.execute(STOP_LOGGING).await?;
        self.execute(sql).await?;
        self.execute(RESUME_LOGGING).await
    }

    /// `server_version`, such as `15.18 (Debian 15.18-0+deb12u1)`.
    pub async fn server_version(&self) -> Result<String, SessionError> {
        self.current_setting("server_version").await
    }

    /// The value of a setting. Unlike the views, this is fast in a new session too.
    pub async fn current_setting(&self, name: &str) -> Result<String, SessionError> {
        let row = self.one("ask for a setting", "SELECT current_setting($1)", &[&name]).await?;
        column(&row, 0, "current_setting")
    }

    /// Whether a database with this name exists.
    pub async fn database_exists(&self, name: &str) -> Result<bool, SessionError> {
        let sql = "SELECT count(*) FROM pg_database WHERE datname = $1";
        let row = self.one("look for a database", sql, &[&name]).await?;
        Ok(column::<i64>(&row, 0, "count")? > 0)
    }

    /// `pg_terminate_backend`; false if there is no such backend (a walreceiver is not one).
    pub async fn terminate(&self, pid: i32) -> Result<bool, SessionError> {
        let sql = "SELECT pg_terminate_backend($1)";
        let row = self.one("end a backend", sql, &[&pid]).await?;
        column(&row, 0, "pg_terminate_backend")
    }

    /// The wait event of a server process; `None` if it is not waiting or does not exist.
    pub async fn backend_wait_event(&self, pid: i32) -> Result<Option<String>, SessionError> {
        let sql = "SELECT wait_event FROM pg_stat_activity WHERE pid = $1";
        let rows = self.rows("ask what a backend waits for", sql, &[&pid]).await?;
        rows.first().map_or(Ok(None), |row| column(row, 0, "wait_event"))
    }

    /// Whether the startup process waits for a lock, a pinned buffer or a snapshot at this instant.
    pub async fn replay_waits_for_session(&self) -> Result<bool, SessionError> {
        let sql = "SELECT FROM pg_stat_activity WHERE backend_type = 'startup' \
            AND (wait_event_type ~ '^(Lock|Buffer)' OR wait_event ~ '^RecoveryConflict')";
        Ok(!self.rows("ask what the replay waits for", sql, &[]).await?.is_empty())
    }

    async fn rows(
        &self,
        what: &'static str,
        sql: &'static str,
        values: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, SessionError> {
        self.rows_within(self.limit, what, sql, values).await
    }

    async fn rows_within(
        &self,
        limit: Duration,
        what: &'static str,
        sql: &'static str,
        values: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, SessionError> {
        let work = async { self.client.query(&self.statement(sql).await?, values).await };
        let answer = self.limited(what, limit, work).await;
        if answer.is_err() {
            // The next query prepares the failed statement again.
            self.prepared().remove(sql);
        }
        answer
    }

    async fn one(
        &self,
        what: &'static str,
        sql: &'static str,
        values: &[&(dyn ToSql + Sync)],
    ) -> Result<Row, SessionError> {
        let rows = self.rows(what, sql, values).await?;
        rows.into_iter().next().ok_or(SessionError::Answer("a row"))
    }

    async fn statement(&self, sql: &'static str) -> Result<Statement, tokio_postgres::Error> {
        let known = self.prepared().get(sql).cloned();
        if let Some(known) = known {
            return Ok(known);
        }
        let statement = self.client.prepare(sql).await?;
        self.prepared().insert(sql, statement.clone());
        Ok(statement)
    }

    fn prepared(&self) -> MutexGuard<'_, HashMap<&'static str, Statement>> {
        self.prepared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn execute_as(
        &self,
        what: &'static str,
        sql: &str,
        limit: Duration,
    ) -> Result<(), SessionError> {
        self.limited(what, limit, self.client.batch_execute(sql)).await
    }

    async fn limited<T>(
        &self,
        what: &'static str,
        limit: Duration,
        work: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, SessionError> {
        if let Ok(result) = tokio::time::timeout(limit, work).await {
            return result.map_err(|source| SessionError::Query { what, source });
        }
        self.cancel();
        Err(SessionError::Timeout { to: self.to.clone(), action: what, limit })
    }

    /// Requests the cancellation of the present statement, without waiting for it.
    fn cancel(&self) {
        let token = self.client.cancel_token();
        let (limit, verified) = (self.limit, self.verified.clone());
        spawn_to_end(async move {
            let cancelled = async {
                match verified {
                    Some(verified) => token.cancel_query(verified).await,
                    None => token.cancel_query(NoTls).await,
                }
            };
            // A server that does not answer the statement may not answer this either.
            drop(tokio::time::timeout(limit, cancelled).await);
        });
    }
}

/// Processes the messages of a connection. Ends when the client is dropped or the connection fails; the next statement
/// returns the error.
async fn receive<S>(mut connection: Connection<Socket, S>, kept: Arc<Mutex<Vec<ServerNotice>>>)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    while let Some(Ok(message)) =
        std::future::poll_fn(|context| connection.poll_message(context)).await
    {
        if let AsyncMessage::Notice(notice) = message {
            keep(&kept, ServerNotice::from_server(&notice));
        }
    }
}

fn keep(notices: &Mutex<Vec<ServerNotice>>, notice: ServerNotice) {
    let mut kept = notices.lock().unwrap_or_else(PoisonError::into_inner);
    if kept.len() == KEPT_NOTICES {
        kept.remove(0);
    }
    kept.push(notice);
}

fn connect_error(to: String, error: tokio_postgres::Error) -> SessionError {
    if error.code() == Some(&SqlState::CANNOT_CONNECT_NOW) {
        return SessionError::NotNow { to, message: message_of(&error) };
    }
    let below = error.source().and_then(|source| source.downcast_ref::<std::io::Error>());
    match below.map(std::io::Error::kind) {
        Some(std::io::ErrorKind::ConnectionRefused | std::io::ErrorKind::NotFound) => {
            SessionError::Refused { to, source: error }
        }
        _ => SessionError::Connect { to, source: error },
    }
}

fn column<'a, T: FromSql<'a>>(
    row: &'a Row,
    index: usize,
    name: &'static str,
) -> Result<T, SessionError> {
    row.try_get(index).map_err(|_| SessionError::Answer(name))
}
