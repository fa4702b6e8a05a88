//! The only request possible in quarantine: to continue without a member that is permanently lost, or that
//! contradicts the others.

use crate::group::record::EventNote;
use crate::operations::context::{RequestContext, RequestReply, unknown_node};
use crate::recovery::given_up_with;
use shared::api::{ApiError, ErrorReason, OperatorAction};
use shared::event::EventKind;
use shared::ids::{NodeId, NodeName};

impl RequestContext<'_> {
    pub(super) fn in_quarantine(
        &self,
        action: &OperatorAction,
        why: &str,
    ) -> Result<RequestReply, ApiError> {
        if let OperatorAction::Drop { node, force: true, destroy: false, fenced } = action {
            return self.give_up(node, *fenced);
        }
        let message = format!(
            "{why}, so it decides nothing until the keepers have reported what they know; `pgtandem explain` says what is missing"
        );
        Err(ApiError::about(ErrorReason::Quarantine, message, &[]))
    }

    /// The record may not contain the node; then its name comes from the other keepers.
    fn give_up(&self, name: &NodeName, is_fenced: bool) -> Result<RequestReply, ApiError> {
        let known = self.group.record.node_named(name).map(|(id, _)| id);
        let id = known.or_else(|| self.named_by_keepers(name));
        let id = id.ok_or_else(|| unknown_node(self.group.record, name))?;
        let (record, view) = (self.group.record, self.group.view);
        let nodes = if view.report(id).is_some() {
            given_up_with(&self.group, id).ok_or_else(|| {
                let message = format!("{name} reports: there is no need to give up its data");
                ApiError::about(ErrorReason::NodeIsReporting, message, &[name])
            })?
        } else if record.is_rescued && !is_fenced {
            let message = format!(
                "{name} may go on under the monitors that the rescue has replaced, and then there are two primaries: make sure that its PostgreSQL is stopped and cannot start, then add --fenced"
            );
            return Err(ApiError::about(ErrorReason::Quarantine, message, &[name]));
        } else {
            [id].into()
        };
        let mut next = record.clone();
        for id in &nodes {
            let secret = next.nodes.remove(id).map(|node| node.secret);
            next.dropped.insert(*id, secret.unwrap_or_default());
            // An archive may have its timelines.
            let lineage = view.saved(*id).into_iter().flat_map(|it| &it.1.assignment.lineage.0);
            let timelines = lineage.map(|entry| entry.timeline);
            next.highest_timeline = timelines.fold(next.highest_timeline, Ord::max);
        }
        let reason = if nodes.len() > 1 {
            format!(
                "the operator gave up {}, with the data that only they have",
                record.names_of(&nodes)
            )
        } else {
            format!("the operator gave up {name}, with the data that only it has")
        };
        Ok(self.done(next, EventNote::new(EventKind::Node, "operator", reason).about(id)))
    }

    fn named_by_keepers(&self, name: &NodeName) -> Option<NodeId> {
        let saved = self.group.ids().filter_map(|id| self.group.view.saved(id));
        let members = saved.flat_map(|(_, saved)| &saved.assignment.members);
        let mut found = members.filter(|member| member.name == *name);
        found.next().map(|member| member.id)
    }
}
