//! A small separate file system that can be full, frozen, read-only, slow, or without power.
//!
//! It is removed however the test ends. A helper process reads from the test and unmounts it when the test has ended.
//! The image file is deleted once it is mounted, and the kernel releases the device after its last use.
//!
//! It is mounted in the test's mount namespace, so the test and its child processes see it. A host gets the existing
//! mounts when it is powered on; a host that was on before mounts the volume itself ([`TestVolume::show`]). Such
//! additional mounts do not keep the volume alive: the kernel drops all mounts on a directory that is removed, so the
//! volume ends with its directory.
//!
//! A missing sync mostly shows only between two volumes, and more often on xfs. It needs `power_off`: the page cache
//! survives SIGKILL. Faults of the drive below the file system need `VolumeOptions::faulty` and `/dev/fuse`.

mod drive;
mod node;

pub use drive::{FileSystem, VolumeOptions};
pub(super) use node::NodeVolumes;
pub use node::{NodeDisk, NodeStorage};

use super::marks::fault;
use super::sandbox::give_to_postgres;
use crate::network::NetworkHost;
use anyhow::{Context as _, Result, bail, ensure};
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, statvfs};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{BufRead as _, BufReader, Read as _, Seek as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Creates a volume, and unmounts it when the test has ended. It keeps the device open, so that the device exists
/// while the volume is unmounted for a repair. It ignores signals to the test's session.
const HOLDER: &str = r#"set -e
dir=$1 image=$1.image drive=$1.drive switches=$1.switches
end() {
  exec >/dev/null 2>&1
  rm -rf "$switches"
  mountpoint -q "$dir" && fsfreeze --unfreeze "$dir"
  umount --lazy "$dir" "$drive"
  rmdir "$dir" "$drive"
  rm -f "$image"
}
trap '' HUP INT PIPE TERM
mkdir "$dir"
trap 'set +e; end' EXIT
truncate --size "$2M" "$image"
case $3 in
ext4) mkfs.ext4 -q -F -m 0 -e remount-ro "$image" ;;
xfs) mkfs.xfs -q "$image" ;;
esac
if [ -n "$4" ]; then
  mkdir "$drive" "$switches"
  /usr/bin/python3 -c "$4" "$image" "$drive" "$switches" </dev/null >/dev/null
  mount -t "$3" -o loop "$drive/image" "$dir"
  umount --lazy "$drive"
  rmdir "$drive"
else
  mount -t "$3" -o loop,discard "$image" "$dir"
fi
device=$(findmnt --noheadings --output SOURCE --mountpoint "$dir")
exec 3<"$device"
rm "$image"
echo "$device"
cat >/dev/null
"#;

/// Freezes a volume until the test thaws it or ends, or until the time limit. A process that waits for a frozen
/// volume cannot be killed, so the test must not do this itself. The open descriptor finds the volume even after it
/// was unmounted.
const FREEZER: &str = r#"trap '' HUP INT PIPE TERM
exec 3<"$1"
mountpoint -q "$1" && fsfreeze --freeze /proc/self/fd/3 && echo frozen &&
  timeout --signal=KILL "$2" cat >/dev/null
fsfreeze --unfreeze /proc/self/fd/3
"#;

/// Exit code 1 of e2fsck means that all errors were repaired.
const REPAIR: &str = r#"e2fsck -f -y "$1" || [ $? = 1 ]"#;

/// Longer than every wait of a test, and shorter than the test runner's time limit.
const FROZEN_LIMIT: Duration = Duration::from_mins(2);

/// Unmounting writes the remaining data.
const LIMIT: Duration = Duration::from_secs(20);

/// The file that fills the volume.
const BALLAST: &str = "ballast";

/// The size of the first write to that file; the last is one block.
const LARGEST_PIECE: u64 = 16 << 20;
const BLOCK: u64 = 1024;

/// A separate file system.
#[derive(Debug)]
pub struct TestVolume {
    dir: PathBuf,
    device: PathBuf,
    options: VolumeOptions,
    holder: Option<VolumeHolder>,
    /// The helper process while the volume is frozen.
    freezer: Mutex<Option<VolumeHolder>>,
}

