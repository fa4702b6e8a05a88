//! The streams of this node: admission to an upstream, slots, the sync set, and WAL from the archive.

pub mod admission;
pub mod compare;
pub mod confirm;
pub mod connections;
pub mod fetching;
pub mod logins;
pub mod receiver;
pub mod replicas;
pub mod slots;
pub mod sync;
pub mod upstream;
