//! How a server was last started, by its `postmaster.opts`, and which configuration file it has read then.

use super::conf::EffectiveConfig;
use super::{is_same, of_package};
use crate::config::START_FILE;
use crate::datadir::DataDir;
use std::fs;
use std::path::{Path, PathBuf};

/// Options of `postgres` that are short forms of settings.
const SHORT: [(&str, &str); 5] = [
    ("-p", "port"),
    ("-h", "listen_addresses"),
    ("-k", "unix_socket_directories"),
    ("-N", "max_connections"),
    ("-B", "shared_buffers"),
];

/// The options of the server's last start: the directory, the configuration file, and settings.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct StartOptions {
    home: Option<PathBuf>,
    config: Option<PathBuf>,
    pub(super) settings: Vec<(String, String)>,
}

impl StartOptions {
    pub(super) fn of(dir: &DataDir) -> Self {
        Self::read(&fs::read_to_string(dir.join("postmaster.opts")).unwrap_or_default())
    }

    /// Parses `postmaster.opts`.
    fn read(text: &str) -> Self {
        let mut started = Self::default();
        let mut words = text.trim_end().split('"').skip(1).step_by(2);
        while let Some(word) = words.next() {
            let setting = match word {
                "-D" => {
                    started.home = words.next().map(PathBuf::from);
                    continue;
                }
                // pg_upgrade has started that server, with settings of its own.
                "-b" => return Self::default(),
                "-c" => words.next(),
                _ if let Some((_, name)) = SHORT.iter().find(|(option, _)| *option == word) => {
                    let value = words.next().unwrap_or_default().to_owned();
                    started.settings.push(((*name).to_owned(), value));
                    continue;
                }
                _ => word.strip_prefix("--").or_else(|| word.strip_prefix("-c")),
            };
            let Some((name, value)) = setting.and_then(|setting| setting.split_once('=')) else {
                continue;
            };
            match name.replace('-', "_").as_str() {
                // That one only adds the managed file.
                "config_file" if value.ends_with(START_FILE) => {}
                "config_file" => started.config = Some(PathBuf::from(value)),
                name => started.settings.push((name.to_ascii_lowercase(), value.to_owned())),
            }
        }
        started
    }

    /// The `postgresql.conf` that is in effect, and the directory for files that it does not name.
    pub(super) fn find(&self, dir: &DataDir) -> Option<(PathBuf, PathBuf)> {
        let home = self.home.as_deref().filter(|home| home.is_absolute() && home.is_dir());
        let named = self.config.clone().or_else(|| Some(home?.join("postgresql.conf")));
        if let Some(named) = named.filter(|file| file.is_file() && !self.is_of_another(file, dir)) {
            return Some((named, home.unwrap_or(dir.path()).to_owned()));
        }
        let own = Some(dir.join("postgresql.conf")).filter(|file| file.is_file());
        Some((own.or_else(|| of_package(dir))?, dir.path().to_owned()))
    }

    /// Whether a server with these options would use another data directory of this host. A copy has those of its original.
    fn is_of_another(&self, config: &Path, dir: &DataDir) -> bool {
        let given = self.settings.iter().rfind(|(name, _)| name == "data_directory");
        let used = (given.map(|(_, value)| PathBuf::from(value)))
            .or_else(|| EffectiveConfig::read(config).ok()?.data_directory)
            .or_else(|| self.home.clone())
            .unwrap_or_else(|| config.with_file_name(""));
        used.join("PG_VERSION").exists() && !is_same(&used, dir.path())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_options_of_the_last_start_are_ignored() {
        damage::check_text("postmaster.opts", |text| {
            let started = StartOptions::read(text);
            assert!(
                started.settings.iter().all(|(name, value)| !(name.clone() + value).contains('"'))
            );
            started.home.is_some()
        });
    }

    #[test]
    fn options_of_the_last_start_are_read() {
        let path = |text: &str| Some(PathBuf::from(text));
        let read = |text: &str| {
            let started = StartOptions::read(text);
            (started.home, started.config, started.settings.len())
        };
        assert_eq!(read("postgres \"-D\" \"/d\"\n"), (path("/d"), None, 0));
        assert_eq!(read("postgres \"--config-file=/c\"\n"), (None, path("/c"), 0));
        assert_eq!(read("postgres \"-cconfig_file=/c\" \"-p\" \"1\"\n"), (None, path("/c"), 1));
        assert_eq!(read(""), (None, None, 0));
    }

    #[test]
    fn options_count_only_for_the_directory_that_they_lead_to() {
        let base = tempfile::tempdir().unwrap();
        let [old, new, etc] = ["old", "new", "etc"].map(|name| base.path().join(name));
        let config = |dir: &Path| dir.join("postgresql.conf");
        let point = |dir: &Path, to: &Path| {
            fs::write(config(dir), format!("data_directory = '{}'", to.display())).unwrap();
        };
        for dir in [&old, &new] {
            fs::create_dir(dir).unwrap();
            fs::write(dir.join("PG_VERSION"), "15").unwrap();
            fs::write(config(dir), "").unwrap();
        }
        fs::create_dir(&etc).unwrap();
        point(&etc, &old);
        let found = |home: Option<&Path>, named: Option<&Path>| {
            let (home, config) = (home.map(Path::to_owned), named.map(config));
            StartOptions { home, config, settings: Vec::new() }.find(&DataDir::new(&new))
        };
        let own = Some((config(&new), new.clone()));
        assert_eq!(found(Some(&old), Some(&old)), own, "a copy of Patroni's");
        assert_eq!(found(None, Some(&old)), own);
        assert_eq!(found(Some(&old), Some(&etc)), own, "a copy of Debian's");
        assert_eq!(found(Some(Path::new(".")), None), own);
        point(&old, &new);
        assert_eq!(found(Some(&old), None), Some((config(&old), old.clone())), "moved data");
    }
}
