//! The program that stores WAL and backups, and how it is called: pgBackRest, or commands of the operator.

pub mod call;
pub(crate) mod catalog;
pub mod error;
pub(crate) mod files;

use crate::failure::KeeperFailure;
use crate::roles;
use postgres::instance::ServerInstance;
use postgres::owner::SystemUser;
use serde::{Deserialize, Serialize};
use shared::api::ApiError;
use shared::backup::{BackupKind, StoredBackup};
use std::path::{Path, PathBuf};

/// Searched in PATH.
const PGBACKREST: &str = "pgbackrest";
/// A standby also has `archive_mode = always`; its gate pushes nothing. The second option is valid only with the first,
/// which also keeps a backup from counting before its WAL is archived.
const ANY_ARCHIVE_MODE: [&str; 2] = ["--archive-check", "--no-archive-mode-check"];
/// In a data directory: WAL that was fetched ahead. No backup, clone or rewind copies a name with this prefix.
pub(crate) const SPOOL: &str = "pgsql_tmp.pgtandem";

/// Which older backups a new one removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupExpiry {
    None,
    /// As the engine is configured.
    Configured,
    /// The same with a higher number of full ones.
    Raised(u32),
    /// All but so many full ones.
    Keeps(u32),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveConfig {
    pub engine: ArchiveEngine,
    /// The path of this program for `archive_command` and `restore_command`.
    pub gate: PathBuf,
}

