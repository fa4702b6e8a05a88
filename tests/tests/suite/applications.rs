//! What applications and their tools see.

pub mod clients;
mod closed_servers;
pub mod drivers;
pub mod haproxy;
mod held_commits;
pub mod hooks;
pub mod logical_slots;
pub mod neighbours;
mod own_archive;
pub mod pgbouncer;
pub mod registers;
mod rude;
mod subscribers;
mod virtual_ip;
