//! One monitor or several.

pub mod formations;
pub mod lost_monitor;
pub mod monitor;
pub mod monitor_members;
pub mod monitor_networks;
pub mod monitors;
pub mod moved_monitor;
pub mod scale;
pub mod shared_database;
pub mod takeovers;
mod without_monitor;
