//! Processes, hosts, disks and networks fail.

mod asynchronous;
pub mod busy;
mod candidates;
pub mod cannot_run;
pub mod chaos;
mod compared;
pub mod distances;
pub mod elections;
mod failed_flushes;
pub mod frozen;
pub mod hosts;
pub mod kills;
pub mod lasting_faults;
pub mod receivers;
pub mod standbys;
mod surroundings;
mod tasks;
pub mod watchdog;
pub mod zones;
