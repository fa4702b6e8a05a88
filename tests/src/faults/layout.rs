//! Which hosts a cluster has, and what runs on each.

use super::host::HostProgram;

/// Where the directories of a host are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LabStorage {
    Directories,
    Volumes,
    /// Their flushes can be delayed.
    FaultyVolumes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LabLayout {
    /// They are on the first hosts.
    pub nodes: u8,
    /// It has a host of its own. Otherwise the first three hosts have one each.
    pub has_one_monitor: bool,
    pub storage: LabStorage,
    /// The nodes run PostgreSQL 18 with `summarize_wal` and an archive command.
    pub has_summarizer: bool,
}

impl LabLayout {
    /// Their numbers.
    pub(super) fn hosts(self) -> impl Iterator<Item = u8> {
        1..=if self.has_one_monitor { self.nodes + 1 } else { self.nodes.max(3) }
    }

    /// The hosts of the monitors in the cluster's file, which needs three. With one monitor, the others do not exist.
    pub(super) fn listed_monitors(self) -> [u8; 3] {
        let first = if self.has_one_monitor { self.nodes + 1 } else { 1 };
        [first, first + 1, first + 2]
    }

    pub(super) fn runs(self, host: u8, program: HostProgram) -> bool {
        match program {
            HostProgram::Keeper => host <= self.nodes,
            HostProgram::Monitor => self.listed_monitors().contains(&host),
        }
    }

    /// The index of the first host with a monitor.
    pub(super) fn desk(self) -> usize {
        if self.has_one_monitor { self.nodes.into() } else { 0 }
    }
}

pub(super) fn dns_name(host: u8) -> String {
    format!("db{host}.test")
}
