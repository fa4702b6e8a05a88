//! The operator's hooks on this node.
//!
//! There are two kinds. Notifications of *past* events (`on_role_change`, `post_promote`, `on_fence`) are delivered
//! by the runner, a separate task with a durable queue; nothing waits for them. Hooks *before* a change
//! (`pre_promote`, `pre_demote`) are called by the hook client, beside the agent's loop. Only the step that they
//! concern waits for the answer (`fsm::node::consent`). What must hold: neither the lease nor the guard waits for a
//! hook, and every hook has a time limit.

mod client;
mod facts;
mod runner;

pub use client::HookClient;
