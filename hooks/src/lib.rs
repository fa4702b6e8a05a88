//! Hooks: commands and URLs that an operator wants to be called at certain events.
//!
//! The modules: the definition of a hook ([`hook`]), a single call ([`mod@run`], [`web`]), the check that its program
//! exists ([`presence`]), its input ([`notice`]), and the queue of pending calls ([`queue`], pure). The keeper and
//! the monitor define the events, and store the queues.

#![cfg_attr(
    test,
    expect(clippy::disallowed_methods, reason = "tasks of tests end with their runtime")
)]

pub mod hook;
pub mod notice;
mod outcome;
pub mod presence;
pub mod queue;
pub mod run;
pub mod web;

pub use hook::{Hook, HookTarget};
pub use notice::HookNotice;
pub use outcome::RunOutcome;
pub use queue::HookQueue;
pub use run::run;
pub use web::WebSender;
