//! The keeper: one per data node. It observes the state of PostgreSQL, compares it with the goal from the monitor,
//! takes the next step, and reports. It also stops a primary whose lease has ended. `fsm::node` decides what the next
//! step is and whether the lease is valid.
//!
//! Each part of the node is a struct with private fields, and a function gets only the parts that it needs. Imports go
//! one way, from the top of this list to the bottom:
//!
//! - `cli`, `commands`, `run`: the command line, the join, and the wiring of the tasks
//! - `rest`: answers load balancers
//! - `application`: creates the role and the database of `pgtandem app create`
//! - `agent`: the loop
//! - `node`: holds the parts below: `observe.rs` collects their facts, `steps.rs` hands each step to one of them
//! - `checks`: the conditions of a failover, and repairs of what others have changed
//! - `lifecycle`: creates, starts and promotes the server
//! - `copies`: clones, rewinds and restores, in the background
//! - `replication`, `integrity`: admission, the keeper's WAL receiver, slots and the sync set; whether the data can be
//!   trusted
//! - `pgconfig`: the managed file, access rules, settings, TLS
//! - `archive`, `restore`, `hooks`, `cache`: tasks beside the loop; `archive/sites` has the turns of two sites
//! - `server`: the postmaster, the keeper's session, files and log
//! - `member`: options, stored state, credentials
//! - `link`: sends the report and receives the assignment
//! - `fencing`: suspends and stops a primary whose lease has expired
//!
//! An observation cannot change the stored state. A part that finds a reason to stop PostgreSQL records a
//! `ServerFault`, and the plan has the stop. What a part knows of one run of the server, one configuration or one copy
//! of the data is a `ScopedValue` (`keeper/src/scope.rs`), which expires with it.

#![cfg_attr(
    test,
    expect(clippy::disallowed_methods, reason = "tasks of tests end with their runtime")
)]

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
mod trace;
mod upgrade;
mod virtual_ip;

pub use link::scripted::ScriptedLink;
