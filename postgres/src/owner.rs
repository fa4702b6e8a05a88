//! The operating-system user that owns a cluster, and commands that run as that user.
//!
//! PostgreSQL does not run as root, so a keeper that runs as root starts everything as the owner of the data
//! directory. What must hold: a child process has no access to the keeper's terminal, process group or secrets. It
//! has all groups of the owner, since packages use a group to let the server read its TLS key. `setpriv` (util-linux)
//! sets the groups, since the standard library can only clear them. Without `setpriv`, the owner itself must have
//! permission to read the key.

use rustix::process::{Gid, Uid};
use std::ffi::{OsStr, OsString};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::OnceLock;
use std::{env, fs, io};
use tokio::process::Command;

/// The user of the server if the keeper is root and no data exists yet.
pub const DEFAULT_USER: &str = "postgres";

/// Why a user cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OwnerError {
    /// The user does not exist.
    #[error("there is no operating-system user '{0}'")]
    Unknown(String),
    /// The owner of a path cannot be read.
    #[error("cannot find the owner of {}", path.display())]
    Stat {
        /// The path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The owner of a path cannot be changed.
    #[error("cannot give {} to user {user}", path.display())]
    Chown {
        /// The path.
        path: PathBuf,
        /// The intended owner.
        user: String,
        /// The cause.
        source: io::Error,
    },
}

/// An operating-system user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SystemUser {
    /// The user ID.
    pub uid: u32,
    /// The ID of the primary group.
    pub gid: u32,
    /// The user name, or the user ID if there is none.
    pub name: String,
    /// The home directory.
    pub home: PathBuf,
}

impl SystemUser {
    /// The owner of an existing file or directory.
    pub fn of(path: &Path) -> Result<Self, OwnerError> {
        let meta = fs::metadata(path)
            .map_err(|source| OwnerError::Stat { path: path.to_owned(), source })?;
        Ok(Self::by_uid(meta.uid(), meta.gid()))
    }

    /// Finds a user in `/etc/passwd`, then with `getent` (for directories such as LDAP).
    pub fn by_name(name: &str) -> Result<Self, OwnerError> {
        lookup(name, |owner| owner.name == name).ok_or_else(|| OwnerError::Unknown(name.to_owned()))
    }

    /// The user of this process.
    pub fn current() -> Self {
        Self::by_uid(rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw())
    }

    /// The owner of the cluster at `data_dir`, or of one that would be created there: the user of this process, or if
    /// that is root, the owner of existing files, or else `postgres`.
    pub fn for_data_dir(data_dir: &Path) -> Result<Self, OwnerError> {
        let current = Self::current();
        if current.uid != 0 {
            return Ok(current);
        }
        match Self::of(data_dir) {
            Ok(owner) if owner.uid != 0 => Ok(owner),
            Ok(_) | Err(_) => Self::by_name(DEFAULT_USER),
        }
    }

    /// A command that runs as this user; the user changes only if this process runs as root. Its standard input is
    /// empty, and it has a separate process group and the working directory `/`. Environment variables that may
    /// contain a secret or change a PostgreSQL program are removed.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.command_in_group(program);
        command.process_group(0);
        command
    }

    /// The same in a session of its own, if the system has the program for that. It does not get the keeper's priority.
    pub fn session_command(&self, program: impl AsRef<OsStr>) -> Command {
        let Some(starter) = program::session::starter(program.as_ref()) else {
            return self.command(program);
        };
        let mut command = self.command_in_group(starter);
        command.arg(program);
        command
    }

    fn command_in_group(&self, program: impl AsRef<OsStr>) -> Command {
        let setpriv = if self.must_switch() && self.has_name() { switcher() } else { None };
        let mut command = Command::new(setpriv.map_or(program.as_ref(), Path::as_os_str));
        if setpriv.is_some() {
            command.arg(format!("--reuid={}", self.uid)).arg(format!("--regid={}", self.gid));
            command.args(["--init-groups", "--"]).arg(program);
        } else if self.must_switch() {
            command.uid(self.uid).gid(self.gid);
        }
        command.stdin(Stdio::null()).current_dir("/");
        for (name, _) in env::vars_os() {
            if is_foreign(&name) {
                command.env_remove(&name);
            }
        }
        if self.must_switch() {
            command.env("USER", &self.name).env("LOGNAME", &self.name);
        }
        command.env("HOME", &self.home);
        command
    }

    /// Works on files with the permissions of this user, who may have named them or replaced them by links. Blocks.
    pub fn with_permissions<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        if !self.must_switch() {
            return Ok(work());
        }
        let listed = std::process::Command::new("id").args(["-G", &self.name]).output()?.stdout;
        let listed = String::from_utf8_lossy(&listed);
        let groups: Vec<_> =
            listed.split_whitespace().flat_map(str::parse).map(Gid::from_raw).collect();
        let as_user = || {
            // These calls change only this thread, which ends afterwards.
            rustix::thread::set_thread_groups(&groups)?;
            rustix::thread::set_thread_gid(Gid::from_raw(self.gid))?;
            rustix::thread::set_thread_uid(Uid::from_raw(self.uid))?;
            Ok(work())
        };
        let ended = std::thread::scope(|scope| scope.spawn(as_user).join());
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Makes this user the owner of a file or directory, if that is necessary and permitted.
    pub fn chown(&self, path: &Path) -> Result<(), OwnerError> {
        if !self.must_switch() {
            return Ok(());
        }
        std::os::unix::fs::lchown(path, Some(self.uid), Some(self.gid)).map_err(|source| {
            OwnerError::Chown { path: path.to_owned(), user: self.name.clone(), source }
        })
    }

    /// Groups are assigned by user name.
    fn has_name(&self) -> bool {
        self.name != self.uid.to_string()
    }

    fn must_switch(&self) -> bool {
        let me = rustix::process::geteuid();
        me.is_root() && me.as_raw() != self.uid
    }

    fn by_uid(uid: u32, gid: u32) -> Self {
        lookup(&uid.to_string(), |owner| owner.uid == uid).unwrap_or_else(|| Self {
            uid,
            gid,
            name: uid.to_string(),
            home: PathBuf::from("/"),
        })
    }
}

