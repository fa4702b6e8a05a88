//! The archive, backups and restores.

pub mod archive_conflicts;
pub mod backup_commands;
pub mod complete_archive;
pub mod hanging_archive;
pub mod replicas;
pub mod restores;
