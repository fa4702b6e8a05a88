//! The watchdog: a Linux device that resets the whole host unless it is written to in time
//! (Documentation/watchdog/watchdog-api.rst of the kernel). It covers cases that the guard cannot: a frozen host or
//! keeper, and a PostgreSQL that cannot be killed.
//!
//! What must hold: the device is armed (by opening it) only while this PostgreSQL may accept writes. A separate
//! thread writes to it, which waits for no disk, no PostgreSQL and no monitor. It writes as long as the lease is
//! valid, and stops if PostgreSQL is still running after the lease has ended. It disarms the device by the magic
//! close if there is nothing to protect, and when the keeper ends normally. A killed keeper leaves it armed, and the
//! next keeper writes to it immediately. A device that does not work causes a warning and never prevents the node
//! from serving. Not here: the lease ([`crate::fencing::guard`]), and setting the device's timeout, which would need an ioctl
//! and so `unsafe`.

mod device;

use super::guard::LeaseGuard;
use crate::limits::LONGEST_STOP;
use device::{WatchdogDevice, problem};
use fsm::Millis;
use postgres::postmaster::Postmaster;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The shortest timeout of a device is one second; this is four times in that period.
pub(crate) const FEED_EVERY: Duration = Duration::from_millis(250);
/// How often a closed device is checked.
const DEVICE_POLL: Duration = Duration::from_secs(10);
/// The thread takes each message at once.
const MESSAGES: usize = 4;

/// What the other tasks know of PostgreSQL.
#[derive(Debug)]
pub struct WatchedServer {
    pub postmaster: watch::Receiver<Option<Postmaster>>,
    pub stop_advanced: watch::Receiver<Option<Millis>>,
}

enum FeedingMessage {
    Prolong,
    Attach(LeaseGuard, WatchedServer),
    End,
}

/// The watchdog of this host. Dropping it disarms the device, unless PostgreSQL is running without a valid lease or
/// the keeper ends by a panic.
#[derive(Debug)]
pub struct HostWatchdog {
    messages: SyncSender<FeedingMessage>,
    thread: Option<JoinHandle<()>>,
    warning: watch::Receiver<Option<String>>,
}

impl HostWatchdog {
    /// Starts to protect the server in a data directory (canonical path). `claim` is set if it may be running as a
    /// primary; this is the time that it has to prove its lease (docs/internals/safety.md, rule 13). The device is
    /// armed immediately, since the last keeper may have left it armed.
    pub fn start(device: PathBuf, data_dir: PathBuf, claim: Option<Duration>) -> io::Result<Self> {
        let (messages, inbox) = sync_channel(MESSAGES);
        let (sender, warning) = watch::channel(None);
        let keeping = FeedingThread {
            device: WatchdogDevice::new(device),
            data_dir,
            claim,
            claimed: claim.map(|claim| Instant::now() + claim),
            attached: None,
            stop: KnownStop::default(),
            warning: sender,
            observed_at: None,
        };
        let thread = std::thread::Builder::new().name("watchdog".to_owned());
        let thread = thread.spawn(move || keeping.run(&inbox))?;
        Ok(Self { messages, thread: Some(thread), warning })
    }

    /// From this call on, the lease of the agent and the guard decides.
    pub fn attach(&self, lease: LeaseGuard, server: WatchedServer) {
        self.send(FeedingMessage::Attach(lease, server));
    }

    /// The warning for the operator.
    pub fn warning(&self) -> Option<String> {
        self.warning.borrow().clone()
    }

    fn send(&self, message: FeedingMessage) {
        // The channel is closed only if the thread has ended.
        drop(self.messages.try_send(message));
    }
}

/// Prolongs the first claim while the keeper calls its monitors, each of which may take its whole time limit. The guard's
/// claim begins only afterwards. A keeper that hangs prolongs nothing.
pub async fn prolong_during<T>(
    watchdog: Option<&HostWatchdog>,
    call: impl Future<Output = T>,
) -> T {
    let Some(watchdog) = watchdog else { return call.await };
    let mut call = std::pin::pin!(call);
    loop {
        watchdog.send(FeedingMessage::Prolong);
        if let Ok(result) = tokio::time::timeout(FEED_EVERY, &mut call).await {
            return result;
        }
    }
}

