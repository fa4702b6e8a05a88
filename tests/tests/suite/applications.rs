//! What applications and their tools see.

pub mod clients;
pub mod drivers;
pub mod haproxy;
pub mod hooks;
pub mod logical_slots;
pub mod neighbours;
pub mod pgbouncer;
pub mod registers;
mod rude;
mod virtual_ip;
