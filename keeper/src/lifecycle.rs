//! Creates, starts and promotes the server, and prepares its stop.

pub mod checkpoint;
pub mod create;
pub mod packages;
pub mod promote;
pub mod skipped;
pub mod start;
pub mod target_timeline;
