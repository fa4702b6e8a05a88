//! What the sites tell each other while nothing changes: the beats, and the timelines that a standby cluster follows.

use super::{SiteKeeper, SiteWork, interval, lease_ms};
use crate::archive::gate::GateFacts;
use crate::archive::{direct, survey};
use crate::clock;
use crate::engine::error::ArchiveError;
use fsm::node::archive::is_confirmed_primary;
use fsm::node::sites::{DeclaredTimeline, may_follow_beat};
use shared::goal::{Assignment, NodeGoal};
use shared::history::{Lineage, ServerHistory};
use shared::ids::TimelineId;
use shared::site::{SiteAssignment, SiteNumber, SiteTerms};
use std::collections::BTreeSet;
use std::time::Duration;

/// Reading and writing the beats.
#[derive(Debug, PartialEq)]
pub(super) struct HeartbeatWork {
    number: SiteNumber,
    /// The node replays the archive.
    follows: bool,
    /// The timeline that it replays.
    replays: Option<TimelineId>,
    takes_over: bool,
    /// It writes the beats of its site: it is the primary, or the leader of a standby cluster.
    speaks: bool,
    /// The lease of the present turn, of whichever site.
    lease_ms: Option<u64>,
}

impl SiteWork for HeartbeatWork {
    fn of(facts: &GateFacts, site: &SiteAssignment) -> Self {
        let goal = &facts.persisted.assignment.goal;
        let leads = *goal == NodeGoal::FollowArchive { leader: facts.persisted.own };
        let watched = if leads { site.terms.open_turn(site.number.other()) } else { None };
        Self {
            number: site.number,
            follows: matches!(goal, NodeGoal::FollowArchive { .. }),
            replays: facts.replayed.as_ref().map(|own| own.timeline),
            takes_over: site.takes_over,
            speaks: leads || is_confirmed_primary(&facts.persisted),
            lease_ms: watched.map_or_else(|| lease_ms(site), |turn| turn.lease_ms),
        }
    }

    async fn perform(&self, keeper: &SiteKeeper<'_>) -> Result<Duration, ArchiveError> {
        let done = self.exchange(keeper).await;
        if done.is_err() {
            // The other site may also be unable to write.
            keeper.known.send_if_modified(|known| {
                if let Some(other) = &mut known.other {
                    other.interrupt(clock::now());
                }
                false
            });
        }
        done.map(|()| interval(self.lease_ms))
    }
}

impl HeartbeatWork {
    async fn exchange(&self, keeper: &SiteKeeper<'_>) -> Result<(), ArchiveError> {
        if self.follows {
            keeper.read_first_beat(self.number).await?;
            keeper.read_timelines(self).await?;
        } else {
            keeper.record_unreachable(None);
        }
        // Only now, so that the monitor has the newest timeline before it elects.
        keeper.known.send_modify(|known| {
            let since = known.taking_over_since.unwrap_or_else(clock::now);
            known.taking_over_since = self.takes_over.then_some(since);
        });
        if self.takes_over {
            keeper.hurry();
        }
        if self.speaks {
            keeper.write_beat(self.lease_ms).await?;
            keeper.watch_beat(self.number.other()).await?;
        }
        keeper.mark_foreign_timelines(self.number).await
    }
}

