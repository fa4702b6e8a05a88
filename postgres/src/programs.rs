//! The directory of the PostgreSQL programs, and their version.
//!
//! All programs come from one directory, so that they have the same version. Not here: running them (see
//! [`crate::owner`] and [`crate::run`]).

use crate::datadir::DataDir;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io, process};

/// A program that comes with PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PostgresProgram {
    /// The server.
    Postgres,
    /// Not used to start or stop the server, but required as a part of a complete installation.
    PgCtl,
    /// Creates a cluster.
    Initdb,
    /// Copies a running cluster.
    PgBasebackup,
    /// Synchronizes a diverged cluster with another one.
    PgRewind,
    /// Prints the control file.
    PgControldata,
    /// The interactive client.
    Psql,
    /// Converts a cluster to this version.
    PgUpgrade,
    /// Sets the timeline of an empty cluster.
    PgResetwal,
    /// Writes the schema of a cluster.
    PgDumpall,
    /// Collects statistics.
    Vacuumdb,
}

impl PostgresProgram {
    /// All required programs. Only an upgrade needs the others.
    pub const ALL: [Self; 7] = [
        Self::Postgres,
        Self::PgCtl,
        Self::Initdb,
        Self::PgBasebackup,
        Self::PgRewind,
        Self::PgControldata,
        Self::Psql,
    ];

    /// The file name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::PgCtl => "pg_ctl",
            Self::Initdb => "initdb",
            Self::PgBasebackup => "pg_basebackup",
            Self::PgRewind => "pg_rewind",
            Self::PgControldata => "pg_controldata",
            Self::Psql => "psql",
            Self::PgUpgrade => "pg_upgrade",
            Self::PgResetwal => "pg_resetwal",
            Self::PgDumpall => "pg_dumpall",
            Self::Vacuumdb => "vacuumdb",
        }
    }
}

impl fmt::Display for PostgresProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Why the programs cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ProgramsError {
    /// No searched directory contains a server.
    #[error(
        "program postgres not found in {searched}: install the PostgreSQL server package, or name its directory with --bin-dir"
    )]
    NotFound {
        /// The searched directories.
        searched: String,
    },
    /// A directory contains a server, but not all required programs.
    #[error(
        "program {program} not found in {dir}: install the complete PostgreSQL server and client packages, or name another directory with --bin-dir"
    )]
    Incomplete {
        /// The missing program.
        program: PostgresProgram,
        /// The directory of the server.
        dir: PathBuf,
    },
    /// The version of the server cannot be read.
    #[error("cannot run {} --version", path.display())]
    Run {
        /// The program.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The server has reported its version in an unknown format.
    #[error("cannot read a version from '{0}'")]
    UnknownVersion(String),
    /// The version has a bug that can lose acknowledged commits.
    #[error("PostgreSQL {version} is too old, at least {least} is needed: {why}")]
    TooOld {
        /// The installed version.
        version: ServerVersion,
        /// The oldest version without the bug.
        least: ServerVersion,
        /// The reason.
        why: &'static str,
    },
}

/// The directory of all programs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgramDirectory {
    dir: PathBuf,
}

impl ProgramDirectory {
    /// Searches only `bin_dir` if it is given, which is a list like `PATH`. Otherwise searches `PATH`, and then the
    /// directories of Debian and Red Hat packages (newest version first).
    pub fn find(bin_dir: Option<&Path>) -> Result<Self, ProgramsError> {
        Self::first_of(&searched(bin_dir))
    }

    /// The same, but programs of the major version of an existing cluster come first: no others can run it.
    pub fn find_for(data: &DataDir, bin_dir: Option<&Path>) -> Result<Self, ProgramsError> {
        let fitting = data.major().and_then(|major| Self::find_major(major, bin_dir));
        fitting.map_or_else(|| Self::find(bin_dir), Ok)
    }

    /// The first programs of this major version.
    pub fn find_major(major: u32, bin_dir: Option<&Path>) -> Option<Self> {
        Self::of_major(&searched(bin_dir), major)
    }

    fn of_major(dirs: &[PathBuf], major: u32) -> Option<Self> {
        let mut complete = dirs.chunks(1).filter_map(|dir| Self::first_of(dir).ok());
        complete.find(|programs| programs.version().is_ok_and(|version| version.major == major))
    }

    fn first_of(dirs: &[PathBuf]) -> Result<Self, ProgramsError> {
        let mut incomplete = None;
        for dir in dirs {
            let missing =
                PostgresProgram::ALL.into_iter().find(|p| !is_program(&dir.join(p.name())));
            match missing {
                None => return Ok(Self { dir: dir.clone() }),
                Some(PostgresProgram::Postgres) => {}
                Some(program) => {
                    incomplete.get_or_insert((program, dir.clone()));
                }
            }
        }
        if let Some((program, dir)) = incomplete {
            return Err(ProgramsError::Incomplete { program, dir });
        }
        let shown: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
        Err(ProgramsError::NotFound { searched: shown.join(", ") })
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The path of a program.
    pub fn path(&self, program: PostgresProgram) -> PathBuf {
        self.dir.join(program.name())
    }

    /// Runs `postgres --version`, which takes some milliseconds.
    pub fn version(&self) -> Result<ServerVersion, ProgramsError> {
        let path = self.path(PostgresProgram::Postgres);
        let output = process::Command::new(&path)
            .arg("--version")
            .stdin(process::Stdio::null())
            .output()
            .map_err(|source| ProgramsError::Run { path, source })?;
        let text = String::from_utf8_lossy(&output.stdout);
        ServerVersion::parse_program_output(&text)
            .ok_or_else(|| ProgramsError::UnknownVersion(text.trim().to_owned()))
    }
}

/// A version of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerVersion {
    /// Such as 15.
    pub major: u32,
    /// Such as 18; 0 for a beta version.
    pub minor: u32,
}

