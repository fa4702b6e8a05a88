//! Whether a process of the server works. A checkpoint or a replay may take any time, so limits apply only to the time
//! in which its process does nothing.

use crate::children::{ChildRole, ServerChild};
use crate::process::{self, ProcessEffort};

/// A process that is observed from time to time.
#[derive(Clone, Debug)]
pub struct WorkWatch {
    is_wanted: fn(&ChildRole) -> bool,
    last: Option<(i32, ProcessEffort)>,
    unjudged: EffortSum,
}

/// The effort of some observations. One tick says nothing, since a process that polls gets one now and then.
#[derive(Clone, Copy, Debug, Default)]
struct EffortSum {
    ticks: u64,
    waits: u64,
}

impl EffortSum {
    /// After so many sleeps the sum begins again, so that a long wait does not hide later work.
    const MOST_WAITS: u64 = 20;

    /// A process that polls uses processor time too, but far less than 2 ms between two sleeps. A tick has 10 ms.
    fn has_computed(&mut self, ticks: u64, waits: u64) -> bool {
        self.ticks = self.ticks.saturating_add(ticks);
        self.waits = self.waits.saturating_add(waits);
        let has_computed = self.ticks.saturating_sub(1).saturating_mul(5) > self.waits;
        if has_computed || self.waits >= Self::MOST_WAITS {
            *self = Self::default();
        }
        has_computed
    }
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
        Self::of(|role| *role == ChildRole::Checkpointer)
    }

    /// Observes the startup process.
    pub fn startup() -> Self {
        Self::of(|role| matches!(role, ChildRole::Startup { .. }))
    }

    fn of(is_wanted: fn(&ChildRole) -> bool) -> Self {
        Self { is_wanted, last: None, unjudged: EffortSum::default() }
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
        if self.unjudged.has_computed(now.ticks.saturating_sub(before.ticks), waits)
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

#[cfg(test)]
mod tests {
    use super::*;

    /// For each observation its ticks and waits.
    fn works(observations: &[(u64, u64)]) -> bool {
        let mut sum = EffortSum::default();
        observations.iter().any(|(ticks, waits)| sum.has_computed(*ticks, *waits))
    }

    #[test]
    fn a_process_that_polls_does_not_work_however_often_it_is_observed() {
        assert!(!works(&[(1, 25); 100]) && !works(&[(0, 0); 100]));
        assert!(!works(&[vec![(0, 1); 24], vec![(1, 1)]].concat().repeat(100)));
    }

    #[test]
    fn one_with_little_processor_time_does_also_after_a_long_wait() {
        assert!(works(&[(20, 30)]));
        assert!(works(&[vec![(0, 1); 1019], vec![(1, 0); 5]].concat()));
    }
}
