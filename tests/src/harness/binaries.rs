//! The paths of the programs: pgtandem's beside the test executable, PostgreSQL's where packages install them.

use super::process::command;
use anyhow::{Context as _, Result};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Names a directory whose programs are tested in place of those beside the test, such as `target/release`.
const PROGRAMS: &str = "PGTANDEM_TEST_PROGRAMS";

/// The path of one of pgtandem's programs. Cargo does not build the binaries of other packages for a test, so run
/// `cargo build --workspace --bins` first, as `make test` does.
pub fn ours(name: &str) -> Result<PathBuf> {
    let this = std::env::current_exe().context("where is this test?")?;
    let named = std::env::var_os(PROGRAMS).map(PathBuf::from);
    let dirs = named.as_deref().into_iter().chain(this.ancestors().skip(1));
    let found = dirs.map(|dir| dir.join(name)).find(|path| path.is_file());
    found.with_context(|| {
        format!(
            "{name} is not beside {}: `cargo build --workspace --bins` makes it",
            this.display()
        )
    })
}

/// The build of the programs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProgramBuild {
    /// That of this tree.
    #[default]
    Ours,
    /// That of the release with this commit, which `.ci/released` builds.
    Released(&'static str),
    /// A build with this protocol version.
    Other(u32),
}

impl ProgramBuild {
    /// 0.5.0.
    pub const LAST_RELEASE: Self = Self::Released("529b6513");

    /// A command that runs a program of this build. Another protocol version exists only for monitor and keeper.
    pub fn command(self, program: &str) -> Result<Command> {
        let protocol = match self {
            Self::Ours => return Ok(command(&ours(program)?)),
            Self::Released(commit) => {
                let path = ours(&format!("released/{commit}/{program}"));
                return Ok(command(&path.context("`.ci/released` builds the last release")?));
            }
            Self::Other(protocol) => protocol,
        };
        let mut command = command(&ours("pgtandem-other-build")?);
        command.arg(protocol.to_string()).arg(program.trim_start_matches("pgtandem-"));
        Ok(command)
    }
}

/// Names the directory of PostgreSQL's programs, to test another version than the newest installed one.
const BIN_DIR: &str = "PGTANDEM_TEST_BIN_DIR";

/// The directory of PostgreSQL's programs, if it is set.
pub fn bin_dir() -> Option<PathBuf> {
    std::env::var_os(BIN_DIR).map(PathBuf::from)
}

/// The path of a PostgreSQL program: from that directory if it is set, otherwise of the newest installed version.
pub fn postgres(name: &str) -> Result<PathBuf> {
    if let Some(dir) = bin_dir() {
        return Ok(dir.join(name));
    }
    let packaged = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut dirs: Vec<(u32, PathBuf)> = packaged
        .filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())))
        .collect();
    dirs.sort();
    let newest = dirs.into_iter().rev().map(|(_, dir)| dir.join("bin"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = newest.chain(std::env::split_paths(&path)).map(|dir| dir.join(name));
    found.into_iter().find(|path| is_file(path)).with_context(|| {
        format!("PostgreSQL's program {name} is not installed: `make setup` does that")
    })
}

/// Whether the programs in each directory of this list were built with TLS.
pub fn has_tls(bin_dir: &Path) -> bool {
    std::env::split_paths(bin_dir).all(|dir| {
        let libraries = command(&dir.join("pg_config")).arg("--libs").output();
        libraries.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains("-lssl"))
    })
}

fn is_file(path: &Path) -> bool {
    path.is_file()
}
