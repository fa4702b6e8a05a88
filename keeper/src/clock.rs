//! The clock for leases: `CLOCK_BOOTTIME`, which continues while the machine is suspended.

use fsm::Millis;

pub fn now() -> Millis {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    let nanos = u64::try_from(time.tv_nsec).unwrap_or_default();
    Millis(seconds.saturating_mul(1000).saturating_add(nanos / 1_000_000))
}

/// Identifies the present boot of this machine.
pub fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}
