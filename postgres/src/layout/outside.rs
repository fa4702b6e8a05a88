//! A running server reads the files that it was started with. If those are in a directory of their own, as on Debian,
//! they are made to lead to the data directory, so that the server needs no restart. All functions block on the disk.

use super::{StartOptions, is_same};
use crate::config::quote;
use crate::datadir::DataDir;
use crate::durable::{self, TEMPORARY};
use crate::owner::SystemUser;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

const COMMENT: &str = "# pgtandem: the configuration is in the data directory now. Edit it there.";

/// Whether files beside this `postgresql.conf` may be changed. The owner of the cluster can name any path in
/// `postmaster.opts`, so only a directory of that user counts.
pub(super) fn may_lead(config: &Path, dir: &DataDir) -> bool {
    let owner = |path: &Path| fs::symlink_metadata(path).ok().map(|it| it.uid());
    !is_same(config, &dir.join("postgresql.conf"))
        && [config, durable::parent(config)].iter().all(|it| owner(it) == owner(&dir.join("base")))
}

/// Ends the `postgresql.conf` of the running server with an include of the one in the data directory.
pub fn include_own_settings(dir: &DataDir, owner: &SystemUser) -> io::Result<()> {
    let Some(config) = outside_config(dir) else { return Ok(()) };
    let own = dir.canonical().join("postgresql.conf");
    let lines = format!("\n{COMMENT}\ninclude_if_exists = {}\n", quote(&own.to_string_lossy()));
    let text = fs::read(&config)?;
    if text.ends_with(lines.as_bytes()) {
        return Ok(());
    }
    let (text, mode) = ([text, lines.into_bytes()].concat(), fs::metadata(&config)?.mode());
    durable::write(&config, &text, mode & 0o777, owner).map(drop).map_err(io::Error::other)
}

/// Replaces the access rules of the running server by links to those in the data directory, and keeps copies.
pub fn link_own_rules(dir: &DataDir) -> io::Result<()> {
    let Some(config) = outside_config(dir) else { return Ok(()) };
    for name in ["pg_hba.conf", "pg_ident.conf"] {
        let (path, own) = (config.with_file_name(name), dir.canonical().join(name));
        if !path.exists() || is_same(&path, &own) {
            continue;
        }
        let [copy, link] = [".before-pgtandem", TEMPORARY]
            .map(|end| config.with_file_name(format!("{name}{end}")));
        for former in [&copy, &link] {
            durable::remove(former).map_err(io::Error::other)?;
        }
        fs::hard_link(&path, copy)?;
        symlink(own, &link)?;
        fs::rename(link, path)?;
    }
    durable::sync_dir(durable::parent(&config)).map_err(io::Error::other)
}

fn outside_config(dir: &DataDir) -> Option<PathBuf> {
    let (config, _) = StartOptions::of(dir).find(dir)?;
    may_lead(&config, dir).then_some(config)
}