impl TestVolume {
    /// Creates a volume and mounts it on a new directory that PostgreSQL can write to.
    pub fn new(dir: &Path, megabytes: u32) -> Result<Self> {
        Self::with(dir, VolumeOptions::of(megabytes))
    }

    /// The same with other options.
    pub fn with(dir: &Path, options: VolumeOptions) -> Result<Self> {
        let (size, kind) = (options.megabytes.to_string(), options.file_system.name());
        let drive = if options.has_faulty_drive { drive::SERVER } else { "" };
        let arguments = [dir.as_os_str(), size.as_ref(), kind.as_ref(), drive.as_ref()];
        let (holder, device) = VolumeHolder::start(HOLDER, &arguments)
            .with_context(|| format!("cannot make the volume {}", dir.display()))?;
        let (dir, device) = (dir.to_owned(), PathBuf::from(device));
        let volume = Self { dir, device, options, holder: Some(holder), freezer: Mutex::new(None) };
        give_to_postgres(&volume.dir)?;
        volume.sync()?;
        Ok(volume)
    }

    /// The mount point.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The block device.
    pub fn device(&self) -> &Path {
        &self.device
    }

    /// Mounts it on a host that was powered on before the volume was created.
    pub fn show(&self, host: &NetworkHost) -> Result<()> {
        host.mount(&self.device, &self.dir)
    }

    /// The free space.
    pub fn available(&self) -> Result<u64> {
        let found = statvfs(&self.dir)?;
        Ok(found.f_bavail * found.f_frsize)
    }

    /// Fills the free space. Data that was written but not synced already has its space; space that is released later
    /// is free again.
    pub fn fill(&self) -> Result<()> {
        self.fill_but(0)
    }

    /// Fills the free space except for this number of bytes.
    pub fn fill_but(&self, bytes: u64) -> Result<()> {
        let path = self.dir.join(BALLAST);
        let ballast = OpenOptions::new().create(true).append(true).open(&path)?;
        let (mut length, mut piece) = (ballast.metadata()?.len(), LARGEST_PIECE);
        loop {
            let wanted = self.available()?.saturating_sub(bytes).min(piece);
            if wanted == 0 {
                return Ok(());
            }
            match fallocate(&ballast, FallocateFlags::empty(), length, wanted) {
                Ok(()) => length += wanted,
                Err(Errno::NOSPC) if piece > BLOCK => piece /= 2,
                // The rest is reserved by the file system.
                Err(Errno::NOSPC) => return Ok(()),
                Err(error) => bail!("cannot fill {}: {error}", self.dir.display()),
            }
        }
    }

    /// Releases the space.
    pub fn free(&self) -> Result<()> {
        fs::remove_file(self.dir.join(BALLAST)).context("the volume is not full")
    }

    /// Freezes the storage: processes that write or sync block, and cannot be killed until it is thawed. So thaw it
    /// before you kill such a process or power its host off. It thaws automatically after two minutes.
    pub fn freeze(&self) -> Result<()> {
        let mut freezer = self.freezer();
        ensure!(freezer.is_none(), "{} is frozen already", self.dir.display());
        let limit = FROZEN_LIMIT.as_secs().to_string();
        let (new, _) =
            fault(|| VolumeHolder::start(FREEZER, &[self.dir.as_os_str(), limit.as_ref()]))
                .with_context(|| format!("cannot freeze {}", self.dir.display()))?;
        *freezer = Some(new);
        Ok(())
    }

    /// Ends the freeze; blocked writes continue.
    pub fn thaw(&self) -> Result<()> {
        let freezer = self.freezer().take();
        let mut freezer =
            freezer.with_context(|| format!("{} is not frozen", self.dir.display()))?;
        let thawed = freezer.has_ended()?;
        fault(|| freezer.end())?;
        ensure!(!thawed, "{} has thawed before it was told to", self.dir.display());
        Ok(())
    }

    /// Whether it is frozen.
    pub fn is_frozen(&self) -> bool {
        self.freezer().is_some()
    }