impl Drop for HostWatchdog {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }
        self.send(FeedingMessage::End);
        if let Some(Err(_)) = self.thread.take().map(JoinHandle::join) {
            tracing::error!("the thread of the watchdog has panicked");
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DeviceAction {
    /// Armed, and written to in time.
    Fed,
    /// Neither written to nor disarmed: the device resets the host if this lasts.
    Hungry,
    Off,
}

/// The facts that decide about the next write.
#[derive(Clone, Copy, Debug)]
struct FeedingState {
    /// PostgreSQL may accept writes.
    writable: bool,
    /// The lease is valid, or a stop that started during the lease or the first claim is still in progress.
    excused: bool,
}

impl FeedingState {
    /// `remains` returns whether any server process is left; called only if that matters.
    fn wanted(self, remains: impl FnOnce() -> bool) -> DeviceAction {
        if !self.writable {
            DeviceAction::Off
        } else if self.excused {
            DeviceAction::Fed
        } else if remains() {
            DeviceAction::Hungry
        } else {
            DeviceAction::Off
        }
    }
}

/// A stop of PostgreSQL by the keeper, which first removes the postmaster from the guard's channel. A planned stop
/// may continue after the end of the lease, as long as its checkpoint advances.
#[derive(Debug, Default)]
struct KnownStop {
    was_running: bool,
    until: Option<Instant>,
    advanced: Option<Millis>,
}

impl KnownStop {
    fn record_progress(&mut self, advanced: Option<Millis>, now: Instant) {
        if std::mem::replace(&mut self.advanced, advanced) != advanced {
            self.until = self.until.map(|_| now + LONGEST_STOP);
        }
    }

    fn observe(&mut self, running: bool, holds: bool, now: Instant) -> bool {
        if running {
            self.until = None;
        } else if self.was_running && holds {
            self.until = Some(now + LONGEST_STOP);
        }
        self.was_running = running;
        self.until.is_some_and(|until| now < until)
    }
}

/// The thread that writes to the device.
struct FeedingThread {
    device: WatchdogDevice,
    data_dir: PathBuf,
    claim: Option<Duration>,
    claimed: Option<Instant>,
    attached: Option<(LeaseGuard, WatchedServer)>,
    stop: KnownStop,
    warning: watch::Sender<Option<String>>,
    observed_at: Option<Instant>,
}

impl FeedingThread {
    fn run(mut self, inbox: &Receiver<FeedingMessage>) {
        loop {
            let wanted = self.wanted();
            self.obey(wanted);
            self.warn();
            match inbox.recv_timeout(FEED_EVERY) {
                Ok(FeedingMessage::Prolong) => {
                    self.claimed = self.claim.map(|claim| Instant::now() + claim);
                }
                Ok(FeedingMessage::Attach(lease, server)) => {
                    self.attached = Some((lease, server));
                }
                Err(RecvTimeoutError::Timeout) => {}
                Ok(FeedingMessage::End) | Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        match self.wanted() {
            DeviceAction::Fed | DeviceAction::Off => self.device.disarm(),
            DeviceAction::Hungry => {
                tracing::error!("PostgreSQL still runs without a lease: the watchdog stays armed");
            }
        }
    }

    fn wanted(&mut self) -> DeviceAction {
        let seen = self.see();
        let data_dir = &self.data_dir;
        seen.wanted(|| !postgres::process::postgres_in(data_dir).is_empty())
    }

    fn see(&mut self) -> FeedingState {
        let now = Instant::now();
        let claimed = self.claimed.is_some_and(|until| now < until);
        let Some((lease, server)) = &self.attached else {
            return FeedingState { writable: self.claimed.is_some(), excused: claimed };
        };
        let holds = lease.right().holds();
        self.stop.record_progress(*server.stop_advanced.borrow(), now);
        let stopping = self.stop.observe(server.postmaster.borrow().is_some(), holds, now);
        match lease.status() {
            None => FeedingState { writable: self.claimed.is_some(), excused: holds || claimed },
            Some(status) => FeedingState { writable: status.writable, excused: holds || stopping },
        }
    }

    fn obey(&mut self, wanted: DeviceAction) {
        match wanted {
            DeviceAction::Fed => self.device.feed(),
            // Closing this device would not disarm it, and it would reset a healthy host.
            DeviceAction::Off if self.device.is_for_ever() => self.device.feed(),
            DeviceAction::Off => self.device.disarm(),
            DeviceAction::Hungry => self.device.starve(),
        }
    }

    fn warn(&mut self) {
        let now = Instant::now();
        if self.observed_at.is_none_or(|at| now.duration_since(at) >= DEVICE_POLL) {
            self.device.observe();
            self.observed_at = Some(now);
        }
        let timers = self.attached.as_ref().and_then(|(lease, _)| lease.status()?.timers);
        let text = self.device.problem().or_else(|| problem(&self.device.facts(), timers.as_ref()));
        let text = text.map(|text| format!("the watchdog {}: {text}", self.device.name()));
        let Some(shown) = &text else {
            self.warning.send_replace(None);
            return;
        };
        if self.warning.borrow().as_ref() != Some(shown) {
            tracing::warn!("{shown}");
            self.warning.send_replace(text);
        }
    }
}

#[cfg(test)]
mod tests;