impl SiteKeeper<'_> {
    /// PostgreSQL selects its timeline when it starts, and the gate lets it wait for this.
    async fn read_first_beat(&self, own: SiteNumber) -> Result<(), ArchiveError> {
        if !self.gate.facts.borrow().as_ref().is_some_and(|facts| self.gate.awaits_beat(facts)) {
            return Ok(());
        }
        let read = async {
            if self
                .gate
                .persisted()
                .and_then(|it| it.assignment.site)
                .is_some_and(|it| it.read_only)
            {
                // Only the beat of the second site may be left to show its turn.
                self.read_with_beat(own.other()).await?;
            }
            self.read_terms(own).await?;
            self.watch_beat(self.followed().unwrap_or(own.other())).await
        };
        // Without declarations, the archive may be one that rejects such names.
        if let Err(error) = read.await
            && self.terms() != SiteTerms::default()
        {
            return Err(error);
        }
        self.gate.condition.send_modify(|condition| condition.has_read_beat = true);
        Ok(())
    }

    /// A site declares its turn before it archives a timeline. So one that was listed before a reading that finds no
    /// such turn is of another server.
    async fn mark_foreign_timelines(&self, own: SiteNumber) -> Result<(), ArchiveError> {
        let mut listed = BTreeSet::new();
        self.gate.condition.send_if_modified(|condition| {
            listed = std::mem::take(&mut condition.unmarked_timelines);
            false
        });
        if listed.is_empty() {
            return Ok(());
        }
        self.read_terms(own).await?;
        if self.terms().is_active(own) {
            survey::mark_foreign(self.gate, listed).await
        } else {
            Ok(())
        }
    }

    /// Finds the later timelines in the archive like PostgreSQL: by counting up until a history file is missing.
    async fn timelines_after(
        &self,
        mut timeline: TimelineId,
    ) -> Result<Vec<ServerHistory>, ArchiveError> {
        let mut found = Vec::new();
        loop {
            timeline = TimelineId(timeline.0.saturating_add(1));
            let file = format!("{:08X}.history", timeline.0);
            let Some(text) = direct::fetch(self.gate, &file).await? else { return Ok(found) };
            let history = ServerHistory::parse(timeline, &String::from_utf8_lossy(&text));
            found.push(history?);
        }
    }

    /// The newest of them that the other site has written.
    async fn newest_after(
        &self,
        timeline: TimelineId,
        work: &HeartbeatWork,
    ) -> Result<Option<ServerHistory>, ArchiveError> {
        let mut found = self.timelines_after(timeline).await?;
        let other = self.followed().unwrap_or(work.number.other());
        if found.is_empty() {
            return Ok(None);
        }
        let beat = self.watch_beat(other).await?;
        let Some(declared) = self.gate.timeline_limit() else { return Ok(found.pop()) };
        let open = self.terms().open_turn(other).map(|turn| turn.term);
        let (true, Some(term)) = (work.takes_over, open) else {
            return Ok(found.into_iter().find(|history| history.timeline == declared));
        };
        if let Some(beat) = beat {
            found.retain(|history| history.timeline == declared || may_follow_beat(history, &beat));
        }
        let Some(newest) = found.pop() else { return Ok(None) };
        let accepted = Some(DeclaredTimeline { term, timeline: newest.timeline });
        self.gate
            .remember(|known| known.declared_timeline = known.declared_timeline.max(accepted))
            .await;
        self.await_search().await;
        Ok(Some(newest))
    }

    /// Waits until PostgreSQL has looked for newer timelines, and has run out of WAL after that.
    async fn await_search(&self) {
        let searches = || self.gate.condition.borrow().fetched.dead_ends;
        let replays = || self.gate.facts.borrow().as_ref().is_some_and(|facts| facts.restores);
        let before = searches();
        while replays() && searches() < before + 2 {
            self.hurry();
            tokio::time::sleep(super::PAUSE).await;
        }
    }

    /// A site archives all history files before the first segment of its timeline. So one that is missing after a beat
    /// with such a segment has expired.
    async fn unreachable_timeline(
        &self,
        own: &Lineage,
        other: SiteNumber,
    ) -> Result<Option<TimelineId>, ArchiveError> {
        let archived = self.watch_beat(other).await?.and_then(|beat| Some(beat.archived?.timeline));
        let Some(theirs) = archived.filter(|it| own.epoch_of(*it).is_none()) else {
            return Ok(None);
        };
        let before = own.0.iter().map(|entry| entry.timeline).filter(|it| *it < theirs).max();
        let Some(before) = before else { return Ok(None) };
        let found = self.timelines_after(before).await?;
        Ok(found.iter().all(|history| history.timeline != theirs).then_some(theirs))
    }

    fn record_unreachable(&self, timeline: Option<TimelineId>) {
        if self.known.send_if_modified(|it| {
            std::mem::replace(&mut it.unreachable_timeline, timeline) != timeline
        }) {
            self.gate.condition.send_modify(|it| it.expired = None);
            self.record_expired_wal();
        }
    }

    async fn read_timelines(&self, work: &HeartbeatWork) -> Result<(), ArchiveError> {
        let Some(facts) = self.gate.facts.borrow().clone() else { return Ok(()) };
        let Assignment { lineage, epoch, .. } = &facts.persisted.assignment;
        let present = lineage.entry(*epoch).map(|entry| entry.timeline);
        let starts = match present.max(facts.replayed.as_ref().map(|own| own.timeline)) {
            Some(archived) => vec![archived],
            // This site was replaced. Its last timelines may never have reached the archive, and the other site may
            // have taken a lower number.
            None => lineage.0.iter().rev().map(|entry| entry.timeline).collect(),
        };
        let mut found = facts.replayed;
        for start in starts {
            if let Some(newest) = self.newest_after(start, work).await? {
                found = Some(newest);
                break;
            }
        }
        let waits = present.is_none() && found.is_none() && !facts.restores;
        self.record_unreachable(if waits {
            self.unreachable_timeline(lineage, work.number.other()).await?
        } else {
            None
        });
        self.known.send_if_modified(|known| {
            let is_new = known.report.history != found;
            known.report.history = found;
            is_new
        });
        Ok(())
    }
}
