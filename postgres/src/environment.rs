//! The environment of a server. An adopted one keeps the variables that its keeper lacks: an `archive_command` or an
//! extension may need them. They are in a file of the data directory that backups leave out, since they may be keys. A
//! clone reads it from its source.
//!
//! What must hold: that file acts only on processes of the cluster's owner, who can write it. No value is on a command
//! line.

use crate::durable::{self, DurableError};
use crate::instance::ServerInstance;
use crate::owner::{SystemUser, is_foreign};
use crate::programs::PostgresProgram;
use crate::{hold, process};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use tokio::process::Command;

/// The file, in the syntax of the shell. `pg_basebackup` and backup tools skip each directory of that name,
/// and PostgreSQL empties only those in `base` and in tablespaces.
pub const FILE: &str = "pgsql_tmp/pgtandem.environment";
/// More bytes than the kernel lets a process have as its variables.
pub const LONGEST: u32 = 16 << 20;

const HEADER: &str =
    "# Variables that PostgreSQL had before its adoption. Those of the keeper override them.\n";
/// Reads the file `$0`, puts the keeper's variables back except `PATH` and `HOME`, and runs the arguments.
const WITH_FILE: &str = r#"keepers=$(export -p); set -a; . "$0"; set +a; joined=$PATH former=$HOME; eval "$keepers"; PATH=$joined HOME=$former; exec "$@""#;

/// The variables that describe the session or the program that has started a server. `*` stands for any end.
const OF_STARTER: &str = "_ BASH* COLORTERM DBUS_* DISPLAY EUID HOSTNAME INVOCATION_ID JOURNAL_STREAM KUBERNETES_* LISTEN_* \
    LOGNAME LS_COLORS MAIL MEMORY_PRESSURE_* NOTIFY_SOCKET OLDPWD PATRONI* PGDATA PGLOCALEDIR PGSYSCONFDIR PGTANDEM_* \
    PG_GRANDPARENT_PID PG_OOM_ADJUST_* PPID PWD RUNTIME_DIRECTORY SHELL SHELLOPTS SHLVL SSH_* SUDO_* SYSTEMD_* TERM TMUX* UID USER WATCHDOG_* XDG_*";

/// The keeper, the shell or `awk` sets these.
const ALWAYS_THERE: [&str; 8] = ["HOME", "LOGNAME", "NF", "NR", "PGDATA", "PWD", "RANDOM", "USER"];

/// The variables of a server, without those of its starter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerVariables(pub BTreeMap<String, OsString>);

/// What becomes of the variables of an adopted server at its next start.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct VariableChanges {
    /// Those for the file.
    pub kept: ServerVariables,
    /// The keeper has another value for these.
    pub replaced: Vec<String>,
    /// These would also act on replication, such as `PGPASSWORD`.
    pub dropped: Vec<String>,
}

impl FromIterator<(OsString, OsString)> for ServerVariables {
    fn from_iter<T: IntoIterator<Item = (OsString, OsString)>>(all: T) -> Self {
        let named = all.into_iter().filter_map(|(name, value)| {
            // An earlier keeper has added its library.
            let is_hold = name == "LD_PRELOAD" && value.to_string_lossy().contains(hold::PREFIX);
            let value = if is_hold { value.to_str()?.split_once(':')?.1.into() } else { value };
            let name = name.into_string().ok().filter(|name| is_of_server(name))?;
            (!is_hold || !value.is_empty()).then_some((name, value))
        });
        Self(named.collect())
    }
}

impl ServerVariables {
    /// Those with which a process was started, as the kernel has them.
    pub fn of_process(pid: i32) -> std::io::Result<Self> {
        Ok(process::variables(pid)?.into_iter().collect())
    }

    /// Those that this keeper gives a server.
    pub fn of_keeper(owner: &SystemUser) -> Self {
        std::env::vars_os().chain([("HOME".into(), owner.home.clone().into())]).collect()
    }

