//! A delay that doubles with each failure, up to a limit.

use std::time::Duration;

/// The delays between the attempts at one kind of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryDelays {
    first_ms: u64,
    longest_ms: u64,
}

impl RetryDelays {
    /// From the delay after the first failure, and the limit.
    pub const fn from_millis(first_ms: u64, longest_ms: u64) -> Self {
        Self { first_ms, longest_ms }
    }

    /// The delay after so many failures in a row.
    pub fn after_ms(self, failures: u32) -> u64 {
        let factor = 2_u64.saturating_pow(failures.saturating_sub(1));
        self.first_ms.saturating_mul(factor).min(self.longest_ms)
    }

    /// The same as a duration.
    pub fn after(self, failures: u32) -> Duration {
        Duration::from_millis(self.after_ms(failures))
    }

    /// Counts another failure, and returns the delay after it.
    pub fn next(self, failures: &mut u32) -> Duration {
        *failures = failures.saturating_add(1);
        self.after(*failures)
    }

    /// The limit.
    pub const fn longest_ms(self) -> u64 {
        self.longest_ms
    }

    /// The same as a duration.
    pub const fn longest(self) -> Duration {
        Duration::from_millis(self.longest_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit() {
        let delays = RetryDelays::from_millis(100, 1000);
        assert_eq!(
            [1, 2, 4, 5, u32::MAX].map(|it| delays.after_ms(it)),
            [100, 200, 800, 1000, 1000]
        );
    }
}
