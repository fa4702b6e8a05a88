//! The files of the library that holds commits (the crate `hold`). All functions block on the disk.
//!
//! What must hold: a server whose settings name the library finds it, since each login would fail otherwise. So the
//! library is in the data directory, which lasts as long as the server. The *switch* that names it is outside, and the
//! managed file includes that only if it exists: a copy of the data on another host has none. Both names contain a
//! checksum, so no switch applies to the library of another release or architecture. No library is ever removed: an
//! operator may have copied its path into a setting.

use crate::config::ManagedConfig;
use crate::durable::{self, DurableError, WriteResult};
use crate::instance::ServerInstance;
use crate::programs::PostgresProgram;
use rustix::fs::StatVfsMountFlags;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::process::Command;

/// The setting that loads the library.
pub const SETTING: &str = "session_preload_libraries";
/// The directive with which the managed file includes the switch.
pub const INCLUDE: &str = "include_if_exists";

const LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/libhold.so"));
pub(crate) const PREFIX: &str = "pgtandem.hold-";
static NAME: LazyLock<String> =
    LazyLock::new(|| format!("{PREFIX}{:08x}", crc32c::crc32c(LIBRARY)));

/// The notes in the switch: the programs that have loaded the library, and when it was turned on.
const TRIED: &str = "tried with";
const SINCE: &str = "since";

/// Why no server can load the library.
#[derive(Debug, thiserror::Error)]
pub enum HoldError {
    /// A file cannot be written.
    #[error(transparent)]
    Durable(#[from] DurableError),
    /// The kernel maps no code from there.
    #[error("{} is on a file system that is mounted with noexec", .0.display())]
    NoExec(PathBuf),
    /// The server's program does not run with the library.
    #[error("{0}")]
    Rejected(String),
}

/// The library and the switch of one server.
#[derive(Clone, Debug)]
pub struct HoldFiles<'a> {
    instance: &'a ServerInstance,
    switch: PathBuf,
}

impl<'a> HoldFiles<'a> {
    /// The switch is in `outside`, which must not be copied with the data.
    pub fn new(instance: &'a ServerInstance, outside: &Path) -> Self {
        Self { instance, switch: outside.join(format!("{}.conf", *NAME)) }
    }

    /// The path of the library.
    pub fn library(&self) -> PathBuf {
        self.instance.data_dir.join(format!("{}.so", *NAME))
    }

    /// The path of the switch.
    pub fn switch(&self) -> &Path {
        &self.switch
    }

    /// Writes the library unless it is whole.
    pub fn install(&self) -> Result<(), HoldError> {
        install(self.instance)
    }

    /// Since when the library is on for the present programs, in seconds since 1970.
    pub fn on_since(&self) -> Option<f64> {
        let switch = ManagedConfig::parse(&fs::read_to_string(&self.switch).ok()?).ok()?;
        if switch.note(TRIED)? == self.programs() { switch.note(SINCE)?.parse().ok() } else { None }
    }

    /// Lets new sessions load the library after the operator's `own` ones, from the next reload on.
    pub fn turn_on(&self, own: &str) -> Result<WriteResult, DurableError> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let since = self.on_since().unwrap_or(now.as_secs_f64());
        let mut switch = ManagedConfig::default();
        switch.set_note(TRIED, self.programs()).set_note(SINCE, since.to_string());
        switch.set(SETTING, list_with(own, &self.library()));
        self.write(&switch)
    }

    /// The library stays: the parallel workers of an open session load it again. So does an empty switch if the disk
    /// has room for it, since each process logs a missing one at each reload.
    pub fn turn_off(&self) -> Result<WriteResult, DurableError> {
        self.write(&ManagedConfig::default()).or_else(|_| durable::remove(&self.switch))
    }

    fn write(&self, switch: &ManagedConfig) -> Result<WriteResult, DurableError> {
        durable::write(&self.switch, switch.render().as_bytes(), 0o600, &self.instance.owner)
    }

    fn programs(&self) -> String {
        let major = self.instance.data_dir.major().unwrap_or_default();
        format!("{major} in {}", self.instance.programs.dir().display())
    }
}

fn install(ServerInstance { data_dir, owner, .. }: &ServerInstance) -> Result<(), HoldError> {
    let mount = rustix::fs::statvfs(data_dir.path());
    if mount.is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::NOEXEC)) {
        return Err(HoldError::NoExec(data_dir.path().to_owned()));
    }
    data_dir.write(format!("{}.so", *NAME), LIBRARY, owner)?;
    Ok(())
}

/// The command of a postmaster that has the library from its start (`hold/src/workers.rs`). Its program is tried first.
pub(crate) fn server_command(instance: &ServerInstance) -> Result<Command, HoldError> {
    install(instance)?;
    // The path is relative, since the list cannot contain a space.
    let script =
        format!(r#"cd "$0" && export LD_PRELOAD="./{}.so:$LD_PRELOAD" && exec "$@""#, *NAME);
    let command = || {
        // The programs that change the user and the session could not load the library.
        let mut command = crate::environment::server_command(instance, "/bin/sh");
        command.args(["-c", &script]).arg(instance.data_dir.path());
        command.arg(instance.programs.path(PostgresProgram::Postgres));
        command
    };
    let trial = command().arg("--version").as_std_mut().output();
    let trial = trial.map_err(|error| HoldError::Rejected(error.to_string()))?;
    if !trial.status.success() {
        return Err(HoldError::Rejected(String::from_utf8_lossy(&trial.stderr).trim().to_owned()));
    }
    Ok(command())
}

/// A value of [`SETTING`]. The operator may have copied the library's entry from `SHOW` on any node.
fn list_with(own: &str, library: &Path) -> String {
    let library = format!("\"{}\"", library.display().to_string().replace('"', "\"\""));
    let own = own.split(',').filter(|name| !name.trim().is_empty() && !name.contains(PREFIX));
    own.chain([&*library]).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_libraries_of_the_operator_come_first() {
        let library = Path::new("/a \"b\"/pgtandem.hold-1.so");
        for (own, kept) in [
            ("", ""),
            ("auto_explain, \"$libdir/a,b\"", "auto_explain, \"$libdir/a,b\","),
            ("auto_explain,\"/other/pgtandem.hold-2.so\"", "auto_explain,"),
        ] {
            let expected = format!("{kept}\"/a \"\"b\"\"/pgtandem.hold-1.so\"");
            assert_eq!(list_with(own, library), expected);
        }
    }
}
