//! The changes of a record by which its major version changes (docs/internals/safety.md, rule 26).

use super::{ElectionState, GroupPhase, GroupRecord};
use shared::ids::{NodeId, SystemIdentifier};
use shared::upgrade::UpgradeStage;

impl GroupRecord {
    /// From here on, only data with this identifier have a position. The caller raises the ticket.
    pub(crate) fn change_system(&mut self, system: SystemIdentifier) {
        let former = &mut self.versions.former_systems;
        former.extend(self.system_identifier.replace(system));
        former.retain(|other| *other != system);
    }

    /// Makes the new version the group's, and takes the kept node out of service.
    pub(crate) fn take_new_version(&mut self) {
        let Some(upgrade) = self.versions.upgrade.as_mut() else { return };
        let Some(system) = upgrade.package.as_ref().map(|it| it.system_identifier) else { return };
        upgrade.stage = UpgradeStage::Decided;
        let kept = upgrade.kept;
        self.versions.of_backups = None;
        self.change_system(system);
        self.set_kept_in_service(kept, false);
    }

    /// An upgrade would wait for ever for a kept node that has left. Stored records may name one.
    pub(super) fn keep_only_a_member(&mut self) {
        if let Some(upgrade) = &mut self.versions.upgrade {
            upgrade.kept.take_if(|kept| !self.nodes.contains_key(kept));
        }
    }

    pub(crate) fn set_kept_in_service(&mut self, kept: Option<NodeId>, is_in_service: bool) {
        if let Some(node) = kept.and_then(|id| self.nodes.get_mut(&id)) {
            node.maintenance = !is_in_service;
        }
    }

    /// Takes back an upgrade that is not decided, or a rollback that has elected no node. The election that follows
    /// needs new seals, since the logs may have changed.
    pub(crate) fn abandon_version_change(&mut self) {
        let Some(upgrade) = self.versions.upgrade.as_ref() else { return };
        match upgrade.stage {
            UpgradeStage::Decided => {}
            UpgradeStage::Rehearsing | UpgradeStage::Preparing => self.versions.upgrade = None,
            UpgradeStage::Converting | UpgradeStage::Assembling => {
                self.versions.upgrade = None;
                self.ticket = self.ticket.next();
            }
            UpgradeStage::RollingBack => {
                self.take_new_version();
                self.ticket = self.ticket.next();
                if self.phase.election().is_some() {
                    self.phase = GroupPhase::Electing(ElectionState::because("upgrade"));
                }
            }
        }
    }

    /// A rollback would elect a primary outside the site's turn. Nodes with the old version restore a backup instead.
    pub(super) fn end_upgrade_with_turn(&mut self) {
        self.abandon_version_change();
        if let Some(upgrade) = self.versions.upgrade.take() {
            self.versions.of_backups = Some(upgrade.options.to);
            self.set_kept_in_service(upgrade.kept, true);
        }
    }

    /// Whether a node has been elected with the new version of an upgrade, and so may have acknowledged commits.
    pub(crate) fn has_elected_since_upgrade(&self) -> bool {
        let upgrade = self.versions.upgrade.as_ref();
        upgrade.and_then(|it| self.lineage.epoch_of(it.timeline)).is_some_and(|it| it < self.epoch)
    }
}
