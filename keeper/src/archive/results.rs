//! Records what the clients of the gate have stored and fetched.

use super::condition::{FailingWork, newest};
use super::gate::{ArchiveGate, is_segment};
use super::protocol::{ArchiveQuestion, ArchiveReply, ArchiveVerb};
use crate::clock;
use crate::engine::call::ArchiveOutcome;
use fsm::node::archive::{WalFile, is_after};
use shared::goal::NodeGoal;
use shared::report::{ArchivedLog, ArchivedUpTo};
use shared::site::LogEnd;

impl ArchiveGate {
    /// Stores a rejection. A permitted request is stored later, when its engine has ended.
    pub(super) fn record_reply(&self, question: &ArchiveQuestion, reply: &ArchiveReply) {
        if question.verb == ArchiveVerb::Get && !is_segment(&question.file) {
            self.condition.send_modify(|condition| condition.fetched.asks_for_history());
        }
        match reply {
            ArchiveReply::Run { .. } if is_fetch(question) => {
                self.condition.send_modify(|condition| condition.fetched.busy = true);
            }
            ArchiveReply::No { .. } => self.record_fetched(question, Some(1)),
            ArchiveReply::Run { .. } | ArchiveReply::Done { .. } | ArchiveReply::Leave => {}
        }
        let tries = matches!(reply, ArchiveReply::Run { .. });
        if question.verb == ArchiveVerb::Push
            && !tries
            && self.open_gap().is_none()
            && self.condition.borrow().push.is_some()
        {
            // The failure is from the time as the primary; another node archives since then.
            self.condition.send_modify(|condition| condition.push = None);
        }
    }

    pub(super) fn record_fetched(&self, question: &ArchiveQuestion, code: Option<i32>) {
        if !is_fetch(question) {
            return;
        }
        self.condition.send_modify(|condition| match code {
            Some(0) => condition.fetched.has_come(),
            Some(1) => condition.fetched.has_not(false, clock::now()),
            Some(_) | None => condition.fetched.has_not(true, clock::now()),
        });
    }

    pub(super) async fn take(&self, question: &ArchiveQuestion, outcome: &ArchiveOutcome) {
        self.record_fetched(question, outcome.code);
        if is_fetch(question) && outcome.code == Some(0) {
            self.condition.send_modify(|condition| {
                (condition.given, condition.expired) = (Some(question.file.clone()), None);
            });
            self.record_found(question).await;
        }
        let absent = question.verb == ArchiveVerb::Get && outcome.code == Some(1);
        let problem = (outcome.code != Some(0) && !absent).then(|| outcome.problem(question));
        let is_well = problem.is_none();
        self.condition.send_modify(|condition| {
            let place = match question.verb {
                ArchiveVerb::Push => &mut condition.push,
                ArchiveVerb::Get => &mut condition.get,
            };
            match (&problem, place.is_some()) {
                (Some(problem), false) => tracing::warn!("{problem}"),
                (None, true) => tracing::info!("{} works again", question.verb.word()),
                (Some(_), true) | (None, false) => {}
            }
            *place = problem.map(|error| FailingWork::again(place.as_ref(), error));
        });
        if outcome.left_out {
            tracing::info!(
                "{} was not archived and is skipped: {}",
                question.file,
                outcome.message
            );
        }
        if is_well && question.verb == ArchiveVerb::Push {
            self.record_stored(question).await;
        }
    }

    /// A standby cluster learns from what it fetches how far the archive is.
    async fn record_found(&self, question: &ArchiveQuestion) {
        let Some(facts) = self.facts.borrow().clone() else { return };
        let follows = matches!(facts.persisted.assignment.goal, NodeGoal::FollowArchive { .. });
        if let Some(WalFile::Segment(it)) = WalFile::parse(&question.file, facts.segment_size)
            && follows
        {
            self.record_archived(LogEnd { timeline: it.timeline, lsn: it.end }).await;
        }
    }

    /// The archive has the log up to here.
    pub async fn record_archived(&self, end: LogEnd) {
        let segment = Some(ArchivedUpTo { timeline: end.timeline, end: end.lsn });
        let found = ArchivedLog { segment, ..ArchivedLog::default() };
        let before = self.condition.borrow().known.archived;
        if newest(before, found) != before {
            self.remember(|known| known.archived = newest(known.archived, found)).await;
        }
    }

    pub(super) async fn record_stored(&self, question: &ArchiveQuestion) {
        let Some(facts) = self.facts.borrow().clone() else { return };
        match WalFile::parse(&question.file, facts.segment_size) {
            Some(WalFile::Segment(it)) => {
                let assignment = &facts.persisted.assignment;
                let before = self.condition.borrow().known.stored_in;
                // Later segments are archived in order, even if one result was lost.
                let is_first = before < assignment.epoch;
                let is_later = self
                    .condition
                    .borrow()
                    .stored_ahead
                    .iter()
                    .skip(1)
                    .any(|it| *it == question.file);
                if is_first && !is_later && !is_after(&assignment.lineage, self.archived(), it) {
                    self.record_gap(&question.file);
                }
                let segment = Some(ArchivedUpTo { timeline: it.timeline, end: it.end });
                let stored = ArchivedLog { segment, ..ArchivedLog::default() };
                let file = self.data_dir.wal_dir().join(&question.file);
                let written = tokio::fs::metadata(file).await.and_then(|file| file.modified());
                // That of an earlier timeline may have been received or copied long after its last commit.
                let is_own = assignment.lineage.epoch_of(it.timeline) == Some(assignment.epoch);
                self.remember(|known| {
                    // The result of a batch may be recorded after those of its later segments.
                    let is_last = newest(known.archived, stored).segment == segment;
                    if is_own
                        && is_last
                        && let Ok(at) = written
                    {
                        known.archived_at = Some(at.into());
                    }
                    known.archived = newest(known.archived, stored);
                    known.stored_in = known.stored_in.max(assignment.epoch);
                })
                .await;
            }
            Some(WalFile::History(timeline)) => {
                let stored = ArchivedLog { history: Some(timeline), ..ArchivedLog::default() };
                self.remember(|known| known.archived = newest(known.archived, stored)).await;
            }
            Some(WalFile::Partial(_) | WalFile::Backup(_)) | None => {}
        }
    }

    /// A node that was copied while archiving failed lacks the WAL from before its copy. If the primary that had this
    /// WAL is gone, the archive will never get it.
    fn record_gap(&self, file: &str) {
        let text = format!(
            "the archive has a gap between the last segment known to be stored and {file}: restores need a newer backup"
        );
        tracing::warn!("{text}");
        self.condition.send_modify(|condition| condition.gap = Some(text));
    }
}

/// Whether this requests the next segment for recovery.
fn is_fetch(question: &ArchiveQuestion) -> bool {
    question.verb == ArchiveVerb::Get && is_segment(&question.file)
}
