//! The archive, backups and restores.

pub mod archive_conflicts;
pub mod backup_commands;
pub mod complete_archive;
pub mod dead_archive;
pub mod hanging_archive;
pub mod random_histories;
pub mod replicas;
mod restored_copies;
pub mod restores;
pub mod small_disks;
pub mod targets;
