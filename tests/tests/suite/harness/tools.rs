//! Tests of the test tools: their faults take effect, and can be healed.

mod hosts;
mod proxies;
mod volumes;
