//! Refuses requests for what this monitor does not control.

use crate::group::GroupSnapshot;
use crate::operations::conflicts::WantedWork;
use shared::api::{ActionScope, ApiError, ErrorReason, OperatorAction};

pub(super) fn refusal(group: &GroupSnapshot<'_>, action: &OperatorAction) -> Option<ApiError> {
    if !matches!(action, OperatorAction::WayBack { .. } | OperatorAction::Pause)
        && let Err(conflict) = group.allows(WantedWork::AnyChange)
    {
        return Some(conflict);
    }
    match action.scope() {
        ActionScope::Record => None,
        ActionScope::Nodes => other_monitor(group, action),
        ActionScope::Primary => other_monitor(group, action).or_else(|| standby_cluster(group)),
    }
}

fn other_monitor(group: &GroupSnapshot<'_>, action: &OperatorAction) -> Option<ApiError> {
    let record = group.record;
    let mut why = record.standstill()?;
    if let OperatorAction::Failover { allow_data_loss: true, fenced } = action
        && !record.primary.is_some_and(|id| group.is_reporting(id))
    {
        if *fenced {
            return None;
        }
        let primary = record.names_of(&record.primary.into_iter().collect());
        why = format!("{why}; if {primary} is lost, make sure that it is off, and add --fenced");
    }
    let nodes = record.other_monitors.keys().filter_map(|id| group.node(*id));
    let names: Vec<_> = nodes.map(|node| &node.name).collect();
    Some(ApiError::about(ErrorReason::OtherMonitor, why, &names))
}

fn standby_cluster(group: &GroupSnapshot<'_>) -> Option<ApiError> {
    let (own, of) = (&group.record.formation, &group.record.standby_cluster()?.of);
    let message = format!("{own} is a standby cluster of {of}, which has the primary");
    Some(ApiError::new(ErrorReason::NoPrimary, message))
}
