//! Notifications to the service manager (`sd_notify(3)`): ready, alive, stopping. Without a service manager they have
//! no effect.
//!
//! Only the program's main loop sends the keepalive, so a program that hangs is killed and restarted. A long step
//! does not count as a hang, up to a limit.

use sd_notify::NotifyState;
use std::time::{Duration, Instant};

/// How many keepalives are sent per watchdog timeout, so that a lost or late one does no harm.
const SIGNS: u32 = 4;
/// How often the main loop has to run without a watchdog.
const IDLE: Duration = Duration::from_mins(1);

/// The connection to the service manager.
#[derive(Debug)]
pub struct NotifyLine {
    /// The interval between keepalives; `None`: no watchdog.
    every: Option<Duration>,
    sent: Option<Instant>,
    ready: bool,
    stopping: bool,
    status: String,
}

impl NotifyLine {
    /// Reads the service manager's settings from the environment.
    pub fn open() -> Self {
        let every = sd_notify::watchdog_enabled().map(|limit| limit / SIGNS);
        Self { every, sent: None, ready: false, stopping: false, status: String::new() }
    }

    /// How long the main loop may wait before the next keepalive.
    pub fn pause(&self) -> Duration {
        self.every.unwrap_or(IDLE)
    }

    /// Reports that the program is ready. `status` is a short description of its state.
    pub fn ready(&mut self, status: &str) {
        if !self.ready {
            self.ready = true;
            tell(&NotifyState::Ready);
        }
        if self.status != status {
            status.clone_into(&mut self.status);
            tell(&NotifyState::Status(status));
        }
    }

    /// Sends a keepalive if one is due. The main loop calls this at each iteration.
    pub fn alive(&mut self) {
        let Some(every) = self.every else { return };
        let now = Instant::now();
        // The loop may call this at any time; a keepalive may be sent a little early.
        if self.sent.is_none_or(|sent| now.duration_since(sent) >= every / 2) {
            self.sent = Some(now);
            tell(&NotifyState::Watchdog);
            if self.stopping {
                // A checkpoint takes as long as it needs. The limits of a stop are the program's own.
                let more = u32::try_from((every * SIGNS).as_micros()).unwrap_or(u32::MAX);
                tell(&NotifyState::ExtendTimeoutUsec(more));
            }
        }
    }

    /// Reports that the program is shutting down.
    pub fn stopping(&mut self) {
        if !self.stopping {
            self.stopping = true;
            tell(&NotifyState::Stopping);
        }
    }

    /// Waits for a step of the main loop and sends keepalives meanwhile, up to the step's time limit.
    pub async fn alive_during<T>(&mut self, limit: Duration, work: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let mut work = Box::pin(work);
        loop {
            match tokio::time::timeout(self.pause(), &mut work).await {
                Ok(done) => return done,
                Err(_) if began.elapsed() < limit => self.alive(),
                Err(_) => {}
            }
        }
    }
}

fn tell(state: &NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(std::slice::from_ref(state)) {
        tracing::debug!("cannot notify the service manager of {state}: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(every: Duration) -> NotifyLine {
        let status = String::new();
        NotifyLine { every: Some(every), sent: None, ready: false, stopping: false, status }
    }

    #[test]
    fn signs_are_no_more_frequent_than_needed() {
        let mut line = line(Duration::from_hours(1));
        line.alive();
        let first = line.sent;
        assert!(first.is_some());
        line.alive();
        assert_eq!(line.sent, first);
    }

    #[tokio::test]
    async fn what_takes_long_is_no_hang_up_to_a_limit() {
        let signs = async |limit| {
            let mut line = line(Duration::from_millis(1));
            line.alive_during(limit, tokio::time::sleep(Duration::from_millis(50))).await;
            line.sent
        };
        assert!(signs(Duration::from_hours(1)).await.is_some());
        assert_eq!(signs(Duration::ZERO).await, None);
    }
}
