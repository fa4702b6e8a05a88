//! The adapter: its storage on a real PostgreSQL, and its elections on a network in memory.
//!
//! - Three replicas run in one process, with disks and a network in memory. They crash, are cut off, get slow disks and
//!   hand over, and messages are lost or late. No acknowledged entry may be lost or applied twice, all tables must end
//!   equal, and no leader may answer a request that arrived after a later one began. `make test-elections` runs a million
//!   elections, which take hours. The seed fixes the faults, but not the timers.
//! - The log and the tables on PostgreSQL pass openraft's suite for stores. Each change is also repeated with a session
//!   that ends after each of its statements, and must then have changed nothing.

mod elections;
mod memory;
#[cfg(feature = "servers")]
mod storage;
