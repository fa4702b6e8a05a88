//! What the operator has configured in a data directory: the values, and the files that belong to this host.
//! All functions block on the disk.

use super::conf::EffectiveConfig;
use super::{AUTO, LayoutError};
use crate::datadir::DataDir;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Component, Path, PathBuf};

/// PostgreSQL reads these unless a setting names others.
const USUAL: [&str; 6] =
    ["postgresql.conf", AUTO, "pg_hba.conf", "pg_ident.conf", "server.crt", "server.key"];
/// Settings that name a file.
pub(super) const PLACES: [&str; 8] = [
    "hba_file",
    "ident_file",
    "ssl_cert_file",
    "ssl_key_file",
    "ssl_ca_file",
    "ssl_crl_file",
    "ssl_dh_params_file",
    "krb_server_keyfile",
];

/// The settings in the operator's files, without the managed file. Names are in lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnSettings {
    /// Those of `postgresql.conf` and its included files.
    pub beneath: BTreeMap<String, String>,
    /// Those of `ALTER SYSTEM`, which override the managed file.
    pub above: BTreeMap<String, String>,
}

impl OwnSettings {
    /// Reads the files of a data directory.
    pub fn read(dir: &DataDir) -> Result<Self, LayoutError> {
        let above = EffectiveConfig::read(&dir.join(AUTO)).unwrap_or_default().values();
        Ok(Self { beneath: EffectiveConfig::read(&dir.join("postgresql.conf"))?.values(), above })
    }

    /// The value that would apply without the managed file.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.above.get(name).or(self.beneath.get(name)).map(String::as_str)
    }
}

/// The configuration files and certificates inside a data directory, relative to it.
pub fn own_files(dir: &DataDir) -> BTreeSet<PathBuf> {
    let mut files: Vec<_> = USUAL.iter().map(|name| dir.join(name)).collect();
    for name in ["postgresql.conf", AUTO] {
        let config = EffectiveConfig::read(&dir.join(name)).unwrap_or_default();
        let named = PLACES.iter().filter_map(|name| config.value(name));
        files.extend(named.map(|file| dir.join(file)).chain(config.files.iter().cloned()));
    }
    for name in ["pg_hba.conf", "pg_ident.conf"] {
        let text = fs::read(dir.join(name)).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        files.extend(text.lines().flat_map(referred).flat_map(|name| files_at(&dir.join(name))));
    }
    let inside = |file: &PathBuf| {
        let below = file.strip_prefix(dir.path()).ok()?;
        let is_plain = below.components().all(|part| part != Component::ParentDir);
        let is_file = fs::symlink_metadata(file).is_ok_and(|meta| !meta.is_dir());
        (is_plain && is_file).then(|| below.to_owned())
    };
    files.iter().filter_map(inside).collect()
}

/// The files and directories that a line of access rules names.
fn referred(line: &str) -> Vec<&str> {
    let words = line.split('#').next().unwrap_or_default().split([' ', '\t', ',']);
    let words: Vec<_> =
        words.filter(|word| !word.is_empty()).map(|it| it.trim_matches('"')).collect();
    match words.as_slice() {
        [directive, file] if directive.starts_with("include") => vec![file],
        _ => words.iter().filter_map(|word| word.strip_prefix('@')).collect(),
    }
}

fn files_at(path: &Path) -> Vec<PathBuf> {
    super::conf::conf_files(path).unwrap_or_else(|_| vec![path.to_owned()])
}
