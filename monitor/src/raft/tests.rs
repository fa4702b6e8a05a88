//! The adapter: its storage on a real PostgreSQL, and its elections on a network in memory.

mod elections;
mod memory;
#[cfg(feature = "servers")]
mod storage;
