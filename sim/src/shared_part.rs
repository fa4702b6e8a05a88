//! Parts of the simulated state. Copies of a simulation share a part as long as it is equal.

use foldhash::quality::FixedState;
use std::hash::{BuildHasher as _, Hash, Hasher};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

/// A part of the state. Its hash is computed only once, however many copies share it.
#[derive(Debug, Default)]
pub struct WorldPart<T>(Arc<PartInner<T>>);

#[derive(Clone, Debug, Default)]
struct PartInner<T> {
    hash: OnceLock<u64>,
    value: T,
}

impl<T> Clone for WorldPart<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> WorldPart<T> {
    /// A part that is not shared yet.
    pub fn new(value: T) -> Self {
        Self(Arc::new(PartInner { hash: OnceLock::new(), value }))
    }
}

impl<T: Clone> WorldPart<T> {
    /// The part, for a change in this copy only.
    pub fn change(&mut self) -> &mut T {
        let inner = Arc::make_mut(&mut self.0);
        inner.hash = OnceLock::new();
        &mut inner.value
    }
}

impl<T> Deref for WorldPart<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.value
    }
}

/// A hash that is the same in every thread. With the hasher of the standard library, a search would spend a fifth of
/// its time here.
pub(crate) fn number(value: &impl Hash) -> u64 {
    FixedState::default().hash_one(value)
}

impl<T: Hash> WorldPart<T> {
    fn hash_once(&self) -> u64 {
        *self.0.hash.get_or_init(|| number(&self.0.value))
    }
}

impl<T: Hash> Hash for WorldPart<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.hash_once());
    }
}

impl<T: Hash + Eq> PartialEq for WorldPart<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
            || self.hash_once() == other.hash_once() && self.0.value == other.0.value
    }
}

impl<T: Hash + Eq> Eq for WorldPart<T> {}
