//! The keeper's decisions: the next step on its node, and whether a primary can continue to serve.

pub mod archive;
pub mod consent;
pub mod continuity;
pub mod crashes;
pub mod delay;
pub mod health;
mod history;
pub mod lease;
pub mod owner;
pub mod pgsettings;
pub mod plan;
pub mod primary;
mod report;
pub mod returning;
pub mod seal;
pub mod sites;
pub mod standby;
mod strays;
pub mod table;
pub mod view;

pub use plan::{NodePlan, PlanStep, StepKind, plan};
pub use report::report;
pub use seal::LogEnd;
pub use view::{
    ArchiveState, ConfiguredUpstream, LocalData, LocalView, ManagedFile, PostmasterState,
    ServerFault, ServerState, StopCheckpoint, SyncProgress,
};
