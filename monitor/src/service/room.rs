//! The free space for a monitor's own database. A monitor with a full disk stores no decision.

use super::MonitorService;
use postgres::storage::{FreeSpace, free_space_in};
use shared::size::format_bytes;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(5);
/// A tenth of a large disk is far more than a monitor needs.
const AMPLE_BYTES: u64 = 1 << 30;

impl MonitorService {
    /// Watches the file system of `dir`, for as long as it is polled.
    pub async fn run_room_loop(self: Arc<Self>, dir: PathBuf) {
        loop {
            let dir = dir.clone();
            // The check of the database finds a disk that hangs or fails.
            if let Ok(Ok(space)) = tokio::task::spawn_blocking(|| free_space_in(dir)).await {
                self.several.shortage.send_replace(shortage(&space));
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

fn shortage(space: &FreeSpace) -> Option<String> {
    let path = space.path.display();
    if space.lacks_inodes {
        return Some(format!("{path} has no free inode"));
    }
    (space.free < AMPLE_BYTES.min(space.total / 10))
        .then(|| format!("{path} has {} free", format_bytes(space.free)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_short_below_a_tenth_and_a_gigabyte() {
        let is_short = |free_mb: u64, total_mb: u64, lacks_inodes| {
            let (free, total) = (free_mb << 20, total_mb << 20);
            shortage(&FreeSpace { path: "/m".into(), free, total, lacks_inodes }).is_some()
        };
        assert!(is_short(99, 1000, false) && !is_short(100, 1000, false));
        assert!(is_short(1000, 1 << 20, false) && !is_short(1024, 1 << 20, false));
        assert!(is_short(900, 1000, true));
    }
}
