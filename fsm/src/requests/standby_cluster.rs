//! What a standby cluster cannot do, since its primary is in another cluster.

use crate::group::GroupSnapshot;
use shared::api::{ApiError, ErrorReason, OperatorAction};

pub(super) fn refusal(group: &GroupSnapshot<'_>, action: &OperatorAction) -> Option<ApiError> {
    let cluster = group.record.standby_cluster()?;
    match action {
        OperatorAction::Switchover { .. }
        | OperatorAction::Promote { .. }
        | OperatorAction::Failover { .. }
        | OperatorAction::Backup { .. }
        | OperatorAction::Restore { .. }
        | OperatorAction::AcceptArchive
        | OperatorAction::AcceptTimeline { .. } => {
            let message = format!(
                "formation {} is a standby cluster of {}, which has the primary",
                group.record.formation, cluster.of
            );
            Some(ApiError::new(ErrorReason::NoPrimary, message))
        }
        OperatorAction::Maintenance { .. }
        | OperatorAction::SetNode { .. }
        | OperatorAction::SetFormation { .. }
        | OperatorAction::Configure { .. }
        | OperatorAction::SetAccessRules { .. }
        | OperatorAction::InitSite { .. }
        | OperatorAction::DemoteSite
        | OperatorAction::SetSiteFailover { .. }
        | OperatorAction::SetSiteLink { .. }
        | OperatorAction::PromoteSite { .. }
        | OperatorAction::Drop { .. }
        | OperatorAction::Restart { .. }
        | OperatorAction::Reinit { .. }
        | OperatorAction::SwitchSite
        | OperatorAction::ShutDownSite
        | OperatorAction::StartSite
        | OperatorAction::BeginDrill { .. }
        | OperatorAction::EndDrill
        | OperatorAction::VerifyBackup { .. }
        | OperatorAction::Cancel { .. }
        | OperatorAction::Pause
        | OperatorAction::Resume => None,
    }
}
