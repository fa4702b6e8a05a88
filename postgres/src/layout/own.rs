//! What the operator has configured in a data directory: the values, and the files that belong to this host.
//! All functions block on the disk.

use super::conf::EffectiveConfig;
use super::rules::CombinedRules;
use super::{AUTO, LayoutError};
use crate::datadir::DataDir;
use crate::{environment, hba};
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Component, PathBuf};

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
    let mut files: Vec<_> =
        USUAL.iter().chain([&environment::FILE]).map(|name| dir.join(name)).collect();
    for name in ["postgresql.conf", AUTO] {
        let config = EffectiveConfig::read(&dir.join(name)).unwrap_or_default();
        let named = PLACES.iter().filter_map(|name| config.value(name));
        files.extend(named.map(|file| dir.join(file)).chain(config.files.iter().cloned()));
    }
    for name in ["pg_hba.conf", "pg_ident.conf"] {
        files.extend(CombinedRules::read(&dir.join(name)).files);
    }
    let inside = |file: &PathBuf| {
        let below = file.strip_prefix(dir.path()).ok()?;
        let is_plain = below.components().all(|part| part != Component::ParentDir);
        let is_file = fs::symlink_metadata(file).is_ok_and(|meta| !meta.is_dir());
        (is_plain && is_file).then(|| below.to_owned())
    };
    files.iter().filter_map(inside).collect()
}

/// A digest of the operator's access rules, and of the settings for which `counts` is true.
pub fn own_digest(dir: &DataDir, counts: impl Fn(&str) -> bool) -> String {
    let mut digest = Sha256::new_with_prefix(dir.major().unwrap_or_default().to_be_bytes());
    let own = OwnSettings::read(dir).unwrap_or_default();
    for (name, value) in own.beneath.iter().chain(&own.above).filter(|(name, _)| counts(name)) {
        digest.update(format!("{name} = {value}\n"));
    }
    let rules = CombinedRules::read(&dir.join("pg_hba.conf")).text;
    for line in hba::users_lines(&rules).into_iter().filter(|line| !line.starts_with(b"#")) {
        digest.update(line);
    }
    hex::encode(digest.finalize())
}
