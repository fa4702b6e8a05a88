//! The site of a group that takes turns with one at another site (docs/internals/safety.md, rule 22).

use super::{GroupPhase, GroupRecord, StandbyCluster};
use serde::{Deserialize, Serialize};
use shared::history::{EpochStart, LineageEntry, ServerHistory};
use shared::ids::{Epoch, NodeId, SiteTerm, TimelineId};
use shared::lsn::Lsn;
use shared::site::{DeclaredTerm, SiteHost, SiteNumber, SiteTerms};

/// The site of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, each named where it is used")]
pub struct SiteRecord {
    /// Its name.
    pub name: String,
    /// Its number.
    pub number: SiteNumber,
    /// The declarations that keepers have read in the archive.
    pub terms: SiteTerms,
    /// A keeper is to declare this. It is stored here first, so that a declaration never depends on lost decisions.
    pub claim: Option<DeclaredTerm>,
    /// It takes over by itself if the other site is lost.
    #[serde(default)]
    pub automatic: bool,
    /// A further standby cluster, which takes no turns. Its number only selects the site whose beats it reads.
    #[serde(default)]
    pub read_only: bool,
    /// An operator has let the site serve before its turn is declared. Meanwhile it has no lease and archives nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_undeclared: bool,
    /// An operator has stopped PostgreSQL on all nodes of the standby cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shut_down: bool,
    /// The last term in which the other site has asked this one to take over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invited: Option<SiteTerm>,
    /// Where the leader of a standby cluster also streams from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub link: Vec<SiteHost>,
}

impl SiteRecord {
    /// The next declaration of this site. Its lease is that of the last turn, unless another one is given; 0: no lease.
    pub(crate) fn next_claim(&self, active: bool, lease_ms: Option<u64>) -> DeclaredTerm {
        let both = [&self.terms.first, &self.terms.second].into_iter().flatten();
        let newest = both.max_by_key(|declared| declared.term);
        let lease_ms = lease_ms.or_else(|| newest.and_then(|declared| declared.lease_ms));
        DeclaredTerm {
            term: self.terms.newest().next(),
            site: self.name.clone(),
            active,
            end: self.terms.end(),
            lease_ms: lease_ms.filter(|ms| *ms > 0),
            served: self.terms.of(self.number).map_or_default(|own| own.served),
            invites: false,
        }
    }

    /// The same for a site that has been serving until now.
    pub(crate) fn claim_after_serving(&self, active: bool, lease_ms: Option<u64>) -> DeclaredTerm {
        let served = self.terms.of(self.number).map_or_default(|own| own.term);
        DeclaredTerm { served, ..self.next_claim(active, lease_ms) }
    }

    /// The site after it has claimed a turn without its archive. A pending claim may have been stored, so its term never
    /// gets another content.
    pub(crate) fn without_archive(&self) -> Self {
        let mut next = Self { is_undeclared: true, ..self.clone() };
        match &self.claim {
            Some(pending) if pending.active => return next,
            Some(pending) => next.terms.learn(self.number, pending),
            None => {}
        }
        // A lease would depend on an archive that does not exist yet.
        next.claim = Some(next.next_claim(true, Some(0)));
        next
    }

    /// The name of the other site, if it has declared anything.
    pub(crate) fn other_name(&self) -> Option<&str> {
        self.terms.of(self.number.other()).map(|declared| declared.site.as_str())
    }

    /// The next timeline number that this site can use. The sites use different ones: a site that is cut off may go on
    /// promoting nodes (rule 8).
    pub(crate) fn own_timeline(&self, from: TimelineId) -> TimelineId {
        let is_own =
            |timeline: u32| (timeline / 2) % 2 == u32::from(self.number == SiteNumber::First);
        if is_own(from.0) { from } else { TimelineId(from.0.saturating_add(2)) }
    }
}

impl GroupRecord {
    /// The group has no primary any more, and replays the archive of the other site.
    pub(crate) fn follow_other_site(&mut self, of: String, leader: Option<NodeId>) {
        self.end_upgrade_with_turn();
        self.ticket = self.ticket.next();
        self.primary = None;
        self.elected_at = None;
        // The archive has every commit that counts, and each node reads it.
        self.specs.clear();
        self.confirmed = None;
        for node in self.nodes.values_mut() {
            node.cascade.upstream = None;
        }
        if let Some(site) = &mut self.site {
            site.is_undeclared = false;
        }
        self.phase = GroupPhase::Following(StandbyCluster { leader, ..StandbyCluster::of(of) });
    }

    /// Gives each timeline of the other site an epoch. With these, elections and proofs are the same as for timelines
    /// of this group. Returns whether there were new ones.
    pub(crate) fn learn_timelines(&mut self, history: &ServerHistory) -> bool {
        let first = self.lineage.first_in(history);
        let before = history.ancestors.iter().copied().map(Some);
        let timelines = history.ancestors.iter().map(|segment| segment.timeline);
        let starts = std::iter::once(None).chain(before);
        let mut has_learnt = false;
        for (timeline, before) in timelines.chain([history.timeline]).zip(starts) {
            // Timelines from before the group, or before its first backup of this version, have no epoch.
            if first > Some(timeline) || self.lineage.epoch_of(timeline).is_some() {
                continue;
            }
            // After a takeover, the next epoch is reserved for the first timeline of the other site.
            if self.epoch == Epoch(0) || self.lineage.entry(self.epoch).is_some() {
                self.epoch = self.epoch.next();
            }
            let parent = before.and_then(|before| self.lineage.epoch_of(before.timeline));
            let lsn = before.map_or(Lsn(0), |before| before.end);
            let start = Some(EpochStart { parent, lsn });
            self.lineage
                .0
                .push(LineageEntry { start, ..LineageEntry::reserved(self.epoch, timeline) });
            self.highest_timeline = self.highest_timeline.max(timeline);
            has_learnt = true;
        }
        has_learnt
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shared::history::HistorySegment;
    use shared::ids::GroupId;
    use shared::settings::GroupSettings;

    /// A backup has no history file, so the ancestors of its timeline are read later.
    #[test]
    fn an_ancestor_of_the_backup_after_an_upgrade_gets_no_epoch() {
        let mut record =
            GroupRecord::new("default".parse().unwrap(), GroupId(0), GroupSettings::default());
        let mut learns = |timeline, ancestors: &[(u32, u64)]| {
            let segment =
                |&(number, end)| HistorySegment { timeline: TimelineId(number), end: Lsn(end) };
            let ancestors = ancestors.iter().map(segment).collect();
            record.learn_timelines(&ServerHistory { timeline: TimelineId(timeline), ancestors })
        };
        assert!(learns(1, &[]) && learns(7, &[]));
        assert!(!learns(7, &[(3, 900)]));
        assert!(learns(9, &[(3, 900), (7, 950)]));
        let timelines: Vec<_> = record.lineage.0.iter().map(|entry| entry.timeline.0).collect();
        assert_eq!(timelines, [1, 7, 9]);
    }
}
