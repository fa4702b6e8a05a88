//! The progress of what a plan waits for: the end of the log, its replay, and hooks.

use serde::{Deserialize, Serialize};
use shared::lsn::Lsn;

/// Whether the log of a node can still grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LogEnd {
    /// It may, or its end cannot be read.
    #[default]
    Open,
    /// It ends here: no process of the server is left, or the server is a standby that receives no WAL.
    Final(Lsn),
    /// It ends here, and the running standby has replayed it.
    Replayed(Lsn),
}

impl LogEnd {
    /// The end, if it is known.
    pub fn lsn(self) -> Option<Lsn> {
        match self {
            Self::Open => None,
            Self::Final(end) | Self::Replayed(end) => Some(end),
        }
    }
}

/// A replay that stands still.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplayStall {
    /// For how long its position has not changed. After a release: for how long its process has done nothing at all.
    pub ms: u64,
    /// The keeper has ended pauses and queries since the position last changed.
    pub released: bool,
}

/// The result of a hook.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum HookAnswer {
    /// There is no hook to run, or it agreed.
    #[default]
    Clear,
    /// The hook has not finished.
    Running,
    /// The hook refused.
    Refused,
}