impl ArchiveConfig {
    /// The name of the engine. It also appears in `archive_command`, which pgBackRest checks for its own name.
    pub fn name(&self) -> &'static str {
        match &self.engine {
            ArchiveEngine::PgBackRest { .. } => PGBACKREST,
            ArchiveEngine::Commands { .. } => "commands",
        }
    }

    pub fn is_pgbackrest(&self) -> bool {
        matches!(self.engine, ArchiveEngine::PgBackRest { .. })
    }

    pub fn takes_backups(&self) -> bool {
        !matches!(self.engine, ArchiveEngine::Commands { backup: None, .. })
    }

    /// The value of `archive_command`.
    pub fn archive_command(&self, state_dir: &Path) -> String {
        self.gate_command("wal-push", state_dir, "%p")
    }

    /// The value of `restore_command`.
    pub fn restore_command(&self, state_dir: &Path) -> String {
        self.gate_command("wal-get", state_dir, "%f %p")
    }

    fn gate_command(&self, name: &str, state_dir: &Path, rest: &str) -> String {
        let (gate, state_dir) = (quoted(&self.gate), quoted(state_dir));
        format!("{gate} {name} --state-dir {state_dir} --engine {} {rest}", self.name())
    }

    /// Stores a file of `pg_wal`.
    pub fn push(&self, server: &ArchivedServer<'_>, path: &str, file: &str) -> ArchiveCall {
        match &self.engine {
            ArchiveEngine::PgBackRest { .. } => {
                let mut call = self.pgbackrest(server.pgdata);
                // Asynchronous archiving would push every ready file, not only the requested one. With a queue limit,
                // pgBackRest reports dropped files as stored.
                call.with(["--no-archive-async", "--reset-archive-push-queue-max"]);
                call.with(ANY_ARCHIVE_MODE);
                call.with(["archive-push", path]);
                call
            }
            ArchiveEngine::Commands { push, .. } => shell(push, server, Some((path, file))),
        }
    }

    /// Stores the files that are marked as ready in `dir`, which is laid out like `pg_wal`. This is the worker of the
    /// asynchronous mode, in the foreground. Also returns the directory where it leaves `NAME.ok` for each stored file.
    pub fn push_all(&self, pgdata: &Path, dir: &Path) -> Option<(ArchiveCall, PathBuf)> {
        let mut call = self.pgbackrest(pgdata);
        call.with(["spool", "lock"].map(|what| format!("--{what}-path={}", dir.display())));
        call.with([
            "--archive-async",
            "--process-max=8",
            "--reset-archive-push-queue-max",
            "--log-level-file=off",
        ]);
        call.with(ANY_ARCHIVE_MODE);
        call.with(["archive-push:async", &dir.display().to_string()]);
        Some((call, dir.join("archive").join(self.stanza()?).join("out")))
    }

    /// Fetches a file from the archive.
    pub fn get(&self, server: &ArchivedServer<'_>, file: &str, path: &str) -> ArchiveCall {
        match &self.engine {
            ArchiveEngine::PgBackRest { .. } => {
                let mut call = self.pgbackrest(server.pgdata);
                // The warnings show whether all repositories could be read.
                call.with(["--no-archive-async", "--log-level-stderr=warn"]);
                call.with(["archive-get", file, path]);
                call
            }
            ArchiveEngine::Commands { get, .. } => shell(get, server, Some((path, file))),
        }
    }

    /// Fetches a segment, and the next ones in the background. Only its success counts: [`Self::get`] decides whether a
    /// file is absent.
    pub fn get_ahead(
        &self,
        server: &ArchivedServer<'_>,
        file: &str,
        path: &str,
    ) -> Option<ArchiveCall> {
        let (mut call, spool) = (self.pgbackrest(server.pgdata), server.pgdata.join(SPOOL));
        call.with(["spool", "lock"].map(|what| format!("--{what}-path={}", spool.display())));
        call.with([
            "--archive-async",
            "--process-max=4",
            "--archive-get-queue-max=256MB",
            // It may wait in vain if it asks for an earlier segment while later ones are being fetched.
            "--archive-timeout=10",
            "--log-level-file=off",
        ]);
        call.with(["archive-get", file, path]);
        self.is_pgbackrest().then_some(call)
    }

    pub(crate) fn stanza(&self) -> Option<&str> {
        match &self.engine {
            ArchiveEngine::PgBackRest { stanza, .. } => Some(stanza),
            ArchiveEngine::Commands { .. } => None,
        }
    }

    /// Prepares the archive for a backup. Idempotent; called before each backup.
    pub fn prepare_backup(&self, server: &ArchivedServer<'_>) -> Option<ArchiveCall> {
        match &self.engine {
            ArchiveEngine::PgBackRest { .. } => {
                let mut call = self.of_running(server);
                call.with(["stanza-create"]);
                Some(call)
            }
            ArchiveEngine::Commands { .. } => None,
        }
    }

    /// Lets the stanza continue with the cluster of a new version.
    pub fn upgrade_stanza(&self, server: &ArchivedServer<'_>) -> ArchiveCall {
        let mut call = self.of_running(server);
        call.with(["stanza-upgrade"]);
        call
    }

    /// Takes a backup of the running primary; `None` if no command is configured.
    pub fn backup(
        &self,
        server: &ArchivedServer<'_>,
        kind: BackupKind,
        repository: u32,
        expiry: BackupExpiry,
    ) -> Option<ArchiveCall> {
        match &self.engine {
            ArchiveEngine::PgBackRest { .. } => {
                let mut call = self.of_running(server);
                call.with([format!("--type={}", type_of(kind))]);
                match expiry {
                    BackupExpiry::None => call.with(["--no-expire-auto"]),
                    BackupExpiry::Configured => {}
                    BackupExpiry::Raised(count) => {
                        call.with([format!("--repo{repository}-retention-full={count}")]);
                    }
                    BackupExpiry::Keeps(count) => {
                        let option = format!("--repo{repository}-retention-full");
                        call.with([
                            "--expire-auto",
                            &format!("{option}-type=count"),
                            &format!("{option}={count}"),
                        ]);
                    }
                }
                call.with(ANY_ARCHIVE_MODE);
                call.with(["--start-fast", "backup"]);
                Some(call.in_repository(Some(repository)))
            }
            ArchiveEngine::Commands { backup, .. } => {
                let mut call = shell(backup.as_ref()?, server, None);
                call.environment.push(("PGTANDEM_BACKUP_KIND".to_owned(), kind.to_string()));
                let count = if let BackupExpiry::Keeps(count) = expiry {
                    count.to_string()
                } else {
                    String::new()
                };
                call.environment.push(("PGTANDEM_BACKUP_RETENTION".to_owned(), count));
                Some(call)
            }
        }
    }

    /// Lets pgBackRest restore a backup, or its newest one, reusing the files in the directory. The keeper removes the recovery
    /// settings afterwards; a type that writes none would leave out all of `postgresql.auto.conf`.
    pub fn restore(&self, target: &Path, backup: &StoredBackup) -> ArchiveCall {
        let mut call = self.pgbackrest(target).in_repository(backup.repository);
        call.with(backup.label.iter().map(|label| format!("--set={label}")));
        // Since 2.55 it rejects a backup that the newest timeline does not continue.
        call.with(["--target-timeline=current"]);
        if target.join("PG_VERSION").exists() {
            call.with(["--delta"]);
        }
        call.with(["--log-level-console=detail", "--type=standby", "restore"]);
        call
    }

    /// Lets pgBackRest list its backups, or describe one.
    fn info(&self, label: Option<&str>) -> ArchiveCall {
        let mut call = self.of_stanza();
        call.with(label.map(|label| format!("--set={label}")));
        call.with(["--log-level-console=off", "--log-level-stderr=warn", "--output=json", "info"]);
        call
    }

    fn of_stanza(&self) -> ArchiveCall {
        let mut call = ArchiveCall::of(PGBACKREST);
        if let ArchiveEngine::PgBackRest { stanza, config } = &self.engine {
            call.with([format!("--stanza={stanza}")]);
            call.with(config.iter().map(|path| format!("--config={}", path.display())));
        }
        call
    }

    fn pgbackrest(&self, pgdata: &Path) -> ArchiveCall {
        let mut call = self.of_stanza();
        call.with([format!("--pg1-path={}", pgdata.display())]);
        call
    }

    fn of_running(&self, server: &ArchivedServer<'_>) -> ArchiveCall {
        let mut call = self.pgbackrest(server.pgdata);
        call.with([
            format!("--pg1-port={}", server.port),
            format!("--pg1-socket-path={}", server.socket_dir.display()),
            format!("--pg1-user={}", server.user),
        ]);
        call.environment.push(("PGPASSFILE".to_owned(), server.passfile.display().to_string()));
        call
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArchiveEngine {
    PgBackRest {
        /// The option `--stanza`.
        stanza: String,
        /// The option `--config`; `None` for pgBackRest's default.
        config: Option<PathBuf>,
    },
    /// The operator's commands, run by `sh -c` after `%p` and `%f` have been replaced.
    Commands {
        /// Stores the file `%p` durably under the name `%f`. Succeeds if the archive already has the same contents,
        /// and never overwrites different contents.
        push: String,
        /// Writes the file `%f` to `%p`; exits with 1 if the archive does not have it.
        get: String,
        /// Takes a backup after each promotion.
        backup: Option<String>,
    },
}

/// An external command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveCall {
    pub program: String,
    pub arguments: Vec<String>,
    /// Variables in addition to the inherited ones.
    pub environment: Vec<(String, String)>,
}

