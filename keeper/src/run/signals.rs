//! The signals that stop the keeper, or reload the configuration of PostgreSQL.

use crate::agent::StopMode;
use crate::failure::KeeperFailure;
use shared::api::ApiError;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// From its creation on, these signals do not end the process. They wait for [`Self::forward`].
pub(super) struct KeeperSignals {
    term: Signal,
    int: Signal,
    quit: Signal,
    hup: Signal,
    usr2: Signal,
}

impl KeeperSignals {
    pub(super) fn catch() -> Result<Self, ApiError> {
        let failure =
            |error| KeeperFailure::Internal.error(format!("cannot handle signals: {error}"));
        let open = |kind| signal(kind).map_err(failure);
        Ok(Self {
            term: open(SignalKind::terminate())?,
            int: open(SignalKind::interrupt())?,
            quit: open(SignalKind::quit())?,
            hup: open(SignalKind::hangup())?,
            usr2: open(SignalKind::user_defined2())?,
        })
    }

    /// SIGTERM requests a planned stop, SIGINT a fast one and SIGQUIT an immediate one. SIGHUP reloads the configuration
    /// of PostgreSQL. SIGUSR2 stops only the keeper. A second SIGTERM or SIGINT requests a fast stop.
    pub(super) async fn forward(
        mut self,
        ending: watch::Sender<StopMode>,
        reload: watch::Sender<()>,
    ) {
        loop {
            let next = tokio::select! {
                // Of signals that have waited together, the fastest stop comes last, and so applies.
                biased;
                _ = self.usr2.recv() => StopMode::LeavePostgres,
                _ = self.term.recv() => {
                    if *ending.borrow() == StopMode::No { StopMode::Planned } else { StopMode::Fast }
                }
                _ = self.int.recv() => StopMode::Fast,
                _ = self.quit.recv() => StopMode::Immediate,
                _ = self.hup.recv() => {
                    reload.send_replace(());
                    continue;
                }
            };
            tracing::info!("received a signal to stop: {next:?}");
            ending.send_replace(next);
        }
    }
}
