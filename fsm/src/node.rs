//! The keeper's decisions: the next step on its node, and whether a primary can continue to serve.

pub mod access;
pub mod archive;
pub mod balancer;
pub mod cache;
pub mod consent;
pub mod continuity;
pub mod crashes;
pub mod delay;
mod discard;
pub mod health;
pub mod lease;
pub mod outside;
pub mod owner;
pub mod pgsettings;
mod plan;
pub mod primary;
pub mod readers;
pub mod receiver;
pub mod release;
mod report;
pub mod returning;
pub mod right;
pub mod seal;
pub mod sites;
pub mod standby;
pub mod standstill;
mod step;
pub mod stored_right;
mod strays;
mod upgrade;
pub mod view;
pub mod virtual_ip;
pub mod word;

pub use plan::plan;
pub use report::report;
pub use step::{AwaitedEvent, NextAction, NodePlan, PlanStep, STEP_TABLE, StepKind, StepRow};
pub use upgrade::UpgradeView;
pub use view::{
    ArchiveState, ConfiguredUpstream, HookAnswer, LocalData, LocalView, LogEnd, ManagedFile,
    PostmasterState, ReplayStall, ServerFault, ServerState, StopCheckpoint, SyncProgress,
};
