//! Standby clusters: which node leads, and that none of them becomes a primary (rule 21).

use fsm::explain::status::status;
use fsm::explain::{blockers, explain};
use fsm::group::view::NodeEvidence;
use fsm::group::{GroupRecord, GroupSnapshot, GroupView, join};
use fsm::requests::{RequestReply, apply};
use fsm::rules::step;
use shared::api::{ErrorReason, JoinRequest, OperatorAction, PhaseKind, RolePasswords, SiteKey};
use shared::goal::NodeGoal;
use shared::history::ServerHistory;
use shared::ids::{FormationId, GroupId, NodeId, SiteTerm, TimelineId};
use shared::lsn::Lsn;
use shared::report::{DataState, NodeReport};
use shared::settings::GroupSettings;
use shared::site::{
    ClaimResult, DeclaredTerm, LogEnd, OtherSite, SiteBeat, SiteNumber, SiteReport, SiteTerms,
};
use shared::state::NodeState;
use sim::at;
use sim::node::SYSTEM;

struct Followers {
    record: GroupRecord,
    view: GroupView,
}

fn key() -> SiteKey {
    let [replicator, monitor, keeper] = ["r", "m", "k"].map(str::to_owned);
    SiteKey {
        site: "tokyo".to_owned(),
        number: SiteNumber::First,
        terms: SiteTerms::default(),
        system_identifier: SYSTEM,
        passwords: RolePasswords { replicator, monitor, keeper },
    }
}

impl Followers {
    /// Nodes with data up to these positions.
    fn new(positions: &[u64]) -> Self {
        let formation: FormationId = "default".parse().unwrap();
        let record = GroupRecord::new(formation.clone(), GroupId(0), GroupSettings::default());
        let mut followers = Self {
            record: record.following("osaka".to_owned(), &key()),
            view: GroupView::default(),
        };
        for (position, port) in positions.iter().zip(1..) {
            let name = format!("osaka{port}").parse().unwrap();
            let request = JoinRequest { port, ..JoinRequest::of_new_node(formation.clone(), name) };
            let joined = join::join(&followers.record, &request, "secret", at(0)).unwrap();
            followers.record = joined.decision.unwrap().record;
            followers.report(joined.node, |report| {
                report.data = DataState::Present { system_identifier: SYSTEM };
                report.postgres.in_recovery = Some(true);
                report.postgres.timeline = Some(TimelineId(1));
                report.postgres.lsn = Some(Lsn(*position));
            });
        }
        followers
    }

    fn report(&mut self, node: NodeId, change: impl FnOnce(&mut NodeReport)) {
        let evidence = self.view.nodes.entry(node).or_insert_with(|| NodeEvidence {
            report: Some(NodeReport::of_new_node("keeper")),
            ..NodeEvidence::default()
        });
        change(evidence.report.as_mut().unwrap());
    }

    fn group(&self) -> GroupSnapshot<'_> {
        GroupSnapshot::new(&self.record, &self.view, at(0))
    }

    /// Applies all due decisions; returns the leader.
    fn settle(&mut self) -> Option<NodeId> {
        while let Some(decision) = step(&self.group(), 0) {
            self.record = decision.record;
        }
        assert_eq!(self.record.primary, None);
        self.record.standby_cluster().unwrap().leader
    }
}

#[test]
fn the_node_with_the_most_wal_leads() {
    let mut group = Followers::new(&[500, 700, 600]);
    assert_eq!(group.settle(), Some(NodeId(2)));
    group.report(NodeId(1), |report| report.postgres.lsn = Some(Lsn(900)));
    assert_eq!(group.settle(), Some(NodeId(2)), "a leader that works is kept");
    group.report(NodeId(2), |report| report.failed = Some("no room".to_owned()));
    assert_eq!(group.settle(), Some(NodeId(1)));
    let status = status(&group.group());
    assert!(!status.writable && status.phase == PhaseKind::Following, "{status:?}");
    let leaders = |group: &Followers| {
        [1, 2, 3].map(|id| match group.group().assignment(NodeId(id)).unwrap().goal {
            NodeGoal::FollowArchive { leader } => leader.map(|leader| leader.0),
            other => panic!("{other:?}"),
        })
    };
    assert_eq!(leaders(&group), [Some(1), None, None], "its log may differ from the archive");
    group.report(NodeId(1), |report| report.state = NodeState::StandbyLeader);
    group.settle();
    assert_eq!(leaders(&group), [Some(1); 3]);
    let problems = explain(&group.group(), None).wanting;
    assert!(problems.iter().all(|problem| problem.node.is_some()), "{problems:?}");
}