    /// Simulates ext4's reaction to a disk error: all writes fail, also to open files, and unsynced data is lost. (A
    /// remount to read-only is not possible while a file is open for writing.)
    pub fn read_only(&self) -> Result<()> {
        ensure!(!self.is_frozen(), "{} is frozen", self.dir.display());
        fault(|| run(Command::new("mount").args(["-o", "remount,abort"]).arg(&self.dir)))
    }

    /// Repairs the volume as an operator would: unmounts, repairs, mounts again. No process may use it and no keeper
    /// may check it meanwhile. Running hosts need [`TestVolume::show`] again.
    pub fn read_write(&self) -> Result<()> {
        ensure!(!self.is_frozen(), "{} is frozen", self.dir.display());
        self.heal()?;
        self.unmount(&[])?;
        if self.options.file_system == FileSystem::Ext4 {
            run(Command::new("sh").args(["-c", REPAIR, "sh"]).arg(&self.device))?;
        }
        self.mount()
    }

    fn unmount(&self, options: &[&str]) -> Result<()> {
        run(Command::new("umount").args(options).arg(&self.dir))?;
        // This also removes its other mounts; see the module's documentation.
        fs::remove_dir(&self.dir)?;
        fs::create_dir(&self.dir)?;
        // The page cache lives as long as any mount, such as one of a host that is just ending.
        let began = Instant::now();
        while let Err(error) =
            rustix::fs::open(&self.device, OFlags::EXCL | OFlags::CLOEXEC, Mode::empty())
        {
            ensure!(began.elapsed() < LIMIT, "{} stays in use: {error}", self.dir.display());
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    fn mount(&self) -> Result<()> {
        let discard = if self.options.has_faulty_drive { "nodiscard" } else { "discard" };
        let options = ["-t", self.options.file_system.name(), "-o", discard];
        run(Command::new("mount").args(options).arg(&self.device).arg(&self.dir))
    }

    fn freezer(&self) -> MutexGuard<'_, Option<VolumeHolder>> {
        self.freezer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for TestVolume {
    fn drop(&mut self) {
        let freezer = self.freezer().take();
        for holder in freezer.into_iter().chain(self.holder.take()) {
            if let Err(error) = holder.end() {
                eprintln!("{} is not cleaned up: {error:#}", self.dir.display());
            }
        }
    }
}

/// A script that makes a change, prints a word, waits until its standard input is closed, and reverts the change.
#[derive(Debug)]
struct VolumeHolder {
    child: Child,
    line: ChildStdin,
}

impl VolumeHolder {
    /// Starts the script and waits for its word.
    fn start(script: &str, arguments: &[&OsStr]) -> Result<(Self, String)> {
        let mut printed = tempfile::tempfile()?;
        let mut command = Command::new("sh");
        command.args(["-c", script, "sh"]).args(arguments).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(printed.try_clone()?);
        let mut child = command.spawn().context("cannot run sh")?;
        let line = child.stdin.take().context("no standard input")?;
        let mut word = String::new();
        BufReader::new(child.stdout.take().context("no standard output")?).read_line(&mut word)?;
        let mut holder = Self { child, line };
        if word.is_empty() {
            let status = holder.child.wait()?;
            bail!("{status}: {}", text_of(&mut printed)?);
        }
        Ok((holder, word.trim_end().to_owned()))
    }

    fn has_ended(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_some())
    }

    /// Makes the script revert its change, and waits for its end.
    fn end(self) -> Result<()> {
        let Self { mut child, line } = self;
        drop(line);
        let began = Instant::now();
        while child.try_wait()?.is_none() {
            ensure!(began.elapsed() < LIMIT, "process {} does not end", child.id());
            // This code cannot be async.
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}

/// Runs a program to the end.
fn run(command: &mut Command) -> Result<()> {
    let mut printed = tempfile::tempfile()?;
    command.stdin(Stdio::null()).stdout(printed.try_clone()?).stderr(printed.try_clone()?);
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?}: {status}: {}", text_of(&mut printed)?);
    Ok(())
}

fn text_of(file: &mut File) -> Result<String> {
    let mut text = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut text)?;
    Ok(String::from_utf8_lossy(&text).trim_end().to_owned())
}
