//! Frequent small calls on one WebSocket. A call costs a fraction of an HTTP request, and simultaneous calls need no
//! further connections, so clients of a late server do not add to its load.
//!
//! Each message is a text: the number of the call, a space, and JSON. Answers may come in any order, or not at all. A
//! call may be delivered twice.

mod client;
mod connect;
mod server;
#[cfg(test)]
mod tests;

pub use client::{ChannelClient, ChannelError};
pub use connect::{ChannelLimits, ChannelTarget};
pub use server::ChannelRequest;

use serde::Serialize;

/// Each open channel has a buffer of this size, which holds a usual message.
const BUFFER_BYTES: usize = 2048;

fn encode(number: u64, value: &impl Serialize) -> Option<String> {
    let mut text = Vec::with_capacity(BUFFER_BYTES);
    serde_json::to_writer(&mut text, &number).ok()?;
    text.push(b' ');
    serde_json::to_writer(&mut text, value).ok()?;
    String::from_utf8(text).ok()
}

fn decode(message: &str) -> Option<(u64, &str)> {
    let (number, json) = message.split_once(' ')?;
    Some((number.parse().ok()?, json))
}
