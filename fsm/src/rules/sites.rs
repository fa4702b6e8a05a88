//! Two sites take turns as the active one (docs/internals/safety.md, rules 22 and 23): what keepers read in the
//! archive, and the steps of a change.
//!
//! After a handover both sites are standby clusters, so either can begin the next turn. The specs of the old turn are
//! dropped: the archive has every commit, and each node that has replayed its end can prove the election (rule 5).
//!
//! The nodes of the old site have a log that is a prefix of the new timeline, so they follow it without a copy. After a
//! turn that was taken over without a handover, each node first establishes the end of its log and compares it with the
//! first timeline of the other site. A node with more WAL waits until an operator gives that up. The others stream from
//! the leader only after it has passed this comparison. A node whose WAL came over a link (`site link`) is compared at
//! each start, since the other site's primary may have failed before it archived that WAL.
//!
//! For an automatic takeover (rule 24), the leader must have read the archive successfully all the time, since an
//! archive that is down for both sites looks like a lost site. So silence counts up to the last answer, and begins
//! again after an error or a lease without an answer. A site that has written only its first beat is not replaced. An
//! empty or incomplete file counts as the last whole beat, and does not count for a lease. A keeper without archive
//! options renews no such lease.

use super::primary_change::draining_primary;
use super::{RuleChange, RuleContext};
use crate::group::GroupSnapshot;
use crate::group::record::{
    ElectionState, GroupPhase, GroupRecord, OperationKind, SiteRecord, SiteTakeover, StandbyCluster,
};
use crate::group::transitions::begin;
use crate::node::sites::{has_continued, is_silent};
use crate::operations::conflicts::WantedWork;
use serde_json::json;
use shared::api::OperationOutcome;
use shared::event::EventKind;
use shared::ids::NodeId;
use shared::report::ArchiveWork;
use shared::site::{DeclaredTerm, LogEnd, SiteNumber, SiteReport, SiteTerms};
use shared::span::format_ms;
use shared::spec::SyncSpec;
use std::collections::BTreeSet;

/// The timeline numbers of two elections at the other site. While it failed, it may have archived only a part of their
/// history files. Those cannot be found, and must not have the number of the new timeline or a higher one.
const UNSEEN_TIMELINES: u32 = 8;

/// A keeper has read a new declaration. If the other site has taken over, this one stops.
pub(super) fn terms_read(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let site = record.site.as_ref()?;
    let mut terms = site.terms.clone();
    for read in context.group.site_reports() {
        terms.merge(&read.terms);
    }
    // A declaration of this site counts only after the keeper has read the archive again.
    if let Some(claim) = &site.claim
        && terms.of(site.number) == Some(claim)
        && !has_continued(site.number, claim, &terms)
    {
        terms = site.terms.clone();
        for read in context.group.site_reports() {
            if let Some(other) = read.terms.of(site.number.other()) {
                terms.learn(site.number.other(), other);
            }
        }
    }
    if terms == site.terms {
        return None;
    }
    let mut next = record.clone();
    let known = next.site.as_mut()?;
    known.terms = terms;
    // A standby cluster that was overtaken before has nothing to stop, and may be about to take over itself.
    let has_stopped = record.is_following() && site.terms.is_overtaken(site.number);
    let is_overtaken = known.terms.is_overtaken(known.number) && !has_stopped && !site.read_only;
    let other = known.terms.of(known.number.other()).cloned();
    let own = known.terms.of(known.number).cloned();
    let newest = other.clone().into_iter().chain(own).max_by_key(|declared| declared.term)?;
    let mut reason = describe(&newest);
    if let Some(other) = other
        && is_overtaken
    {
        reason = format!("{reason}: {} has taken over, so this site stops", other.site);
        stop_serving(&mut next, &other, context);
    } else if let Some(cluster) = next.standby_cluster_mut()
        && newest.active
        && newest.site != site.name
    {
        cluster.of.clone_from(&newest.site);
    }
    Some(RuleChange { next, notes: vec![context.note(EventKind::Site, reason)] })
}

fn describe(declared: &DeclaredTerm) -> String {
    let what = if declared.active { "is active" } else { "has ended its turn" };
    format!("site {} {what} (term {})", declared.site, declared.term)
}

