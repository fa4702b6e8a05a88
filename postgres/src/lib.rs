//! Everything about one PostgreSQL instance: its programs, control file, data directory, configuration, HBA rules,
//! process, copies, rewinds and SQL. Used by the keeper and by the monitor.
//!
//! This crate decides nothing: it applies what the caller requests, and reports the state. What must hold everywhere:
//! important files are written durably ([`durable`]). Passwords never appear on a command line, in a log or in a
//! process title. Every wait has a limit. A child process runs in a separate process group, so that signals for the
//! keeper do not reach it.

pub mod activity;
pub mod address_cache;
mod archiver;
pub mod backup;
pub mod backup_label;
pub mod cached_blocks;
pub mod children;
pub mod comparison;
pub mod config;
pub mod conninfo;
pub mod control;
pub mod control_file;
pub mod datadir;
pub mod durable;
pub mod embedded;
pub mod environment;
pub mod hba;
pub mod hedged_request;
pub mod hold;
pub mod instance;
pub mod layout;
pub mod log_file;
pub mod managers;
pub mod outside;
pub mod owner;
pub mod pidfile;
pub mod postmaster;
pub mod process;
pub mod profile;
pub mod programs;
pub mod replay_mark;
pub mod rewind;
pub mod run;
pub mod scram;
pub mod segment;
pub mod session;
pub mod sizing;
pub mod slot_files;
pub mod storage;
pub mod sync_names;
pub mod timelines;
pub mod transfer;
pub mod unit;
pub mod upgrade;
pub mod wal;
