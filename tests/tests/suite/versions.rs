//! Upgrades of PostgreSQL and of pgtandem.

pub mod major_archives;
pub mod major_clusters;
pub mod major_kills;
pub mod major_upgrades;
pub mod minor_upgrades;
pub mod monitor_versions;
pub mod upgrades;