    /// What a keeper with the variables `own` makes of these.
    pub fn beside(&self, own: &Self) -> VariableChanges {
        let mut changes = VariableChanges::default();
        for (name, value) in &self.0 {
            match own.0.get(name) {
                _ if is_foreign(&name.into()) => changes.dropped.push(name.clone()),
                Some(own) if name == "PATH" && has_directories(own, value) => {}
                Some(own) if own == value => {}
                Some(_) if name != "PATH" && name != "HOME" => {
                    changes.replaced.push(name.clone());
                }
                Some(_) | None => drop(changes.kept.0.insert(name.clone(), value.clone())),
            }
        }
        changes
    }

    /// The content of [`FILE`].
    pub fn render(&self) -> Vec<u8> {
        let mut text = Vec::from(HEADER);
        for (name, value) in &self.0 {
            // No variable can contain the one byte that has no quoting.
            let quoted = shlex::bytes::try_quote(value.as_bytes()).unwrap_or_default();
            let end: &[u8] = if name == "PATH" { b":$PATH\n" } else { b"\n" };
            text.extend([name.as_bytes(), b"=", &quoted, end].concat());
        }
        text
    }
}

/// Writes [`FILE`]. Blocks on the disk.
pub fn write(instance: &ServerInstance, content: &[u8]) -> Result<(), DurableError> {
    let ServerInstance { data_dir, owner, .. } = instance;
    let mode = data_dir.mode().unwrap_or(0o700);
    durable::create_dir(&data_dir.join(FILE).with_file_name(""), mode, owner)?;
    data_dir.write(FILE, content, owner).map(drop)
}

/// The command of a program that becomes the postmaster.
pub(crate) fn server_command(instance: &ServerInstance, program: impl AsRef<OsStr>) -> Command {
    with_variables(instance, program.as_ref(), WITH_FILE, |it| instance.owner.session_command(it))
}

/// The command of a `postgres` that loads the server's libraries and ends, with messages in English. Those of the shell
/// are dropped, since they may show a value.
pub(crate) fn brief_server_command(instance: &ServerInstance) -> Command {
    let program = instance.programs.path(PostgresProgram::Postgres);
    let script = format!("exec 3>&2 2>/dev/null; {WITH_FILE} 2>&3 3>&-");
    let mut command =
        with_variables(instance, program.as_os_str(), &script, |it| instance.owner.command(it));
    command.env("LC_ALL", "C").kill_on_drop(true);
    command
}

fn with_variables(
    instance: &ServerInstance,
    program: &OsStr,
    script: &str,
    new_command: impl FnOnce(&OsStr) -> Command,
) -> Command {
    let file = instance.data_dir.join(FILE);
    let has_file = file.exists();
    let mut command = new_command(if has_file { "/bin/sh".as_ref() } else { program });
    if has_file {
        command.args(["-c", script]).arg(file).arg(program);
    }
    // `pg_ctl` and a login set these too, and commands of the server rely on that.
    command.env("PGDATA", instance.data_dir.path());
    command.env("USER", &instance.owner.name).env("LOGNAME", &instance.owner.name);
    command
}

/// Whether a server could start with the file, if there is one. The shell's message may show a value.
pub async fn is_valid(instance: &ServerInstance) -> bool {
    let file = instance.data_dir.join(FILE);
    let mut shell = instance.owner.command("/bin/sh");
    shell.arg("-n").arg(&file).kill_on_drop(true);
    !file.exists() || !shell.output().await.is_ok_and(|output| output.status.code() == Some(2))
}

/// A variable in capitals that a shell command reads.
#[derive(Debug, PartialEq, Eq)]
pub struct VariableUse<'a> {
    /// Its name.
    pub name: &'a str,
    /// The command has a default for it, or sets it.
    pub is_optional: bool,
}

