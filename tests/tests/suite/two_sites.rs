//! Standby clusters, and changes of the active site.

pub mod site_archives;
pub mod site_commands;
pub mod site_kills;
pub mod site_operators;
pub mod site_outages;
pub mod site_turns;
pub mod sites;
