//! One group: its durable record, what the monitor observes of its nodes, and what follows from both. These modules
//! only read; new records are made by [`crate::rules`], [`crate::requests`] and [`join`].

pub(crate) mod accepted_timeline;
mod backups;
mod balancers;
pub(crate) mod cascading;
mod choice;
mod delays;
pub mod detector;
mod dispensable;
mod distances;
pub mod election;
pub mod eligibility;
pub mod foreign_slots;
mod giving_way;
pub mod goals;
mod intake;
pub mod join;
mod loss_limit;
mod outside;
pub(crate) mod overload;
pub mod pgsettings;
pub mod positions;
pub(crate) mod ranking;
pub mod reachability;
mod readiness;
pub mod record;
mod restorable;
pub mod routing;
pub mod service;
pub mod silences;
pub(crate) mod sites;
pub(crate) mod slow_storage;
pub mod snapshot;
pub(crate) mod stuck;
pub mod sync;
pub mod timings;
pub(crate) mod transitions;
mod upgrade;
pub mod view;
mod zones;

pub use record::{ActionOrigin, GroupDecision, GroupPhase, GroupRecord, NodeRecord};
pub use snapshot::GroupSnapshot;
pub use view::GroupView;
