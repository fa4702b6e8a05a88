//! Which changes of a report are sent at once.

use shared::ids::{Epoch, Gen, NodeId, Ticket};
use shared::pgsettings::SettingsReport;
use shared::report::NodeReport;

/// Whether the report contains a change that the monitor needs immediately, not only at the next interval.
pub fn is_urgent(before: &NodeReport, after: &NodeReport) -> bool {
    let rows = |report: &NodeReport| -> Vec<_> {
        report.replicas.iter().map(|row| (row.node, row.state.clone(), row.slot.clone())).collect()
    };
    let essence = |report: &NodeReport| ReportEssence {
        accepted: report.accepted.map(|a| (a.order.ticket, a.order.generation, a.epoch)),
        state: report.state,
        sealed: report.sealed,
        returning: is_returning(report),
        in_force: report.in_force,
        promoted: report.promoted.clone(),
        data: report.data,
        running: report.postgres.running,
        in_recovery: report.postgres.in_recovery,
        streaming: report.streaming,
        failed: report.failed.is_some(),
        vetoes: report.vetoes.is_some(),
        leaving: report.leaving,
        sync_overridden: report.sync_overridden,
        checked: report.readiness.as_ref().and_then(|it| it.checked),
        rows: rows(report),
        settings: report.settings.clone(),
        catalogue: report.catalogue.is_some(),
        offers: report.saved.is_some(),
        upgrade: report
            .upgrade
            .as_ref()
            .and_then(|it| Some(std::mem::discriminant(&it.progress.as_ref()?.1))),
        site: report.site.as_ref().map(|site| site.urgent_part()),
    };
    essence(before) != essence(after)
}

/// Whether the report is from a returning primary that has reported the end of its log and serves after the answer.
pub(super) fn is_returning(report: &NodeReport) -> bool {
    report.end.is_some() && report.sealed.is_none()
}

#[derive(PartialEq)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the facts of a report, compared and nothing else"
)]
struct ReportEssence {
    accepted: Option<(Ticket, Gen, Epoch)>,
    state: shared::state::NodeState,
    sealed: Option<shared::report::SealedLog>,
    returning: bool,
    site: Option<shared::site::SiteReport>,
    in_force: Option<shared::report::InForce>,
    promoted: Option<shared::report::VerifiedPromotion>,
    data: shared::report::DataState,
    running: bool,
    in_recovery: Option<bool>,
    streaming: bool,
    failed: bool,
    vetoes: bool,
    leaving: bool,
    sync_overridden: bool,
    checked: Option<u64>,
    rows: Vec<(NodeId, String, Option<String>)>,
    settings: SettingsReport,
    catalogue: bool,
    offers: bool,
    upgrade: Option<std::mem::Discriminant<shared::upgrade::UpgradeProgress>>,
}
