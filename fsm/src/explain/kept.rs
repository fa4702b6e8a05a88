//! Data that wait for an operator.

use crate::group::GroupSnapshot;
use shared::ids::{NodeId, NodeName};
use shared::report::KeptData;
use std::collections::BTreeSet;

pub(crate) fn describe(why: KeptData, name: &NodeName) -> String {
    let (cause, way_to_keep) = match why {
        KeptData::OtherHistory => (
            "the other nodes were set back to an older state or have lost WAL, and this one",
            "; to continue with them, see \"Two histories\" in docs/guides/troubleshooting.md",
        ),
        KeptData::Newer => (
            "it has joined with WAL that the adopted primary lacks, and",
            "; to continue with them, see \"If a node has newer data\" in docs/start/adopt.md",
        ),
        KeptData::Unproven => (
            "it has joined with data that do not start, or whose WAL the primary no longer has for a comparison, and",
            "",
        ),
        KeptData::OtherSite => ("it has WAL that the other site lacks, and", ""),
    };
    format!(
        "{cause} may have the only copy of acknowledged commits{way_to_keep}; save what you need, then discard its data with `pgtandem reinit {name}`"
    )
}

/// The way out if only nodes are left whose logs have no position in the group's history. No election can use these.
pub(crate) fn only_others_left(group: &GroupSnapshot<'_>) -> Option<String> {
    let living: BTreeSet<_> = group.ids().filter(|id| !group.is_dead(*id)).collect();
    let is_outside = |id: &NodeId| {
        matches!(group.kept_data(*id), Some(KeptData::Newer | KeptData::Unproven))
            && group.report(*id).is_some_and(|it| it.end.is_none())
    };
    (!living.is_empty() && living.iter().all(is_outside)).then(|| format!(
        "the data of {} are not of this cluster's history, so no failover can use them: bring another node back, or see \"If a node has newer data\" in docs/start/adopt.md",
        group.record.names_of(&living)))
}
