//! The file that each site replaces regularly.
//!
//! What must hold: a site begins to write it only in an archive that is known to be the shared one. So a beat shows that
//! too, after the declarations have expired (docs/internals/safety.md, rule 22).

use super::SiteKeeper;
use crate::archive::direct;
use crate::archive::fetched::AwaitedSegment;
use crate::clock;
use crate::engine::error::ArchiveError;
use fsm::node::sites::{BeatWatch, DeclaredTimeline, followed_site};
use postgres::segment;
use shared::site::{LogEnd, SiteBeat, SiteHost, SiteNumber};

impl SiteKeeper<'_> {
    /// A site writes a beat twice within the lease, or every 10 seconds.
    pub(super) async fn write_beat(&self, lease_ms: Option<u64>) -> Result<(), ArchiveError> {
        let now = clock::now();
        let interval = lease_ms.map_or(0, |ms| ms / 2 - ms / 8);
        if self.known.borrow().beat_at.is_some_and(|at| now.since(at) < interval) {
            return Ok(());
        }
        let Some((own, beat)) = self.next_beat() else { return Ok(()) };
        let file = SiteBeat::file(own);
        let store = async |beat: &SiteBeat| {
            let text = serde_json::to_vec(beat)?;
            direct::store(self.gate, &file, text).await
        };
        let found = direct::fetch(self.gate, &file).await?;
        if found.is_none() {
            if self.read_beat(own.other()).await?.is_none() {
                self.check_is_shared(own).await?;
            }
            store(&SiteBeat { is_first: true, ..beat.clone() }).await?;
        }
        store(&beat).await?;
        if found.is_some() && found == self.known.borrow().replaced {
            return Err(ArchiveError::BeatNotReplaced(file));
        }
        self.known.send_if_modified(|known| {
            (known.beat_at, known.replaced) = (Some(now), found);
            false
        });
        Ok(())
    }

    /// `None` if this site writes nothing to the archive.
    fn next_beat(&self) -> Option<(SiteNumber, SiteBeat)> {
        let facts = self.gate.facts.borrow().clone()?;
        let assignment = facts.persisted.assignment;
        let site = assignment.site.filter(|site| !site.read_only && !site.is_undeclared)?;
        let hosts =
            assignment.members.into_iter().map(|it| SiteHost { host: it.host, port: it.port });
        let archived = self.gate.condition.borrow().known.archived.segment;
        let unable = if site.is_shut_down {
            Some("it is shut down")
        } else {
            self.gate
                .condition
                .borrow()
                .expired
                .as_ref()
                .map(|_| "the archive no longer has WAL that it needs")
        };
        let beat = SiteBeat {
            unable: unable.map(str::to_owned),
            site: site.name,
            at: chrono::Utc::now(),
            log: facts.position,
            archived: archived.map(|it| LogEnd { timeline: it.timeline, lsn: it.end }),
            hosts: hosts.collect(),
            terms: Some(self.terms()),
            is_first: false,
            restores: assignment
                .archive
                .iter()
                .flat_map(|it| &it.restores)
                .map(|it| it.onto)
                .collect(),
        };
        Some((site.number, beat))
    }

    pub(super) async fn read_beat(
        &self,
        other: SiteNumber,
    ) -> Result<Option<SiteBeat>, ArchiveError> {
        let file = SiteBeat::file(other);
        let text = direct::fetch(self.gate, &file).await?;
        let beat = text.map(|text| serde_json::from_slice::<SiteBeat>(&text)).transpose();
        let beat = beat.map_err(|error| ArchiveError::Damaged(file, error))?;
        Ok(self.record_beat(other, beat).await)
    }

    /// The same, but a file that a power failure has left incomplete counts as no new beat: its site may never replace it.
    /// The result says nothing about new declarations, so it must renew no lease.
    pub(super) async fn watch_beat(
        &self,
        other: SiteNumber,
    ) -> Result<Option<SiteBeat>, ArchiveError> {
        match self.read_beat(other).await {
            Err(ArchiveError::Damaged(_, error)) if !error.is_data() => {
                let last = self.known.borrow().other.as_ref().map(|it| it.beat.clone());
                Ok(self.record_beat(other, last).await)
            }
            read => read,
        }
    }

    async fn record_beat(&self, other: SiteNumber, beat: Option<SiteBeat>) -> Option<SiteBeat> {
        if let Some(end) = beat.as_ref().and_then(|beat| beat.archived) {
            self.gate.record_archived(end).await;
        }
        self.record_expired_wal();
        self.record_declared(other, beat.as_ref()).await;
        let lease_ms = self.terms().open_turn(other).and_then(|turn| turn.lease_ms);
        self.known.send_if_modified(|known| {
            let before = known.other.take();
            known.other =
                beat.clone().map(|it| BeatWatch::after(before, it, lease_ms, clock::now()));
            false
        });
        beat
    }

    async fn record_declared(&self, other: SiteNumber, beat: Option<&SiteBeat>) {
        if self.followed() != Some(other) {
            return;
        }
        let read = DeclaredTimeline::read(other, &self.terms(), beat);
        if read > self.gate.condition.borrow().known.declared_timeline {
            self.gate
                .remember(|known| known.declared_timeline = known.declared_timeline.max(read))
                .await;
        }
        let lacks = beat.is_none_or(|beat| beat.is_first);
        self.gate
            .condition
            .send_if_modified(|it| std::mem::replace(&mut it.lacks_beats, lacks) != lacks);
    }

    /// See [`followed_site`].
    pub(super) fn followed(&self) -> Option<SiteNumber> {
        let site = self.gate.persisted()?.assignment.site?;
        Some(followed_site(&site, &self.terms()))
    }

    /// If the server finds its next segment on no timeline after the other site has reported a later one, the segment has
    /// expired, and the node can only wait in vain.
    pub(super) fn record_expired_wal(&self) {
        let facts = self.gate.facts.borrow();
        let (Some(facts), known) = (facts.as_ref(), self.known.borrow()) else { return };
        let member = facts.persisted.own.and_then(|own| facts.persisted.assignment.member(own));
        let reinit = member.map_or_else(
            || "`pgtandem reinit`".to_owned(),
            |own| format!("`pgtandem reinit {}`", own.name),
        );
        if facts.replayed.is_none() {
            let text = known.unreachable_timeline.map(|timeline| {
                format!("the archive no longer has the history up to timeline {timeline} of the other site: {reinit} copies the data again, and gives up commits that only this site has")
            });
            self.gate
                .condition
                .send_if_modified(|it| std::mem::replace(&mut it.expired, text) != it.expired);
            return;
        }
        let reported = known.other.as_ref().and_then(|it| it.beat.archived);
        let Some((archived, own)) = reported.zip(facts.position) else { return };
        let next = segment::name(own.timeline, own.lsn, facts.segment_size);
        self.gate.condition.send_if_modified(|condition| {
            // The beat may be of a timeline that was given up since.
            let is_later = archived.timeline >= own.timeline && archived.lsn.0 >= own.lsn.0 + facts.segment_size;
            let before = condition.awaited.take();
            condition.awaited = is_later.then(|| AwaitedSegment::after(before, &next, &condition.fetched));
            // It stays missing until a segment arrives.
            let is_absent = condition.awaited.as_ref().is_some_and(|awaited| {
                condition.expired.is_some() || awaited.is_absent(&condition.fetched)
            });
            let text = is_absent.then(|| {
                let assignment = &facts.persisted.assignment;
                if assignment.lineage.is_unrelated(archived.timeline, assignment.epoch) {
                    return format!("the other site is on timeline {}, which does not continue the log of this node: unless its major version has changed, {reinit} copies the data again", archived.timeline);
                }
                format!(
                    "the archive no longer has {next}, which this node needs: {reinit} copies its data again"
                )
            });
            let is_new = condition.expired != text;
            condition.expired = text;
            is_new
        });
    }
}
