//! The systemd unit that runs one of the programs as a service.
//!
//! `PostgreSQL` is one of the unit's processes. It must continue to run if the program is killed or replaced
//! (`KillMode=process`). A planned stop gets the time that it needs. The unit must not forbid anything that a
//! `PostgreSQL`, one of its commands or a hook may need. So it has no `ProtectSystem` and no `ProtectHome` (hooks
//! write below `/etc` and read `~/.pgpass`), no `PrivateTmp` and no `PrivateDevices` (sockets, shared memory and the
//! watchdog device are shared with a `PostgreSQL` that was started earlier), no `MemoryDenyWriteExecute` (JIT), and
//! no option that implies `NoNewPrivileges` for a program that is not root (its archive command may use sudo).
//! Secrets are rejected, since every user can read a unit.

use clap::parser::ValueSource;
use clap::{ArgMatches, Command, ValueHint};
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// Added to the time of a planned stop, for a busy host.
const STOP_RESERVE: Duration = Duration::from_secs(20);
/// A program without a keepalive for this long is restarted. A primary has no guard until then, but the timers of a
/// failover, which take a few seconds, have expired long before.
const SIGN_OF_LIFE: Duration = Duration::from_mins(1);

/// The properties of a unit.
#[derive(Clone, Debug)]
pub struct SystemdUnit {
    /// The description of the service.
    pub description: &'static str,
    /// The program.
    pub program: PathBuf,
    /// Its arguments.
    pub arguments: Vec<OsString>,
    /// Its directories, as far as they are known. It starts after their disks are mounted.
    pub directories: Vec<PathBuf>,
    /// The user; `None`: root.
    pub user: Option<String>,
    /// The time limit of a planned stop.
    pub longest_stop: Duration,
    /// Whether its start may take any length of time.
    pub waits: bool,
}

/// Why a unit cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum UnitError {
    /// An option with a secret.
    #[error(
        "every user can read a unit: put --{0} into the file given with --config, with mode 0600"
    )]
    Secret(String),
    /// An invalid path.
    #[error("'{path}' is not a path: {why}", path = path.display())]
    Path {
        /// The path.
        path: PathBuf,
        /// The cause.
        why: std::io::Error,
    },
    /// The path of this program is unknown.
    #[error("cannot find out where this program is: {0}")]
    Program(std::io::Error),
}

/// The options that a command received by flag or environment variable, as arguments for a unit. `own` are options
/// that concern the unit itself, and are omitted.
pub fn arguments(
    command: &Command,
    given: &ArgMatches,
    own: &[&str],
) -> Result<Vec<OsString>, UnitError> {
    let mut words = Vec::new();
    for option in command.get_arguments() {
        let id = option.get_id().as_str();
        if own.contains(&id) {
            continue;
        }
        let Some(long) = option.get_long() else { continue };
        let source = given.value_source(id);
        if !matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable)) {
            continue;
        }
        if option.is_hide_env_values_set() {
            return Err(UnitError::Secret(long.to_owned()));
        }
        if !option.get_action().takes_values() {
            if given.get_flag(id) {
                words.push(format!("--{long}").into());
            }
            continue;
        }
        let is_path = option.get_value_hint() == ValueHint::AnyPath;
        for value in given.get_raw(id).into_iter().flatten() {
            let mut word = OsString::from(format!("--{long}="));
            word.push(if is_path { absolute(value)? } else { value.to_owned() });
            words.push(word);
        }
    }
    Ok(words)
}

/// The same for the arguments of this process, whose subcommand has this name.
pub fn of_this_command(
    mut program: Command,
    name: &str,
    own: &[&str],
) -> Result<Vec<OsString>, UnitError> {
    let given = program.get_matches_mut();
    let command = program.find_subcommand(name).zip(given.subcommand_matches(name));
    command.map_or(Ok(Vec::new()), |(command, given)| arguments(command, given, own))
}

/// The working directory of a unit is `/`.
fn absolute(path: &OsStr) -> Result<OsString, UnitError> {
    let made = std::path::absolute(path);
    made.map(PathBuf::into_os_string)
        .map_err(|why| UnitError::Path { path: PathBuf::from(path), why })
}

