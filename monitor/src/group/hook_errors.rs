//! The hooks of a group that fail, for its status.

use hooks::Hook;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The problems of one formation's hooks, by [`Hook::key`].
#[derive(Clone, Debug, Default)]
pub struct HookErrors(Arc<Mutex<BTreeMap<String, String>>>);

impl HookErrors {
    /// All problems, as sentences.
    pub fn all(&self) -> Vec<String> {
        self.lock().values().cloned().collect()
    }

    /// Sets the problem of a hook; `None` removes it.
    pub fn note(&self, hook: &Hook, problem: Option<String>) {
        match problem {
            Some(problem) => self.lock().insert(hook.key().to_owned(), problem),
            None => self.lock().remove(hook.key()),
        };
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