impl ArchiveCall {
    /// The command, to be run as this user.
    pub(crate) fn command(&self, user: &SystemUser) -> tokio::process::Command {
        let mut command = user.session_command(&self.program);
        command.args(&self.arguments).envs(self.environment.iter().cloned());
        command
    }

    /// Limits pgBackRest to one repository.
    pub(crate) fn in_repository(mut self, number: Option<u32>) -> Self {
        self.with(number.map(|number| format!("--repo={number}")));
        self
    }

    fn of(program: &str) -> Self {
        Self { program: program.to_owned(), arguments: Vec::new(), environment: Vec::new() }
    }

    fn with(&mut self, arguments: impl IntoIterator<Item = impl Into<String>>) {
        self.arguments.extend(arguments.into_iter().map(Into::into));
    }
}

/// The server that a call refers to.
#[derive(Clone, Copy, Debug)]
pub struct ArchivedServer<'a> {
    pub pgdata: &'a Path,
    pub port: u16,
    pub socket_dir: &'a Path,
    pub user: &'a str,
    pub passfile: &'a Path,
}

/// The archive options before validation.
#[derive(Clone, Debug, Default)]
pub(crate) struct ArchiveOptions {
    pub(crate) stanza: Option<String>,
    pub(crate) config: Option<PathBuf>,
    pub(crate) push: Option<String>,
    pub(crate) get: Option<String>,
    pub(crate) backup: Option<String>,
}

impl ArchiveOptions {
    /// The configured archive; `None` if there is none.
    pub(crate) fn validate(self) -> Result<Option<ArchiveConfig>, ApiError> {
        let bad = |text: &str| Err(KeeperFailure::BadArchive.error(text));
        let Self { stanza, config, push, get, backup } = self;
        let engine = match (stanza, push, get) {
            (Some(stanza), None, None) if backup.is_none() => {
                let strange = |c: char| c == '/' || c.is_whitespace() || c.is_control();
                if stanza.is_empty() || stanza.starts_with('-') || stanza.contains(strange) {
                    return bad(
                        "--pgbackrest-stanza needs the name of a stanza, such as main: without spaces and slashes",
                    );
                }
                ArchiveEngine::PgBackRest { stanza, config }
            }
            (Some(_), _, _) => {
                return bad(
                    "--pgbackrest-stanza and --archive-push, --archive-get or --archive-backup were given: use either pgBackRest or commands for the archive",
                );
            }
            (None, _, _) if config.is_some() => {
                return bad("--pgbackrest-config needs --pgbackrest-stanza");
            }
            (None, Some(push), Some(get)) => {
                // Without `%p` the command would succeed without storing the file, and the file would be lost.
                if !names(&push, 'p') {
                    return bad("--archive-push lacks %p, the path of the file to store");
                }
                if !names(&get, 'p') || !names(&get, 'f') {
                    return bad(
                        "--archive-get needs %f, the name of the file to fetch, and %p, the path to write it to",
                    );
                }
                ArchiveEngine::Commands { push, get, backup }
            }
            (None, None, None) if backup.is_none() => return Ok(None),
            (None, _, _) => {
                return bad(
                    "--archive-push and --archive-get need each other, and --archive-backup needs both: what is stored must be readable again",
                );
            }
        };
        let gate = std::env::current_exe().map_err(|error| {
            KeeperFailure::Internal.error(format!("cannot find the path of this program: {error}"))
        })?;
        Ok(Some(ArchiveConfig { engine, gate }))
    }
}

