//! The weights with which a walk draws faults and requests.

use super::{Disturbance, MonitorFault};
use crate::upgrade::UpgradeRequest;

/// Events with their weights.
pub type DisturbanceMix = &'static [(u64, Disturbance)];

/// All events.
pub const EVERYTHING: DisturbanceMix = &[
    (2, Disturbance::CrashPostgres),
    (2, Disturbance::CrashKeeper),
    (3, Disturbance::CrashHost),
    (2, Disturbance::Restart),
    (1, Disturbance::KillMonitor),
    (2, Disturbance::Cut),
    (2, Disturbance::Mend),
    (1, Disturbance::HoldReplay),
    (1, Disturbance::LoseDisk),
    (3, Disturbance::Recover),
    (3, Disturbance::FillDisk),
    (1, Disturbance::FreezePostgres),
    (1, Disturbance::FreezeKeeper),
    (1, Disturbance::FreezeHost),
    (1, Disturbance::FreezeMonitor),
    (4, Disturbance::Thaw),
    (1, Disturbance::SetWallClock),
    (1, Disturbance::RecycleWal),
    (1, Disturbance::PromoteByHand),
    (1, Disturbance::Leave),
    (1, Disturbance::Join),
    (1, Disturbance::Switchover),
    (1, Disturbance::SwitchoverTo),
    (1, Disturbance::Promote),
    (1, Disturbance::Failover),
    (1, Disturbance::FailoverWithLoss),
    (1, Disturbance::FailoverFenced),
    (1, Disturbance::Maintenance),
    (1, Disturbance::SetNumber),
    (1, Disturbance::SetPriority),
    (1, Disturbance::SetQuorum),
    (2, Disturbance::SetUpstream),
    (1, Disturbance::Drop),
    (1, Disturbance::DropByForce),
    (1, Disturbance::OrderRestart),
    (1, Disturbance::OrderCopy),
    (2, Disturbance::TakeSnapshot),
    (1, Disturbance::SetBack),
    (1, Disturbance::WriteByHand),
    (1, Disturbance::Pause),
    // Automatic failover should be active most of the time.
    (4, Disturbance::Resume),
];

/// The sync spec changes often, while nodes come and go.
pub const SYNC_CHANGES: DisturbanceMix = &[
    (6, Disturbance::SetNumber),
    (4, Disturbance::SetQuorum),
    (4, Disturbance::CrashHost),
    (2, Disturbance::Restart),
    (2, Disturbance::FreezeHost),
    (2, Disturbance::Thaw),
    (2, Disturbance::Cut),
    (2, Disturbance::Recover),
];

/// Primaries are cut off, and operators accept data loss.
pub const LOSSES: DisturbanceMix = &[
    (4, Disturbance::FailoverWithLoss),
    (6, Disturbance::Cut),
    (2, Disturbance::Mend),
    (3, Disturbance::SetNumber),
    (2, Disturbance::Recover),
    (1, Disturbance::CrashHost),
];

/// Primaries change, and nodes are lost and copied.
pub const CHANGES: DisturbanceMix = &[
    (1, Disturbance::LoseDisk),
    (4, Disturbance::CrashHost),
    (3, Disturbance::Restart),
    (5, Disturbance::Cut),
    (3, Disturbance::Mend),
    (2, Disturbance::Recover),
    (1, Disturbance::Switchover),
];

/// Standbys are promoted outside pgtandem while primaries change.
pub const PROMOTIONS: DisturbanceMix = &[
    (4, Disturbance::PromoteByHand),
    (4, Disturbance::CrashHost),
    (2, Disturbance::CrashKeeper),
    (1, Disturbance::CrashPostgres),
    (2, Disturbance::FreezeKeeper),
    (2, Disturbance::Thaw),
    (4, Disturbance::Restart),
    (4, Disturbance::Cut),
    (3, Disturbance::Mend),
    (2, Disturbance::Recover),
    (2, Disturbance::Switchover),
    (2, Disturbance::Failover),
    (1, Disturbance::SetUpstream),
];

