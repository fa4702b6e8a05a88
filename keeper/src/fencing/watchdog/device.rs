//! The device itself, and its properties in sysfs.
//!
//! What must hold: only [`WatchdogDevice::feed`] opens the device, since opening arms it; only
//! [`WatchdogDevice::disarm`] disarms it; and nothing here waits. A device with an unknown timeout is used too, with
//! a warning.

use super::FEED_EVERY;
use rustix::fs::{Access, OFlags, access, major, minor};
use shared::settings::GroupTimers;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Any byte except the magic one.
const FOOD: &[u8] = b".";
/// Closing the device after this byte disarms it.
const MAGIC: &[u8] = b"V";

/// `/dev/watchdog` is a misc device with this number, and the same as `/dev/watchdog0` (`watchdog_dev.c`).
const OLD_NAME: (u32, u32) = (10, 130);

/// The properties of a device in sysfs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DeviceFacts {
    pub(super) timeout: Option<Duration>,
    /// The device cannot be disarmed.
    pub(super) nowayout: bool,
}

/// A device, armed or not.
#[derive(Debug)]
pub(super) struct WatchdogDevice {
    path: PathBuf,
    open: Option<File>,
    starving: bool,
    /// The last attempt to open the device or to write to it failed.
    refused: bool,
    problem: Option<String>,
    facts: DeviceFacts,
}

impl WatchdogDevice {
    pub(super) fn new(path: PathBuf) -> Self {
        let facts = DeviceFacts::default();
        Self { path, open: None, starving: false, refused: false, problem: None, facts }
    }

    pub(super) fn name(&self) -> String {
        self.path.display().to_string()
    }

    pub(super) fn facts(&self) -> DeviceFacts {
        self.facts
    }

    /// Why the device does not work.
    pub(super) fn problem(&self) -> Option<String> {
        self.problem.clone()
    }

    /// Whether the device is armed and cannot be disarmed.
    pub(super) fn is_for_ever(&self) -> bool {
        self.open.is_some() && self.facts.nowayout
    }

    /// Reads the properties of the device; if it is closed, also checks whether it could be opened.
    pub(super) fn observe(&mut self) {
        self.facts = DeviceFacts::read(&self.path, Path::new("/sys"));
        if self.open.is_none() && !self.refused {
            self.problem = access(&self.path, Access::WRITE_OK).err().map(|error| cannot(&error));
        }
    }

    /// Arms the device if necessary, and restarts its timeout.
    pub(super) fn feed(&mut self) {
        self.starving = false;
        let fed = match &mut self.open {
            Some(file) => file.write_all(FOOD),
            None => self.arm(),
        };
        self.refused = fed.is_err();
        match fed {
            Ok(()) => self.problem = None,
            Err(error) => {
                // The device stays armed. The next call opens it again.
                self.open = None;
                self.problem = Some(cannot(&error));
            }
        }
    }

    fn arm(&mut self) -> io::Result<()> {
        // The device ignores these flags. They matter for a file or a pipe in its place.
        let at_once = i32::try_from(OFlags::NONBLOCK.bits()).unwrap_or_default();
        let mut options = OpenOptions::new();
        let mut file = options.append(true).custom_flags(at_once).open(&self.path)?;
        file.write_all(FOOD)?;
        self.open = Some(file);
        self.facts = DeviceFacts::read(&self.path, Path::new("/sys"));
        tracing::info!("the watchdog {} is armed", self.name());
        Ok(())
    }

    /// Stops writing, so that the device resets the host.
    pub(super) fn starve(&mut self) {
        if self.open.is_some() && !self.starving {
            tracing::error!(
                "the lease has expired and PostgreSQL does not exit: the watchdog {} is no longer fed",
                self.name()
            );
        }
        self.starving = true;
    }

    /// Disarms the device by the magic close.
    pub(super) fn disarm(&mut self) {
        self.refused = false;
        let Some(mut file) = self.open.take() else { return };
        match file.write_all(MAGIC) {
            Ok(()) => tracing::info!("the watchdog {} is disarmed", self.name()),
            Err(error) => {
                tracing::error!("the watchdog {} cannot be disarmed: {error}", self.name());
            }
        }
    }
}

fn cannot(error: &dyn std::fmt::Display) -> String {
    format!("it cannot be used ({error}): a host that freezes while it is the primary is not reset")
}

impl DeviceFacts {
    /// Reads the properties of the device behind `path`, as far as `sys` has them.
    pub(super) fn read(path: &Path, sys: &Path) -> Self {
        let number = fs::metadata(path).map(|meta| (major(meta.rdev()), minor(meta.rdev())));
        let dir = match number {
            Ok(OLD_NAME) => sys.join("class/watchdog/watchdog0"),
            Ok((0, 0)) | Err(_) => return Self::default(),
            Ok((major, minor)) => sys.join(format!("dev/char/{major}:{minor}")),
        };
        Self::read_in(&dir)
    }

    pub(super) fn read_in(dir: &Path) -> Self {
        let number = |name: &str| -> Option<u64> {
            fs::read_to_string(dir.join(name)).ok()?.trim().parse().ok()
        };
        Self {
            timeout: number("timeout").map(Duration::from_secs),
            nowayout: number("nowayout") == Some(1),
        }
    }
}

/// The longest time until a frozen host must be reset. The monitor promotes another node one node timeout after the
/// last report, which may be as old as the report interval.
fn longest(timers: &GroupTimers) -> Duration {
    timers.node_timeout().saturating_sub(timers.report_interval().max(FEED_EVERY))
}

/// A problem with the configuration of a device that works.
pub(super) fn problem(facts: &DeviceFacts, timers: Option<&GroupTimers>) -> Option<String> {
    if facts.nowayout {
        return Some(
            "it cannot be disarmed (nowayout), so the host is reset whenever this keeper exits after it was the primary; load its driver with nowayout=0"
                .to_owned(),
        );
    }
    let limit = longest(timers?).as_millis();
    match facts.timeout {
        None => Some(format!(
            "cannot read its timeout from /sys; make sure that it is at most {limit} ms"
        )),
        Some(timeout) if timeout.as_millis() > limit => Some(format!(
            "its timeout ({} ms) is longer than node-timeout minus report-interval ({limit} ms): another node may be promoted before this host is reset",
            timeout.as_millis()
        )),
        Some(_) => None,
    }
}
