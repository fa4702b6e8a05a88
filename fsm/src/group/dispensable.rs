//! Whether the group can do without the data of a member (docs/internals/safety.md, rule 25). Only then is the member
//! replaced or forgotten without an operator.

use super::eligibility::has_data;
use super::record::GroupPhase;
use super::snapshot::GroupSnapshot;
use shared::ids::NodeId;
use shared::report::KeptData;

impl GroupSnapshot<'_> {
    /// Why the group may still need the data of this node.
    pub(crate) fn why_needed(&self, id: NodeId) -> Option<String> {
        let record = self.record;
        if let Some(why) = record.quarantine().map(ToOwned::to_owned).or(record.standstill()) {
            return Some(why);
        }
        if self.may_have_only_copy(id) {
            return Some("it may have commits that the primary lacks".to_owned());
        }
        let is_elsewhere = match record.phase {
            // The archive has all commits.
            GroupPhase::Following(_) => true,
            GroupPhase::Forming => record.system_identifier.is_none(),
            GroupPhase::Serving => record.primary.is_some_and(|it| self.has_outlived(it, id)),
            GroupPhase::Electing(_) | GroupPhase::Forwarding { .. } | GroupPhase::Promoting => {
                false
            }
        };
        (!is_elsewhere).then(|| {
            "no other node serves as the primary, so its disk may have the only copy of a commit"
                .to_owned()
        })
    }

    /// Its data are kept, or it has joined with data that are not compared yet.
    pub(crate) fn may_have_only_copy(&self, id: NodeId) -> bool {
        self.kept_data(id).is_some() || self.report(id).is_some_and(|it| it.is_unchecked)
    }

    /// Why only an operator may discard the data of this node. The record has it for a node that does not report.
    pub fn kept_data(&self, id: NodeId) -> Option<KeptData> {
        self.report(id).and_then(|report| report.kept).or(self.node(id)?.kept)
    }

    /// Whether the primary has served with all its data since the last report of another node.
    fn has_outlived(&self, primary: NodeId, other: NodeId) -> bool {
        let reported_at = |id| self.view.nodes.get(&id).map(|evidence| evidence.reported_at);
        let serves = self.report(primary).is_some_and(|report| {
            let is_whole = has_data(report) && report.damage.is_complete();
            is_whole && report.postgres.running && report.postgres.in_recovery == Some(false)
        });
        serves
            && self.is_reporting(primary)
            && !self.is_primary_set_back()
            && reported_at(primary) > reported_at(other)
    }
}
