//! The directory in which keepers and monitors find PostgreSQL: links to its programs, of which one is replaced.

use super::binaries;
use super::sandbox::{give_to_postgres, test_dir};
use anyhow::Result;
use std::fs::{self, Permissions};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Puts the directory first in the `PATH` of a command. A `--bin-dir` of the command overrides it. Benchmarks, which
/// are built without the stand-in, use the real `initdb`.
pub(super) fn prefer_quick_initdb(command: &mut Command) -> Result<()> {
    let Ok(initdb) = binaries::ours("quick-initdb") else { return Ok(()) };
    let path = std::env::var_os("PATH").unwrap_or_default();
    let real = binaries::postgres("postgres")?.with_file_name("");
    let quick = links(&real, "initdb", &initdb, |path| symlink(&initdb, path))?;
    let dirs = std::iter::once(quick).chain(std::env::split_paths(&path));
    command.env("PATH", std::env::join_paths(dirs)?);
    Ok(())
}

/// These programs, with an `initdb` that creates WAL segments of this size.
pub(crate) fn with_segment_size(real: &Path, megabytes: u32) -> Result<PathBuf> {
    let script =
        format!("#!/bin/sh\nexec '{}/initdb' \"$@\" --wal-segsize={megabytes}\n", real.display());
    with_script(real, "initdb", &script)
}

/// These programs, with a script in place of one.
pub fn with_script(real: &Path, program: &str, script: &str) -> Result<PathBuf> {
    links(real, program, &script, |path| {
        fs::write(path, script)?;
        fs::set_permissions(path, Permissions::from_mode(0o755))
    })
}

/// All tests of a run share the directory of one `key`.
fn links(
    real: &Path,
    replaced: &str,
    key: &impl Hash,
    create: impl FnOnce(&Path) -> io::Result<()>,
) -> Result<PathBuf> {
    let mut hasher = DefaultHasher::new();
    (real, key).hash(&mut hasher);
    let dir = test_dir().join(format!("pgtandem-programs-{:x}", hasher.finish()));
    if dir.exists() {
        return Ok(dir);
    }
    let draft = tempfile::tempdir_in(test_dir())?;
    for entry in fs::read_dir(real)? {
        let name = entry?.file_name();
        if name != replaced {
            symlink(real.join(&name), draft.path().join(name))?;
        }
    }
    create(&draft.path().join(replaced))?;
    fs::set_permissions(draft.path(), Permissions::from_mode(0o755))?;
    give_to_postgres(draft.path())?;
    match fs::rename(draft.path(), &dir) {
        // Another test may have been faster.
        Err(error) if !dir.exists() => Err(error.into()),
        Ok(()) | Err(_) => Ok(dir),
    }
}
