//! The rules of the group state machine, in order: the first rule that fires is applied. Each event carries the name
//! of the rule that caused it. A rule only reads its context; its result is a complete new record.

mod application;
mod backups;
mod cascading;
mod early_fork;
mod forgetting;
mod in_force;
mod interrupted;
mod leases;
mod operations;
mod other_monitor;
mod outside;
mod primary_change;
mod quarantine;
mod restore;
mod serving;
mod sites;
mod standby_cluster;
mod upgrade;
mod upkeep;

use crate::group::GroupSnapshot;
use crate::group::election::{ElectionChoice, choose};
use crate::group::eligibility::NodeJob;
use crate::group::record::{ElectionState, EventNote, GroupDecision, GroupPhase, GroupRecord};
use crate::operations::conflicts::WantedWork;
use RuleEffect::{Decides, Protects, Records, Requested};
use RulePhases::{Always, Any, In, Quarantine};
use serde::Serialize;
use shared::api::PhaseKind::{self, Electing, Following, Forming, Forwarding, Promoting, Serving};
use shared::event::EventKind;
use shared::ids::NodeId;
use shared::report::NodePort;
use std::cell::OnceCell;

/// One rule of the group state machine.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct GroupRule {
    /// Its name, which is part of the events that it causes.
    #[serde(rename = "rule")]
    pub name: &'static str,
    /// The phase in which it applies.
    pub phase: RulePhases,
    #[serde(skip)]
    effect: RuleEffect,
    /// When it fires.
    pub conditions: &'static str,
    /// The phase after it.
    pub next: &'static str,
    #[serde(skip)]
    fire: fn(&RuleContext<'_>) -> Option<RuleChange>,
}

