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
        // A copy has the options of its original, whose data directory may be on this host too.
        let home =
            self.home.clone().filter(|home| home.is_dir() && !home.join("PG_VERSION").exists());
        let home = home.unwrap_or_else(|| dir.path().to_owned());
        let named = self.config.clone().unwrap_or_else(|| home.join("postgresql.conf"));
        let own = dir.join("postgresql.conf");
        if named.is_file() && (named == own || !self.is_of_another(&named, dir)) {
            return Some((named, home));
        }
        let known = own.is_file().then_some((own, home));
        known.or_else(|| Some((of_package(dir)?, dir.path().to_owned())))
    }

    /// Whether a server with this file would use another data directory of this host.
    fn is_of_another(&self, config: &Path, dir: &DataDir) -> bool {
        let named = EffectiveConfig::read(config).ok().and_then(|conf| conf.data_directory);
        !self.settings.iter().any(|(name, _)| name == "data_directory")
            && named.is_some_and(|it| it.join("PG_VERSION").exists() && !is_same(&it, dir.path()))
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
    fn a_copy_does_not_take_the_packaged_configuration_of_its_original() {
        let base = tempfile::tempdir().unwrap();
        let config = base.path().join("postgresql.conf");
        let [original, copy] = ["original", "copy"].map(|name| base.path().join(name));
        fs::create_dir(&original).unwrap();
        fs::write(original.join("PG_VERSION"), "15").unwrap();
        fs::write(&config, format!("data_directory = '{}'", original.display())).unwrap();
        let started = StartOptions { config: Some(config.clone()), ..StartOptions::default() };
        assert_eq!(started.find(&DataDir::new(&original)), Some((config, original)));
        assert_eq!(started.find(&DataDir::new(copy)), None);
    }
}
