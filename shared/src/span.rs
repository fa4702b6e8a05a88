//! Durations as people read them.

/// A rounded duration, such as `250 ms`, `3.2 s` or `5 min`.
pub fn format_ms(ms: u64) -> String {
    let (seconds, tenths) = (ms / 1000, ms % 1000 / 100);
    match seconds {
        0 => format!("{ms} ms"),
        1..10 if tenths > 0 => format!("{seconds}.{tenths} s"),
        1..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// The same for a [`std::time::Duration`].
pub fn format_duration(duration: std::time::Duration) -> String {
    format_ms(duration.as_millis().try_into().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_size_has_its_unit() {
        let shown =
            [999, 3000, 3250, 77_826, 600_000, 9_000_000, 200_000_000].map(super::format_ms);
        assert_eq!(shown, ["999 ms", "3 s", "3.2 s", "77 s", "10 min", "2 h", "2 days"]);
    }
}
