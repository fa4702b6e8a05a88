//! When a keeper last read the archive without finding a takeover. The next keeper process continues the lease of the site
//! from there. The file need not survive a crash of the host, since PostgreSQL does not either.

use crate::clock;
use fsm::Millis;
use serde::{Deserialize, Serialize};
use std::path::Path;

const FILE: &str = "site.look";

/// A time of the present boot.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct LastReading {
    boot: String,
    at: Millis,
}

pub(super) fn save(state_dir: &Path, at: Millis) {
    let observed = LastReading { boot: clock::boot_id(), at };
    let written = serde_json::to_vec(&observed).map_err(std::io::Error::other);
    // Without it, the next process has to read the archive before its primary continues.
    if let Err(error) = written.and_then(|text| std::fs::write(state_dir.join(FILE), text)) {
        tracing::debug!("cannot write {FILE}: {error}");
    }
}

pub(super) fn load(state_dir: &Path) -> Option<Millis> {
    let text = std::fs::read(state_dir.join(FILE)).ok()?;
    let observed: LastReading = serde_json::from_slice(&text).ok()?;
    (observed.boot == clock::boot_id() && observed.at <= clock::now()).then_some(observed.at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_of_another_boot_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(load(dir.path()), None);
        save(dir.path(), Millis(7));
        assert_eq!(load(dir.path()), Some(Millis(7)));
        std::fs::write(dir.path().join(FILE), r#"{"boot":"another","at":7}"#).unwrap();
        assert_eq!(load(dir.path()), None);
        std::fs::write(dir.path().join(FILE), "").unwrap();
        assert_eq!(load(dir.path()), None);
    }
}