/// The monitor's record is lost often, at any time.
pub const LOST_RECORDS: DisturbanceMix = &[
    (6, Disturbance::LoseRecord),
    (2, Disturbance::KillMonitor),
    (2, Disturbance::CrashPostgres),
    (2, Disturbance::CrashKeeper),
    (3, Disturbance::CrashHost),
    (3, Disturbance::Restart),
    (2, Disturbance::Cut),
    (2, Disturbance::Mend),
    (3, Disturbance::Recover),
    (1, Disturbance::FreezeKeeper),
    (1, Disturbance::FreezeHost),
    (3, Disturbance::Thaw),
    (1, Disturbance::PromoteByHand),
    (1, Disturbance::Join),
    (2, Disturbance::Switchover),
    (2, Disturbance::Failover),
    (1, Disturbance::Maintenance),
    (1, Disturbance::SetNumber),
    (1, Disturbance::SetQuorum),
    (2, Disturbance::SetUpstream),
    (1, Disturbance::Drop),
    (1, Disturbance::DropByForce),
    (3, Disturbance::OrderRestart),
    (2, Disturbance::OrderCopy),
    (1, Disturbance::Pause),
    (3, Disturbance::Resume),
];

/// Standbys stream from standbys, which come and go, and are promoted.
pub const CASCADES: DisturbanceMix = &[
    (30, Disturbance::SetUpstream),
    (2, Disturbance::SetNumber),
    (1, Disturbance::SetQuorum),
    (1, Disturbance::SetPriority),
    (2, Disturbance::CrashPostgres),
    (1, Disturbance::CrashKeeper),
    (4, Disturbance::CrashHost),
    (3, Disturbance::Restart),
    (4, Disturbance::Cut),
    (3, Disturbance::Mend),
    (3, Disturbance::Recover),
    (1, Disturbance::HoldReplay),
    (1, Disturbance::FreezePostgres),
    (2, Disturbance::FreezeKeeper),
    (1, Disturbance::FreezeHost),
    (4, Disturbance::Thaw),
    (1, Disturbance::RecycleWal),
    (1, Disturbance::PromoteByHand),
    (1, Disturbance::LoseDisk),
    (1, Disturbance::Leave),
    (1, Disturbance::Join),
    (2, Disturbance::Switchover),
    (2, Disturbance::SwitchoverTo),
    (1, Disturbance::Failover),
    (1, Disturbance::Drop),
    (1, Disturbance::Maintenance),
    (1, Disturbance::OrderRestart),
    (1, Disturbance::OrderCopy),
    (1, Disturbance::KillMonitor),
];

/// Data is set back to an older state, or written outside pgtandem.
pub const OTHER_DATA: DisturbanceMix = &[
    (8, Disturbance::TakeSnapshot),
    (4, Disturbance::SetBack),
    (4, Disturbance::WriteByHand),
    (2, Disturbance::CrashPostgres),
    (4, Disturbance::CrashHost),
    (3, Disturbance::Restart),
    (2, Disturbance::Cut),
    (2, Disturbance::Mend),
    (3, Disturbance::Recover),
    (1, Disturbance::KillMonitor),
    (1, Disturbance::Switchover),
    (1, Disturbance::SetNumber),
];

/// Decisions are stored late or not at all, while primaries change.
pub const SLOW_STORE: DisturbanceMix = &[
    (8, Disturbance::Monitors(MonitorFault::SlowStore)),
    (2, Disturbance::KillMonitor),
    (1, Disturbance::CrashKeeper),
    (4, Disturbance::CrashHost),
    (4, Disturbance::Restart),
    (3, Disturbance::Cut),
    (3, Disturbance::Mend),
    (2, Disturbance::Recover),
    (1, Disturbance::LoseDisk),
    (2, Disturbance::Switchover),
    (2, Disturbance::Failover),
    (1, Disturbance::FailoverWithLoss),
    (2, Disturbance::SetNumber),
    (1, Disturbance::SetQuorum),
    (1, Disturbance::Drop),
];

/// Three monitors, whose leader changes at any time.
pub const MONITORS: DisturbanceMix = &[
    (6, Disturbance::Monitors(MonitorFault::Takeover)),
    (2, Disturbance::Monitors(MonitorFault::IsolateLeader)),
    (3, Disturbance::Monitors(MonitorFault::CutFollower)),
    (2, Disturbance::Monitors(MonitorFault::SlowStore)),
    (1, Disturbance::KillMonitor),
    (1, Disturbance::FreezeMonitor),
    (1, Disturbance::Thaw),
    (1, Disturbance::CrashKeeper),
    (3, Disturbance::CrashHost),
    (3, Disturbance::Restart),
    (1, Disturbance::Cut),
    (2, Disturbance::Mend),
    (4, Disturbance::Recover),
    (1, Disturbance::LoseDisk),
    (2, Disturbance::TakeSnapshot),
    (1, Disturbance::SetBack),
    (1, Disturbance::Join),
    (1, Disturbance::Drop),
    (2, Disturbance::Switchover),
    (1, Disturbance::Failover),
    (3, Disturbance::FailoverWithLoss),
    (2, Disturbance::SetNumber),
];

