//! The archive for the group's WAL and backups.
//!
//! PostgreSQL never calls an engine directly: `archive_command` and `restore_command` always call the gate,
//! `pgtandem-keeper wal-push` and `wal-get`, which queries the keeper first. `fsm::node::archive` decides which files
//! may be pushed and fetched. Not here: how copies are made from backups (`copies`).

mod accepted_gap;
mod backlog;
pub mod backups;
mod client;
pub mod condition;
mod contents;
mod direct;
mod fetched;
mod final_wal;
pub mod gate;
mod history_files;
pub mod own_command;
mod probe;
pub mod protocol;
pub mod queue;
mod results;
pub mod sites;
mod stanza;
pub mod store;
mod survey;
pub(crate) mod tasks;

pub use client::{ArchiveClient, OpenGate};
pub use fetched::FetchedSegments;
