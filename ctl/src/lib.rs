//! The client of the monitor's HTTP API, which the keepers use too, and the operator's command `pgtandem`.
//!
//! The client sends requests, the command prints the answers. Neither makes decisions or stores anything; the monitor
//! validates every request. The types of the messages are in `shared`.

// So the command's modules can import the client by the same path as other crates.
extern crate self as ctl;

pub mod cli;
pub mod client;

mod commands;
mod config;
mod context;
mod editor;
mod exit;
mod failure;
mod login;
mod operation;
mod other_tools;
mod output;
mod prediction;
mod text;
mod version;
