//! What a standby cluster needs before it becomes the active site. The rules and `explain` ask the same questions.

use super::GroupSnapshot;
use super::foreign_slots::SEGMENT_BYTES;
use super::record::SiteTakeover;
use crate::node::sites::is_silent;
use shared::ids::NodeId;
use shared::site::{LogEnd, SiteReport};
use shared::state::NodeState;
use shared::upgrade::FOLLOW_ADVICE;

/// Why a site whose turn is declared does not elect a primary yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplayWait {
    /// The leader does not replay the archive: it is starting, or its log has left that of the other site.
    Leader,
    /// The archive has not answered yet that it has no more WAL.
    Archive,
    /// The leader has not reached the end of the log that was handed over.
    Handover(LogEnd),
}

impl<'a> GroupSnapshot<'a> {
    /// The end of the leader's log, if that has all that this takeover needs (docs/internals/safety.md, rule 23).
    pub(crate) fn replayed_for(
        &self,
        takeover: &SiteTakeover,
        leader: NodeId,
    ) -> Result<LogEnd, ReplayWait> {
        let has_epoch = |end: &LogEnd| self.record.lineage.epoch_of(end.timeline).is_some();
        let end = self.end_of_log(leader).filter(has_epoch).ok_or(ReplayWait::Leader)?;
        // The other site may have archived more until its turn was over.
        let is_complete =
            self.site_report(leader).is_some_and(|it| it.takes_over && it.is_complete);
        if takeover.new_archive || takeover.loss && is_complete {
            return Ok(end);
        }
        // The numbers of a diverged log may be higher than those that were handed over.
        if !self.replays_archive(leader) {
            return Err(ReplayWait::Leader);
        }
        if takeover.loss {
            return Err(ReplayWait::Archive);
        }
        match self.record.site.as_ref().and_then(|site| site.terms.end()) {
            Some(handed_over) if end < handed_over => Err(ReplayWait::Handover(handed_over)),
            Some(_) | None => Ok(end),
        }
    }

    /// Why the leader can never replay what the archive has.
    pub(crate) fn unfit_log(&self) -> Option<String> {
        let leader = self.record.standby_cluster()?.leader?;
        let has_left = |end| self.record.lineage.shared_part(end) != end;
        let (name, report) = (self.record.name_of(leader), self.site_report(leader)?);
        let archived = report.other.as_ref().and_then(|other| other.beat.archived);
        let is_unrelated =
            |end: LogEnd| self.record.lineage.is_unrelated(end.timeline, self.record.epoch);
        if report.has_expired && archived.is_some_and(is_unrelated) {
            return Some(format!(
                "the archive does not continue the log of {name}. If WAL has expired, restore the newest backup with `pgtandem reinit {name}`; {FOLLOW_ADVICE}"
            ));
        }
        let why = if report.has_expired {
            "lacks archived commits, and the WAL before them has expired"
        } else if !self.replays_archive(leader) && self.expected_end(leader).is_some_and(has_left) {
            "has WAL that the other site has given up, and lacks its later commits"
        } else {
            return None;
        };
        Some(format!("{name} {why}: first restore the newest backup with `pgtandem reinit {name}`"))
    }

    /// Why the other site could not take over from this one, by its last beat.
    pub(crate) fn other_site_unable(&self) -> Option<String> {
        let (site, lineage) = (self.record.site.as_ref()?, &self.record.lineage);
        let seen = self.site_report(self.record.archiver()?)?.other.as_ref()?;
        let position = seen.beat.log.and_then(|end| lineage.position_on(end.timeline, end.lsn));
        let is_other = |end: LogEnd| lineage.is_of_other_version(end.timeline, self.record.epoch);
        let why = if seen.beat.log.is_some_and(is_other) {
            "it has another major version, so it protects no new commit until `pgtandem upgrade --to VERSION --key FILE` has run there"
        } else if let Some(why) = &seen.beat.unable {
            why
        } else if is_silent(site.terms.of(site.number)?, seen) {
            "its heartbeats have ended"
        } else if position.is_some_and(|position| lineage.shared_part(position) != position) {
            "it has WAL that this site has given up"
        } else {
            return None;
        };
        Some(format!(
            "site {} cannot take over: {why}; see `pgtandem status` there",
            seen.beat.site
        ))
    }

    /// Whether a node has not replayed a whole segment that is archived, by the beat of the other site. After a
    /// handover, the rest of the last segment is empty, however large it is.
    pub(crate) fn lacks_archived_log(&self, id: NodeId) -> bool {
        let site = self.record.site.as_ref();
        let ended = site.filter(|site| site.terms.open_turn(site.number.other()).is_none());
        let handed_over = ended.and_then(|site| site.terms.of(site.number.other())?.end);
        if handed_over.is_some() && self.end_of_log(id) >= handed_over {
            return false;
        }
        let archived = self.site_report(id).and_then(|it| it.other.as_ref()?.beat.archived);
        let both = archived.zip(self.end_of_log(id));
        both.is_some_and(|(archived, own)| {
            archived > own && archived.lsn.bytes_since(own.lsn) >= SEGMENT_BYTES
        })
    }

    /// Whether a node leads a standby cluster, with a log that the archive continues.
    pub(crate) fn replays_archive(&self, id: NodeId) -> bool {
        self.report(id).is_some_and(|report| report.state == NodeState::StandbyLeader)
    }

    pub(crate) fn end_of_log(&self, id: NodeId) -> Option<LogEnd> {
        let postgres = &self.report(id)?.postgres;
        Some(LogEnd { timeline: postgres.timeline?, lsn: postgres.lsn? })
    }

    pub(crate) fn site_report(&self, id: NodeId) -> Option<&'a SiteReport> {
        self.report(id)?.site.as_deref()
    }

    pub(crate) fn site_reports(&self) -> impl Iterator<Item = &'a SiteReport> {
        self.ids().filter_map(|id| self.site_report(id))
    }
}
