//! How far the monitor has moved to HTTPS.
//!
//! A monitor with an `https://` address and no nodes requires HTTPS from its start. An existing cluster moves in two
//! steps: the keepers get the `https://` URLs and try them first, and once all of them use HTTPS, plain HTTP ends. So
//! no keeper is ever without a way to reach its monitor.

use shared::ids::{FormationId, NodeId};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};

/// The use of HTTPS by keepers and operators.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum HttpsUse {
    /// Possible, but the keepers are not told.
    Possible,
    /// The keepers use it where it works.
    Offered,
    /// Plain HTTP is only for health checks.
    Required,
}

impl HttpsUse {
    const ALL: [Self; 3] = [Self::Possible, Self::Offered, Self::Required];

    /// The name in the database.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Possible => "possible",
            Self::Offered => "offered",
            Self::Required => "required",
        }
    }

    /// Reads the name in the database.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.as_str() == name)
    }

    /// The URLs for keepers. All of them lead to a port that has both protocols.
    fn urls(self, advertised: &[String]) -> Vec<String> {
        let secure = advertised.iter().map(|url| url.replacen("http://", "https://", 1));
        let plain = advertised.iter().map(|url| url.replacen("https://", "http://", 1));
        match self {
            Self::Possible => advertised.to_vec(),
            Self::Offered => secure.chain(plain).collect(),
            Self::Required => secure.collect(),
        }
    }
}

/// The present use, and which nodes report by HTTPS.
#[derive(Debug)]
pub struct HttpsMigration {
    present: RwLock<PresentUrls>,
    /// The nodes whose newest report came by HTTPS.
    secure: Mutex<BTreeSet<(FormationId, NodeId)>>,
}

#[derive(Debug)]
struct PresentUrls {
    https: HttpsUse,
    /// The URLs of each monitor.
    advertised: Vec<Vec<String>>,
    for_keepers: Arc<[String]>,
}

impl HttpsMigration {
    /// For a monitor with these URLs.
    pub fn new(advertised: Vec<String>) -> Self {
        let (https, for_keepers) = (HttpsUse::Possible, advertised.clone().into());
        let present = RwLock::new(PresentUrls { https, advertised: vec![advertised], for_keepers });
        Self { present, secure: Mutex::default() }
    }

    /// Whether a monitor has an `https://` address.
    pub fn is_advertised(&self) -> bool {
        self.read().advertised.iter().flatten().any(|url| url.starts_with("https://"))
    }

    /// The present use.
    pub fn present(&self) -> HttpsUse {
        self.read().https
    }

    /// The URLs for keepers.
    pub fn urls(&self) -> Arc<[String]> {
        Arc::clone(&self.read().for_keepers)
    }

    /// One URL of each monitor if there are several, in the scheme that works for a keeper.
    pub fn of_each_monitor(&self, is_private: bool) -> Vec<String> {
        let present = self.read();
        if present.advertised.len() < 2 {
            return Vec::new();
        }
        let scheme = if is_private { "https" } else { "http" };
        let addresses =
            present.advertised.iter().filter_map(|urls| urls.first()?.split_once("://"));
        addresses.map(|(_, address)| format!("{scheme}://{address}")).collect()
    }

    /// Sets the use.
    pub fn set(&self, wanted: HttpsUse) {
        self.change(|present| present.https = wanted);
    }

    /// Sets the URLs of each monitor.
    pub fn set_monitors(&self, advertised: Vec<Vec<String>>) {
        self.change(|present| present.advertised = advertised);
    }

    fn read(&self) -> RwLockReadGuard<'_, PresentUrls> {
        self.present.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, change: impl FnOnce(&mut PresentUrls)) {
        let mut present = self.present.write().unwrap_or_else(PoisonError::into_inner);
        change(&mut present);
        present.for_keepers = present.https.urls(&present.advertised.concat()).into();
    }

    /// Records how a node has reported.
    pub fn record_report(&self, formation: &FormationId, node: NodeId, is_private: bool) {
        if self.present() != HttpsUse::Offered {
            return;
        }
        let mut secure = self.secure.lock().unwrap_or_else(PoisonError::into_inner);
        if is_private {
            secure.insert((formation.clone(), node));
        } else {
            secure.remove(&(formation.clone(), node));
        }
    }

    /// Whether the newest report of a node came by HTTPS.
    pub fn is_secure(&self, formation: &FormationId, node: NodeId) -> bool {
        let secure = self.secure.lock().unwrap_or_else(PoisonError::into_inner);
        secure.contains(&(formation.clone(), node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keepers_always_have_a_url_that_works() {
        let migration = HttpsMigration::new(vec!["http://m1:7432".to_owned()]);
        assert_eq!(*migration.urls(), ["http://m1:7432"]);
        migration.set(HttpsUse::Offered);
        assert_eq!(*migration.urls(), ["https://m1:7432", "http://m1:7432"]);
        migration.set(HttpsUse::Required);
        assert_eq!(*migration.urls(), ["https://m1:7432"]);
    }

    #[test]
    fn the_newest_report_counts() {
        let migration = HttpsMigration::new(Vec::new());
        let (formation, node) = ("default".parse().unwrap(), NodeId(1));
        migration.set(HttpsUse::Offered);
        for is_private in [false, true, false] {
            migration.record_report(&formation, node, is_private);
            assert_eq!(migration.is_secure(&formation, node), is_private);
        }
    }

    #[test]
    fn names_are_stored() {
        for known in HttpsUse::ALL {
            assert_eq!(HttpsUse::parse(known.as_str()), Some(known));
        }
    }
}
