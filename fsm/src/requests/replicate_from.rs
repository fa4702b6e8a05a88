//! `replicate-from`: the standby from which a node should stream.

use crate::group::record::NodeRecord;
use crate::operations::context::{RequestContext, unknown_node};
use shared::api::{ApiError, ErrorReason};
use shared::ids::{NodeId, NodeName};

impl RequestContext<'_> {
    /// The node for a value. The operator gives its current name, and the id is stored.
    pub(super) fn parse_upstream(
        &self,
        id: NodeId,
        node: &NodeRecord,
        value: &str,
    ) -> Result<Option<NodeId>, ApiError> {
        let value = value.trim();
        let by_name: Option<NodeName> = value.parse().ok();
        let found = by_name.as_ref().and_then(|name| self.group.record.node_named(name));
        // A node may have one of these names.
        let means_none = ["", "none", "primary"].iter().any(|it| it.eq_ignore_ascii_case(value));
        if found.is_none() && means_none {
            return Ok(None);
        }
        let Some((from, upstream)) = found else {
            return Err(match by_name {
                Some(name) => unknown_node(self.group.record, &name),
                None => ApiError::new(
                    ErrorReason::BadValue,
                    format!("'{value}' is neither a node nor none"),
                ),
            });
        };
        self.may_replicate((id, node), (from, upstream))?;
        Ok(Some(from))
    }

    /// Why a node does not move to its standby immediately.
    pub(super) fn not_yet(&self, id: NodeId, node: &NodeRecord) -> Option<String> {
        let record = self.group.record;
        let (own, upstream) = (&node.name, node.cascade.replicate_from?);
        if record.primary == Some(upstream) {
            let name = record.name_of(upstream);
            return Some(format!(
                "{name} is the primary, so {own} is a direct standby as long as it is"
            ));
        }
        if record.primary == Some(id) {
            return Some(format!("{own} is the primary, so it counts from the next one on"));
        }
        let why = self.group.kept_at_primary(id, upstream)?;
        Some(format!("{own} stays at the primary for now: {why}"))
    }

    fn may_replicate(
        &self,
        (id, node): (NodeId, &NodeRecord),
        (from, upstream): (NodeId, &NodeRecord),
    ) -> Result<(), ApiError> {
        let (own, name) = (&node.name, &upstream.name);
        if id == from {
            let message = format!("{own} cannot replicate from itself");
            return Err(ApiError::about(ErrorReason::Itself, message, &[own]));
        }
        if self.group.leads_to(from, id) {
            let message = format!(
                "{own} cannot replicate from {name}, which is to replicate from {own}, or from one that does; set replicate-from of {name} to none first"
            );
            return Err(ApiError::about(ErrorReason::Cycle, message, &[own, name]));
        }
        if let Some(leaving) = [node, upstream].into_iter().find(|node| node.dropping) {
            let message = format!("{} is being dropped", leaving.name);
            return Err(ApiError::about(ErrorReason::IsDropping, message, &[&leaving.name]));
        }
        self.leaves_enough((id, node), from)
    }

    /// Refuses the change if the sync set becomes too small, since a node that replicates from a standby leaves it.
    fn leaves_enough(
        &self,
        (id, node): (NodeId, &NodeRecord),
        from: NodeId,
    ) -> Result<(), ApiError> {
        let record = self.group.record;
        if record.primary == Some(id)
            || record.primary == Some(from)
            || !node.preferences.replication_quorum
        {
            return Ok(());
        }
        let demanded = record.number_sync_standbys();
        let left = record.lasting_standbys().filter(|standby| *standby != id).count();
        if left >= demanded.max(1) {
            return Ok(());
        }
        let name = &node.name;
        let message = if demanded > 0 {
            format!(
                "{name} would leave the sync set, and {left} standbys would be left for number-sync-standbys {demanded}; set number-sync-standbys lower first, or replication-quorum of {name} to false"
            )
        } else {
            format!(
                "{name} would leave the sync set, and commits would wait for no standby; if that is intended, set replication-quorum of {name} to false first"
            )
        };
        Err(ApiError::about(ErrorReason::TooFewStandbys, message, &[name]))
    }
}
