//! A standby cluster of a primary that pgtandem does not manage (rule 31). Each node streams from it.

use super::GroupSnapshot;
use super::eligibility::{has_data, silent};
use shared::ids::NodeId;
use shared::lsn::Lsn;
use shared::report::{DataState, OutsideReport, OutsideState};
use shared::site::LogEnd;

impl<'a> GroupSnapshot<'a> {
    pub(crate) fn outside_report(&self, id: NodeId) -> Option<&'a OutsideReport> {
        self.report(id)?.readiness.as_ref()?.outside.as_ref()
    }

    /// Whether an empty node lets another one copy first: production serves one base backup at a time. A copy starts again
    /// if the epoch changes, so it also waits for the timelines of the first one.
    pub(super) fn awaits_other_copy(&self, id: NodeId) -> bool {
        let data = |id| self.report(id).map(|report| report.data);
        let goes_first = |other: NodeId| match data(other) {
            Some(DataState::Rebuilding) => true,
            Some(DataState::Empty) => other < id,
            Some(DataState::Present { .. }) => self.record.lineage.0.is_empty(),
            Some(DataState::Unusable) | None => false,
        };
        let takes_part = |other: &NodeId| {
            *other != id
                && silent(self, *other).is_none()
                && self.outside_report(*other).is_some_and(|it| it.state != OutsideState::OwnData)
                && self.node(*other).is_some_and(super::record::NodeRecord::is_in_service)
        };
        self.record.follows_outside()
            && data(id) == Some(DataState::Empty)
            && self.ids().filter(takes_part).any(goes_first)
    }

    /// The end of the outside primary's WAL, as far as any node has heard.
    pub(crate) fn outside_end(&self) -> Option<Lsn> {
        let ends = self.ids().filter_map(|id| self.report(id)).map(|it| &it.postgres);
        ends.flat_map(|it| [it.upstream_end, it.lsn]).max().flatten()
    }

    /// The node with the longest copy among those that report.
    pub(crate) fn longest_copy(&self) -> Option<(NodeId, LogEnd)> {
        let has_epoch = |end: &LogEnd| self.record.lineage.epoch_of(end.timeline).is_some();
        let ends =
            self.able_copies().filter_map(|id| Some((id, self.end_of_log(id).filter(has_epoch)?)));
        ends.max_by_key(|(_, end)| *end)
    }

    /// Why the copies may lack commits; `None` if the outside primary has stopped, and all its WAL has arrived. The request
    /// for the takeover has raised the ticket, so only a later login counts.
    pub(crate) fn why_outside_may_have_more(&self) -> Option<String> {
        let of = &self.record.standby_cluster()?.of;
        let state = |id| self.outside_report(id).map(|it| it.state);
        if self.ids().any(|id| {
            self.is_reporting(id)
                && matches!(state(id), Some(OutsideState::Runs | OutsideState::Stuck))
        }) {
            return Some(format!("the primary at {of} runs: stop it with a fast shutdown first"));
        }
        let longest = self.longest_copy().map(|(_, end)| end);
        let has_all = |id| {
            state(id) == Some(OutsideState::Stopped(self.record.ticket))
                && self.end_of_log(id) == longest
        };
        (!self.able_copies().any(has_all)).then(|| format!(
            "no node has seen the primary at {of} shut down cleanly and stay down: start it, wait until the nodes stream, and stop it with a fast shutdown"
        ))
    }

    fn able_copies(&self) -> impl Iterator<Item = NodeId> {
        self.ids().filter(|id| {
            self.is_reporting(*id)
                && self.takes_part(*id)
                && self.report(*id).is_some_and(|it| has_data(it) && !it.behind)
        })
    }
}