/// Its last node may have been dropped before.
#[test]
fn an_empty_node_creates_no_cluster() {
    let mut group = Followers::new(&[500]);
    let node = "osaka1".parse().unwrap();
    let drop = OperatorAction::Drop { node, force: true, destroy: false, fenced: false };
    let reply = apply(&group.group(), &drop).unwrap();
    let RequestReply::Decided(decision, _) = reply else { panic!("{reply:?}") };
    group.record = decision.record;
    assert_eq!(group.record.system_identifier, Some(SYSTEM));
    let request = JoinRequest::of_new_node("default".parse().unwrap(), "osaka2".parse().unwrap());
    let joined = join::join(&group.record, &request, "secret", at(0)).unwrap();
    group.record = joined.decision.unwrap().record;
    group.report(joined.node, |_| {});
    group.settle();
    let refused = apply(&group.group(), &OperatorAction::Switchover { to: None }).unwrap_err();
    assert!(refused.is(ErrorReason::NoPrimary) && refused.message.contains("tokyo"), "{refused}");
}

impl Followers {
    /// One node, which has replayed all of a site that has been silent for a minute.
    fn of_a_lost_site(lease_ms: Option<u64>) -> Self {
        let (site, term, served) = ("tokyo".to_owned(), SiteTerm(1), SiteTerm(0));
        let hosts = Vec::new();
        let beat = SiteBeat {
            restores: Vec::new(),
            unable: None,
            site: site.clone(),
            at: at(0).wall,
            log: None,
            archived: None,
            terms: None,
            is_first: false,
            hosts,
        };
        let first = Some(DeclaredTerm {
            term,
            site,
            active: true,
            end: None,
            lease_ms,
            served,
            invites: false,
        });
        let mut group = Self::new(&[500]);
        group.report(NodeId(1), |report| report.state = NodeState::StandbyLeader);
        group.read(|read| {
            read.terms.first = first;
            read.is_complete = true;
            read.other = Some(OtherSite { beat, unchanged_ms: 60_000 });
        });
        group
    }

    fn read(&mut self, change: impl FnOnce(&mut SiteReport)) {
        self.report(NodeId(1), |report| change(report.site.get_or_insert_default()));
        self.settle();
    }

    fn ask(&mut self, action: &OperatorAction) {
        let reply = apply(&self.group(), action).unwrap();
        let RequestReply::Decided(decision, _) = reply else { panic!("{reply:?}") };
        self.record = decision.record;
        self.settle();
    }

    fn waits_for(&self) -> Vec<String> {
        blockers(&self.group()).into_iter().map(|blocker| blocker.code).collect()
    }
}

/// Otherwise `site status` could show what `site switchover` says it has not seen.
#[test]
fn the_status_has_the_beat_by_which_requests_are_decided() {
    let lost = Followers::of_a_lost_site(None);
    let read = lost.view.report(NodeId(1)).unwrap().site.clone();
    let mut group = Followers::new(&[700, 500]);
    assert_eq!(group.settle(), Some(NodeId(1)));
    let shown = |group: &Followers| status(&group.group()).site.unwrap().other.is_some();
    group.report(NodeId(1), |report| report.site = Some(Box::default()));
    group.report(NodeId(2), |report| report.site.clone_from(&read));
    assert!(!shown(&group));
    group.report(NodeId(1), |report| report.site = read);
    assert!(shown(&group));
}

const AUTOMATIC: OperatorAction = OperatorAction::SetSiteFailover { automatic: true };

#[test]
fn only_a_site_with_all_archived_wal_takes_over_automatically() {
    let takes_over = |change: fn(&mut Followers)| {
        let mut group = Followers::of_a_lost_site(Some(10_000));
        change(&mut group);
        group.ask(&AUTOMATIC);
        group.record.operation.is_some()
    };
    assert!(takes_over(|_| {}));
    assert!(!takes_over(|group| group.read(|read| read.has_expired = true)));
    assert!(!takes_over(|group| group.read(|read| read.is_complete = false)));
    assert!(!takes_over(|group| group.report(NodeId(1), |it| it.state = NodeState::Catchingup)));
}

