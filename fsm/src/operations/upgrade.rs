//! Requests for a major upgrade, its end and its rollback.

mod ends;

pub(super) use ends::{FINISH, FOLLOWING, ROLLBACK, UPGRADE};

use super::conflicts::WantedWork;
use super::context::{RequestContext, RequestReply, no_primary_yet};
use crate::explain::upgrade::unfinished;
use crate::group::record::{
    ElectionKind, ElectionState, EventNote, GroupPhase, LossAccepted, OperationKind, StandbyCluster,
};
use crate::group::transitions::begin;
use shared::api::{ApiError, ErrorReason};
use shared::event::EventKind;
use shared::ids::{NodeId, NodeName, SystemIdentifier, TimelineId};
use shared::upgrade::{MajorUpgrade, UpgradeOptions, UpgradeStage};
use std::cmp::Reverse;
use std::collections::BTreeSet;

fn refused(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorReason::NoUpgrade, message)
}

impl RequestContext<'_> {
    pub(crate) fn upgrade(
        &self,
        options: UpgradeOptions,
        keep: Option<&str>,
    ) -> Result<RequestReply, ApiError> {
        let (group, record) = (&self.group, self.group.record);
        self.check_site(options.to)?;
        let permit = self.group.permit(WantedWork::Upgrade)?;
        self.has_primary()?;
        let (source, old_system) =
            record.primary.zip(record.system_identifier).ok_or_else(no_primary_yet)?;
        let from = group.major_of(source);
        if from == Some(options.to) {
            return Ok(self.already(format!("the cluster has PostgreSQL {} already", options.to)));
        }
        if let Some(why) = unfinished(group).or_else(|| group.upgrade_obstacle()) {
            return Err(refused(why));
        }
        let Some(from) = from.filter(|from| *from < options.to) else {
            let from = from.unwrap_or_default();
            let message =
                format!("the cluster has PostgreSQL {from}: --to needs a later major version");
            return Err(ApiError::new(ErrorReason::BadValue, message));
        };
        let kept = self.kept(keep)?;
        // The number before it stays without a history file, so a restore of the old version ends there.
        let free = TimelineId(record.highest_timeline.0.saturating_add(2));
        let timeline = record.site.as_ref().map_or(free, |site| site.own_timeline(free));
        let mut next = permit.begin(OperationKind::Upgrade, None);
        if !options.dry_run {
            next.highest_timeline = timeline;
        }
        next.versions.upgrade = Some(Box::new(MajorUpgrade {
            id: record.next_operation,
            from,
            options,
            old_system,
            source,
            kept,
            timeline,
            stage: UpgradeStage::Rehearsing,
            package: None,
            is_analyzed: false,
        }));
        let reason =
            format!("all nodes rehearse the upgrade from PostgreSQL {from} to {}", options.to);
        Ok(permit.reply(next, EventNote::new(EventKind::Upgrade, "operator", reason)))
    }

    fn check_site(&self, to: u32) -> Result<(), ApiError> {
        if let Some(cluster) = self.group.record.standby_cluster() {
            return Err(refused(format!(
                "this is a standby cluster: upgrade {} first, and then run `pgtandem upgrade --to {to} --key FILE` here, with its new key",
                cluster.of
            )));
        }
        self.has_turn_without_lease()
    }

    /// A stopped primary writes no beats, and pgBackRest hides the beats and declarations of another version. So a site
    /// with a lease would count as lost, and would not see the takeover.
    fn has_turn_without_lease(&self) -> Result<(), ApiError> {
        let Some(site) = &self.group.record.site else { return Ok(()) };
        if site.claim.is_some() || site.is_undeclared {
            return Err(refused(
                "the turn of this site is not declared yet: see `pgtandem site status`",
            ));
        }
        if site.terms.of(site.number).is_some_and(|own| own.lease_ms.is_some()) {
            return Err(refused(
                "this site has a lease, so the other one could take over meanwhile: run `pgtandem site promote --lease none` first",
            ));
        }
        Ok(())
    }

    /// By default the standby that matters least, if commits can still wait for another one.
    fn kept(&self, keep: Option<&str>) -> Result<Option<NodeId>, ApiError> {
        let record = self.group.record;
        let left_without = |id: NodeId| {
            record.eligible_standbys_below(record.primary).filter(|other| *other != id).count()
        };
        match keep {
            Some("none") => Ok(None),
            Some(name) => {
                let name: NodeName = name
                    .parse()
                    .map_err(|error| ApiError::new(ErrorReason::BadValue, format!("{error}")))?;
                let (id, _) = self.named(&name)?;
                if record.primary == Some(id) {
                    let message = format!("{name} is the primary: --keep needs a standby");
                    return Err(ApiError::about(ErrorReason::IsPrimary, message, &[&name]));
                }
                if left_without(id) < record.number_sync_standbys() {
                    let message = format!(
                        "without {name}, commits would have too few standbys to wait for: lower number-sync-standbys, or use --keep none"
                    );
                    return Err(ApiError::about(ErrorReason::TooFewStandbys, message, &[&name]));
                }
                Ok(Some(id))
            }
            None => {
                let needed = record.number_sync_standbys().max(1);
                let standbys = record.nodes.iter().filter(|(id, _)| record.primary != Some(**id));
                let spare = standbys.filter(|(id, _)| left_without(**id) >= needed);
                let least = spare.min_by_key(|(id, node)| {
                    (
                        node.preferences.replication_quorum,
                        node.preferences.candidate_priority,
                        Reverse(**id),
                    )
                });
                Ok(least.map(|(id, _)| *id))
            }
        }
    }

    pub(crate) fn finish_upgrade(&self) -> Result<RequestReply, ApiError> {
        let record = self.group.record;
        let upgrade = record.versions.upgrade.as_ref();
        let Some((kept, to)) = upgrade.and_then(|it| Some((it.kept?, it.options.to))) else {
            return Ok(self.already("no node is kept on an old version"));
        };
        let permit = self.group.permit(WantedWork::NodeChange)?;
        self.has_primary()?;
        let name = record.name_of(kept);
        if !self.group.is_reporting(kept) {
            let message = format!(
                "the keeper of {name} does not report: start it, or give the node up with `pgtandem drop node {name} --force`"
            );
            return Err(ApiError::new(ErrorReason::NotReporting, message));
        }
        self.have_programs([kept], to)?;
        let mut next = permit.begin(OperationKind::FinishUpgrade, Some(kept));
        next.set_kept_in_service(Some(kept), true);
        if let Some(upgrade) = &mut next.versions.upgrade {
            upgrade.kept = None;
        }
        let note = EventNote::new(
            EventKind::Upgrade,
            "operator",
            format!("{name} gets the new version; no rollback is possible afterwards"),
        );
        Ok(permit.reply(next, note.about(kept)))
    }

    fn lacks_programs(&self, id: NodeId, major: u32) -> bool {
        let report = self.group.report(id).and_then(|report| report.upgrade.as_ref());
        report.is_some_and(|report| report.lacks.contains(&major))
    }

    /// Each way out of an upgrade gives up the other one, so its nodes must be able to run.
    fn have_programs(
        &self,
        ids: impl IntoIterator<Item = NodeId>,
        major: u32,
    ) -> Result<(), ApiError> {
        let lacking: BTreeSet<_> =
            ids.into_iter().filter(|id| self.lacks_programs(*id, major)).collect();
        if lacking.is_empty() {
            return Ok(());
        }
        Err(refused(format!(
            "{} cannot find the programs of PostgreSQL {major}: install them there, or add them to --bin-dir",
            self.group.record.names_of(&lacking)
        )))
    }

    /// The primary is not drained: its commits are given up anyway.
    pub(crate) fn roll_back_upgrade(
        &self,
        allow_data_loss: bool,
    ) -> Result<RequestReply, ApiError> {
        let (group, record) = (&self.group, self.group.record);
        let permit = self.group.permit(WantedWork::Rollback)?;
        let Some(upgrade) = record.versions.at(UpgradeStage::Decided) else {
            return Err(refused(
                "no node has an old version, so only a backup leads back: see docs/guides/major-upgrade.md",
            ));
        };
        self.has_turn_without_lease()?;
        let Some(id) = group.way_back(upgrade) else {
            let kept =
                upgrade.kept.map(|id| format!(": start the keeper of {}", record.name_of(id)));
            let remedy = kept.unwrap_or_else(|| ", so only a backup leads back".to_owned());
            return Err(refused(format!(
                "no node with all data of PostgreSQL {} reports{remedy}",
                upgrade.from
            )));
        };
        self.have_programs([id], upgrade.from)?;
        let name = record.name_of(id);
        if record.has_elected_since_upgrade() && !allow_data_loss {
            let message = format!(
                "a rollback to {name} gives up all commits since the upgrade: add --allow-data-loss"
            );
            return Err(ApiError::new(ErrorReason::WouldLoseData, message));
        }
        let kind = OperationKind::RollBackUpgrade;
        let loss = ElectionKind::WithLoss(LossAccepted { fenced: false });
        let election = ElectionState {
            preferred: Some(id),
            kind: loss,
            ..ElectionState::because(kind.name())
        };
        let mut next = begin(&permit.begin(kind, Some(id)), election);
        next.change_system(upgrade.old_system);
        group.end_era(&mut next);
        next.set_kept_in_service(upgrade.kept, true);
        let standbys =
            || next.eligible_standbys_below(Some(id)).filter(|it| group.is_reporting(*it));
        let able = standbys().filter(|it| !self.lacks_programs(*it, upgrade.from));
        if able.count() < next.number_sync_standbys() {
            self.have_programs(standbys(), upgrade.from)?;
        }
        next.versions.upgrade =
            Some(Box::new(MajorUpgrade { stage: UpgradeStage::RollingBack, ..upgrade.clone() }));
        let reason =
            format!("the operator asked for a rollback to PostgreSQL {} on {name}", upgrade.from);
        let note = self.phase_note(&next, reason).about(id);
        Ok(permit.reply(next, note))
    }

    /// The first timeline in the backup gets the next epoch, as after a takeover by the other site.
    pub(crate) fn follow_upgrade(
        &self,
        to: u32,
        site: &str,
        system: SystemIdentifier,
    ) -> Result<RequestReply, ApiError> {
        let record = self.group.record;
        let Some(cluster) = record.standby_cluster() else {
            return Err(refused("--key is for a standby cluster; leave it out at the active site"));
        };
        if site != cluster.of {
            let message =
                format!("this is the key of {site}, and this site follows {}", cluster.of);
            return Err(ApiError::new(ErrorReason::OtherCluster, message));
        }
        let outdated = || {
            refused(format!(
                "this key is from before the upgrade: run `pgtandem-keeper site-key` at {site} again"
            ))
        };
        if record.system_identifier == Some(system)
            && record.versions.of_backups.is_none_or(|it| it == to)
        {
            if self.group.ids().any(|id| self.group.major_of(id) == Some(to))
                || record.versions.of_backups.is_some()
            {
                return Ok(self.already(format!("this site follows with PostgreSQL {to} already")));
            }
            return Err(outdated());
        }
        if record.versions.of_backups == Some(to)
            && record.versions.former_systems.contains(&system)
        {
            return Err(outdated());
        }
        let permit = self.group.permit(WantedWork::FollowUpgrade)?;
        let mut next = permit.begin(OperationKind::FollowUpgrade, None);
        next.change_system(system);
        next.versions.of_backups = Some(to);
        next.ticket = next.ticket.next();
        if next.present_timeline().is_some() {
            next.epoch = next.epoch.next();
        }
        next.phase = GroupPhase::Following(StandbyCluster::of(cluster.of.clone()));
        let reason = format!("all nodes restore the newest backup of {site}, with PostgreSQL {to}");
        let note = EventNote::new(EventKind::Upgrade, "operator", reason);
        Ok(permit.reply(next, note))
    }
}
