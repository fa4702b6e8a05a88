//! The keeper: one per data node. It observes the state of PostgreSQL, compares it with the goal from the monitor,
//! takes the next step, and reports. It also stops a primary whose lease has ended. `fsm::node` decides what the next
//! step is and whether the lease is valid.

mod agent;
mod application;
mod archive;
mod auto_conf;
mod backoff;
mod cache;
mod certificate;
mod checks;
pub mod cli;
mod clock;
mod commands;
mod copies;
mod destroy;
mod disk;
mod engine;
mod error;
mod failure;
mod fencing;
mod hooks;
mod identity;
mod integrity;
mod lifecycle;
mod limits;
mod link;
mod member;
mod node;
mod notices;
mod options;
mod output;
mod outside;
mod overload;
mod peer;
mod pgconfig;
mod replication;
mod rest;
mod restore;
mod roles;
mod run;
mod scope;
mod server;
mod state;
mod task;
mod trace;
mod upgrade;

pub use link::scripted::ScriptedLink;
