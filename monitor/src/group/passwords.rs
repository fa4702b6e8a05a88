//! The passwords of the roles in a formation's servers.

use shared::api::RolePasswords;
use shared::report::HeldPasswords;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A probe tries each, within its time limit.
pub const MOST_FORMER: usize = 8;

/// The passwords of a formation.
#[derive(Debug)]
pub struct GroupPasswords(Mutex<PasswordState>);

impl GroupPasswords {
    pub(crate) fn new(present: RolePasswords) -> Self {
        Self(Mutex::new(PasswordState { tag: present.tag(), present, former: Vec::new() }))
    }

    pub(crate) fn present(&self) -> RolePasswords {
        self.lock().present.clone()
    }

    /// The present ones if the keeper has others.
    pub(crate) fn in_place_of(&self, held: HeldPasswords) -> Option<Box<RolePasswords>> {
        let state = self.lock();
        (state.tag != held.tag).then(|| Box::new(state.present.clone()))
    }

    /// Those of the monitor's role, the newest first.
    pub(crate) fn of_probes(&self) -> Vec<String> {
        let state = self.lock();
        [state.present.monitor.clone()].into_iter().chain(state.former.clone()).collect()
    }

    pub(crate) fn set(&self, present: RolePasswords) {
        let mut state = self.lock();
        if state.present != present {
            let mut former = std::mem::take(&mut state.former);
            former.insert(0, state.present.monitor.clone());
            former.truncate(MOST_FORMER);
            *state = PasswordState { tag: present.tag(), present, former };
        }
    }

    fn lock(&self) -> MutexGuard<'_, PasswordState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
struct PasswordState {
    present: RolePasswords,
    tag: u32,
    /// Those of the monitor's role, the newest first, for probes of servers that have not replayed the changes.
    former: Vec<String>,
}
