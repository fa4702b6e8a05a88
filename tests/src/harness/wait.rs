//! Waits for conditions, with a time limit. The error contains the last observed state.

use anyhow::{Result, bail};
use std::time::{Duration, Instant};

/// The time limit for everything that a cluster does by itself.
pub const DEADLINE: Duration = Duration::from_mins(1);

/// Short compared with all waits, long compared with the cost of a check.
const POLL: Duration = Duration::from_millis(50);

/// The result of a check: the expected value, or a description of the present state.
pub type WaitLook<T> = std::result::Result<T, String>;

/// Repeats a check until it succeeds. An error ends the wait at once.
pub async fn eventually<T>(
    what: &str,
    limit: Duration,
    look: impl AsyncFnMut() -> Result<WaitLook<T>>,
) -> Result<T> {
    eventually_every(POLL, what, limit, look).await
}

/// The same with a different interval, for measurements.
pub async fn eventually_every<T>(
    pause: Duration,
    what: &str,
    limit: Duration,
    mut look: impl AsyncFnMut() -> Result<WaitLook<T>>,
) -> Result<T> {
    let began = Instant::now();
    loop {
        let seen = match look().await? {
            Ok(found) => return Ok(found),
            Err(seen) => seen,
        };
        if began.elapsed() > limit {
            bail!("waited {} s for {what}; last seen: {seen}", began.elapsed().as_secs());
        }
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_error_says_what_was_last_seen() {
        let mut looks = 0;
        let found = eventually("a third look", DEADLINE, async || {
            looks += 1;
            Ok(if looks == 3 { Ok(looks) } else { Err(format!("look {looks}")) })
        });
        assert_eq!(found.await.unwrap(), 3);
        let never: Result<()> = eventually("a miracle", Duration::ZERO, async || {
            Ok(Err("nothing out of the ordinary".to_owned()))
        })
        .await;
        let text = never.unwrap_err().to_string();
        assert!(text.ends_with("a miracle; last seen: nothing out of the ordinary"), "{text}");
    }
}
