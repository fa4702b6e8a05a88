//! Whether the local data can be trusted.

pub mod consistency;
pub mod continuity;
pub mod damage;
pub mod wraparound;
