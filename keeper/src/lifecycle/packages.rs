//! Keeps the packages of a former major version from deleting the data.

use crate::disk::disk;
use crate::member::LocalMember;
use crate::server::LocalServer;
use postgres::{durable, layout};
use std::{fs, io};

const WARNING: &str = "packages";

/// Called at each start of the keeper and of PostgreSQL, since a template may write the file again.
pub fn end_outdated_registration(local: &LocalMember, server: &LocalServer) {
    local.notices().clear(WARNING);
    let Some(file) = disk(|| layout::outdated_registration(&server.instance().data_dir)) else {
        return;
    };
    let kept = file.with_extension("conf.before-pgtandem");
    let renamed = disk(|| {
        fs::rename(&file, &kept)?;
        file.parent().map_or(Ok(()), durable::sync_dir).map_err(io::Error::other)
    });
    let (file, kept) = (file.display(), kept.display());
    match renamed {
        Ok(()) => local.notices().repaired(format!(
            "the keeper has renamed {file} to {kept}, so that a purge of that version of PostgreSQL leaves the data alone"
        )),
        Err(error) => local.notices().warn(
            WARNING,
            format!("a purge of the former version of PostgreSQL would delete the data, and {file} cannot be renamed: {error}; remove that file, and restart this node"),
        ),
    }
}
