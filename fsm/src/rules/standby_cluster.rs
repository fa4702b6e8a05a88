//! Which node of a standby cluster reads the archive for the others.
//!
//! A standby cluster follows a timeline only after a beat or a declaration of the other site has named it (C47). A site
//! may be lost before that beat. So a takeover with accepted loss also follows a later timeline that continues all WAL
//! which the last beat reports as archived. Once this site has served, the timelines that earlier turns named no longer
//! count. A backup counts only if the lineage continues its end.

use super::{RuleChange, RuleContext};
use crate::group::eligibility::NodeJob;
use crate::group::record::{GroupPhase, StandbyCluster};
use shared::event::EventKind;
use shared::report::OutsideState;
use std::cmp::Reverse;

/// A leader is replaced as soon as it cannot send WAL. The archive has everything that the nodes have, so no log is
/// lost by that.
pub(super) fn leader_appointed(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let record = group.record;
    let cluster = record.standby_cluster()?;
    if record.site.as_ref().is_some_and(|site| site.is_shut_down) {
        return None;
    }
    let able = || group.ids().filter(|id| group.is_eligible(*id, NodeJob::Upstream));
    let outdated = |id| {
        let is_behind = able().any(|other| group.end_of_log(other) > group.end_of_log(id));
        let is_stuck = group.outside_report(id).is_some_and(|it| it.state == OutsideState::Stuck);
        (is_behind && (is_stuck || group.unfit_log().is_some() || group.kept_data(id).is_some()))
            .then(|| format!("{} needs a new copy", record.name_of(id)))
    };
    let former = cluster.leader.map(|id| (id, group.cannot_send(id).or_else(|| outdated(id))));
    if let Some((leader, None)) = former {
        let is_new = !cluster.is_replaying && !cluster.is_outside && group.replays_archive(leader);
        let mut next = record.clone();
        next.phase =
            GroupPhase::Following(StandbyCluster { is_replaying: true, ..cluster.clone() });
        let reason =
            format!("{} replays the archive: others can follow it", record.name_of(leader));
        let note = context.note(EventKind::Upstream, reason).about(leader);
        return is_new.then_some(RuleChange { next, notes: vec![note] });
    }
    let leader = able().max_by_key(|id| (group.end_of_log(*id), Reverse(*id)))?;
    let job =
        if cluster.is_outside { "is the leader" } else { "reads the archive for the other nodes" };
    let mut reason = format!("{} {job}", record.name_of(leader));
    if let Some((_, Some(why))) = &former {
        reason = format!("{reason}: {why}");
    }
    let mut next = record.clone();
    let is_replaying = group.replays_archive(leader);
    next.phase = GroupPhase::Following(StandbyCluster {
        leader: Some(leader),
        is_replaying,
        ..cluster.clone()
    });
    let from = former.map_or_else(|| "none".to_owned(), |(id, _)| record.name_of(id));
    let note = context.note(EventKind::Upstream, reason).about(leader);
    let note = note.change(from, record.name_of(leader));
    Some(RuleChange { next, notes: vec![note] })
}
