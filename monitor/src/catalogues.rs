//! The catalogues of PostgreSQL's settings, which are larger than all else that a group holds. Each group gets its own
//! from its keepers, so that no formation can affect another. Equal ones share their memory.

use crate::budget::RateBudget;
use shared::pgsettings::SettingCatalogue;
use std::collections::HashSet;
use std::sync::{Arc, Mutex, PoisonError};

/// The catalogues of all groups.
#[derive(Debug, Default)]
pub struct SharedCatalogues {
    known: Mutex<HashSet<Arc<SettingCatalogue>>>,
    /// The groups that request one before an operator needs it.
    pub(crate) requests: RateBudget<100, 20>,
}

impl SharedCatalogues {
    /// Replaces a catalogue by an equal one that another group has.
    pub(crate) fn share(&self, catalogue: &mut Arc<SettingCatalogue>) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(equal) = known.get(catalogue) {
            *catalogue = Arc::clone(equal);
        } else {
            known.retain(|other| Arc::strong_count(other) > 1);
            known.insert(Arc::clone(catalogue));
        }
    }
}
