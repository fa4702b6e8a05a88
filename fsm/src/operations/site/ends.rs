//! When a change of the site's role has ended, and until when it can be withdrawn.

use crate::group::GroupSnapshot;
use crate::group::record::{GroupRecord, OperationKind, OperationRecord};
use crate::operations::conflicts::GroupActivity;
use crate::operations::ends::{OperationEnd, OperationFamily, Withdrawal, is_settled};
use shared::api::OperationOutcome;
use shared::state::NodeState;

pub(crate) const TURN_BEGIN: OperationFamily =
    OperationFamily { withdraw, ..OperationFamily::ending(has_begun_turn) };
pub(crate) const TURN_END: OperationFamily =
    OperationFamily { withdraw, ..OperationFamily::ending(has_ended_turn) };
pub(crate) const SHUTDOWN: OperationFamily =
    OperationFamily::ending(|group, _| has_shut_down(group));

fn withdraw(next: &mut GroupRecord, kind: OperationKind) -> Withdrawal {
    if GroupActivity::Declaration.is_under_way(next) {
        if kind != OperationKind::InitSite {
            return Withdrawal::TooLate(
                "the other site may have read its declaration; `pgtandem explain` shows the ways to continue",
            );
        }
        // If the declaration arrives nevertheless, the next attempt repeats it.
        next.site = None;
        return Withdrawal::Leaves("the cluster has no site");
    }
    let Some(cluster) = next.standby_cluster_mut() else { return Withdrawal::Election };
    if kind == OperationKind::SwitchSite {
        return Withdrawal::TooLate(
            "the other site may read the request at any time; `pgtandem site promote` makes this one active again",
        );
    }
    cluster.takeover = None;
    Withdrawal::Leaves(
        "this site is a standby cluster; `pgtandem site status` shows whether the other one is active",
    )
}

fn has_shut_down(group: &GroupSnapshot<'_>) -> Option<OperationEnd> {
    let mut nodes = group.record.nodes.iter().filter(|(id, _)| !group.is_dead(**id));
    let text = "PostgreSQL is stopped on all nodes; `pgtandem site start` starts it again";
    let is_done = nodes.all(|(_, node)| node.reported_state == NodeState::Maintenance);
    is_done.then(|| (OperationOutcome::Done, text.to_owned()))
}

/// A site has begun its turn when its primary takes writes.
fn has_begun_turn(group: &GroupSnapshot<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    let record = group.record;
    let Some(site) = &record.site else {
        let text = format!(
            "{} is the primary, and the outside one is no longer followed",
            record.primary_name()?
        );
        return is_settled(group).then_some((OperationOutcome::Done, text));
    };
    // Without an archive, a new primary takes writes before its turn is declared.
    let is_declared =
        site.claim.is_none() || site.is_undeclared || record.epoch > operation.old_epoch;
    if record.is_following() || !is_declared || !is_settled(group) {
        return None;
    }
    let (name, term) = (&site.name, site.terms.newest());
    let text =
        format!("{} is the primary; site {name} is active (term {term})", record.primary_name()?);
    Some((OperationOutcome::Done, text))
}

/// A site has ended its turn when the other one can read that in the archive.
fn has_ended_turn(group: &GroupSnapshot<'_>, operation: &OperationRecord) -> Option<OperationEnd> {
    let record = group.record;
    let site = record.site.as_ref().filter(|site| site.claim.is_none())?;
    let (name, term) = (&site.name, site.terms.newest());
    if record.is_following() && operation.kind == OperationKind::SwitchSite {
        let other = &site.terms.open_turn(site.number.other())?.site;
        return Some((
            OperationOutcome::Done,
            format!("site {other} has taken over (term {term})"),
        ));
    }
    if record.is_following() {
        let text =
            format!("site {name} has ended its turn (term {term}); the other site can be promoted");
        return Some((OperationOutcome::Done, text));
    }
    let was_elected = record.epoch > operation.old_epoch && is_settled(group);
    let text = format!("site {name} is still active: the rest of the log was not archived in time");
    was_elected.then_some((OperationOutcome::Failed, text))
}
