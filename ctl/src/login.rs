//! The monitors that a user has logged in to: URLs and tokens, in a file that only the user can read.

use client::MonitorUrl;
use postgres::durable;
use postgres::owner::SystemUser;
use serde::{Deserialize, Serialize};
use shared::api::MonitorList;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// Below the user's directory for configurations.
const FILE: &str = "pgtandem/login.json";

/// A monitor with the user's token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredLogin {
    /// Its URLs.
    pub monitor: Vec<String>,
    /// The token.
    pub token: String,
    /// The URLs of all monitors, as they last listed them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub listed: Vec<String>,
}

impl std::fmt::Debug for StoredLogin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StoredLogin({:?}, token hidden)", self.monitor)
    }
}

impl StoredLogin {
    /// Takes the URLs of a list. A token that is used with HTTPS is never sent without.
    pub fn learn(&mut self, list: &MonitorList) {
        let is_secure = self.monitor.iter().any(|url| url.starts_with("https://"));
        let urls =
            list.monitors.iter().filter_map(|it| it.url.as_ref()?.parse::<MonitorUrl>().ok());
        self.listed =
            urls.map(|url| if is_secure { url.as_https() } else { url }.to_string()).collect();
    }

    fn urls(&self) -> impl Iterator<Item = &String> {
        self.monitor.iter().chain(&self.listed)
    }

    /// Adds those of its URLs that are missing.
    pub fn add_monitors(&self, monitors: &mut Vec<MonitorUrl>) {
        for url in self.urls().filter_map(|url| url.parse::<MonitorUrl>().ok()) {
            if !monitors.contains(&url) {
                monitors.push(url);
            }
        }
    }
}

/// All logins of the user, the newest first. The newest is the default.
#[derive(Default, Serialize, Deserialize)]
pub struct StoredLogins {
    #[serde(default)]
    logins: Vec<StoredLogin>,
}

impl StoredLogins {
    /// Reads the user's file.
    pub fn load() -> Result<Self, String> {
        match path() {
            Ok(path) => Self::read(&path),
            // Without a home directory there are no logins.
            Err(_) => Ok(Self::default()),
        }
    }

    fn read(path: &Path) -> Result<Self, String> {
        let unusable = |why: &dyn std::fmt::Display| {
            format!("cannot use {}: {why}; log in again with 'pgtandem login URL'", path.display())
        };
        match program::input::read(path) {
            Ok(text) if text.is_empty() => Ok(Self::default()),
            Ok(text) => serde_json::from_slice(&text).map_err(|error| unusable(&error)),
            // After `sudo -u` or setpriv, HOME may be that of another user, whose logins are not for this one.
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) =>
            {
                Ok(Self::default())
            }
            Err(error) => Err(unusable(&error)),
        }
    }

    /// The login for one of these URLs; without URLs, the newest. A token is never sent to another monitor.
    pub fn of(&self, monitors: &[MonitorUrl]) -> Option<&StoredLogin> {
        let wanted: Vec<_> = monitors.iter().flat_map(MonitorUrl::meanings).collect();
        if wanted.is_empty() {
            return self.logins.first();
        }
        let is_typed = |login: &&StoredLogin| login.monitor.iter().any(|url| wanted.contains(url));
        let is_listed = |login: &&StoredLogin| login.listed.iter().any(|url| wanted.contains(url));
        self.logins.iter().find(is_typed).or_else(|| self.logins.iter().find(is_listed))
    }

    /// Replaces the login with the same token.
    pub fn update(&mut self, login: StoredLogin) {
        if let Some(known) =
            self.logins.iter_mut().find(|it| it.token == login.token && it.monitor == login.monitor)
        {
            *known = login;
        }
    }

    /// Adds a login as the newest, in place of former ones for the same monitor.
    pub fn add(&mut self, login: StoredLogin) {
        self.remove(&login.monitor);
        self.logins.insert(0, login);
    }

    /// Removes the logins for these URLs; without URLs, all. Returns whether there was one.
    pub fn remove(&mut self, monitor: &[String]) -> bool {
        let before = self.logins.len();
        let is_other = |login: &StoredLogin| login.urls().all(|url| !monitor.contains(url));
        self.logins.retain(|login| !monitor.is_empty() && is_other(login));
        self.logins.len() < before
    }

    /// Writes the user's file.
    pub fn save(&self) -> io::Result<PathBuf> {
        let path = path()?;
        self.write(&path)?;
        Ok(path)
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        let directory = path.parent().unwrap_or(path);
        durable::create_dir(directory, 0o700, &SystemUser::current())
            .map_err(|error| io::Error::other(program::causes::in_full(&error)))?;
        crate::user_file::replace(path, &serde_json::to_vec_pretty(self)?, 0o600)
    }
}

fn path() -> io::Result<PathBuf> {
    let set = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let directory = set("XDG_CONFIG_HOME").or_else(|| Some(set("HOME")?.join(".config")));
    let missing = || io::Error::other("the variable HOME is not set");
    directory.map(|directory| directory.join(FILE)).ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    fn login(url: &str, token: &str) -> StoredLogin {
        StoredLogin { monitor: vec![url.to_owned()], token: token.to_owned(), listed: Vec::new() }
    }

    #[test]
    fn a_token_is_only_for_its_own_monitor() {
        let mut logins = StoredLogins::default();
        for (url, token) in [("https://a:1", "1"), ("https://b:1", "2"), ("https://a:1", "3")] {
            logins.add(login(url, token));
        }
        let token = |url: &[&str]| {
            let urls: Vec<MonitorUrl> = url.iter().map(|url| url.parse().unwrap()).collect();
            logins.of(&urls).map(|login| login.token.as_str())
        };
        assert_eq!(token(&[]), Some("3"), "the newest");
        assert_eq!((token(&["https://b:1"]), token(&["https://a:1"])), (Some("2"), Some("3")));
        assert_eq!((token(&["https://c:1"]), token(&["http://a:1"])), (None, None));
        assert!(logins.remove(&["https://a:1".to_owned()]) && logins.remove(&[]));
        assert!(logins.of(&[]).is_none());
    }

    #[test]
    fn the_file_of_an_earlier_release_is_read() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/released/8b7536a/login.json");
        let logins = StoredLogins::read(Path::new(path)).unwrap();
        let login = logins.of(&["https://127.0.0.1:15601".parse().unwrap()]).unwrap();
        assert!(login.token.starts_with("pgt1."));
    }

    #[test]
    fn the_file_is_private() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("new/login.json");
        assert!(StoredLogins::read(&path).unwrap().logins.is_empty());
        let mut logins = StoredLogins::default();
        logins.add(login("https://a:1", "1"));
        logins.write(&path).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(StoredLogins::read(&path).unwrap().logins, [login("https://a:1", "1")]);
        std::fs::write(&path, "{").unwrap();
        assert!(StoredLogins::read(&path).err().unwrap().contains("log in again"));
    }
}