/// Machines return with empty disks, while primaries change.
pub const REPLACEMENTS: DisturbanceMix = &[
    (5, Disturbance::Replace),
    (1, Disturbance::CrashPostgres),
    (1, Disturbance::CrashKeeper),
    (3, Disturbance::CrashHost),
    (3, Disturbance::Restart),
    (3, Disturbance::Cut),
    (3, Disturbance::Mend),
    (2, Disturbance::Recover),
    (1, Disturbance::FreezeHost),
    (2, Disturbance::Thaw),
    (1, Disturbance::KillMonitor),
    (1, Disturbance::Join),
    (2, Disturbance::Switchover),
    (1, Disturbance::SetNumber),
    (1, Disturbance::SetUpstream),
];

/// The major version changes again and again, and back.
pub const UPGRADES: DisturbanceMix = &[
    (16, Disturbance::Upgrade(UpgradeRequest::Begin)),
    (3, Disturbance::Upgrade(UpgradeRequest::Finish)),
    (3, Disturbance::Upgrade(UpgradeRequest::RollBack)),
    (1, Disturbance::Upgrade(UpgradeRequest::Cancel)),
    (2, Disturbance::CrashPostgres),
    (2, Disturbance::CrashKeeper),
    (2, Disturbance::CrashHost),
    (3, Disturbance::Restart),
    (1, Disturbance::KillMonitor),
    (1, Disturbance::LoseRecord),
    (2, Disturbance::Cut),
    (2, Disturbance::Mend),
    (8, Disturbance::Recover),
    (1, Disturbance::FreezeHost),
    (1, Disturbance::FreezeKeeper),
    (2, Disturbance::Thaw),
    (1, Disturbance::HoldReplay),
    (1, Disturbance::Leave),
    (1, Disturbance::Switchover),
    (1, Disturbance::SetUpstream),
    (1, Disturbance::SetNumber),
];

/// Faults that leave the primary alive, and seldom end.
pub const LASTING: DisturbanceMix = &[
    (6, Disturbance::Impair),
    (2, Disturbance::CrashKeeper),
    (1, Disturbance::FreezeKeeper),
    (1, Disturbance::CrashHost),
    (2, Disturbance::Cut),
    (1, Disturbance::Failover),
    (1, Disturbance::SwitchoverTo),
    (1, Disturbance::SetNumber),
    (4, Disturbance::Recover),
];

/// Operations meet each other, and their nodes fail.
pub const OPERATIONS: DisturbanceMix = &[
    (40, Disturbance::AnyAction),
    (1, Disturbance::Drop),
    (1, Disturbance::DropByForce),
    (1, Disturbance::PromoteByHand),
    (1, Disturbance::CrashPostgres),
    (1, Disturbance::CrashKeeper),
    (2, Disturbance::CrashHost),
    (1, Disturbance::KillMonitor),
    (1, Disturbance::Cut),
    (6, Disturbance::Recover),
];

/// Servers are released beside operations and faults, and get their keepers back.
pub const WAY_BACK: DisturbanceMix = &[
    (24, Disturbance::Undo),
    (4, Disturbance::Resume),
    (8, Disturbance::AnyAction),
    (3, Disturbance::Switchover),
    (3, Disturbance::HoldReplay),
    (1, Disturbance::SetUpstream),
    (1, Disturbance::LoseDisk),
    (1, Disturbance::CrashPostgres),
    (1, Disturbance::CrashKeeper),
    (2, Disturbance::CrashHost),
    (1, Disturbance::KillMonitor),
    (1, Disturbance::Cut),
    (6, Disturbance::Recover),
];

/// The names of the mixes.
pub const MIXES: [(&str, DisturbanceMix); 15] = [
    ("way-back", WAY_BACK),
    ("operations", OPERATIONS),
    ("lasting", LASTING),
    ("upgrades", UPGRADES),
    ("replacements", REPLACEMENTS),
    ("promotions", PROMOTIONS),
    ("other-data", OTHER_DATA),
    ("lost-records", LOST_RECORDS),
    ("everything", EVERYTHING),
    ("sync-changes", SYNC_CHANGES),
    ("losses", LOSSES),
    ("changes", CHANGES),
    ("cascades", CASCADES),
    ("slow-store", SLOW_STORE),
    ("monitors", MONITORS),
];
