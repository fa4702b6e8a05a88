//! The processes that a child has started end with it.

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Child;

/// The process group that a child leads. Dropping this kills all its processes; `kill_on_drop` reaches only the child.
#[derive(Debug)]
pub struct ProcessGroup(Option<Pid>);

impl ProcessGroup {
    /// The group of a child that was started with a group or a session of its own.
    pub fn of(child: &Child) -> Self {
        Self(child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())))
    }

    /// The ID of the group and of its leader, until the group is released.
    pub fn id(&self) -> Option<Pid> {
        self.0
    }

    /// Signals each process. It is no error if none is left.
    pub fn signal(&self, signal: Signal) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, signal);
        }
    }

    /// Sends no further signal. After the child was reaped, another group may get its ID.
    pub fn release(&mut self) {
        self.0 = None;
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}