/// The first timeline of the other site gets the next epoch. Until it is in the archive, no node can be compared with
/// it, and so none follows.
fn stop_serving(next: &mut GroupRecord, other: &DeclaredTerm, context: &RuleContext<'_>) {
    let is_standby = next.is_following();
    next.follow_other_site(other.site.clone(), None);
    if !is_standby {
        next.epoch = next.epoch.next();
    }
    let reason = format!("site {} has taken over", other.site);
    next.finish(OperationOutcome::Failed, &reason, context.group.now);
}

/// The active site is lost: it has written nothing for three beats, although the archive could be read all the time. Its
/// lease ends before this site serves.
pub(super) fn other_site_silent(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let record = group.record;
    let (site, cluster) = record.site.as_ref().zip(record.standby_cluster())?;
    if !site.automatic {
        return None;
    }
    let other = site.terms.open_turn(site.number.other())?;
    let leader = cluster.leader?;
    let report = group.site_report(leader)?;
    let seen = report.other.as_ref()?;
    let silent_ms = seen.unchanged_ms;
    // The operator accepted the loss of what is not archived, and of nothing else.
    let has_all = report.is_complete && !report.has_expired && group.replays_archive(leader);
    if !has_all || other.lease_ms.is_none() || seen.beat.is_first || !is_silent(other, seen) {
        return None;
    }
    let next = taking_over(group, WantedWork::AutomaticTakeover)?;
    let reason = format!(
        "site {} has written nothing to the archive for {}: site {} takes over",
        other.site,
        format_ms(silent_ms),
        site.name
    );
    let note = context.note(EventKind::Site, reason);
    Some(RuleChange { next, notes: vec![note.evidence(json!({ "silent_ms": silent_ms }))] })
}

/// The other site has handed over, and its operator asks this one to take over. That is tried once, like `site promote`.
pub(super) fn invited(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let (site, cluster) = record.site.as_ref().zip(record.standby_cluster())?;
    let other = site.terms.of(site.number.other()).filter(|other| other.invites)?;
    let is_new = other.term == site.terms.newest() && site.invited < Some(other.term);
    if !is_new || cluster.leader.is_none() || site.read_only {
        return None;
    }
    let mut next = taking_over(&context.group, WantedWork::Takeover)?;
    next.site.as_mut()?.invited = Some(other.term);
    let reason =
        format!("the operator of site {} asked site {} to take over", other.site, site.name);
    Some(RuleChange { next, notes: vec![context.note(EventKind::Site, reason)] })
}

/// No site would take writes until an operator acts. If the other site does take over at this moment, only one succeeds.
pub(super) fn taken_back(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    record.operation.as_ref().filter(|operation| operation.kind == OperationKind::SwitchSite)?;
    let site = record.site.as_ref()?;
    if site.terms.open_turn(site.number.other()).is_some() {
        return None;
    }
    let reason =
        format!("site {} becomes active again, since {}", site.name, group.other_site_unable()?);
    let mut failed = record.clone();
    failed.finish(OperationOutcome::Failed, &reason, group.now);
    let next = taking_over(&GroupSnapshot { record: &failed, ..*group }, WantedWork::Takeover)?;
    Some(RuleChange { next, notes: vec![context.note(EventKind::Site, reason)] })
}

/// The record with a takeover that no operator has requested here.
fn taking_over(group: &GroupSnapshot<'_>, wanted: WantedWork) -> Option<GroupRecord> {
    group.record.standby_cluster().filter(|cluster| cluster.takeover.is_none())?;
    let mut next = group.permit(wanted).ok()?.begin(OperationKind::PromoteSite, None);
    let (operation, loss) = (next.operation.as_ref()?.id, wanted == WantedWork::AutomaticTakeover);
    next.standby_cluster_mut()?.takeover =
        Some(SiteTakeover { loss, operation, ..SiteTakeover::default() });
    Some(next)
}

/// Without a limit, the other site may lack the commits of days.
pub(super) fn archive_timeout(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (record, name, value) = (context.group.record, "archive_timeout", "60s");
    record.site.as_ref().filter(|site| site.claim.is_none())?;
    let report = context.group.site_report(record.primary?)?;
    if !report.lacks_archive_timeout || record.postgres.formation.contains_key(name) {
        return None;
    }
    let mut next = record.clone();
    next.postgres.formation.insert(name.to_owned(), value.to_owned());
    next.postgres.revision = record.revision.next();
    let reason = format!("{name} is now {value}, which limits what the other site lacks");
    Some(RuleChange { next, notes: vec![context.note(EventKind::Site, reason)] })
}

