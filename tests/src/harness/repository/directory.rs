//! An archive in a directory, whose calls a test can count, hold and disturb.

use super::{collect, directory, scratch};
use crate::harness::binaries;
use crate::harness::node::NodeOptions;
use crate::harness::wait::{DEADLINE, eventually};
use anyhow::Result;
use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// Stands before `to-directory`. A call is described as `DATA_DIRECTORY VERB FILE`.
const WRAPPER: &str = r#"#!/bin/sh
here=${0%/*}
call="$PWD $1 $4"
echo "$call" >>"$here/control/calls"
while [ -e "$here/control/hold" ] && echo "$call" | grep -qsEf "$here/control/hold"; do
  : >"$here/control/held"
  sleep 0.2
done
if [ -e "$here/control/answer" ] && read -r code calls <"$here/control/answer" && echo "$call" | grep -qE "$calls"; then
  echo "the test has answered with $code" >&2
  exit "$code"
fi
if [ -e "$here/control/trouble" ]; then
  [ "$(od -An -N1 -tu1 /dev/urandom)" -lt 13 ] && exit 7
  sleep 2
fi
[ -e "$here/control/far" ] && sleep 0.3
exec "$here/to-directory" "$@"
"#;
const RESTORE: &str = "#!/bin/sh\ncp -a \"${0%/*}/wal/base/.\" \"$1\"\n";
const TO_DIRECTORY: &str = include_str!("../../../../deploy/archive/to-directory");

/// A directory that is managed by `deploy/archive/to-directory`.
#[derive(Debug)]
pub struct ArchiveDirectory {
    dir: tempfile::TempDir,
    /// The programs of PostgreSQL, if they are not the usual ones.
    bin_dir: Option<PathBuf>,
}

impl ArchiveDirectory {
    /// An empty one.
    pub fn new() -> Result<Self> {
        let dir = scratch()?;
        directory(&dir.path().join("wal"))?;
        directory(&dir.path().join("control"))?;
        // Like `to-directory init`.
        fs::write(dir.path().join("wal/.archive"), "")?;
        let scripts = [("archive", WRAPPER), ("restore", RESTORE), ("to-directory", TO_DIRECTORY)];
        for (name, text) in scripts {
            fs::write(dir.path().join(name), text)?;
            fs::set_permissions(dir.path().join(name), Permissions::from_mode(0o755))?;
        }
        Ok(Self { dir, bin_dir: None })
    }

    /// An empty one for nodes that run another version of PostgreSQL.
    pub fn of_version(bin_dir: &Path) -> Result<Self> {
        Ok(Self { bin_dir: Some(bin_dir.to_owned()), ..Self::new()? })
    }

    /// The options of keepers whose backups only leave a line in the file `backups`.
    pub fn options(&self) -> NodeOptions {
        let backup = format!("echo $PGPORT >> {}", self.path().join("backups").display());
        self.options_and(&["--archive-backup", &backup])
    }

    /// The options of keepers that take backups here, and restore them.
    pub fn options_with_backups(&self) -> Result<NodeOptions> {
        let program = match &self.bin_dir {
            Some(dir) => dir.join("pg_basebackup"),
            None => binaries::postgres("pg_basebackup")?,
        };
        let (dir, program) = (self.dir.path().display(), program.display());
        let backup = format!(
            "rm -rf {dir}/wal/new && {program} -D {dir}/wal/new -c fast -X none && rm -rf {dir}/wal/base && mv {dir}/wal/new {dir}/wal/base"
        );
        let restore = format!("{dir}/restore");
        Ok(self.options_and(&["--archive-backup", &backup, "--create-replica", &restore]))
    }

    /// The options of a keeper that begins a new group with the backup and the WAL here.
    pub fn source(&self) -> Vec<String> {
        let dir = self.dir.path().display();
        vec![
            format!("--restore-backup={dir}/restore"),
            format!("--restore-get={dir}/archive get {dir}/wal %p %f"),
        ]
    }

    fn options_and(&self, more: &[&str]) -> NodeOptions {
        let dir = self.dir.path().display();
        let [push, get] =
            ["push", "get"].map(|verb| format!("{dir}/archive {verb} {dir}/wal %p %f"));
        let all = [&["--archive-push", &push, "--archive-get", &get], more].concat();
        let arguments = all.into_iter().map(str::to_owned).collect();
        NodeOptions { arguments, bin_dir: self.bin_dir.clone(), ..NodeOptions::default() }
    }

    /// From now on one in twenty calls fails, and the others take two seconds longer.
    pub fn disturb(&self) -> Result<()> {
        Ok(fs::write(self.control("trouble"), "")?)
    }

    /// All later calls take as long as those of a distant object store.
    pub fn slow_down(&self) -> Result<()> {
        Ok(fs::write(self.control("far"), "")?)
    }

    /// Calls whose description matches this extended regular expression hang until [`Self::release`].
    pub fn hold(&self, calls: &str) -> Result<()> {
        // It exists if a call was held before.
        drop(fs::remove_file(self.control("held")));
        Ok(fs::write(self.control("hold"), calls)?)
    }

    /// Such calls do nothing and end with this exit code, until [`Self::mend`].
    pub fn answer(&self, calls: &str, code: u8) -> Result<()> {
        Ok(fs::write(self.control("answer"), format!("{code} {calls}\n"))?)
    }

    /// All calls work again.
    pub fn mend(&self) -> Result<()> {
        Ok(fs::remove_file(self.control("answer"))?)
    }

    /// Removes the files whose names begin so, as a lifecycle rule does.
    pub fn expire(&self, prefix: &str) -> Result<()> {
        for name in self.files()?.iter().filter(|name| name.starts_with(prefix)) {
            fs::remove_file(self.path().join(name))?;
        }
        Ok(())
    }

    /// Waits until a call hangs.
    pub async fn holds_a_call(&self) -> Result<()> {
        eventually("a call that hangs", DEADLINE, async || {
            Ok(if self.control("held").exists() { Ok(()) } else { Err("none".to_owned()) })
        })
        .await
    }

    /// The calls that hang continue.
    pub fn release(&self) -> Result<()> {
        Ok(fs::remove_file(self.control("hold"))?)
    }

    /// The number of calls so far whose description contains this text.
    pub fn calls(&self, text: &str) -> Result<usize> {
        Ok(fs::read_to_string(self.control("calls"))?.matches(text).count())
    }

    fn control(&self, name: &str) -> PathBuf {
        self.dir.path().join("control").join(name)
    }

    /// Whether there is a complete backup.
    pub fn has_backup(&self) -> bool {
        self.path().join("base/PG_VERSION").exists()
    }

    /// Where the files are.
    pub fn path(&self) -> PathBuf {
        self.dir.path().join("wal")
    }

    /// The names of the files.
    pub fn files(&self) -> Result<BTreeSet<String>> {
        let mut found = BTreeSet::new();
        collect(&self.path(), &mut found)?;
        Ok(found)
    }
}
