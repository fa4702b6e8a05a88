//! A PostgreSQL instance: the data that all other modules need, the creation of the cluster, and single-user mode.
//! Single-user mode creates roles before the first start, independent of `pg_hba.conf`.
//!
//! Not here: the choice of settings and roles.

use crate::control::{ControlData, ControlError};
use crate::datadir::DataDir;
use crate::durable::DurableError;
use crate::environment::brief_server_command;
use crate::owner::SystemUser;
use crate::programs::{PostgresProgram, ProgramDirectory};
use crate::run::{self, ProgramError, ProgramOutput};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// `initdb` writes and syncs about 40 MB, which may take long on a slow disk.
pub const INITDB_LIMIT: Duration = Duration::from_mins(5);

/// The check only reads files. If it takes longer, the disk does not respond.
const CHECK_LIMIT: Duration = Duration::from_secs(10);

/// The longest path of a Unix socket: the 108 bytes of `sun_path` (unix(7)) without the final zero.
const LONGEST_SOCKET_PATH: usize = 107;

/// The configuration of an instance, which may not exist yet.
#[derive(Clone, Debug)]
pub struct ServerInstance {
    /// The directory of PostgreSQL's programs.
    pub programs: ProgramDirectory,
    /// The data directory.
    pub data_dir: DataDir,
    /// The system user that owns the cluster.
    pub owner: SystemUser,
    /// The port, which is also part of the name of the Unix socket.
    pub port: u16,
    /// The absolute path of the directory with the Unix socket.
    pub socket_dir: PathBuf,
    /// The value of `listen_addresses`; empty for the Unix socket only.
    pub listen_addresses: String,
    /// The file for the server's standard error.
    pub log_path: PathBuf,
}

/// The options to create a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitOptions {
    /// The name of the superuser.
    pub superuser: String,
    /// The authentication method for `local` lines in `pg_hba.conf`, such as `peer`.
    pub auth_local: String,
    /// The authentication method for `host` lines, such as `scram-sha-256`.
    pub auth_host: String,
    /// The WAL directory if it is outside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// `None`: C.UTF-8, or C if the system lacks that.
    pub locale: Option<String>,
    /// `None`: UTF8.
    pub encoding: Option<String>,
}

/// Why an instance could not be created, or could not run in single-user mode.
#[derive(Debug, thiserror::Error)]
pub enum InstanceError {
    /// A directory cannot be created.
    #[error(transparent)]
    Durable(#[from] DurableError),
    /// A program failed.
    #[error(transparent)]
    Run(#[from] ProgramError),
    /// A statement failed. The error does not contain the statement, which may include a password.
    #[error("a statement failed in single-user mode: {0}")]
    Statement(String),
    /// The path of the socket would be too long.
    #[error(
        "the path of the unix socket {} is longer than {LONGEST_SOCKET_PATH} bytes: choose a shorter socket directory",
        .0.display()
    )]
    SocketPathTooLong(PathBuf),
}

