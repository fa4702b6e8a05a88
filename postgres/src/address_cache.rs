//! The last addresses of host names in a file, so that a keeper or monitor can start while no name server answers.
//! A file that is missing or damaged is replaced.

use crate::durable;
use crate::owner::SystemUser;
use program::names;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

/// In the state directory of a keeper, and the data directory of a monitor.
pub const FILE: &str = "addresses.json";

/// Reads the file, and starts a task that keeps it current. Blocks on the disk.
pub fn keep_in(dir: &Path, owner: SystemUser) {
    let path = dir.join(FILE);
    let text = std::fs::read(&path).unwrap_or_default();
    let stored: BTreeMap<String, Vec<IpAddr>> = serde_json::from_slice(&text).unwrap_or_default();
    for (host, addresses) in stored {
        names::remember(&host, addresses.into_iter());
    }
    let store = move || {
        let text = serde_json::to_vec_pretty(&names::all_known()).unwrap_or_default();
        if let Err(error) = durable::write(&path, &text, 0o600, &owner) {
            tracing::warn!("{error}; the next start may need a name server");
        }
    };
    let mut changes = names::changes();
    program::tasks::spawn_lasting("address-cache", async move {
        while changes.changed().await.is_ok() {
            drop(tokio::task::spawn_blocking(store.clone()).await);
        }
    });
}
