//! Which URLs of the monitor the keeper calls, and in which order.

use client::MonitorUrl;

/// The URLs of the operator first, then those that the monitor lists. If the monitor lists `https://` URLs, that form
/// of each URL comes first, since its port has both protocols; and if it lists only those, plain HTTP is not used.
pub(crate) fn in_order(given: &[MonitorUrl], listed: &[MonitorUrl]) -> Vec<MonitorUrl> {
    let is_offered = listed.iter().any(MonitorUrl::is_https);
    let is_required = is_offered && listed.iter().all(MonitorUrl::is_https);
    let mut all: Vec<MonitorUrl> = Vec::new();
    let mut add = |url: MonitorUrl| {
        if !all.contains(&url) {
            all.push(url);
        }
    };
    for url in given.iter().chain(listed) {
        if is_offered {
            add(url.as_https());
        }
        if !is_required {
            add(url.clone());
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(given: &str, listed: &[&str]) -> Vec<String> {
        let listed: Vec<_> = listed.iter().map(|url| url.parse().unwrap()).collect();
        in_order(&[given.parse().unwrap()], &listed).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn the_keeper_moves_to_https_with_its_monitor() {
        let (plain, secure) = ("http://10.0.0.1:7432", "https://10.0.0.1:7432");
        assert_eq!(order("m", &[]), ["http://m:7432"]);
        assert_eq!(order("m", &[plain]), ["http://m:7432", plain]);
        let both = ["https://m:7432", "http://m:7432", secure, plain];
        assert_eq!(order("m", &[secure, plain]), both);
        assert_eq!(order("m", &[secure]), ["https://m:7432", secure]);
        assert_eq!(order(secure, &[secure]), [secure]);
    }
}