#[test]
fn an_automatic_failover_without_a_lease_is_a_warning() {
    let mut group = Followers::of_a_lost_site(None);
    group.ask(&AUTOMATIC);
    assert_eq!(group.record.operation, None);
    let warnings = status(&group.group()).site.unwrap().warnings;
    assert!(warnings.concat().contains("tokyo has no lease"), "{warnings:?}");
}

#[test]
fn a_takeover_that_waits_names_a_way_out() {
    let promote = |fenced, new_archive| OperatorAction::PromoteSite {
        allow_data_loss: true,
        fenced,
        lease_ms: None,
        new_archive,
    };
    let mut group = Followers::of_a_lost_site(Some(600_000));
    group.ask(&promote(false, false));
    assert_eq!(group.waits_for(), ["archive"]);
    let operation = group.record.operation.as_ref().unwrap().id;
    group.read(|read| read.answered = Some(operation));
    assert_eq!(group.waits_for(), ["site_lease"]);
    let claim = group.record.site.clone().unwrap().claim;
    assert!(apply(&group.group(), &promote(false, false)).unwrap_err().is(ErrorReason::Busy));
    group.ask(&promote(true, false));
    assert_eq!(group.waits_for(), ["archive"]);
    group.ask(&promote(true, true));
    assert!(group.record.standby_cluster().unwrap().takeover.unwrap().is_declared);
    assert_eq!(group.record.site.unwrap().claim, claim, "a term has one content");
}

/// The rest may turn out to have expired, and a declaration cannot be taken back. The segments have 64 MB.
#[test]
fn a_turn_after_a_handover_is_declared_once_the_log_is_replayed() {
    let end = |lsn| Some(LogEnd { timeline: TimelineId(1), lsn: Lsn(lsn) });
    let handed_over = (64 << 20) + 160;
    let mut group = Followers::of_a_lost_site(None);
    group.read(|read| {
        let turn = read.terms.first.clone().unwrap();
        let (term, served, end) = (SiteTerm(2), turn.term, end(handed_over));
        read.terms.first = Some(DeclaredTerm { term, served, active: false, end, ..turn });
    });
    group.read(|read| read.other.as_mut().unwrap().beat.archived = end(128 << 20));
    let (allow_data_loss, fenced, new_archive) = (false, false, false);
    group.ask(&OperatorAction::PromoteSite {
        allow_data_loss,
        fenced,
        lease_ms: None,
        new_archive,
    });
    let operation = group.record.operation.as_ref().unwrap().id;
    group.read(|read| read.answered = Some(operation));
    assert_eq!(group.waits_for(), ["replay"]);
    assert_eq!(group.record.site.as_ref().unwrap().claim, None);
    group.report(NodeId(1), |report| report.postgres.lsn = Some(Lsn(handed_over)));
    group.settle();
    assert!(group.record.site.unwrap().claim.is_some());
}

/// The leader asks the archive every few seconds, so its last answer does not cover the end of the other site.
#[test]
fn a_takeover_asks_the_archive_again_after_its_declaration() {
    let mut group = Followers::of_a_lost_site(Some(10_000));
    group.read(|read| read.history = ServerHistory::parse(TimelineId(1), "").ok());
    group.ask(&AUTOMATIC);
    let operation = group.record.operation.as_ref().unwrap().id;
    group.read(|read| read.answered = Some(operation));
    group.read(|read| read.declared = Some(ClaimResult { term: SiteTerm(2), is_valid: true }));
    assert_eq!(group.waits_for(), ["archive"]);
    group.report(NodeId(1), |report| report.site.as_mut().unwrap().takes_over = true);
    let next = step(&group.group(), 0).unwrap().record;
    assert_eq!((next.standby_cluster(), next.highest_timeline), (None, TimelineId(9)));
}

#[test]
fn a_beat_that_was_never_replaced_causes_no_takeover() {
    let mut group = Followers::of_a_lost_site(Some(10_000));
    group.read(|read| read.other.as_mut().unwrap().beat.is_first = true);
    group.ask(&OperatorAction::SetSiteFailover { automatic: true });
    assert_eq!(group.record.operation, None);
    group.read(|read| read.other.as_mut().unwrap().beat.is_first = false);
    assert!(group.record.operation.is_some());
}
