//! The client and the command against a simulated monitor on TCP.

#![expect(clippy::disallowed_methods, reason = "tasks of tests end with their runtime")]
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test that meets the unexpected fails, in its helpers too"
)]

mod client;
mod command;
mod config;
mod server;
