//! Tests with a file in place of the device.

use super::device::{DeviceFacts, problem};
use super::{DeviceAction, FEED_EVERY, FeedingState, HostWatchdog, KnownStop, WatchedServer};
use crate::clock;
use crate::fencing::guard::{LeaseGuard, PrimaryStatus};
use crate::limits::LONGEST_STOP;
use fsm::Millis;
use shared::goal::AssignmentVersion;
use shared::ids::{Gen, Ticket};
use shared::report::Lease;
use shared::settings::GroupSettings;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::sync::watch;

const LIMIT: Duration = Duration::from_secs(10);

fn no_server() -> WatchedServer {
    WatchedServer { postmaster: watch::channel(None).1, stop_advanced: watch::channel(None).1 }
}

struct FakeDevice {
    dir: tempfile::TempDir,
}

impl FakeDevice {
    fn new() -> Self {
        let fake = Self { dir: tempfile::tempdir().unwrap() };
        fs::write(fake.path(), "").unwrap();
        fake
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("watchdog")
    }

    fn text(&self) -> String {
        fs::read_to_string(self.path()).unwrap()
    }

    fn becomes(&self, what: &str, holds: impl Fn(&str) -> bool) {
        let deadline = Instant::now() + LIMIT;
        while !holds(&self.text()) {
            assert!(Instant::now() < deadline, "not {what}: {:?}", self.text());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn is_fed(&self) {
        let before = self.text().len();
        self.becomes("fed", |text| text.len() > before + 1 && text.ends_with('.'));
    }

    /// Waits for longer than the interval between two writes.
    fn stays(&self) {
        let before = self.text();
        std::thread::sleep(FEED_EVERY * 3);
        assert_eq!(self.text(), before);
    }

    /// Protects a directory without a server, or one with this process posing as the server.
    fn watchdog(&self, claim: Option<Duration>) -> HostWatchdog {
        HostWatchdog::start(self.path(), self.dir.path().to_owned(), claim).unwrap()
    }
}

fn grant(lease: &LeaseGuard, ms: u64) {
    let order = AssignmentVersion { ticket: Ticket(1), generation: Gen(1) };
    lease.update(|lease| lease.grant(Some(Lease::For { ms }), order, clock::now()));
}

/// Waits for the end of the lease and of a running write.
fn ends(lease: &LeaseGuard) {
    while lease.right().holds() {
        std::thread::sleep(Duration::from_millis(10));
    }
    std::thread::sleep(FEED_EVERY);
}

fn status(writable: bool) -> PrimaryStatus {
    PrimaryStatus { writable, ..PrimaryStatus::default() }
}

#[test]
fn the_device_is_fed_on_a_primary_only() {
    let fake = FakeDevice::new();
    let watchdog = fake.watchdog(None);
    fake.stays();
    let lease = LeaseGuard::default();
    watchdog.attach(lease.clone(), no_server());
    lease.set_status(status(false));
    fake.stays();
    assert_eq!(fake.text(), "");
    grant(&lease, 60_000);
    lease.set_status(status(true));
    fake.is_fed();
    lease.set_status(status(false));
    fake.becomes("disarmed", |text| text.ends_with('V'));
    fake.stays();
    lease.set_status(status(true));
    fake.is_fed();
    drop(watchdog);
    fake.becomes("disarmed", |text| text.ends_with('V'));
}

/// The lease has ended, and no process of PostgreSQL is left.
#[test]
fn a_successful_fence_disarms() {
    let fake = FakeDevice::new();
    let watchdog = fake.watchdog(None);
    let lease = LeaseGuard::default();
    watchdog.attach(lease.clone(), no_server());
    grant(&lease, 2000);
    lease.set_status(status(true));
    fake.is_fed();
    fake.becomes("disarmed", |text| text.ends_with('V'));
}

/// A process that cannot be ended: here one with the name of the server.
#[test]
fn a_fence_that_hangs_is_not_fed_and_stays_armed() {
    let fake = FakeDevice::new();
    let program = fake.dir.path().join("postgres");
    fs::copy("/bin/sleep", &program).unwrap();
    let mut child = std::process::Command::new(&program)
        .arg("60")
        .current_dir(fake.dir.path())
        .spawn()
        .unwrap();
    let data_dir = fs::canonicalize(fake.dir.path()).unwrap();
    let watchdog = HostWatchdog::start(fake.path(), data_dir, None).unwrap();
    let lease = LeaseGuard::default();
    watchdog.attach(lease.clone(), no_server());
    grant(&lease, 2000);
    lease.set_status(status(true));
    fake.is_fed();
    ends(&lease);
    fake.stays();
    // A new lease resumes the writes. The end of the lease, and of the keeper, leave the device armed.
    grant(&lease, 2000);
    fake.is_fed();
    ends(&lease);
    fake.stays();
    drop(watchdog);
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(fake.text().chars().all(|c| c == '.'), "{}", fake.text());
}

/// A restarted keeper writes to the device that the last one has left armed, until the time for its first claim ends.
#[test]
fn a_restart_feeds_at_once() {
    let fake = FakeDevice::new();
    let watchdog = fake.watchdog(Some(Duration::from_secs(1)));
    fake.is_fed();
    fake.becomes("disarmed", |text| text.ends_with('V'));
    drop(watchdog);
    let watchdog = fake.watchdog(Some(Duration::from_mins(1)));
    fake.is_fed();
    let lease = LeaseGuard::default();
    watchdog.attach(lease.clone(), no_server());
    fake.is_fed();
    lease.set_status(status(false));
    fake.becomes("disarmed", |text| text.ends_with('V'));
}

#[tokio::test]
async fn the_first_claim_outlasts_a_slow_join() {
    let (fake, claim) = (FakeDevice::new(), Duration::from_secs(1));
    let watchdog = fake.watchdog(Some(claim));
    super::prolong_during(Some(&watchdog), tokio::time::sleep(claim * 2)).await;
    assert!(!fake.text().contains('V'), "{}", fake.text());
    fake.becomes("disarmed", |text| text.ends_with('V'));
}

#[test]
fn an_unusable_device_causes_a_warning() {
    let fake = FakeDevice::new();
    let missing = fake.dir.path().join("none");
    let watchdog =
        HostWatchdog::start(missing.clone(), fake.dir.path().to_owned(), Some(LIMIT)).unwrap();
    let deadline = Instant::now() + LIMIT;
    let warning = loop {
        assert!(Instant::now() < deadline, "no warning");
        if let Some(warning) = watchdog.warning() {
            break warning;
        }
        std::thread::sleep(Duration::from_millis(10));
    };
    assert!(warning.contains("none: it cannot be used"), "{warning}");
    // The device appears later.
    fs::write(&missing, "").unwrap();
    while watchdog.warning().is_some() {
        assert!(Instant::now() < deadline, "{:?}", watchdog.warning());
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn only_a_primary_without_lease_is_reset() {
    let wanted = |writable, excused, remains| FeedingState { writable, excused }.wanted(|| remains);
    for remains in [false, true] {
        assert_eq!(wanted(false, false, remains), DeviceAction::Off);
        assert_eq!(wanted(false, true, remains), DeviceAction::Off);
        assert_eq!(wanted(true, true, remains), DeviceAction::Fed);
    }
    assert_eq!(wanted(true, false, true), DeviceAction::Hungry);
    assert_eq!(wanted(true, false, false), DeviceAction::Off);
}

/// The checkpoint of a planned stop may take longer than the lease. A stop because the lease has ended, or one that
/// never completes, does not delay the reset.
#[test]
fn a_stop_that_started_during_the_lease_delays_the_reset() {
    let now = Instant::now();
    let mut stop = KnownStop::default();
    assert!(!stop.observe(true, true, now));
    assert!(stop.observe(false, true, now));
    assert!(stop.observe(false, false, now + LONGEST_STOP / 2));
    assert!(!stop.observe(false, false, now + LONGEST_STOP));
    assert!(!stop.observe(true, true, now));
    assert!(!stop.observe(false, false, now));
    assert!(!stop.observe(false, true, now));
}

#[test]
fn a_stop_is_excused_as_long_as_its_checkpoint_advances() {
    let (mut stop, mut now) = (KnownStop::default(), Instant::now());
    stop.record_progress(Some(Millis(0)), now);
    assert!(!stop.observe(true, true, now), "the checkpoint before the stop excuses nothing");
    assert!(stop.observe(false, true, now));
    for step in 1..1000 {
        now += LONGEST_STOP / 2;
        stop.record_progress(Some(Millis(step)), now);
        assert!(stop.observe(false, false, now));
    }
    now += LONGEST_STOP;
    stop.record_progress(Some(Millis(999)), now);
    assert!(!stop.observe(false, false, now));
}

fn facts(dir: &Path, files: &[(&str, &str)]) -> DeviceFacts {
    for (name, content) in files {
        fs::write(dir.join(name), content).unwrap();
    }
    DeviceFacts::read_in(dir)
}

#[test]
fn an_unsuitable_timeout_causes_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let timers = GroupSettings::default().timers();
    let problem = |facts: &DeviceFacts| problem(facts, Some(&timers)).unwrap_or_default();
    let unknown = facts(dir.path(), &[]);
    assert!(
        problem(&unknown).contains("cannot read its timeout from /sys"),
        "{}",
        problem(&unknown)
    );
    assert!(problem(&unknown).contains("2500 ms"));
    let short = facts(dir.path(), &[("timeout", "2\n"), ("nowayout", "0\n")]);
    assert_eq!(short, DeviceFacts { timeout: Some(Duration::from_secs(2)), nowayout: false });
    assert_eq!(problem(&short), "");
    let long = facts(dir.path(), &[("timeout", "60\n")]);
    assert!(problem(&long).contains("(60000 ms) is longer than"), "{}", problem(&long));
    let stubborn = facts(dir.path(), &[("timeout", "2\n"), ("nowayout", "1\n")]);
    assert!(problem(&stubborn).contains("nowayout"));
    // This path is not a device.
    assert_eq!(DeviceFacts::read(dir.path(), Path::new("/sys")), DeviceFacts::default());
}
