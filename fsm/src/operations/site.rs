//! Requests that begin or end the turn of a site.

mod ends;

pub(super) use ends::{SHUTDOWN, TURN_BEGIN, TURN_END};

use super::conflicts::WantedWork;
use super::context::{RequestContext, RequestReply};
use crate::group::record::{
    ElectionStage, EventNote, GroupPhase, GroupRecord, OperationKind, SiteRecord, SiteTakeover,
    StandbyCluster,
};
use crate::group::transitions::begin_draining;
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::event::EventKind;
use shared::ids::FormationId;
use shared::site::SiteHost;

/// An archive that has taken nothing for this time is stalled.
const STALLED_MS: u64 = 60_000;

/// The options of a request to begin a turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TurnRequest {
    pub(crate) loss: bool,
    pub(crate) fenced: bool,
    pub(crate) lease_ms: Option<u64>,
    pub(crate) new_archive: bool,
}

const NO_SITE: &str =
    "this cluster has no site yet; run `pgtandem site init NAME` at the site with the primary";
const OF_OUTSIDE: &str =
    "this cluster follows an outside primary, which is no site; `pgtandem site promote` takes over";

impl RequestContext<'_> {
    pub(crate) fn init_site(
        &self,
        name: &str,
        lease_ms: Option<u64>,
    ) -> Result<RequestReply, ApiError> {
        let record = self.group.record;
        check_lease(lease_ms)?;
        let name: FormationId = name
            .trim()
            .parse()
            .map_err(|error| ApiError::new(ErrorReason::BadValue, format!("{error}")))?;
        if let Some(site) = &record.site {
            if site.name == name.as_str() && !record.is_following() {
                return Ok(self.already(format!("site {name} is active already")));
            }
            let message = format!("cluster {} is site {} already", record.formation, site.name);
            return Err(ApiError::new(ErrorReason::Exists, message));
        }
        let permit = self.group.permit(WantedWork::SiteChange)?;
        self.archives()?;
        let site = SiteRecord { name: name.to_string(), ..SiteRecord::default() };
        let claim = site.next_claim(true, lease_ms);
        let mut next = permit.begin(OperationKind::InitSite, None);
        next.site = Some(SiteRecord { claim: Some(claim), ..site });
        let reason = format!("site {name} is to be declared active in the archive");
        let note = EventNote::new(EventKind::Site, "operator", reason);
        Ok(permit.reply(next, note))
    }

    pub(crate) fn set_site_link(&self, hosts: &[SiteHost]) -> Result<RequestReply, ApiError> {
        let site = self.site()?;
        if site.link == hosts {
            return Ok(self.already("the link is the same already"));
        }
        let names: Vec<_> = hosts.iter().map(|it| format!("{}:{}", it.host, it.port)).collect();
        let reason = if names.is_empty() {
            format!("site {} reads only the archive", site.name)
        } else {
            format!(
                "while it is a standby cluster, site {} also streams from {}",
                site.name,
                names.join(", ")
            )
        };
        let site = SiteRecord { link: hosts.to_vec(), ..site.clone() };
        let next = GroupRecord { site: Some(site), ..self.group.record.clone() };
        Ok(self.done(next, EventNote::new(EventKind::Setting, "operator", reason)))
    }

    pub(crate) fn set_site_failover(&self, automatic: bool) -> Result<RequestReply, ApiError> {
        let site = self.site_with_turns()?;
        let how = if automatic { "automatic" } else { "manual" };
        if site.automatic == automatic {
            return Ok(self.already(format!("the failover to site {} is {how} already", site.name)));
        }
        let site = SiteRecord { automatic, ..site.clone() };
        let reason = format!("the failover to site {} is now {how}", site.name);
        let next = GroupRecord { site: Some(site), ..self.group.record.clone() };
        Ok(self.done(next, EventNote::new(EventKind::Setting, "operator", reason)))
    }

    /// The primary stops like before a switchover. Then it stores the rest of its log.
    pub(crate) fn demote_site(&self, kind: OperationKind) -> Result<RequestReply, ApiError> {
        let record = self.group.record;
        let site = self.site()?;
        if record.is_following() {
            return Ok(self.already(format!("site {} is not active", site.name)));
        }
        let permit = self.group.permit(WantedWork::TurnEnd)?;
        self.has_primary()?;
        self.has_reporting_primary()?;
        self.archives()?;
        let mut next = begin_draining(&permit.begin(kind, None), kind.name(), None);
        if let GroupPhase::Electing(election) = &mut next.phase {
            election.stage = ElectionStage::EndingTurn;
        }
        let reason = format!("the operator asked site {} to end its turn", site.name);
        let note = self.phase_note(&next, reason);
        Ok(permit.reply(next, note))
    }

    /// Writes stop until the other site has taken over, so that one must be following closely.
    pub(crate) fn switch_site(&self) -> Result<RequestReply, ApiError> {
        let (group, site) = (&self.group, self.site()?);
        let refused = |why: &str| Err(ApiError::new(ErrorReason::NoCandidate, why));
        let Some(primary) = group.record.primary else {
            return refused(&format!(
                "site {} is not active: run this at the active site",
                site.name
            ));
        };
        self.needs_this_release()?;
        let seen = group.site_report(primary).and_then(|report| report.other.as_ref());
        if let Some(why) = group.other_site_unable() {
            return refused(&why);
        }
        let log = seen.and_then(|seen| seen.beat.log);
        if log.is_none_or(|end| group.record.lineage.epoch_of(end.timeline).is_none()) {
            return refused(
                "no other site has been seen to follow this one yet; see `pgtandem site status`",
            );
        }
        self.demote_site(OperationKind::SwitchSite)
    }

    pub(crate) fn shut_down_site(&self) -> Result<RequestReply, ApiError> {
        let (record, site) = (self.group.record, self.site()?);
        if !record.is_following() {
            let message = format!("site {} is active: end its turn first", site.name);
            return Err(ApiError::new(ErrorReason::SiteIsActive, message));
        }
        let permit = self.group.permit(WantedWork::SiteChange)?;
        self.needs_this_release()?;
        let mut next = permit.begin(OperationKind::ShutDownSite, None);
        for task in record.tasks() {
            next.end_task(task, OperationOutcome::Failed, "the site is shut down", self.group.now);
        }
        let note =
            EventNote::new(EventKind::Site, "operator", format!("site {} is shut down", site.name));
        let site = Some(SiteRecord { is_shut_down: true, ..site.clone() });
        Ok(permit.reply(GroupRecord { site, ..next }, note))
    }

    pub(crate) fn start_site(&self) -> Result<RequestReply, ApiError> {
        let site = self.site()?;
        if !site.is_shut_down {
            return Ok(self.already(format!("site {} is not shut down", site.name)));
        }
        self.group.allows(WantedWork::SiteChange)?;
        let reason = format!(
            "site {} starts as a standby cluster; `pgtandem site promote` makes it active",
            site.name
        );
        let site = Some(SiteRecord { is_shut_down: false, ..site.clone() });
        let next = GroupRecord { site, ..self.group.record.clone() };
        Ok(self.done(next, EventNote::new(EventKind::Site, "operator", reason)))
    }

    fn needs_this_release(&self) -> Result<(), ApiError> {
        let group = &self.group;
        if group.ids().any(|id| group.is_reporting(id) && group.backup_report(id).is_none()) {
            let message = "all keepers must be of this release, and have the archive options";
            return Err(ApiError::new(ErrorReason::NoArchive, message));
        }
        Ok(())
    }

    pub(crate) fn promote_site(&self, turn: &TurnRequest) -> Result<RequestReply, ApiError> {
        let TurnRequest { loss, fenced, lease_ms, new_archive } = *turn;
        check_lease(lease_ms)?;
        let record = self.group.record;
        if record.follows_outside() {
            return self.take_over_from_outside(turn);
        }
        let site = self.site_with_turns()?;
        let Some(cluster) = record.standby_cluster() else {
            let waives_lease = fenced && (new_archive || lease_ms == Some(0));
            return if waives_lease {
                self.serve_without_archive(site)
            } else {
                self.renew_turn(site, lease_ms)
            };
        };
        let present = cluster.takeover.unwrap_or_default();
        // A takeover that waits continues with what the operator accepts in addition.
        let accepts_more = new_archive && !present.new_archive
            || cluster.takeover.is_some() && loss && (!present.loss || fenced && !present.fenced);
        let permit = self.group.permit(if accepts_more {
            WantedWork::ForcedTakeover
        } else {
            WantedWork::Takeover
        })?;
        if cluster.leader.is_none() {
            let message = "no node replays the archive yet; see `pgtandem status`";
            return Err(ApiError::new(ErrorReason::NoCandidate, message));
        }
        if new_archive && !(loss && fenced) {
            let message = "without the archive, nothing shows what the other site has done: --new-archive needs --allow-data-loss --fenced";
            return Err(ApiError::new(ErrorReason::SiteIsActive, message));
        }
        let mut next = permit.begin(OperationKind::PromoteSite, None);
        if new_archive {
            next.site = Some(site.without_archive());
        }
        let is_declared = new_archive || present.is_declared;
        let operation = record.next_operation;
        let takeover =
            Some(SiteTakeover { is_declared, loss, fenced, new_archive, lease_ms, operation });
        next.phase = GroupPhase::Following(StandbyCluster { takeover, ..cluster.clone() });
        let loss = if loss { ", and accepts data loss" } else { "" };
        let reason = format!("the operator asked site {} to begin its turn{loss}", site.name);
        let note = EventNote::new(EventKind::Site, "operator", reason);
        Ok(permit.reply(next, note))
    }

    /// The higher ticket makes the keepers look at the outside primary at once.
    fn take_over_from_outside(&self, turn: &TurnRequest) -> Result<RequestReply, ApiError> {
        if turn.new_archive || turn.lease_ms.is_some() {
            let message = "--lease and --new-archive are for two sites, and this cluster follows an outside primary";
            return Err(ApiError::new(ErrorReason::BadValue, message));
        }
        let permit = self.group.permit(WantedWork::Takeover)?;
        let mut next = permit.begin(OperationKind::PromoteSite, None);
        let (loss, operation) = (turn.loss, self.group.record.next_operation);
        next.ticket = next.ticket.next();
        if let Some(cluster) = next.standby_cluster_mut() {
            cluster.takeover = Some(SiteTakeover { loss, operation, ..SiteTakeover::default() });
        }
        let loss = if loss { ", and accepts data loss" } else { "" };
        let reason = format!("the operator asked to take over from the outside primary{loss}");
        Ok(permit.reply(next, EventNote::new(EventKind::Site, "operator", reason)))
    }

    /// The operator states that the other site does not take over. The new turn is declared when an archive works.
    fn serve_without_archive(&self, site: &SiteRecord) -> Result<RequestReply, ApiError> {
        // It takes the place of a claim that waits for the archive.
        let wanted =
            if site.claim.is_some() { WantedWork::ForcedTakeover } else { WantedWork::SiteChange };
        let permit = self.group.permit(wanted)?;
        let claim = site.claim.clone().unwrap_or_else(|| site.claim_after_serving(true, Some(0)));
        let reason = format!(
            "site {} serves without a lease until term {} is declared: the operator stated that the other site is not active",
            site.name, claim.term
        );
        let site = SiteRecord { claim: Some(claim), is_undeclared: true, ..site.clone() };
        let next =
            GroupRecord { site: Some(site), ..permit.begin(OperationKind::PromoteSite, None) };
        let note = EventNote::new(EventKind::Site, "operator", reason);
        Ok(permit.reply(next, note))
    }

    /// An active site begins a new turn if its lease is to change.
    fn renew_turn(
        &self,
        site: &SiteRecord,
        lease_ms: Option<u64>,
    ) -> Result<RequestReply, ApiError> {
        let permit = self.group.permit(WantedWork::SiteChange)?;
        let claim = site.claim_after_serving(true, lease_ms);
        let present = site.terms.of(site.number).and_then(|declared| declared.lease_ms);
        if claim.lease_ms == present {
            return Ok(self.already(format!("site {} is active already", site.name)));
        }
        self.archives()?;
        let record = self.group.record;
        // That site could take over without the commits since the upgrade.
        if claim.lease_ms.is_some()
            && !record.versions.former_systems.is_empty()
            && let Some(why) = self.group.other_site_unable()
        {
            return Err(ApiError::new(ErrorReason::NoCandidate, why));
        }
        let reason = format!("site {} is to begin a new turn (term {})", site.name, claim.term);
        let site = SiteRecord { claim: Some(claim), ..site.clone() };
        let next =
            GroupRecord { site: Some(site), ..permit.begin(OperationKind::PromoteSite, None) };
        let note = EventNote::new(EventKind::Site, "operator", reason);
        Ok(permit.reply(next, note))
    }

    fn site(&self) -> Result<&SiteRecord, ApiError> {
        let record: &GroupRecord = self.group.record;
        let why = if record.follows_outside() { OF_OUTSIDE } else { NO_SITE };
        record.site.as_ref().ok_or_else(|| ApiError::new(ErrorReason::NoSite, why))
    }

    fn site_with_turns(&self) -> Result<&SiteRecord, ApiError> {
        let site = self.site()?;
        if site.read_only {
            let message = format!(
                "site {} follows with --read-only and cannot become active: use one of the two sites that take turns",
                site.name
            );
            return Err(ApiError::new(ErrorReason::SiteIsReadOnly, message));
        }
        Ok(site)
    }

    /// Refuses a request that needs the archive if the primary cannot use it.
    fn archives(&self) -> Result<(), ApiError> {
        let Some(report) = self.group.primary_report() else { return Ok(()) };
        let refused = |why: &str| Err(ApiError::new(ErrorReason::NoArchive, why));
        let Some(archive) = &report.archive else {
            return refused("the sites share a WAL archive: start the keepers with one first");
        };
        if let Some(failing) = archive.failing.first() {
            return refused(&format!("the archive fails: {}", failing.error));
        }
        if self.group.record.site.as_ref().is_some_and(|site| site.is_undeclared) {
            return refused(
                "the turn of this site is not declared yet: see `pgtandem site status`",
            );
        }
        if archive.oldest_ms >= Some(STALLED_MS) {
            let count = archive.waiting;
            return refused(&format!(
                "{count} WAL files wait to be archived: see `pgtandem status`"
            ));
        }
        Ok(())
    }
}

/// A shorter lease would end at each slow answer of the archive, and a longer one would delay a takeover too much.
const LEASES_MS: std::ops::RangeInclusive<u64> = 10_000..=600_000;

fn check_lease(lease_ms: Option<u64>) -> Result<(), ApiError> {
    match lease_ms {
        Some(ms) if ms > 0 && !LEASES_MS.contains(&ms) => {
            let message = "the lease of a site is 10 s to 10 min, or none";
            Err(ApiError::new(ErrorReason::BadValue, message))
        }
        Some(_) | None => Ok(()),
    }
}