/// The variables that a command reads, except those that it has in each server.
pub fn used_by(command: &str) -> Vec<VariableUse<'_>> {
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let is_set = |name: &str| {
        let mut words = command.split([' ', '\t', '\n', ';', '(', '&']);
        words.any(|word| {
            word.split_once('=').is_some_and(|(own, value)| own == name && !value.contains(name))
        })
    };
    let uses = command.split('$').skip(1).map(|rest| rest.trim_start_matches('{'));
    let uses = uses.filter_map(|rest| {
        let (name, after) = rest.split_at(rest.find(|c| !is_in_name(c)).unwrap_or(rest.len()));
        let is_capital = name.starts_with(char::is_uppercase) && name == name.to_uppercase();
        let is_optional = after.starts_with(":-") || is_set(name);
        (is_capital && !ALWAYS_THERE.contains(&name)).then_some(VariableUse { name, is_optional })
    });
    uses.collect()
}

/// Whether this keeper gives a server that variable.
pub fn is_passed_on(name: &str) -> bool {
    std::env::var_os(name).is_some() && !is_foreign(&name.into())
}

/// Whether the server with this process ID has a variable of its starter that its next start would lack. Blocks on the disk.
pub fn ends_with_starter(pid: i32, name: &str) -> bool {
    !is_of_server(name)
        && !is_passed_on(name)
        && process::variables(pid).is_ok_and(|all| all.contains_key(OsStr::new(name)))
}

/// Whether [`ServerVariables`] can have this name.
fn is_of_server(name: &str) -> bool {
    let is_name = name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let matches = |known: &str| {
        known.strip_suffix('*').map_or(known == name, |start| name.starts_with(start))
    };
    is_name && !OF_STARTER.split_whitespace().any(matches)
}

fn has_directories(path: &OsStr, wanted: &OsStr) -> bool {
    let known: Vec<_> = std::env::split_paths(path).collect();
    std::env::split_paths(wanted).all(|dir| known.contains(&dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(all: &[(&str, &str)]) -> ServerVariables {
        all.iter().map(|(name, value)| (name.into(), value.into())).collect()
    }

    #[test]
    fn a_command_needs_the_variables_that_it_only_reads() {
        let command = "N=1; cp $PGDATA/%p ${BUCKET}/$N/${DAY:-x}/$name/$KEY_2 | awk '{print $NF}'";
        let needed = |command| {
            Vec::from_iter(used_by(command).iter().filter(|it| !it.is_optional).map(|it| it.name))
        };
        assert_eq!(needed(command), ["BUCKET", "KEY_2"]);
        assert_eq!(needed("AWS_BUCKET=$BUCKET KEY=$KEY push"), ["BUCKET", "KEY"]);
    }

    #[test]
    fn a_server_gets_what_its_keeper_lacks() {
        let text = "it's \"$HOME\"\n`id`";
        let former = variables(&[
            ("BUCKET", text),
            ("HOME", "/srv"),
            ("KEY", "old"),
            ("LANG", "de_DE"),
            ("PATH", "/opt/bin"),
            ("PGPASSWORD", "x"),
            ("SSH_TTY", "x"),
        ]);
        let changes = former.beside(&variables(&[("LANG", "C"), ("PATH", "/usr/bin")]));
        assert_eq!(changes.kept.0.keys().collect::<Vec<_>>(), ["BUCKET", "HOME", "KEY", "PATH"]);
        assert_eq!([changes.replaced, changes.dropped], [["LANG"], ["PGPASSWORD"]]);

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, changes.kept.render()).unwrap();
        let mut shell = std::process::Command::new("/bin/sh");
        shell.env_clear().envs([("HOME", "/"), ("KEY", "new"), ("PATH", "/usr/bin")]);
        shell
            .args(["-c", WITH_FILE])
            .arg(file.path())
            .args(["printenv", "BUCKET", "HOME", "KEY", "PATH"]);
        let printed = String::from_utf8(shell.output().unwrap().stdout).unwrap();
        assert_eq!(printed, format!("{text}\n/srv\nnew\n/opt/bin:/usr/bin\n"));
    }
}