impl fmt::Display for SystemdUnit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stop = (self.longest_stop + STOP_RESERVE).as_secs();
        writeln!(f, "[Unit]\nDescription={}", self.description)?;
        writeln!(f, "Documentation=man:{}(1)", self.name())?;
        writeln!(f, "After=network-online.target\nWants=network-online.target")?;
        for dir in &self.directories {
            // Only command lines have variables.
            writeln!(f, "RequiresMountsFor={}", quoted(dir.as_os_str()).replace("$$", "$"))?;
        }
        writeln!(f, "# Restart it however often it exits.\nStartLimitIntervalSec=0\n")?;
        writeln!(f, "[Service]\nType=notify\nNotifyAccess=main")?;
        writeln!(f, "ExecStart={}", self.line())?;
        writeln!(f, "ExecReload=/bin/kill -HUP $MAINPID")?;
        if let Some(user) = &self.user {
            writeln!(f, "User={user}")?;
        }
        writeln!(f, "Restart=always\nRestartSec=500ms")?;
        writeln!(f, "# Invalid arguments and rejections need an operator.")?;
        writeln!(f, "RestartPreventExitStatus=1 3\nWatchdogSec={}", SIGN_OF_LIFE.as_secs())?;
        if self.waits {
            writeln!(f, "TimeoutStartSec=infinity")?;
        }
        writeln!(f, "TimeoutStopSec={stop}")?;
        writeln!(f, "# PostgreSQL keeps running when this program is killed or replaced.")?;
        writeln!(f, "KillMode=process\nOOMPolicy=continue\nOOMScoreAdjust=-900")?;
        writeln!(f, "# Its sessions are killed before its postmaster.")?;
        writeln!(
            f,
            "Environment=PG_OOM_ADJUST_FILE=/proc/self/oom_score_adj PG_OOM_ADJUST_VALUE=0"
        )?;
        writeln!(f, "# Each session is a process.\nTasksMax=infinity\nLimitNOFILE=65536")?;
        writeln!(
            f,
            "# Reports and the lease get processor time before the sessions.\nLimitNICE=-10"
        )?;
        writeln!(f, "ProtectControlGroups=yes")?;
        if self.user.is_none() {
            writeln!(f, "# Only for root: without it, these options would disable sudo.")?;
            writeln!(
                f,
                "ProtectKernelTunables=yes\nProtectKernelModules=yes\nProtectKernelLogs=yes"
            )?;
            writeln!(f, "ProtectHostname=yes\nRestrictRealtime=yes\nLockPersonality=yes")?;
        }
        writeln!(f, "\n[Install]\nWantedBy=multi-user.target")
    }
}

impl SystemdUnit {
    fn name(&self) -> String {
        self.program.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    fn line(&self) -> String {
        let words = std::iter::once(self.program.as_os_str());
        let words = words.chain(self.arguments.iter().map(OsString::as_os_str));
        words.map(quoted).collect::<Vec<_>>().join(" ")
    }
}

/// Quotes a word for a command line in a unit (`systemd.service(5)`): `%` and `$` must be doubled.
fn quoted(word: &OsStr) -> String {
    let word = word.to_string_lossy();
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_=./:,@+".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.into_owned();
    }
    let mut text = String::from("\"");
    for c in word.chars() {
        match c {
            '"' | '\\' => text.extend(['\\', c]),
            '%' | '$' => text.extend([c, c]),
            '\n' => text.push_str("\\n"),
            other => text.push(other),
        }
    }
    text.push('"');
    text
}

/// The path of this program, for a unit.
pub fn this_program() -> Result<PathBuf, UnitError> {
    std::env::current_exe().map_err(UnitError::Program)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Arg, ArgAction, value_parser};

    fn command() -> Command {
        let path =
            |name: &'static str| Arg::new(name).long(name).value_parser(value_parser!(PathBuf));
        Command::new("run")
            .arg(Arg::new("name").long("name"))
            .arg(Arg::new("port").long("port").default_value("5432"))
            .arg(path("pgdata"))
            .arg(Arg::new("json").long("json").action(ArgAction::SetTrue))
            .arg(Arg::new("token").long("token").env("PROGRAM_TEST_TOKEN").hide_env_values(true))
            .arg(Arg::new("user").long("user"))
    }

    fn given(line: &str) -> Result<Vec<OsString>, UnitError> {
        let given = command().try_get_matches_from(line.split(' ')).unwrap();
        arguments(&command(), &given, &["user"])
    }

    #[test]
    fn what_was_given_comes_back() {
        let words = given("run --json --name node1 --user postgres --pgdata /a").unwrap();
        assert_eq!(words, ["--name=node1", "--pgdata=/a", "--json"]);
        let here = std::env::current_dir().unwrap().join("a");
        let here = OsString::from(format!("--pgdata={}", here.display()));
        assert_eq!(given("run --pgdata a").unwrap(), [here]);
        assert!(matches!(given("run --token x"), Err(UnitError::Secret(_))));
    }

    fn unit() -> SystemdUnit {
        SystemdUnit {
            description: "A program",
            program: PathBuf::from("/usr/local/bin/pgx"),
            arguments: vec!["run".into(), "--name=a b%$\"".into()],
            directories: vec!["/srv/a b$".into()],
            user: None,
            longest_stop: Duration::from_secs(70),
            waits: false,
        }
    }

    #[test]
    fn units_have_what_the_program_needs() {
        let text = unit().to_string();
        for line in [
            r#"ExecStart=/usr/local/bin/pgx run "--name=a b%%$$\"""#,
            r#"RequiresMountsFor="/srv/a b$""#,
            "KillMode=process",
            "TimeoutStopSec=90",
            "ProtectKernelLogs=yes",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
        }
        assert!(!text.contains("User="), "{text}");
    }

    /// The hook in the `PgBouncer` example writes to `/etc/pgbouncer` and reads `/root/.pgpass`.
    #[test]
    fn nothing_forbids_what_others_may_need() {
        for line in ["ProtectSystem", "ProtectHome", "NoNewPrivileges", "PrivateTmp"] {
            assert!(!unit().to_string().contains(line), "{line}");
        }
        let text = SystemdUnit { user: Some("me".to_owned()), ..unit() }.to_string();
        assert!(text.contains("\nUser=me\n") && !text.contains("ProtectKernel"), "{text}");
    }
}