impl ServerInstance {
    /// The listen settings of this instance for the managed file.
    pub fn listen_settings(&self) -> [(&'static str, String); 3] {
        [
            ("port", self.port.to_string()),
            ("listen_addresses", self.listen_addresses.clone()),
            ("unix_socket_directories", quoted_directory(&self.socket_dir)),
        ]
    }

    /// The path of the Unix socket.
    pub fn socket_path(&self) -> PathBuf {
        self.socket_dir.join(format!(".s.PGSQL.{}", self.port))
    }

    /// Fails if the path of the socket is too long for the operating system.
    pub fn check_socket_path(&self) -> Result<(), InstanceError> {
        let path = self.socket_path();
        if path.as_os_str().len() > LONGEST_SOCKET_PATH {
            return Err(InstanceError::SocketPathTooLong(path));
        }
        Ok(())
    }

    /// Reads the control file.
    pub async fn control_data(&self) -> Result<ControlData, ControlError> {
        ControlData::read(self).await
    }

    /// Creates the cluster with checksums in a directory that is missing or empty. Dropping the future
    /// kills initdb and leaves an incomplete directory.
    pub async fn initdb(&self, options: &InitOptions) -> Result<(), InstanceError> {
        let this = self.clone();
        let wal_dir = options.wal_dir.clone();
        blocking(move || {
            this.data_dir.create(&this.owner)?;
            if let Some(dir) = wal_dir {
                crate::durable::create_dir(&dir, 0o700, &this.owner)?;
            }
            Ok(())
        })
        .await?;
        if let Some(locale) = &options.locale {
            return Ok(self.initdb_with_locale(options, locale).await.map(drop)?);
        }
        match self.initdb_with_locale(options, "C.UTF-8").await {
            // Not every system has this locale. initdb removes its files after an error.
            Err(ProgramError::Failed { output, .. }) if output.contains("invalid locale") => {
                Ok(self.initdb_with_locale(options, "C").await.map(drop)?)
            }
            result => Ok(result.map(drop)?),
        }
    }

    async fn initdb_with_locale(
        &self,
        options: &InitOptions,
        locale: &str,
    ) -> Result<ProgramOutput, ProgramError> {
        let mut command = run::command(self, PostgresProgram::Initdb);
        command.arg("-D").arg(self.data_dir.path());
        command.arg("--data-checksums");
        command.arg(format!("--encoding={}", options.encoding.as_deref().unwrap_or("UTF8")));
        command.arg(format!("--locale={locale}"));
        command.arg(format!("--username={}", options.superuser));
        command.arg(format!("--auth-local={}", options.auth_local));
        command.arg(format!("--auth-host={}", options.auth_host));
        if let Some(dir) = &options.wal_dir {
            command.arg("--waldir").arg(dir);
        }
        run::run(command, PostgresProgram::Initdb, "", INITDB_LIMIT).await
    }

    /// Runs SQL statements, each ended by a semicolon, in single-user mode in the database `postgres`, which is
    /// created if it is missing. The server must be stopped, and `standby.signal` must not exist. The statements go
    /// through a pipe, so they may contain passwords. After a crash, recovery runs first, which may need a long
    /// `limit`.
    pub async fn single_user(&self, sql: &str, limit: Duration) -> Result<(), InstanceError> {
        match self.single_user_in("postgres", sql, limit).await {
            Err(InstanceError::Run(ProgramError::Failed { output, .. }))
                if output.contains("database \"postgres\" does not exist") =>
            {
                self.single_user_in("template1", "CREATE DATABASE postgres;", limit).await?;
                self.single_user_in("postgres", sql, limit).await
            }
            outcome => outcome,
        }
    }

    async fn single_user_in(
        &self,
        database: &str,
        sql: &str,
        limit: Duration,
    ) -> Result<(), InstanceError> {
        let mut command = brief_server_command(self);
        command.arg("--single").arg("-j").arg("-D").arg(self.data_dir.path());
        for setting in SINGLE_USER_SETTINGS {
            command.args(["-c", setting]);
        }
        command.arg(database);
        // With -j, a statement ends with ";" and an empty line (postgres(1)).
        let input = format!("{}\n\n", sql.trim_end());
        let output = run::run(command, PostgresProgram::Postgres, &input, limit).await?;
        match output.stderr.lines().find(|line| line.contains("ERROR:  ")) {
            Some(line) => Err(InstanceError::Statement(line.to_owned())),
            None => Ok(()),
        }
    }

    /// Checks whether the server would start, apart from its data: its configuration, its libraries, its directory
    /// and the lock file in it. The server must be stopped. The query is for a setting whose value is available only
    /// after all these checks (`PostmasterMain` in PostgreSQL's postmaster.c).
    pub async fn check_start(&self) -> Result<(), ProgramError> {
        let mut command = brief_server_command(self);
        command.arg("-C").arg("shared_memory_size").arg("-D").arg(self.data_dir.path());
        run::run(command, PostgresProgram::Postgres, "", CHECK_LIMIT).await.map(drop)
    }

    /// The value that a setting would have after a start. Fails if the server would reject the present configuration
    /// files. Works with and without a running server.
    pub async fn configured(&self, setting: &str) -> Result<String, ProgramError> {
        self.configured_by(&self.data_dir.join("postgresql.conf"), setting).await
    }

    /// The same with another `postgresql.conf`.
    pub(crate) async fn configured_by(
        &self,
        config: &Path,
        setting: &str,
    ) -> Result<String, ProgramError> {
        let mut command = run::command(self, PostgresProgram::Postgres);
        command.arg("-C").arg(setting).arg("-D").arg(self.data_dir.path());
        command.arg("-c").arg(format!("config_file={}", config.display()));
        let output = run::run(command, PostgresProgram::Postgres, "", CHECK_LIMIT).await?;
        Ok(output.stdout.trim().to_owned())
    }
}

/// Sets messages to English, and keeps statements out of the log. Commits must not wait for standbys: the managed
/// file may block them by `synchronous_standby_names`, and no standby can connect.
pub(crate) const SINGLE_USER_SETTINGS: [&str; 12] = [
    "session_preload_libraries=",
    "default_transaction_read_only=off",
    "synchronous_commit=local",
    "synchronous_standby_names=",
    "lc_messages=C",
    "log_destination=stderr",
    "logging_collector=off",
    "log_line_prefix=",
    "log_statement=none",
    "log_min_duration_statement=-1",
    "log_min_error_statement=panic",
    "log_min_messages=warning",
];

/// Formats a directory as an element of `unix_socket_directories`: in double quotes if it contains a comma, a quote
/// or a space (`SplitDirectoriesString` in PostgreSQL's varlena.c).
fn quoted_directory(dir: &Path) -> String {
    let text = dir.to_string_lossy();
    if text.contains([',', '"', ' ']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text.into_owned()
    }
}

/// Runs blocking file access outside the runtime's worker threads.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DurableError> + Send + 'static,
) -> Result<T, DurableError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => Err(DurableError::Io {
            action: "finish the work on",
            path: PathBuf::from("files"),
            source: std::io::Error::other(error),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_directories() {
        assert_eq!(quoted_directory(Path::new("/run/x")), "/run/x");
        assert_eq!(quoted_directory(Path::new("/a,b \"c")), "\"/a,b \"\"c\"");
    }
}