/// A keeper has read the archive for an operator's request to take over.
pub(super) fn turn_claimed(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let (site, cluster) = record.site.as_ref().zip(record.standby_cluster())?;
    let takeover = cluster.takeover.filter(|takeover| !takeover.is_declared)?;
    let is_read = |report: &SiteReport| report.answered == Some(takeover.operation);
    if site.claim.is_some() || !context.group.site_reports().any(is_read) {
        return None;
    }
    let mut next = record.clone();
    let refusal = may_be_serving(site, cluster, &takeover).or_else(|| context.group.unfit_log());
    // It may turn out that the rest has expired, and a declaration cannot be taken back.
    let other = site.terms.of(site.number.other());
    let needs_log = takeover.loss || other.is_some_and(|it| it.term == site.terms.newest());
    if refusal.is_none() && needs_log && context.group.lacks_archived_log(cluster.leader?) {
        return None;
    }
    let reason = if let Some(why) = refusal {
        next.phase = GroupPhase::Following(StandbyCluster { takeover: None, ..cluster.clone() });
        next.finish(OperationOutcome::Refused, &why, context.group.now);
        why
    } else {
        let claim = site.next_claim(true, takeover.lease_ms);
        let reason = format!("site {} is to be declared active (term {})", site.name, claim.term);
        next.site = Some(SiteRecord { claim: Some(claim), ..site.clone() });
        reason
    };
    Some(RuleChange { next, notes: vec![context.note(EventKind::Site, reason)] })
}

/// Why the other site may still acknowledge commits, with the options that accept this. A lease ends by itself.
fn may_be_serving(
    site: &SiteRecord,
    cluster: &StandbyCluster,
    accepted: &SiteTakeover,
) -> Option<String> {
    let other = site.terms.of(site.number.other());
    let what = match other {
        Some(_) if site.terms.open_turn(site.number.other()).is_none() => return None,
        // The second site cannot become active without a declaration, and the first one can.
        None if site.number == SiteNumber::First => return None,
        Some(other) => format!("{} is active (term {})", other.site, other.term),
        None => format!("{} has not declared whether it is active", cluster.of),
    };
    let has_lease = other.is_some_and(|other| other.lease_ms.is_some());
    if accepted.loss && (accepted.fenced || has_lease) {
        return None;
    }
    let how = if has_lease {
        "add --allow-data-loss"
    } else {
        "stop it or cut it off, then add --allow-data-loss --fenced"
    };
    Some(format!(
        "{what} and has not handed over: `pgtandem site demote` there loses no commit. If it is lost, {how}"
    ))
}

/// A keeper has declared what the monitor ordered, and has read the archive again.
pub(super) fn term_declared(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let claim = record.site.as_ref()?.claim.as_ref()?;
    let results = context.group.site_reports().filter_map(|report| report.declared);
    let Some(result) = results.into_iter().find(|result| result.term == claim.term) else {
        return first_claim_failed(context);
    };
    let mut next = record.clone();
    let site = next.site.as_mut()?;
    site.claim = None;
    if result.is_valid {
        site.is_undeclared = false;
        site.terms.learn(site.number, claim);
        if let Some(takeover) = next.standby_cluster_mut().and_then(|it| it.takeover.as_mut()) {
            takeover.is_declared = true;
        }
        return Some(RuleChange {
            next,
            notes: vec![context.note(EventKind::Site, describe(claim))],
        });
    }
    let reason = format!(
        "term {} of site {} is void: the archive has a declaration that this monitor did not know; see `pgtandem site status`",
        claim.term, claim.site
    );
    match next.standby_cluster_mut() {
        Some(cluster) => cluster.takeover = None,
        // The archive belongs to sites that this group did not know.
        None if record.site.as_ref().is_some_and(|site| site.terms == SiteTerms::default()) => {
            next.site = None;
        }
        None => {}
    }
    next.finish(OperationOutcome::Failed, &reason, context.group.now);
    Some(RuleChange { next, notes: vec![context.note(EventKind::Site, reason)] })
}

/// The archive does not take the files of sites. If the declaration arrives nevertheless, the next attempt repeats it.
fn first_claim_failed(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    record.operation.as_ref().filter(|operation| operation.kind == OperationKind::InitSite)?;
    let failing = &group.primary_report()?.archive.as_ref()?.failing;
    let failure = failing.iter().find(|failure| failure.work == ArchiveWork::Get)?;
    let reason =
        format!("the archive must store and return files named pgtandem.*: {}", failure.error);
    let mut next = GroupRecord { site: None, ..record.clone() };
    next.finish(OperationOutcome::Failed, &reason, group.now);
    Some(RuleChange { next, notes: vec![context.note(EventKind::Site, reason)] })
}

