//! Requests of operators, and settings.

pub mod drops;
pub mod in_force;
pub mod maintenance;
pub mod orders;
pub mod postgres_settings;
pub mod readdressing;
pub mod settings;
pub mod stops;
pub mod switchovers;
pub mod warm_caches;
