//! TLS, tokens, passwords and the identity of nodes.

pub mod clocks;
pub mod https;
pub mod identity;
pub mod passwords;
pub mod refusals;
mod secrets;
