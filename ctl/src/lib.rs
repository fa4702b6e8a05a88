//! The operator's command `pgtandem`. It sends requests and prints the answers; the monitor validates every request.
//! Only `setup` does more: it is the installer, and changes its host as root.

pub mod cli;
mod help;
mod progress;

mod addresses;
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
mod setup;
mod target;
mod text;
mod user_file;
mod version;
