//! Operators' requests. Each is validated against the record and results in a decision or a refusal.

use crate::group::GroupSnapshot;
use crate::group::record::{LossAccepted, OperationKind};
use crate::operations::context::RequestContext;
use crate::operations::restore::RestoreRequest;
use crate::operations::site::TurnRequest;
use shared::api::{ApiError, OperatorAction};

mod access_rules;
mod declaration;
mod pause;
mod pgsettings;
mod quarantine;
mod replacement;
mod replicate_from;
mod scope;
mod settings;
pub mod values;

pub use crate::operations::context::{RequestReply, unknown_node};
pub use crate::operations::tasks::no_archive;
pub use declaration::check_declaration;
pub use replacement::join;

/// Decides on a request.
pub fn apply(group: &GroupSnapshot<'_>, action: &OperatorAction) -> Result<RequestReply, ApiError> {
    if let Some(refusal) = scope::refusal(group, action) {
        return Err(refusal);
    }
    let request = RequestContext { group: *group };
    if let Some(why) = group.record.quarantine() {
        return request.in_quarantine(action, why);
    }
    decide(&request, action)
}

#[expect(clippy::too_many_lines, reason = "a table with one row for each action")]
fn decide(request: &RequestContext<'_>, action: &OperatorAction) -> Result<RequestReply, ApiError> {
    match action {
        OperatorAction::Switchover { to } => {
            request.change_primary(OperationKind::Switchover, to.as_ref())
        }
        OperatorAction::Promote { node } => {
            request.change_primary(OperationKind::Promote, Some(node))
        }
        OperatorAction::Failover { allow_data_loss: false, .. } => {
            request.change_primary(OperationKind::Failover, None)
        }
        OperatorAction::Failover { allow_data_loss: true, fenced } => {
            request.fail_over_with_loss(LossAccepted { fenced: *fenced })
        }
        OperatorAction::Maintenance { node, on: true, allow_failover } => {
            request.maintenance_on(node, *allow_failover)
        }
        OperatorAction::Maintenance { node, on: false, .. } => request.maintenance_off(node),
        OperatorAction::SetNode { node, key, value } => request.set_node(node, key, value),
        OperatorAction::SetFormation { key, value, force } => {
            request.set_formation(key, value, *force)
        }
        OperatorAction::CreateApplication { login, from } => {
            request.create_application(login, from)
        }
        OperatorAction::Configure { node, changes, if_revision, by } => {
            request.configure(&pgsettings::SettingsRequest {
                node: node.as_ref(),
                changes,
                if_revision: *if_revision,
                by: by.as_deref(),
            })
        }
        OperatorAction::SetAccessRules { rules, if_revision, by } => {
            request.set_access_rules(rules, *if_revision, by.as_deref())
        }
        OperatorAction::Declare { request: declared } => request.declare(declared),
        OperatorAction::MonitorTurn { host, on } => request.monitor_turn(host, *on),
        OperatorAction::Drop { node, force, destroy, .. } => request.remove(node, *force, *destroy),
        OperatorAction::AcceptTimeline { timeline, reason, fenced } => {
            request.accept_timeline(*timeline, reason.trim(), LossAccepted { fenced: *fenced })
        }
        OperatorAction::InitSite { name, lease_ms } => request.init_site(name, *lease_ms),
        OperatorAction::DemoteSite => request.demote_site(OperationKind::DemoteSite),
        OperatorAction::SwitchSite => request.switch_site(),
        OperatorAction::ShutDownSite => request.shut_down_site(),
        OperatorAction::StartSite => request.start_site(),
        OperatorAction::BeginDrill { node, port } => request.begin_drill(node.as_ref(), *port),
        OperatorAction::EndDrill => Ok(request.end_drill()),
        OperatorAction::Backup { kind } => request.back_up(*kind),
        OperatorAction::VerifyBackup { node } => request.verify_backup(node.as_ref()),
        OperatorAction::Restore { target, timeline, dry_run, in_place } => {
            request.restore(&RestoreRequest {
                target,
                timeline: *timeline,
                is_dry_run: *dry_run,
                in_place: *in_place,
            })
        }
        OperatorAction::Upgrade { options, keep } => request.upgrade(*options, keep.as_deref()),
        OperatorAction::FinishUpgrade => request.finish_upgrade(),
        OperatorAction::RollBackUpgrade { allow_data_loss } => {
            request.roll_back_upgrade(*allow_data_loss)
        }
        OperatorAction::FollowUpgrade { to, site, system_identifier } => {
            request.follow_upgrade(*to, site, *system_identifier)
        }
        OperatorAction::AcceptGap => request.accept_gap(),
        OperatorAction::AcceptArchive => request.accept_archive(),
        OperatorAction::Cancel { id } => request.cancel(*id),
        OperatorAction::SetSiteLink { hosts } => request.set_site_link(hosts),
        OperatorAction::SetSiteFailover { automatic } => request.set_site_failover(*automatic),
        OperatorAction::PromoteSite { allow_data_loss, fenced, lease_ms, new_archive } => request
            .promote_site(&TurnRequest {
                loss: *allow_data_loss,
                fenced: *fenced,
                lease_ms: *lease_ms,
                new_archive: *new_archive,
            }),
        OperatorAction::Restart { node } => request.restart(node),
        OperatorAction::Reinit { node } => request.reinit(node),
        OperatorAction::Pause => Ok(request.pause()),
        OperatorAction::Resume => Ok(request.resume()),
        OperatorAction::WayBack { on: true } => request.begin_way_back(),
        OperatorAction::WayBack { on: false } => {
            request.check_end_of_way_back().map(|()| request.resume())
        }
    }
}
