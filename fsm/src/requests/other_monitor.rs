//! Requests while a node reports to another monitor. This monitor must refuse some of them.

use crate::group::GroupSnapshot;
use shared::api::{ApiError, ErrorReason, OperatorAction};

/// Why a request is refused that this monitor must not decide.
pub(super) fn refusal(group: &GroupSnapshot<'_>, action: &OperatorAction) -> Option<ApiError> {
    let record = group.record;
    let why = record.standstill()?;
    let is_primary_here = record.primary.is_some_and(|id| group.is_reporting(id));
    let message = match action {
        OperatorAction::SetNode { .. }
        | OperatorAction::SetFormation { .. }
        | OperatorAction::Configure { .. }
        | OperatorAction::SetAccessRules { .. }
        | OperatorAction::Drop { force: true, .. }
        | OperatorAction::SetSiteFailover { .. }
        | OperatorAction::SetSiteLink { .. }
        | OperatorAction::Pause
        | OperatorAction::Resume => return None,
        OperatorAction::Failover { allow_data_loss: true, fenced } if !is_primary_here => {
            if *fenced {
                return None;
            }
            let primary = record.names_of(&record.primary.into_iter().collect());
            format!("{why}; if {primary} is lost, make sure that it is off, and add --fenced")
        }
        OperatorAction::Switchover { .. }
        | OperatorAction::Promote { .. }
        | OperatorAction::Failover { .. }
        | OperatorAction::Maintenance { .. }
        | OperatorAction::Drop { force: false, .. }
        | OperatorAction::Backup { .. }
        | OperatorAction::Restore { .. }
        | OperatorAction::AcceptArchive
        | OperatorAction::SwitchSite
        | OperatorAction::ShutDownSite
        | OperatorAction::StartSite
        | OperatorAction::BeginDrill { .. }
        | OperatorAction::EndDrill
        | OperatorAction::VerifyBackup { .. }
        | OperatorAction::Cancel { .. }
        | OperatorAction::AcceptTimeline { .. }
        | OperatorAction::InitSite { .. }
        | OperatorAction::DemoteSite
        | OperatorAction::PromoteSite { .. }
        | OperatorAction::Restart { .. }
        | OperatorAction::Reinit { .. } => why,
    };
    let nodes = record.other_monitors.keys().filter_map(|id| group.node(*id));
    let names: Vec<_> = nodes.map(|node| &node.name).collect();
    Some(ApiError::about(ErrorReason::OtherMonitor, message, &names))
}
