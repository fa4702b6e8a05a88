//! Which group may write to an archive (docs/internals/safety.md, "The archive"). A copy of a cluster has its system
//! identifier, and often its configuration, so neither shows that.
//!
//! The monitor gives its group a random name, which keepers store outside the data directory. Before a keeper process
//! stores anything, it has read that the archive names this group or none, and it reads that again every five minutes
//! and before each backup (C46). A site has the right by its turn instead. This guards against a mistake, and is no
//! lock: two new groups that start at the same moment both write until the next reading.

use super::archive::is_undeclared;
use super::view::PersistedState;

/// Whose archive it is, by the last successful reading of this keeper process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ArchiveOwner {
    /// It was not read yet.
    #[default]
    Unknown,
    /// It names no group: it is new, or cannot store a name.
    Unnamed,
    /// It names this group.
    Named(String),
    /// It names no group, but has the files of sites.
    Sites,
}

impl ArchiveOwner {
    /// Whether the group of this node may store WAL and backups. A site has that right by its turn.
    pub fn admits(&self, persisted: &PersistedState) -> bool {
        let assignment = &persisted.assignment;
        if assignment.site.is_some() {
            return !is_undeclared(persisted);
        }
        // The monitor names a group after the first report of an archive.
        let Some(own) = &assignment.archive else { return true };
        match self {
            Self::Unknown | Self::Sites => false,
            Self::Unnamed => true,
            Self::Named(owner) => *owner == own.owner,
        }
    }
}