/// A standby cluster gives the timelines of the other site epochs.
pub(super) fn timelines_read(context: &RuleContext<'_>) -> Option<RuleChange> {
    let record = context.group.record;
    let read = context.group.site_reports().filter_map(|report| report.history.as_ref());
    let newest = read.max_by_key(|history| history.timeline)?;
    let mut next = record.clone();
    if !next.learn_timelines(newest) {
        return None;
    }
    next.ticket = next.ticket.next();
    let reason =
        format!("the archive has timeline {}, which is epoch {}", newest.timeline, next.epoch);
    let mut note = context.note(EventKind::Site, reason);
    note.timeline = Some(newest.timeline);
    Some(RuleChange { next, notes: vec![note] })
}

/// The primary has stopped, and the archive has its whole log: no commit of this turn can be missing at the other
/// site.
pub(super) fn turn_ended(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let record = group.record;
    let (primary, _) = draining_primary(record).filter(|(_, election)| election.ends_turn())?;
    let position = group.view.sealed_position(primary, record.ticket)?;
    let end = group.report(primary)?.site.as_ref()?.stored.filter(|end| end.lsn == position.lsn)?;
    let site = record.site.as_ref()?;
    let invites = record.operation.as_ref().is_some_and(|it| it.kind == OperationKind::SwitchSite);
    let claim = DeclaredTerm { end: Some(end), invites, ..site.claim_after_serving(false, None) };
    let mut next = record.clone();
    let beats = group.site_reports().filter_map(|report| report.other.as_ref());
    let seen = beats.map(|other| other.beat.site.as_str()).next();
    let other = site.other_name().or(seen).unwrap_or("the other site").to_owned();
    // It can declare the end at once, and has the whole log.
    next.follow_other_site(other, Some(primary));
    next.site = Some(SiteRecord { claim: Some(claim), ..site.clone() });
    let reason = format!(
        "{} has stopped, and the archive has its log up to {}: site {} ends its turn",
        record.name_of(primary),
        end.lsn,
        site.name
    );
    let mut note = context.phase_note(&next, reason).about(primary);
    (note.lsn, note.timeline) = (Some(end.lsn), Some(end.timeline));
    Some(RuleChange { next, notes: vec![note] })
}

/// The turn of this site has begun, and the leader has replayed everything that it needs: an ordinary election follows.
pub(super) fn turn_begun(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let record = group.record;
    let cluster = record.standby_cluster()?;
    let takeover = cluster.takeover.filter(|takeover| takeover.is_declared)?;
    let leader = cluster.leader?;
    let end = group.replayed_for(&takeover, leader).ok()?;
    let site = record.site.as_ref()?;
    let mut next = begin(record, ElectionState::because(context.rule));
    if takeover.loss {
        next.highest_timeline.0 = next.highest_timeline.0.saturating_add(UNSEEN_TIMELINES);
    }
    next.lineage.take_over(end.timeline, takeover.loss);
    next.specs = vec![spec_of_replayed(group, leader, end)];
    next.next_generation = next.next_generation.next();
    let name = record.name_of(leader);
    let reason = if takeover.loss {
        format!(
            "{name} has replayed the archive up to {}; later commits of {} are given up: the operator accepted data loss",
            end.lsn, cluster.of
        )
    } else {
        format!("{name} has replayed {}, where the last turn ended: no commit is lost", end.lsn)
    };
    let mut note = context.phase_note(&next, reason).about(leader);
    (note.lsn, note.timeline) = (Some(end.lsn), Some(end.timeline));
    let note = note.evidence(json!({ "data_loss_accepted": takeover.loss, "terms": site.terms }));
    Some(RuleChange { next, notes: vec![note] })
}

/// Each of the nodes with this log can prove the election: it is as if commits had waited for all of them (rule 5).
pub(super) fn spec_of_replayed(group: &GroupSnapshot<'_>, leader: NodeId, end: LogEnd) -> SyncSpec {
    let has_it = |id: &NodeId| *id != leader && group.end_of_log(*id) >= Some(end);
    let standbys: BTreeSet<_> = group.ids().filter(has_it).collect();
    SyncSpec {
        generation: group.record.next_generation,
        epoch: group.record.epoch,
        primary: leader,
        required: standbys.len(),
        standbys,
    }
}
