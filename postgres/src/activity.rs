//! Whether a process of the server works. A checkpoint or a replay may take any time, so limits apply only to the time
//! in which its process does nothing.

use crate::children::{ChildRole, ServerChild};
use crate::process::{self, ProcessEffort};

/// A process that is observed from time to time.
#[derive(Clone, Debug)]
pub struct WorkWatch {
    is_wanted: fn(&ChildRole) -> bool,
    last: Option<(i32, ProcessEffort)>,
}

/// What a process has done since it was last observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessWork {
    /// It has computed, or a wait for the disk has ended.
    Advanced,
    /// It still waits for the disk.
    WaitsForDisk,
    /// It sleeps or polls, was stopped, or does not exist.
    Nothing,
}

impl WorkWatch {
    /// Observes the checkpointer.
    pub fn checkpointer() -> Self {
        Self { is_wanted: |role| *role == ChildRole::Checkpointer, last: None }
    }

    /// Observes the startup process.
    pub fn startup() -> Self {
        Self { is_wanted: |role| matches!(role, ChildRole::Startup { .. }), last: None }
    }

    /// The process, after it was observed.
    pub fn pid(&self) -> Option<i32> {
        self.last.map(|(pid, _)| pid)
    }

    /// Observes the process of this server.
    pub async fn observe(&mut self, postmaster: i32) -> ProcessWork {
        let before = self.last.take().filter(|(pid, _)| process::parent(*pid) == Some(postmaster));
        let pid = if let Some((pid, _)) = before {
            Some(pid)
        } else {
            let children = ServerChild::all(postmaster).await;
            children.iter().find(|child| (self.is_wanted)(&child.role)).map(|child| child.pid)
        };
        self.last = pid.and_then(|pid| Some((pid, process::effort(pid)?)));
        let Some((_, now)) = self.last else { return ProcessWork::Nothing };
        let before = before.map_or(now, |(_, effort)| effort);
        let waits = now.waits.saturating_sub(before.waits);
        if has_computed(now.ticks.saturating_sub(before.ticks), waits)
            || now.waits_for_disk && waits > 0
        {
            ProcessWork::Advanced
        } else if now.waits_for_disk {
            ProcessWork::WaitsForDisk
        } else {
            ProcessWork::Nothing
        }
    }
}

/// A process that polls uses processor time too, but far less than 2 ms between two sleeps. A tick has 10 ms.
fn has_computed(ticks: u64, waits: u64) -> bool {
    ticks.saturating_mul(5) > waits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpointer_that_polls_for_walsenders_does_not_work() {
        assert!(!has_computed(1, 25) && !has_computed(0, 0));
        assert!(has_computed(1, 0) && has_computed(20, 30));
    }
}
