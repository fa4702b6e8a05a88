//! Faults below the file system, which reacts as it does to a real drive: no power, slow flushes, rejected writes.
//!
//! Not simulated: torn sectors, and a drive that loses writes from its own cache. Both file systems commit their metadata
//! in order, so a missing sync mostly shows only between two volumes.

use super::{TestVolume, run};
use crate::harness::marks::fault;
use anyhow::{Result, ensure};
use rustix::io::Errno;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// It has a process of its own: a test that is killed while it waits for a drive that it serves would never end.
pub(super) const SERVER: &str = include_str!("drive.py");

/// The type of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// It turns read-only after an error.
    Ext4,
    /// It loses more at a power cut, and rejects reads too after an error. It needs 300 MB.
    Xfs,
}

impl FileSystem {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }
}

/// The properties of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeOptions {
    pub(super) megabytes: u32,
    pub(super) file_system: FileSystem,
    pub(super) has_faulty_drive: bool,
}

impl VolumeOptions {
    /// An ext4 of this size.
    pub fn of(megabytes: u32) -> Self {
        Self { megabytes, file_system: FileSystem::Ext4, has_faulty_drive: false }
    }

    /// With this file system.
    #[must_use]
    pub fn formatted(self, file_system: FileSystem) -> Self {
        Self { file_system, ..self }
    }

    /// On a drive that can be slow or reject writes. Each request then passes through a process.
    #[must_use]
    pub fn faulty(self) -> Self {
        Self { has_faulty_drive: true, ..self }
    }
}

impl TestVolume {
    /// Flushes everything.
    pub fn sync(&self) -> Result<()> {
        Ok(rustix::fs::syncfs(File::open(&self.dir)?)?)
    }

    /// Each flush of the drive takes this long. An fsync needs one or two, and waits for those of other processes.
    pub fn slow_flushes(&self, each: Duration) -> Result<()> {
        fault(|| Ok(fs::write(self.switch("flush")?, each.as_secs_f64().to_string())?))
    }

    /// The drive fails each write. A file system that has noticed it stays unusable until it is mounted again.
    pub fn reject_writes(&self) -> Result<()> {
        fault(|| Ok(fs::write(self.switch("rejects")?, "")?))
    }

    /// The drive fails the next write that contains this text, and no other. Linux reports that to one flush, and keeps
    /// the pages in memory as if they were written.
    pub fn reject_one_write(&self, text: &str) -> Result<()> {
        fault(|| Ok(fs::write(self.switch("once")?, text)?))
    }

    /// Whether that write is still to come.
    pub fn awaits_rejected_write(&self) -> Result<bool> {
        Ok(self.switch("once")?.exists())
    }

    /// What its file system does after an error of the drive. It needs no faulty drive.
    pub fn fail(&self) -> Result<()> {
        match self.options.file_system {
            FileSystem::Ext4 => self.read_only(),
            FileSystem::Xfs => self.power_off(),
        }
    }

    /// Ends all faults of the drive.
    pub fn heal(&self) -> Result<()> {
        if self.options.has_faulty_drive {
            for switch in fs::read_dir(self.switch("")?)? {
                match fault(|| fs::remove_file(switch?.path())) {
                    // The drive has just rejected its one write.
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                    removed => removed?,
                }
            }
        }
        Ok(())
    }

    /// Loses what was not flushed, including the journal. Calls fail until [`TestVolume::power_on`].
    pub fn power_off(&self) -> Result<()> {
        ensure!(!self.is_frozen(), "{} is frozen", self.dir.display());
        let mounted = match File::open(&self.dir).and_then(|dir| dir.metadata()) {
            // It has shut itself down.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => return self.heal(),
            found => found?.dev(),
        };
        // The command would shut down whichever file system has this directory.
        ensure!(
            mounted == fs::metadata(&self.device)?.rdev(),
            "{} is not mounted",
            self.dir.display()
        );
        fault(|| run(Command::new("xfs_io").args(["-r", "-x", "-c", "shutdown"]).arg(&self.dir)))?;
        self.heal()
    }

    /// Mounts it again, which replays its journal. Waits until no process uses it.
    pub fn power_on(&self) -> Result<()> {
        self.unmount(&["--lazy"])?;
        self.mount()
    }

    fn switch(&self, name: &str) -> Result<PathBuf> {
        ensure!(self.options.has_faulty_drive, "{} has no faulty drive", self.dir.display());
        Ok(self.dir.with_added_extension("switches").join(name))
    }
}
