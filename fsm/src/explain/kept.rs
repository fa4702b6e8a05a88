//! Data that wait for an operator.

use shared::ids::NodeName;
use shared::report::KeptData;

pub(crate) fn describe(why: KeptData, name: &NodeName) -> String {
    let (cause, way_to_keep) = match why {
        KeptData::OtherHistory => (
            "the other nodes were set back to an older state, and this one",
            "; to continue with them, see \"Two histories\" in docs/guides/troubleshooting.md",
        ),
        KeptData::Newer => (
            "it has joined with WAL that the adopted primary lacks, and",
            "; to continue with them, see \"If a node has newer data\" in docs/start/adopt.md",
        ),
        KeptData::OtherSite => ("it has WAL that the other site lacks, and", ""),
    };
    format!(
        "{cause} may have the only copy of acknowledged commits{way_to_keep}; save what you need, then discard its data with `pgtandem reinit {name}`"
    )
}
