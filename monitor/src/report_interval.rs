//! A monitor with more nodes than its cores can answer stretches the report interval of healthy standbys. Primaries keep
//! theirs, so leases and failovers are unchanged.
//!
//! It depends on the number of nodes and not on the measured load, so it is predictable and holds from the start.

use std::sync::atomic::{AtomicBool, Ordering};

/// So many reports a second take about a third of a core.
const REPORTS_PER_CORE: u64 = 3000;
const NOTICE: &str = "the monitor has many nodes for its cores, so healthy standbys report less often; failover is as fast as otherwise";

/// Whether the interval is stretched.
#[derive(Debug)]
pub struct ReportStretch {
    most_per_minute: u64,
    is_on: AtomicBool,
}

impl Default for ReportStretch {
    fn default() -> Self {
        let cores =
            std::thread::available_parallelism().ok().and_then(|it| u64::try_from(it.get()).ok());
        Self {
            most_per_minute: cores.unwrap_or(1) * REPORTS_PER_CORE * 60,
            is_on: AtomicBool::new(false),
        }
    }
}

impl ReportStretch {
    /// Takes the number of reports that all nodes would send at their usual intervals.
    pub(crate) fn update(&self, per_minute: u64) {
        let is_on = per_minute > self.most_per_minute;
        match (self.is_on.swap(is_on, Ordering::Relaxed), is_on) {
            (false, true) => {
                tracing::warn!("{NOTICE}");
                use_huge_pages(true);
            }
            (true, false) => tracing::info!("all nodes report at their usual intervals again"),
            (false, false) | (true, true) => {}
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    pub(crate) fn warning(&self) -> Option<String> {
        self.is_on().then(|| NOTICE.to_owned())
    }
}

/// Huge pages save a monitor with many nodes time, and would double the memory of one with few.
pub fn use_huge_pages(wanted: bool) {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(!wanted) {
        tracing::debug!("cannot set the use of huge pages: {error}");
    }
}
