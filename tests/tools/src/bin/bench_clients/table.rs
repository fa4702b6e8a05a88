//! The results as a Markdown table.

use std::fmt;
use std::time::Duration;
use tests::clients::account::ClientRecovery;
use tests::clients::{ALL, ClientKind};
use tests::harness::distribution::TimeDistribution;

/// A fault of the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PrimaryFault {
    /// SIGKILL to keeper and PostgreSQL; the host lives.
    Killed,
    /// A switchover by the operator's command.
    Switchover,
    /// Powered off with its host.
    PoweredOff,
}

const FAULTS: [PrimaryFault; 3] =
    [PrimaryFault::Killed, PrimaryFault::Switchover, PrimaryFault::PoweredOff];

impl PrimaryFault {
    fn name(self) -> &'static str {
        match self {
            Self::Killed => "killed",
            Self::Switchover => "switchover",
            Self::PoweredOff => "host off",
        }
    }
}

/// All recoveries.
#[derive(Debug, Default)]
pub(crate) struct RecoveryTable(Vec<(PrimaryFault, ClientKind, ClientRecovery)>);

impl RecoveryTable {
    /// Adds a recovery.
    pub(crate) fn add(
        &mut self,
        fault: PrimaryFault,
        client: ClientKind,
        recovery: ClientRecovery,
    ) {
        self.0.push((fault, client, recovery));
    }

    /// The cells with errors and times of one client for one fault.
    fn cells(&self, fault: PrimaryFault, client: ClientKind) -> String {
        let all = self.0.iter().filter(|(f, c, _)| *f == fault && *c == client);
        let all: Vec<_> = all.map(|(_, _, recovery)| *recovery).collect();
        let mean = |count: fn(&ClientRecovery) -> usize| {
            let sum = u32::try_from(all.iter().map(count).sum::<usize>()).unwrap_or(u32::MAX);
            let rounds = u32::try_from(all.len().max(1)).unwrap_or(u32::MAX);
            f64::from(sum) / f64::from(rounds)
        };
        let times = TimeDistribution(all.iter().map(|recovery| recovery.took).collect());
        let seconds = |percent| times.percentile(percent).unwrap_or(Duration::ZERO).as_secs_f64();
        format!(
            " {:.1} + {:.1} | {:.2} / {:.2} |",
            mean(|recovery| recovery.failed),
            mean(|recovery| recovery.unreachable),
            seconds(50),
            seconds(100)
        )
    }
}

impl fmt::Display for RecoveryTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let heads = FAULTS.map(|fault| format!(" {}: errors | p50 / max |", fault.name()));
        writeln!(f, "| client |{}", heads.concat())?;
        writeln!(f, "|---|{}", "---|---|".repeat(FAULTS.len()))?;
        for client in ALL {
            let cells = FAULTS.map(|fault| self.cells(fault, client));
            writeln!(f, "| {} |{}", client.name(), cells.concat())?;
        }
        Ok(())
    }
}
