//! Data that only an operator may discard.

use crate::named::named;

named! {
    /// Why a node may have the only copy of an acknowledged commit.
    KeptData {
        /// The other nodes were set back to an older state.
        OtherHistory => "other_history",
        /// It has joined with data that are newer than those which the group has adopted.
        Newer => "newer",
        /// It has joined with data that are not proved to be the group's, and cannot be compared or started.
        Unproven => "unproven",
        /// It has WAL that the other site lacks.
        OtherSite => "other_site",
    }
}

impl KeptData {
    /// What its keeper waits for.
    pub const fn awaited(self) -> &'static str {
        match self {
            Self::OtherHistory | Self::Newer => "an operator's choice between two histories",
            Self::Unproven => "an operator's decision on data that cannot be compared",
            Self::OtherSite => {
                "waiting for `pgtandem reinit` to give up WAL that the other site lacks"
            }
        }
    }
}
