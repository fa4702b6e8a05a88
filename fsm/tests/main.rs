//! Properties of the decision code: the keeper's plan, elections, decisions, requests.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests: a failure is a panic"
)]

mod adopted_primaries;
mod answers;
mod archive;
mod assignment_order;
mod backups;
mod birth;
mod cascades;
mod catching_up;
mod decisions;
mod declarations;
mod distances;
mod election;
mod explain;
mod extremes;
mod flushed_positions;
mod foreign_timelines;
mod group;
mod joins;
mod operations;
mod other_monitor;
mod pairs;
mod pgsettings;
mod plan;
mod predictions;
mod readiness;
mod rebuilt_record;
mod replacements;
mod replay_lag;
mod requests;
mod rig;
mod standby_clusters;
mod summaries;
mod sync_number;
mod warm_caches;
mod way_back;
mod ways_out;
mod writes_go_on;
mod zones;

/// Walks copy records all the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