/// The program that switches to a user with all its groups.
fn switcher() -> Option<&'static Path> {
    static FOUND: OnceLock<Option<PathBuf>> = OnceLock::new();
    // That of BusyBox cannot change the user.
    let knows_groups = |path: &PathBuf| {
        let help = std::process::Command::new(path).arg("--help").output();
        help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--init-groups"))
    };
    let find = || {
        let dirs = ["/usr/bin", "/bin", "/usr/local/bin"].into_iter();
        dirs.map(|dir| Path::new(dir).join("setpriv")).find(knows_groups)
    };
    FOUND.get_or_init(find).as_deref()
}

/// `PG*` variables change PostgreSQL's programs. Exceptions are the ones for TLS and for pgBackRest, and
/// `PG_OOM_ADJUST_*`. `PGTANDEM_*` may contain a token. `NOTIFY_SOCKET` and related variables are for the keeper's
/// own connection to systemd.
pub fn is_foreign(name: &OsString) -> bool {
    let Some(name) = name.to_str() else { return false };
    let harmless = ["PGSSL", "PGBACKREST_", "PG_"].iter().any(|prefix| name.starts_with(prefix));
    let postgres = name.starts_with("PG") && !harmless;
    let ours = ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"];
    postgres
        || ours.contains(&name)
        || matches!(name, "LISTEN_FDS" | "LISTEN_PID" | "LISTEN_FDNAMES")
}

fn lookup(key: &str, wanted: impl Fn(&SystemUser) -> bool) -> Option<SystemUser> {
    let local = fs::read_to_string("/etc/passwd").unwrap_or_default();
    if let Some(owner) = local.lines().filter_map(parse_passwd).find(&wanted) {
        return Some(owner);
    }
    let output = std::process::Command::new("getent").args(["passwd", key]).output().ok()?;
    String::from_utf8_lossy(&output.stdout).lines().filter_map(parse_passwd).find(wanted)
}

/// Parses `name:password:uid:gid:comment:home:shell`, see passwd(5).
fn parse_passwd(line: &str) -> Option<SystemUser> {
    let mut fields = line.split(':');
    let name = fields.next()?.to_owned();
    let uid = fields.nth(1)?.parse().ok()?;
    let gid = fields.next()?.parse().ok()?;
    let home = PathBuf::from(fields.nth(1)?);
    Some(SystemUser { uid, gid, name, home })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_read() {
        let owner =
            parse_passwd("postgres:x:101:104:PostgreSQL,,,:/var/lib/postgresql:/bin/bash").unwrap();
        assert_eq!((owner.uid, owner.gid), (101, 104));
        assert_eq!(owner.home, Path::new("/var/lib/postgresql"));
        assert_eq!(parse_passwd("broken:x"), None);
        assert!(SystemUser::by_name("no-such-user").is_err());
        assert_eq!(SystemUser::by_name("root").unwrap().uid, 0);
    }

    #[test]
    fn foreign_variables() {
        for name in ["PGPASSWORD", "PGHOST", "PGTANDEM_JOIN_TOKEN", "NOTIFY_SOCKET"] {
            assert!(is_foreign(&name.into()), "{name}");
        }
        for name in
            ["PATH", "PGSSLROOTCERT", "PGBACKREST_REPO1_CIPHER_PASS", "PG_OOM_ADJUST_FILE", "LANG"]
        {
            assert!(!is_foreign(&name.into()), "{name}");
        }
    }

    #[tokio::test]
    async fn commands_run_as_the_owner() {
        let owner = SystemUser::for_data_dir(Path::new("/nonexistent")).unwrap();
        let output = owner.command("id").arg("-u").output().await.unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), owner.uid.to_string());
        let expected = std::process::Command::new("id").args(["-G", &owner.name]).output().unwrap();
        let output = owner.command("id").arg("-G").output().await.unwrap();
        assert_eq!(output.stdout, expected.stdout, "all groups of the owner");
    }
}