impl fmt::Display for ServerVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

impl ServerVersion {
    /// Parses `postgres (PostgreSQL) 15.18 (Debian ...)` and `18beta1`.
    pub fn parse_program_output(text: &str) -> Option<Self> {
        Self::parse(text.split_once("(PostgreSQL)")?.1.trim())
    }

    /// Parses `15.18`, also as shown by `server_version`.
    pub fn parse(text: &str) -> Option<Self> {
        let number = |text: &str| {
            let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
            let (digits, rest) = text.split_at_checked(end)?;
            Some((digits.parse::<u32>().ok()?, rest.to_owned()))
        };
        let (major, rest) = number(text)?;
        let minor = rest.strip_prefix('.').and_then(number).map_or(0, |(minor, _)| minor);
        Some(Self { major, minor })
    }

    /// Rejects versions before 15, and minor versions without the fix of April 2025. With the fix, commits wait for
    /// synchronous standbys from the start of the server. Without it, a commit could return between the start and the
    /// checkpointer's first read of `synchronous_standby_names` (docs/internals/postgres-facts.md, section 4).
    pub fn refuse_if_too_old(self) -> Result<(), ProgramsError> {
        let (minor, why) = match self.major {
            0..=14 => (13, "older major versions are not supported"),
            15 => (13, FIX_OF_APRIL_2025),
            16 => (9, FIX_OF_APRIL_2025),
            17 => (5, FIX_OF_APRIL_2025),
            _ => return Ok(()),
        };
        let least = Self { major: self.major.max(15), minor };
        if self < least {
            return Err(ProgramsError::TooOld { version: self, least, why });
        }
        Ok(())
    }
}

const FIX_OF_APRIL_2025: &str = "without the fix of April 2025 a commit right after the start of a primary may not wait for its synchronous standbys";

fn is_program(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt as _;
    fs::metadata(path).is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
}

fn searched(bin_dir: Option<&Path>) -> Vec<PathBuf> {
    bin_dir.map_or_else(search_path, |list| std::env::split_paths(list).collect())
}

fn search_path() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut dirs: Vec<PathBuf> =
        std::env::split_paths(&path).filter(|dir| dir.is_absolute()).collect();
    let mut packaged: Vec<(u32, PathBuf)> = Vec::new();
    for (parent, prefix) in [("/usr/lib/postgresql", ""), ("/usr", "pgsql-")] {
        let entries = fs::read_dir(parent).into_iter().flatten().flatten();
        packaged.extend(entries.filter_map(|entry| {
            let major = major_of(&entry.file_name(), prefix)?;
            Some((major, entry.path().join("bin")))
        }));
    }
    packaged.sort_by_key(|(major, _)| std::cmp::Reverse(*major));
    dirs.extend(packaged.into_iter().map(|(_, dir)| dir));
    dirs
}

fn major_of(name: &OsStr, prefix: &str) -> Option<u32> {
    name.to_str()?.strip_prefix(prefix)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn damaged_versions_are_rejected_or_round_trip(
            text in damage::near(&[
                "postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)\n",
                "postgres (PostgreSQL) 19beta1\n",
            ]),
        ) {
            if let Some(version) = ServerVersion::parse_program_output(&text) {
                prop_assert_eq!(ServerVersion::parse(&version.to_string()), Some(version));
            }
        }
    }

    fn version(text: &str) -> ServerVersion {
        ServerVersion::parse_program_output(text).unwrap()
    }

    #[test]
    fn versions_are_read() {
        let debian = version("postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)\n");
        assert_eq!(debian, ServerVersion { major: 15, minor: 18 });
        assert_eq!(version("postgres (PostgreSQL) 19beta1"), ServerVersion { major: 19, minor: 0 });
        assert_eq!(ServerVersion::parse_program_output("postgres 15"), None);
    }

    #[test]
    fn old_versions_are_refused() {
        for text in ["14.20", "15.12", "16.8", "17.4"] {
            assert!(ServerVersion::parse(text).unwrap().refuse_if_too_old().is_err(), "{text}");
        }
        for text in ["15.13", "16.9", "17.5", "18beta1", "19.0"] {
            assert!(ServerVersion::parse(text).unwrap().refuse_if_too_old().is_ok(), "{text}");
        }
    }

    #[test]
    fn an_empty_directory_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let error = ProgramDirectory::find(Some(dir.path())).unwrap_err().to_string();
        assert!(error.contains(&dir.path().display().to_string()), "{error}");
        assert!(error.contains("--bin-dir"), "{error}");
    }

    #[test]
    fn an_incomplete_directory_names_the_missing_program() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let server = dir.path().join("postgres");
        fs::write(&server, "").unwrap();
        fs::set_permissions(&server, fs::Permissions::from_mode(0o755)).unwrap();
        let error = ProgramDirectory::find(Some(dir.path())).unwrap_err().to_string();
        assert!(error.contains("pg_ctl"), "{error}");
    }

    #[test]
    #[cfg_attr(not(feature = "servers"), ignore = "needs PostgreSQL: `make test`")]
    fn the_installed_programs_are_found() {
        let programs = ProgramDirectory::find(None).unwrap();
        programs.version().unwrap().refuse_if_too_old().unwrap();
    }
}
