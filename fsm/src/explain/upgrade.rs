//! An upgrade in `status` and `explain`.

use super::blocker;
use crate::group::GroupRecord;
use crate::group::GroupSnapshot;
use crate::group::eligibility::NodeJob;
use shared::api::{Blocker, UpgradeStatus};
use shared::ids::NodeId;
use shared::report::NodeReport;
use shared::upgrade::{UpgradeProgress, UpgradeStage, is_other_release};
use std::collections::BTreeSet;

pub(super) fn status(group: &GroupSnapshot<'_>) -> Option<UpgradeStatus> {
    let upgrade = group.record.versions.upgrade.as_ref()?;
    let name = |id| group.node(id).map(|node| node.name.clone());
    let step = |id| Some((name(id)?, group.upgrade_progress(id)?.step()?.to_owned()));
    Some(UpgradeStatus {
        from: upgrade.from,
        to: upgrade.options.to,
        stage: upgrade.stage,
        kept: upgrade.kept.and_then(name),
        steps: group.ids().filter(|id| !group.is_dead(*id)).filter_map(step).collect(),
    })
}

/// What a decided upgrade waits for.
pub(crate) fn unfinished(group: &GroupSnapshot<'_>) -> Option<String> {
    let record = group.record;
    let upgrade = record.versions.at(UpgradeStage::Decided)?;
    let is_late = |id: &NodeId| group.system_of(*id) != record.system_identifier;
    let late: BTreeSet<_> = group.ids().filter(is_late).collect();
    let what = if late.is_empty() {
        "the update of extensions and statistics".to_owned()
    } else {
        record.names_of(&late)
    };
    kept_advice(record).or(Some(format!(
        "the upgrade to PostgreSQL {} still waits for {what}",
        upgrade.options.to
    )))
}

/// What takes the place of the blockers of an election, or adds to those of a serving group.
pub(super) fn blocked_upgrade(group: &GroupSnapshot<'_>) -> Option<Blocker> {
    let record = group.record;
    let upgrade = record.versions.upgrade.as_deref()?;
    let source = BTreeSet::from([upgrade.source]);
    let is_prepared =
        matches!(group.upgrade_progress(upgrade.source), Some(UpgradeProgress::Prepared { .. }));
    let (nodes, text) = match upgrade.stage {
        UpgradeStage::Preparing if is_prepared => (BTreeSet::new(), group.upgrade_obstacle()?),
        UpgradeStage::Rehearsing | UpgradeStage::Preparing | UpgradeStage::Decided => return None,
        UpgradeStage::Converting if is_prepared => return None,
        UpgradeStage::Converting => (
            source,
            format!(
                "{} converts its data to PostgreSQL {}",
                record.name_of(upgrade.source),
                upgrade.options.to
            ),
        ),
        UpgradeStage::Assembling => {
            let awaited = Some(group.awaited_for(upgrade)).filter(|it| !it.is_empty())?;
            let text = format!(
                "the data of PostgreSQL {} are not complete yet on {}",
                upgrade.options.to,
                record.names_of(&awaited)
            );
            (awaited, text)
        }
        UpgradeStage::RollingBack if group.way_back(upgrade).is_some() && !group.is_stuck() => {
            return None;
        }
        UpgradeStage::RollingBack => {
            let text = format!(
                "the rollback to PostgreSQL {} cannot elect a node yet; `pgtandem cancel` continues with {}",
                upgrade.from, upgrade.options.to
            );
            (BTreeSet::new(), text)
        }
    };
    Some(blocker(record, "upgrade", &nodes, text))
}

/// The same if no node with the new version can be elected, even with accepted loss.
pub(crate) fn only_way_back(group: &GroupSnapshot<'_>) -> Option<Blocker> {
    way_back(group)
        .filter(|_| !group.ids().any(|id| group.is_eligible(id, NodeJob::NamedCandidate)))
}

/// A group that gets no primary with the new version may have one with the old.
pub(super) fn way_back(group: &GroupSnapshot<'_>) -> Option<Blocker> {
    let record = group.record;
    let upgrade = record.versions.at(UpgradeStage::Decided)?;
    let id = if group.is_stuck() { group.way_back(upgrade)? } else { return None };
    let how = if record.has_elected_since_upgrade() {
        "`pgtandem upgrade rollback --allow-data-loss` gives up all commits since the upgrade"
    } else {
        "`pgtandem upgrade rollback` loses no commit"
    };
    let (from, to, name) = (upgrade.from, upgrade.options.to, record.name_of(id));
    let text = format!(
        "if no node with PostgreSQL {to} returns, {how}, and continues with {from} on {name}"
    );
    Some(blocker(record, "rollback", &BTreeSet::from([id]), text))
}

/// The version of the installed programs, if the running server has another one.
pub(super) fn installed(report: &NodeReport) -> Option<String> {
    let installed = report.upgrade.as_ref()?.installed.as_ref()?;
    is_other_release(report.postgres.version.as_ref()?, installed).then(|| installed.clone())
}

/// What an operator can do with the kept node.
pub(crate) fn kept_advice(record: &GroupRecord) -> Option<String> {
    let upgrade = record.versions.at(UpgradeStage::Decided)?;
    let rollback = if record.has_elected_since_upgrade() {
        "`pgtandem upgrade rollback --allow-data-loss`"
    } else {
        "`pgtandem upgrade rollback`"
    };
    Some(format!(
        "{} is kept on PostgreSQL {}, and has no later commit: `pgtandem upgrade finish` upgrades it; {rollback} returns to it",
        record.name_of(upgrade.kept?),
        upgrade.from
    ))
}
