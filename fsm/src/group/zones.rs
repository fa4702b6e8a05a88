//! Zones: parts of a platform that may fail as a whole. They only narrow the choice of the sync set and order the
//! candidates, so no promise depends on them.

use super::record::{GroupPhase, GroupRecord};
use shared::ids::NodeId;
use std::collections::BTreeSet;

impl GroupRecord {
    /// The zone of a node.
    pub fn zone_of(&self, id: NodeId) -> Option<&str> {
        self.nodes.get(&id)?.preferences.zone.as_deref().filter(|zone| !zone.is_empty())
    }

    /// The zones of all nodes.
    pub fn zones(&self) -> BTreeSet<&str> {
        self.nodes.keys().filter_map(|id| self.zone_of(*id)).collect()
    }

    /// The zone whose standbys the commits of this primary should not wait for.
    pub(crate) fn avoided_zone(&self, primary: NodeId) -> Option<&str> {
        if self.settings.platform.cross_zone_sync { self.zone_of(primary) } else { None }
    }

    /// Whether a standby may fail together with the zone of this primary. That includes one without a zone.
    pub(crate) fn is_avoided(&self, primary: NodeId, standby: NodeId) -> bool {
        self.avoided_zone(primary)
            .is_some_and(|zone| self.zone_of(standby).is_none_or(|own| own == zone))
    }

    /// Those of the standbys that commits should wait for. If too few are in other zones, just so many others stay
    /// that each commit still needs all of these; if there is none, all stay.
    pub(crate) fn across_zones(
        &self,
        primary: NodeId,
        standbys: BTreeSet<NodeId>,
        required: usize,
    ) -> BTreeSet<NodeId> {
        let (near, mut far): (BTreeSet<_>, BTreeSet<_>) =
            standbys.into_iter().partition(|id| self.is_avoided(primary, *id));
        let lacking = if far.is_empty() { near.len() } else { required.saturating_sub(far.len()) };
        far.extend(near.into_iter().take(lacking));
        far
    }

    /// Whether a node is in `primary-zone`.
    pub(crate) fn is_in_primary_zone(&self, id: NodeId) -> bool {
        let wanted = self.settings.platform.primary_zone.as_deref();
        wanted.is_some() && self.zone_of(id) == wanted
    }

    /// Where the group is not as its settings for zones want it.
    pub(crate) fn zone_warnings(&self) -> Vec<String> {
        let (platform, mut warnings) = (&self.settings.platform, Vec::new());
        let (Some(primary), GroupPhase::Serving) = (self.primary, &self.phase) else {
            return warnings;
        };
        let without = self.nodes.keys().copied().filter(|id| self.zone_of(*id).is_none());
        let without: BTreeSet<_> = without.collect();
        if platform.cross_zone_sync && !without.is_empty() {
            warnings.push(format!(
                "cross-zone-sync needs a zone for {}: use --zone, or `pgtandem set node NODE zone ZONE`",
                self.names_of(&without)
            ));
        }
        if let (Some(zone), Some(spec)) = (self.avoided_zone(primary), self.newest_spec()) {
            let near = spec.standbys.iter().filter(|id| self.is_avoided(primary, **id));
            if near.count() >= spec.required {
                warnings.push(format!(
                    "no standby outside zone {zone} is available: if that zone fails, there is no failover until it returns"
                ));
            }
        }
        if let Some(zone) = &platform.primary_zone
            && !self.is_in_primary_zone(primary)
        {
            warnings.push(if self.zones().contains(zone.as_str()) {
                format!("the primary is outside its zone {zone}: `pgtandem switchover` moves it if a standby there is ready")
            } else {
                format!("primary-zone is {zone}, and no node is there")
            });
        }
        warnings
    }
}
