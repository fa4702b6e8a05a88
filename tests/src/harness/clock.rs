//! A wall clock that a test can set: libfaketime for a program and its children. Like a change of the real clock, it
//! does not affect `CLOCK_MONOTONIC` and `CLOCK_BOOTTIME`.

use anyhow::{Context as _, Result};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The path in Debian's package, below the directory of the architecture's libraries.
const LIBRARY: &str = "faketime/libfaketime.so.1";

/// The wall clock of one host.
#[derive(Clone, Debug)]
pub struct WallClock {
    library: PathBuf,
    /// The file with the offset, which libfaketime reads at each call.
    file: PathBuf,
}

impl WallClock {
    /// A clock with the right time.
    pub fn new(dir: &Path) -> Result<Self> {
        let dirs = fs::read_dir("/usr/lib").context("no libraries")?.flatten();
        let mut found = dirs.map(|dir| dir.path().join(LIBRARY)).filter(|path| path.is_file());
        let library =
            found.next().context("libfaketime is not installed: `make setup` does that")?;
        let clock = Self { library, file: dir.join("clock") };
        clock.set(0)?;
        Ok(clock)
    }

    /// Sets the clock to an offset from the right time.
    pub fn set(&self, seconds: i64) -> Result<()> {
        let new = self.file.with_extension("new");
        fs::write(&new, format!("{seconds:+}\n"))?;
        // Renamed into place, so that no program reads an incomplete file.
        fs::rename(new, &self.file).context("cannot set the clock")
    }

    /// Its offset from the right time, in seconds.
    pub fn offset(&self) -> Result<i64> {
        Ok(fs::read_to_string(&self.file)?.trim().parse()?)
    }

    /// Applies the clock to a command.
    pub fn below(&self, command: &mut Command) {
        command.env("LD_PRELOAD", &self.library);
        command.env("FAKETIME_TIMESTAMP_FILE", &self.file);
        command.env("FAKETIME_NO_CACHE", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }
}