/// The name in pgBackRest.
fn type_of(kind: BackupKind) -> &'static str {
    match kind {
        BackupKind::Full => "full",
        BackupKind::Differential => "diff",
        BackupKind::Incremental => "incr",
    }
}

/// Runs an operator's command, with the address of the server in libpq's environment variables.
fn shell(command: &str, server: &ArchivedServer<'_>, file: Option<(&str, &str)>) -> ArchiveCall {
    let text = match file {
        Some((path, name)) => filled_in(command, path, name),
        None => command.to_owned(),
    };
    let mut call = ArchiveCall::of("/bin/sh");
    call.with(["-c".to_owned(), text]);
    call.environment = [
        ("PGDATA", server.pgdata.display().to_string()),
        ("PGHOST", server.socket_dir.display().to_string()),
        ("PGPORT", server.port.to_string()),
        ("PGUSER", server.user.to_owned()),
        ("PGPASSFILE", server.passfile.display().to_string()),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .into();
    call
}

/// Whether a command contains a placeholder.
fn names(command: &str, wanted: char) -> bool {
    let mut rest = command.chars();
    while let Some(c) = rest.next() {
        if c == '%' && rest.next() == Some(wanted) {
            return true;
        }
    }
    false
}

/// Replaces placeholders as PostgreSQL does; any other `%` is kept.
fn filled_in(command: &str, path: &str, file: &str) -> String {
    let mut text = String::new();
    let mut rest = command.chars();
    while let Some(c) = rest.next() {
        if c != '%' {
            text.push(c);
            continue;
        }
        match rest.next() {
            Some('p') => text.push_str(path),
            Some('f') => text.push_str(file),
            Some('%') | None => text.push('%'),
            Some(other) => text.extend(['%', other]),
        }
    }
    text
}

/// Quotes a path for the shell, and escapes what PostgreSQL would treat as a placeholder.
pub(crate) fn quoted(path: &Path) -> String {
    let text = path.display().to_string().replace('\'', r"'\''").replace('%', "%%");
    format!("'{text}'")
}

/// The server for the call of an engine.
pub fn server<'a>(instance: &'a ServerInstance, passfile: &'a Path) -> ArchivedServer<'a> {
    ArchivedServer {
        pgdata: instance.data_dir.path(),
        port: instance.port,
        socket_dir: &instance.socket_dir,
        user: roles::KEEPER,
        passfile,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use postgres::programs::{PostgresProgram, ProgramDirectory};

    fn given(words: &[&str]) -> ArchiveOptions {
        let has = |word: &str| words.contains(&word).then(|| word.to_owned());
        ArchiveOptions {
            stanza: has("stanza"),
            config: has("config").map(PathBuf::from),
            push: has("push").map(|word| word + " %p"),
            get: has("get").map(|word| word + " %f %p"),
            backup: has("backup"),
        }
    }

    #[test]
    fn options_must_name_one_complete_engine() {
        let name = |words: &[&str]| {
            given(words).validate().map(|archive| archive.map(|archive| archive.name()))
        };
        assert_eq!(name(&[]).unwrap(), None);
        assert_eq!(name(&["stanza", "config"]).unwrap(), Some("pgbackrest"));
        assert_eq!(name(&["push", "get"]).unwrap(), Some("commands"));
        assert_eq!(name(&["push", "get", "backup"]).unwrap(), Some("commands"));
        for words in [
            &["stanza", "push", "get"][..],
            &["stanza", "backup"],
            &["config"],
            &["config", "push", "get"],
            &["push"],
            &["get"],
            &["backup"],
        ] {
            assert_eq!(name(words).unwrap_err().code, 2, "{words:?}");
        }
    }

    /// While the lock is taken, pgBackRest expects another process to bring the segment.
    #[test]
    #[cfg_attr(not(feature = "servers"), ignore = "needs pgBackRest: `make test`")]
    fn a_fetch_in_the_background_is_not_awaited_for_a_minute() {
        let dir = tempfile::tempdir().unwrap();
        let (pgdata, config) = (dir.path(), dir.path().join("pgbackrest.conf"));
        // Newer versions of pgBackRest first read the control file.
        let owner = SystemUser::for_data_dir(pgdata).unwrap();
        owner.chown(pgdata).unwrap();
        let initdb = ProgramDirectory::find(None).unwrap().path(PostgresProgram::Initdb);
        let made = owner.command(initdb).into_std().arg("--no-sync").arg(pgdata).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        std::fs::write(&config, "").unwrap();
        std::fs::create_dir(pgdata.join(SPOOL)).unwrap();
        // The name depends on its version too.
        let _locks = ["stanza-archive.lock", "stanza-archive-1.lock"].map(|name| {
            let lock = std::fs::File::create(pgdata.join(SPOOL).join(name)).unwrap();
            lock.lock().unwrap();
            lock
        });
        let options = ArchiveOptions { config: Some(config), ..given(&["stanza"]) };
        let server =
            ArchivedServer { pgdata, port: 0, socket_dir: pgdata, user: "", passfile: pgdata };
        let target = pgdata.join("segment").display().to_string();
        let archive = options.validate().unwrap().unwrap();
        let call = archive.get_ahead(&server, "000000010000000000000001", &target).unwrap();
        let ended = std::process::Command::new(call.program).args(call.arguments).output().unwrap();
        let text = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
        assert!(!ended.status.success() && text.contains("after 10 second"), "{text}");
    }

    #[test]
    fn unusable_commands_are_rejected() {
        let commands = |push: &str, get: &str| ArchiveOptions {
            push: Some(push.to_owned()),
            get: Some(get.to_owned()),
            ..ArchiveOptions::default()
        };
        assert!(commands("/p %p", "/g %p %f").validate().is_ok());
        for (push, get) in [
            ("cp a b", "/g %p %f"),
            ("/p %f %%p", "/g %p %f"),
            ("/p %p", "/g %f"),
            ("/p %p", "/g %p"),
        ] {
            assert_eq!(commands(push, get).validate().unwrap_err().code, 2, "{push} {get}");
        }
        for stanza in ["", "-x", "a b", "a/b", "a\n"] {
            let given =
                ArchiveOptions { stanza: Some(stanza.to_owned()), ..ArchiveOptions::default() };
            assert_eq!(given.validate().unwrap_err().code, 2, "{stanza:?}");
        }
    }

    #[test]
    fn placeholders() {
        assert_eq!(
            filled_in("cp %p /a/%f 100%% %x %", "pg_wal/1", "1"),
            "cp pg_wal/1 /a/1 100% %x %"
        );
    }

    #[test]
    fn postgresql_calls_the_gate() {
        let engine = ArchiveEngine::PgBackRest { stanza: "main".to_owned(), config: None };
        let archive = ArchiveConfig { engine, gate: "/opt/it's/100%/keeper".into() };
        assert_eq!(
            archive.archive_command(Path::new("/state")),
            r"'/opt/it'\''s/100%%/keeper' wal-push --state-dir '/state' --engine pgbackrest %p"
        );
        assert_eq!(
            archive.restore_command(Path::new("/state")),
            r"'/opt/it'\''s/100%%/keeper' wal-get --state-dir '/state' --engine pgbackrest %f %p"
        );
    }

    #[test]
    fn pgbackrest_gets_all_server_options() {
        let config = Some("/etc/pgb.conf".into());
        let engine = ArchiveEngine::PgBackRest { stanza: "main".to_owned(), config };
        let archive = ArchiveConfig { engine, gate: "/keeper".into() };
        let server = ArchivedServer {
            pgdata: Path::new("/data"),
            port: 5433,
            socket_dir: Path::new("/run"),
            user: "pgtandem_keeper",
            passfile: Path::new("/state/pass"),
        };
        let line = |call: ArchiveCall| call.arguments.join(" ");
        assert_eq!(
            line(archive.push(&server, "pg_wal/1", "1")),
            "--stanza=main --config=/etc/pgb.conf --pg1-path=/data --no-archive-async --reset-archive-push-queue-max --archive-check --no-archive-mode-check archive-push pg_wal/1"
        );
        assert_eq!(
            line(archive.backup(&server, BackupKind::Full, 2, BackupExpiry::Configured).unwrap()),
            "--stanza=main --config=/etc/pgb.conf --pg1-path=/data --pg1-port=5433 --pg1-socket-path=/run --pg1-user=pgtandem_keeper --type=full --archive-check --no-archive-mode-check --start-fast backup --repo=2"
        );
    }
}