/// When a rule is tried.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(into = "String")]
pub enum RulePhases {
    /// In each phase, and in quarantine.
    Always,
    /// Only in quarantine.
    Quarantine,
    /// In each phase.
    Any,
    /// In these phases.
    In(&'static [PhaseKind]),
}

impl From<RulePhases> for String {
    fn from(phases: RulePhases) -> Self {
        match phases {
            Always | Any => "any".to_owned(),
            Quarantine => "any, in quarantine".to_owned(),
            In(kinds) => kinds.iter().map(|kind| kind.as_str()).collect::<Vec<_>>().join(", "),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RuleEffect {
    /// It records what nodes have done, and so also runs while one reports to another monitor, and on the way back.
    Records,
    /// It decides what nodes do next.
    Decides,
    /// The same on a request of an operator, which a pause does not hold back.
    Requested,
    /// The same for one node whose log cannot be trusted. Safety needs it on the way back too.
    Protects,
}

impl GroupRule {
    fn applies(&self, record: &GroupRecord, is_allowed: bool) -> bool {
        let is_in_phase = match self.phase {
            Always => true,
            Quarantine => record.quarantined,
            Any => !record.quarantined,
            In(kinds) => !record.quarantined && kinds.contains(&record.phase.kind()),
        };
        is_in_phase
            && match self.effect {
                Records => true,
                Protects => record.may_decide(),
                Decides | Requested => is_allowed && record.may_decide(),
            }
    }
}

#[derive(Debug)]
pub(crate) struct RuleChange {
    pub(crate) next: GroupRecord,
    pub(crate) notes: Vec<EventNote>,
}

/// Everything that a rule can read.
#[derive(Debug)]
pub(crate) struct RuleContext<'a> {
    pub(crate) group: GroupSnapshot<'a>,
    pub(crate) tie_break: u64,
    pub(crate) rule: &'static str,
    /// An earlier rule would begin an election, but the group is paused.
    pub(crate) withheld: bool,
    choice: OnceCell<Option<(ElectionState, ElectionChoice)>>,
}

impl<'a> RuleContext<'a> {
    fn new(group: GroupSnapshot<'a>, tie_break: u64) -> Self {
        Self { group, tie_break, rule: "", withheld: false, choice: OnceCell::new() }
    }

    /// The current election and its result, once nodes are being sealed. Three rules need it, so it is computed once.
    pub(crate) fn choice(&self) -> Option<&(ElectionState, ElectionChoice)> {
        let choice = self.choice.get_or_init(|| {
            let record = self.group.record;
            let mut election = record.phase.election().filter(|it| !it.drains())?.clone();
            if let GroupPhase::Forwarding { candidate, source, .. } = &record.phase
                && self.cannot_fetch(*candidate, *source)
            {
                election.cannot_fetch.insert(*candidate);
            }
            let choice = choose(&self.group, &election, self.tie_break);
            Some((election, choice))
        });
        choice.as_ref()
    }

    fn cannot_fetch(&self, candidate: NodeId, source: NodeId) -> bool {
        let group = &self.group;
        let is_cut = group.connects(candidate, source, NodePort::Postgres) == Some(false)
            && group.phase_ms() >= group.timers.node_timeout_ms;
        is_cut
            || group.report(candidate).is_some_and(|report| report.failed.is_some())
            || group.standstill(candidate, group.is_eligible(source, NodeJob::Candidate)).is_some()
    }

    pub(crate) fn note(&self, kind: EventKind, reason: impl Into<String>) -> EventNote {
        EventNote::new(kind, self.rule, reason)
    }

    pub(crate) fn phase_note(&self, next: &GroupRecord, reason: impl Into<String>) -> EventNote {
        self.note(EventKind::Phase, reason)
            .change(self.group.record.phase.stored_name(), next.phase.stored_name())
    }
}

/// All rules in order; the first that fires is applied.
pub const RULES: &[GroupRule] = &[
    GroupRule {
        name: "other-monitor",
        phase: Always,
        effect: Records,
        conditions: "another monitor has answered a report of a node since the node last reported here",
        next: "the same; no election begins and the sync set stays until all nodes report here",
        fire: other_monitor::reports_elsewhere,
    },
    GroupRule {
        name: "one-monitor",
        phase: Always,
        effect: Records,
        conditions: "a node that reported to another monitor reports here, or was dropped",
        next: "the same, under a higher ticket",
        fire: other_monitor::reports_here,
    },
    GroupRule {
        name: "adopted",
        phase: Quarantine,
        effect: Decides,
        conditions: "the keepers' saved state is consistent and rules out a later primary",
        next: "serving or electing, under a ticket above all that keepers have accepted",
        fire: quarantine::adopted,
    },
    GroupRule {
        name: "record-is-old",
        phase: Any,
        effect: Records,
        conditions: "a keeper has accepted a ticket, generation or epoch above the record's",
        next: "the same, in quarantine",
        fire: quarantine::record_is_old,
    },
    GroupRule {
        name: "latecomer",
        phase: Any,
        effect: Records,
        conditions: "a node that had not reported since the monitor lost its record has sent its saved state",
        next: "the same; the ticket is above the node's",
        fire: quarantine::latecomer,
    },
    GroupRule {
        name: "archive-named",
        phase: Any,
        effect: Decides,
        conditions: "a keeper reports an archive for the first time",
        next: "the same; the cluster has a name as the owner of an archive",
        fire: backups::archive_named,
    },
    GroupRule {
        name: "site-terms",
        phase: Any,
        effect: Records,
        conditions: "a keeper has read in the archive that a site has begun or ended its turn",
        next: "the same; following if the other site has taken over from this one",
        fire: sites::terms_read,
    },
    GroupRule {
        name: "site-silent",
        phase: In(&[Following]),
        effect: Decides,
        conditions: "failover to this site is automatic, and the active site has a lease and has written nothing to the archive for three heartbeats",
        next: "following; this site takes over",
        fire: sites::other_site_silent,
    },
    GroupRule {
        name: "site-invited",
        phase: In(&[Following]),
        effect: Decides,
        conditions: "the other site has ended its turn by `site switchover`",
        next: "following; this site takes over",
        fire: sites::invited,
    },
    GroupRule {
        name: "site-taken-back",
        phase: In(&[Following]),
        effect: Decides,
        conditions: "this site has ended its turn by `site switchover`, and the other one cannot take over",
        next: "following; this site takes over",
        fire: sites::taken_back,
    },
    GroupRule {
        name: "site-claimed",
        phase: In(&[Following]),
        effect: Decides,
        conditions: "an operator asked this site to take over, and a keeper has read the archive since",
        next: "following; the turn is to be declared, or the request is refused if the other site may be serving",
        fire: sites::turn_claimed,
    },
    GroupRule {
        name: "site-declared",
        phase: Any,
        effect: Records,
        conditions: "a keeper has declared the turn of this site in the archive, or has found a later declaration",
        next: "the same",
        fire: sites::term_declared,
    },
    GroupRule {
        name: "site-timelines",
        phase: In(&[Following]),
        effect: Decides,
        conditions: "the archive has a timeline of the other site that has no epoch",
        next: "following; the timeline has an epoch",
        fire: sites::timelines_read,
    },
    GroupRule {
        name: "site-restored",
        phase: In(&[Following]),
        effect: Decides,
        conditions: "a timeline of the other site comes from a restore",
        next: "following; nodes with later WAL restore a backup",
        fire: restore::other_site_restored,
    },
    GroupRule {
        name: "outside-followed",
        phase: In(&[Forming]),
        effect: Decides,
        conditions: "the cluster has never had data, and a keeper has `--follow`",
        next: "following",
        fire: outside::followed,
    },
    GroupRule {
        name: "outside-timelines",
        phase: In(&[Following]),
        effect: Decides,
        conditions: "a copy of the outside primary has a timeline that has no epoch",
        next: "following; the timeline has an epoch",
        fire: outside::timelines_read,
    },
    GroupRule {
        name: "outside-taken-over",
        phase: In(&[Following]),
        effect: Decides,
        conditions: "an operator asked the cluster to take over from the outside primary",
        next: "electing; or the request is refused, if that primary may have more WAL and no loss is accepted",
        fire: outside::taken_over,
    },
    GroupRule {
        name: "birth",
        phase: In(&[Forming]),
        effect: Decides,
        conditions: "a node that may become primary has reported an empty data directory, or a cluster that is not a standby",
        next: "promoting",
        fire: serving::birth,
    },
    GroupRule {
        name: "leader-appointed",
        phase: In(&[Following]),
        effect: Decides,
        conditions: "this is a standby cluster, and the node from which the others stream cannot send WAL",
        next: "following; the nodes stream from another one",
        fire: standby_cluster::leader_appointed,
    },
    GroupRule {
        name: "site-promoted",
        phase: In(&[Following]),
        effect: Decides,
        conditions: "the turn of this site has begun, and the leader has replayed the log of the other one",
        next: "electing",
        fire: sites::turn_begun,
    },
    GroupRule {
        name: "promotion-rejected",
        phase: Any,
        effect: Records,
        conditions: "the new timeline of an elected node begins before the position that won the election",
        next: "electing if it is still being promoted; the node is no witness",
        fire: early_fork::promotion_rejected,
    },
    GroupRule {
        name: "promotion-found",
        phase: In(&[Electing, Forwarding]),
        effect: Records,
        conditions: "a sealed node has the first record of its interrupted promotion",
        next: "the same; another candidate can fetch that record",
        fire: interrupted::promotion_found,
    },
    GroupRule {
        name: "promoted",
        phase: In(&[Promoting]),
        effect: Records,
        conditions: "the candidate has verified its promotion on the reserved timeline",
        next: "serving",
        fire: primary_change::promoted,
    },
    GroupRule {
        name: "candidate-lost",
        phase: In(&[Promoting]),
        effect: Decides,
        conditions: "the candidate is dead, has lost its data, or cannot run PostgreSQL; or its keeper is silent, and another node could be elected",
        next: "electing",
        fire: primary_change::candidate_lost,
    },
    GroupRule {
        name: "candidate-refused",
        phase: In(&[Promoting]),
        effect: Decides,
        conditions: "the candidate's pre_promote hook rejects the promotion, and the other nodes could elect",
        next: "electing; the candidate remains a witness",
        fire: primary_change::candidate_refused,
    },
    GroupRule {
        name: "candidate-stands-still",
        phase: In(&[Promoting, Serving]),
        effect: Decides,
        conditions: "the candidate has taken no writes yet, and has made no progress for `node-timeout`, or ten times that if no other one is as fit; twice as long with each attempt",
        next: "electing; the candidate remains a witness, and ranks lower",
        fire: primary_change::candidate_stands_still,
    },
    GroupRule {
        name: "sync-overridden",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "the primary has run with a `synchronous_standby_names` that is not pgtandem's",
        next: "serving; an asynchronous spec is added, and the newest one again behind it",
        fire: in_force::sync_overridden,
    },
    GroupRule {
        name: "primary-lost-its-data",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "the primary's data directory is empty, and the others could elect",
        next: "electing",
        fire: serving::primary_lost_its_data,
    },
    GroupRule {
        name: "primary-set-back",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "the primary's log ends before what a standby had from it, and the others could elect",
        next: "electing",
        fire: serving::primary_set_back,
    },
    GroupRule {
        name: "primary-dead",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "the primary is dead, or its keeper is silent before it has taken any write; and the others could elect",
        next: "electing",
        fire: serving::primary_dead,
    },
    GroupRule {
        name: "primary-cannot-run",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "the primary's keeper cannot run PostgreSQL, and the others could elect",
        next: "electing",
        fire: serving::primary_cannot_run,
    },
    GroupRule {
        name: "primary-cannot-serve",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "clients cannot reach the primary, or it gets no commit acknowledged; and the others would do better",
        next: "electing, without the old primary if possible",
        fire: serving::primary_cannot_serve,
    },
    GroupRule {
        name: "primary-hands-over",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "the primary's keeper was asked to stop, and a standby could take over",
        next: "electing, draining the old primary first",
        fire: serving::primary_hands_over,
    },
    GroupRule {
        name: "upgrade-given-up",
        phase: Any,
        effect: Decides,
        conditions: "an upgrade is not decided, and a node that it needs has failed, or `--max-outage` is over; or no node is left for a rollback",
        next: "the same; an election continues with the version from before, under a higher ticket",
        fire: upgrade::given_up,
    },
    GroupRule {
        name: "upgrade-rehearsed",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "no node has found an obstacle to an upgrade",
        next: "serving; the primary rehearses it",
        fire: upgrade::rehearsed,
    },
    GroupRule {
        name: "upgrade-checked",
        phase: In(&[Serving]),
        effect: Requested,
        conditions: "the primary has rehearsed an upgrade, and all standbys stream",
        next: "electing, draining the primary first; or the end of a dry run",
        fire: upgrade::checked,
    },
    GroupRule {
        name: "upgrade-converted",
        phase: In(&[Electing]),
        effect: Decides,
        conditions: "the primary has converted its data",
        next: "electing; the standbys assemble theirs",
        fire: upgrade::converted,
    },
    GroupRule {
        name: "upgrade-decided",
        phase: In(&[Electing]),
        effect: Decides,
        conditions: "all live nodes have the new data, or enough of them after half of `--max-outage`",
        next: "electing with the new version, in an epoch without a parent",
        fire: upgrade::decided,
    },
    GroupRule {
        name: "site-ended",
        phase: In(&[Electing]),
        effect: Decides,
        conditions: "the site is to end its turn, the draining primary is sealed, and the archive has its whole log",
        next: "following the other site",
        fire: sites::turn_ended,
    },
    GroupRule {
        name: "drained",
        phase: In(&[Electing]),
        effect: Decides,
        conditions: "the draining primary is sealed, and another node is to take over",
        next: "electing, sealing the standbys",
        fire: primary_change::drained,
    },
    GroupRule {
        name: "drain-given-up",
        phase: In(&[Electing]),
        effect: Decides,
        conditions: "the draining primary is dead; or the others could elect, and its keeper is silent or a failover has waited for the node timeout; or the drain timeout is over",
        next: "electing, sealing the standbys",
        fire: primary_change::drain_given_up,
    },
    GroupRule {
        name: "elected",
        phase: In(&[Electing, Forwarding]),
        effect: Decides,
        conditions: "the best candidate holds every commit that may have been acknowledged",
        next: "promoting",
        fire: primary_change::elected,
    },
    GroupRule {
        name: "fast-forward",
        phase: In(&[Electing, Forwarding]),
        effect: Decides,
        conditions: "the best candidate lacks what another sealed node has",
        next: "forwarding",
        fire: primary_change::fast_forward,
    },
    GroupRule {
        name: "fast-forward-given-up",
        phase: In(&[Forwarding]),
        effect: Decides,
        conditions: "the choice is no longer this candidate and this source",
        next: "electing",
        fire: primary_change::fast_forward_given_up,
    },
    GroupRule {
        name: "sync-confirmed",
        phase: In(&[Serving]),
        effect: Records,
        conditions: "the primary reports the newest spec in force",
        next: "serving; all older specs are dropped",
        fire: serving::sync_confirmed,
    },
    // Before the spec changes: commits can wait for a node that returns to the primary, so none becomes asynchronous.
    GroupRule {
        name: "reattached",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "a node streams from a standby that it is not to follow any more, or cannot stream from it, or commits need the node",
        next: "serving; the node follows the primary, under a higher ticket and a new admission",
        fire: cascading::reattached,
    },
    GroupRule {
        name: "two-standbys",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "two standbys are available at once for the first time",
        next: "serving; without `number-sync-standbys`, commits wait for one standby also when none is available",
        fire: serving::two_standbys,
    },
    GroupRule {
        name: "sync-change",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "the fit standbys or the settings ask for another spec than the newest",
        next: "serving; the new spec is added behind the others",
        fire: serving::sync_change,
    },
    GroupRule {
        name: "cascaded",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "a node is to stream from a standby that streams, and no commit waits for the node",
        next: "serving; the node follows that standby, under a higher ticket and a new admission",
        fire: cascading::cascaded,
    },
    GroupRule {
        name: "readmission",
        phase: In(&[Serving, Electing, Forwarding, Promoting]),
        effect: Protects,
        conditions: "a keeper without state reports, a node is to get a new copy, or a standby has been away since the monitor started",
        next: "the same; a higher ticket, a new admission for the node",
        fire: upkeep::readmission,
    },
    GroupRule {
        name: "delay-found",
        phase: In(&[Serving, Following]),
        effect: Decides,
        conditions: "a standby that neither commits nor failovers wait for has a `recovery_min_apply_delay` in its files",
        next: "the same; that is its `replay-delay`",
        fire: in_force::delay_found,
    },
    GroupRule {
        name: "announced",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "the primary accepts a node that has joined",
        next: "serving; the node may follow",
        fire: upkeep::announced,
    },
    GroupRule {
        name: "operation-goes-on",
        phase: In(&[Serving, Following]),
        effect: Decides,
        conditions: "the node of the operation is no longer the primary, or, for a restart or a new copy, no commit needs to wait for it",
        next: "the same; the node goes into maintenance, is being dropped, or gets its command",
        fire: operations::operation_continues,
    },
    GroupRule {
        name: "withheld-is-over",
        phase: Any,
        effect: Records,
        conditions: "automation is paused, and the primary whose replacement was withheld serves again",
        next: "the same",
        fire: upkeep::withheld_is_over,
    },
    GroupRule {
        name: "longer-leases-ended",
        phase: Any,
        effect: Decides,
        conditions: "the lease was shortened, and no primary can hold a longer one any more",
        next: "the same; a monitor that starts does not wait for the longer one",
        fire: leases::longer_leases_ended,
    },
    GroupRule {
        name: "dropped",
        phase: Any,
        effect: Records,
        conditions: "a node that is being dropped reports that it has stopped for good",
        next: "the same, without the node",
        fire: operations::dropped,
    },
    GroupRule {
        name: "data-kept",
        phase: Any,
        effect: Records,
        conditions: "a node may have the only copy of an acknowledged commit, or has new data or follows again",
        next: "the same; such a node is neither replaced nor forgotten",
        fire: forgetting::data_kept,
    },
    GroupRule {
        name: "forgotten",
        phase: In(&[Serving, Following]),
        effect: Decides,
        conditions: "a node has been dead for `forget-after`, or `node-count` others report; and the cluster does not need it",
        next: "the same, without the node",
        fire: forgetting::forgotten,
    },
    GroupRule {
        name: "site-archive-timeout",
        phase: Any,
        effect: Decides,
        conditions: "the primary of a site has no `archive_timeout`, and the cluster sets none",
        next: "the same; the cluster sets 60 s",
        fire: sites::archive_timeout,
    },
    GroupRule {
        name: "operation-done",
        phase: Any,
        effect: Records,
        conditions: "the requested operation is done, or can no longer be done",
        next: "the same",
        fire: operations::operation_done,
    },
    GroupRule {
        name: "upgrade-analyzed",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "the primary has updated extensions and statistics after an upgrade",
        next: "serving",
        fire: upgrade::analyzed,
    },
    GroupRule {
        name: "upgrade-finished",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "that is done, and all nodes have the new version",
        next: "serving; the nodes delete the package",
        fire: upgrade::finished,
    },
    GroupRule {
        name: "node-state",
        phase: Any,
        effect: Records,
        conditions: "keepers report other states than before",
        next: "the same",
        fire: upkeep::node_state,
    },
    GroupRule {
        name: "certified",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "servers of a node answer with the node's certificate, or no longer do",
        next: "serving; the nodes verify these servers",
        fire: upkeep::certified,
    },
    GroupRule {
        name: "logins",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "a node cannot log in at another one that is up, or can again",
        next: "serving; an election prefers nodes at which all others can log in",
        fire: in_force::logins,
    },
    GroupRule {
        name: "repaired",
        phase: Any,
        effect: Decides,
        conditions: "a keeper has put right what another program had changed",
        next: "the same",
        fire: in_force::repaired,
    },
    GroupRule {
        name: "backups-listed",
        phase: Any,
        effect: Decides,
        conditions: "the archive has other backups than the record",
        next: "the same",
        fire: backups::backups_listed,
    },
    GroupRule {
        name: "task-done",
        phase: Any,
        effect: Decides,
        conditions: "a backup, a restore or a drill has a result, or can no longer have one",
        next: "the same",
        fire: backups::task_done,
    },
    GroupRule {
        name: "application-done",
        phase: Any,
        effect: Decides,
        conditions: "the primary has created an application, or cannot",
        next: "the same",
        fire: application::application_done,
    },
    GroupRule {
        name: "restore-prepared",
        phase: Any,
        effect: Requested,
        conditions: "the copy of a restore is complete, and no other operation or election can end",
        next: "electing on the timeline of the copy, draining the primary first",
        fire: restore::prepared,
    },
    GroupRule {
        name: "backup-due",
        phase: In(&[Serving]),
        effect: Decides,
        conditions: "a time of the cluster's schedules has passed",
        next: "serving; the primary takes a backup",
        fire: backups::backup_due,
    },
    GroupRule {
        name: "verification-due",
        phase: In(&[Serving, Following]),
        effect: Decides,
        conditions: "a time of `backup-verify` has passed",
        next: "the same; a standby restores the newest backup for a test",
        fire: backups::verification_due,
    },
    GroupRule {
        name: "archive-observed",
        phase: In(&[Serving]),
        effect: Records,
        conditions: "a node reports a damaged backup; or the primary a foreign timeline in the archive, a restore point, or the end of an accepted gap",
        next: "serving",
        fire: backups::archive_observed,
    },
];

/// Returns the next decision, if one is due. `tie_break` is a random number from the caller.
pub fn step(group: &GroupSnapshot<'_>, tie_break: u64) -> Option<GroupDecision> {
    let record = group.record;
    let mut context = RuleContext::new(*group, tie_break);
    // The activities in a record that is being rebuilt may have ended long ago.
    let is_allowed = record.quarantined || group.allows(WantedWork::AnyChange).is_ok();
    for rule in RULES.iter().filter(|rule| rule.applies(record, is_allowed)) {
        context.rule = rule.name;
        let Some(mut change) = (rule.fire)(&context) else { continue };
        if rule.effect != Requested && is_withheld(record, &change) {
            // Only the first is reported: otherwise two rules would replace each other's event again and again.
            if std::mem::replace(&mut context.withheld, true) {
                continue;
            }
            let Some(withheld) = withhold(&context, &change) else { continue };
            change = withheld;
        }
        return Some(record.decide(change.next, change.notes, group.now));
    }
    None
}

/// Whether a pause prevents this change: no election begins automatically. A record is rebuilt even during a pause.
fn is_withheld(record: &GroupRecord, change: &RuleChange) -> bool {
    record.paused.is_some()
        && !record.quarantined
        && record.phase == GroupPhase::Serving
        && change.next.phase.election().is_some()
}

/// An event, recorded once, that says what would have been done without the pause.
fn withhold(context: &RuleContext<'_>, change: &RuleChange) -> Option<RuleChange> {
    let mut next = context.group.record.clone();
    let pause = next.paused.as_mut()?;
    if pause.withheld.as_deref() == Some(context.rule) {
        return None;
    }
    pause.withheld = Some(context.rule.to_owned());
    let first = change.notes.first()?;
    let reason = format!("automation is paused, so this is not done: {}", first.reason);
    let mut note = context.note(EventKind::Paused, reason).evidence(first.evidence.clone());
    note.node = first.node;
    Some(RuleChange { next, notes: vec![note] })
}
