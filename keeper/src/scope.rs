//! Knowledge that expires with what it is about: one run of the server, one configuration, or one copy of the data. The
//! server ends these scopes, so no part has to be notified.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A span of time. The next one begins when it ends.
#[derive(Debug, Default)]
pub struct ValidityScope(Arc<AtomicU64>);

impl ValidityScope {
    pub fn value<T: Default>(&self) -> ScopedValue<T> {
        ScopedValue {
            ends: Arc::clone(&self.0),
            written_after: 0,
            value: T::default(),
            initial: T::default(),
        }
    }

    pub fn end(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// A value that is the default again whenever its scope has ended. The former one is dropped at the next change.
#[derive(Debug)]
pub struct ScopedValue<T> {
    ends: Arc<AtomicU64>,
    written_after: u64,
    value: T,
    initial: T,
}

impl<T> Deref for ScopedValue<T> {
    type Target = T;

    fn deref(&self) -> &T {
        if self.written_after == self.ends.load(Ordering::Relaxed) {
            &self.value
        } else {
            &self.initial
        }
    }
}

impl<T: Default> DerefMut for ScopedValue<T> {
    fn deref_mut(&mut self) -> &mut T {
        let ends = self.ends.load(Ordering::Relaxed);
        if self.written_after != ends {
            (self.value, self.written_after) = (T::default(), ends);
        }
        &mut self.value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_does_not_outlast_its_scope() {
        let scope = ValidityScope::default();
        let mut count = scope.value::<u8>();
        *count += 5;
        assert_eq!(*count, 5);
        scope.end();
        assert_eq!(*count, 0);
        *count += 1;
        assert_eq!(*count, 1);
    }
}
