//! Two simulated groups at two sites that share an archive and have no other connection. Checks that they take turns
//! without losing a commit (docs/internals/safety.md, rules 22 and 23).

mod archive;

use crate::actions::{self, promote_site};
use crate::ledger::BrokenPromise;
use crate::log::DiskLog;
use crate::machine::SimMachine;
use crate::node::SYSTEM;
use crate::random::RandomSource;
use crate::shared_part::WorldPart;
use crate::walk;
use crate::world::{Mutation, SimWorld};
use archive::SharedArchive;
use fsm::Millis;
use fsm::group::GroupRecord;
use fsm::node::archive::is_confirmed_primary;
use fsm::node::lease::TurnRight;
use fsm::node::sites::{ClaimStep, claim_step, turn_right, wait_ms};
use fsm::node::{ArchiveState, SyncProgress};
use shared::api::{OperatorAction, RolePasswords, SiteKey};
use shared::goal::NodeGoal;
use shared::ids::{NodeId, SiteTerm};
use shared::lsn::Lsn;
use shared::settings::GroupSettings;
use shared::site::{ClaimResult, LogEnd, SiteAssignment, SiteNumber, SiteReport, SiteTerms};
use std::collections::BTreeMap;

/// The time in which each process has one turn.
const ROUND_MS: u64 = 10;

/// A rule of the sites that is switched off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SiteMutation {
    /// All rules are on.
    None,
    /// A keeper does not read the archive again after it has declared a turn.
    NoSecondRead,
    /// A site ends its turn before the archive has its whole log.
    EndsBeforeTheLog,
    /// A site begins its turn without the end of the log that was handed over.
    PromotesBeforeTheEnd,
    /// A site takes over without waiting for the lease of the other one.
    NoSiteWait,
    /// The lease of a site counts from the end of a reading.
    LeaseFromAnswer,
    /// An archive that cannot be read counts as one without a takeover.
    ErrorIsAbsent,
    /// Beats do not repeat the declarations.
    BeatsWithoutTerms,
    /// An archive without any file of the sites counts as one without a takeover.
    TrustsEmptyArchive,
}

/// The two groups and their archive.
#[derive(Clone, Debug)]
pub struct TwoSites {
    /// The groups. The first one begins.
    pub worlds: [SimWorld; 2],
    archive: SharedArchive,
    random: RandomSource,
    mutation: SiteMutation,
    /// How far the keepers are with their claims.
    claims: BTreeMap<(usize, NodeId), ClaimProgress>,
    /// The readings in progress.
    looks: BTreeMap<(usize, NodeId), ArchiveLook>,
    /// When the last successful reading of a keeper began.
    looked_at: BTreeMap<(usize, NodeId), u64>,
    /// The sites that cannot reach the archive.
    pub cut_off: [bool; 2],
    /// The sites for which the archive is slow.
    pub is_slow: [bool; 2],
    /// An operator accepted that the next turn begins without some commits.
    accepts_loss: bool,
    /// The newest term in which a commit was acknowledged.
    newest_turn: SiteTerm,
    /// A site lost commits, or both were active.
    pub violation: Option<BrokenPromise>,
}

/// The state of a keeper process that declares a turn. It reads and stores in separate calls, so that two sites can do
/// either in any order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ClaimProgress {
    process: String,
    term: SiteTerm,
    has_declared: bool,
    /// It has read the archive since it last stored something.
    has_read: bool,
    /// Until when it waits for the lease of the other site, on the clock of its host.
    waits_until: u64,
}

/// A reading of the archive that takes time.
#[derive(Clone, Debug)]
struct ArchiveLook {
    process: String,
    /// When it began, on the clock of the host.
    began: u64,
    question: Option<u64>,
    found: SiteTerms,
}

fn key() -> SiteKey {
    SiteKey {
        site: "tokyo".to_owned(),
        number: SiteNumber::First,
        terms: SiteTerms::default(),
        system_identifier: SYSTEM,
        passwords: RolePasswords {
            replicator: String::new(),
            monitor: String::new(),
            keeper: String::new(),
        },
    }
}

impl TwoSites {
    /// An active site and one that follows it, each with this many nodes. `None` if the first one does not become active.
    pub fn new(seed: u64, nodes: u64, mutation: SiteMutation) -> Option<Self> {
        let settings = GroupSettings { node_timeout_ms: 300, ..GroupSettings::default() };
        let world = |salt: u64| {
            let random = RandomSource::new(seed ^ salt);
            let mut world = SimWorld::new(random, nodes, settings.clone(), Mutation::None);
            world.archives = true;
            world
        };
        let (mut first, mut second) = (world(0), world(0x5EED));
        second.number_commits_from(1 << 40);
        let record = GroupRecord::clone(&second.monitor.record);
        second.monitor.record = WorldPart::new(record.following("osaka".to_owned(), &key()));
        walk::converge(&mut first).ok()?;
        first.ask(&OperatorAction::InitSite { name: "tokyo".to_owned(), lease_ms: None });
        let mut sites = Self {
            worlds: [first, second],
            archive: SharedArchive::default(),
            random: RandomSource::new(seed),
            mutation,
            claims: BTreeMap::new(),
            looks: BTreeMap::new(),
            looked_at: BTreeMap::new(),
            cut_off: [false; 2],
            is_slow: [false; 2],
            accepts_loss: false,
            newest_turn: SiteTerm(0),
            violation: None,
        };
        sites.rounds(200);
        sites.is_active(0).then_some(sites)
    }

    /// Whether a site has a primary whose turn is declared.
    pub fn is_active(&self, site: usize) -> bool {
        self.world(site).is_some_and(|world| {
            let record = &world.monitor.record;
            let is_declared = record.site.as_ref().is_some_and(|it| it.terms.is_active(it.number));
            is_declared && !record.is_following() && walk::settled(world).is_some()
        })
    }

    fn world(&self, site: usize) -> Option<&SimWorld> {
        self.worlds.get(site)
    }

    /// Every process gets this many turns, and clients write.
    pub fn rounds(&mut self, count: usize) {
        for _ in 0..count {
            let first = usize::from(self.random.one_in(2));
            self.archive.now += ROUND_MS;
            for site in [first, 1 - first] {
                self.round(site);
            }
            if self.violation.is_some() {
                return;
            }
        }
    }

    fn round(&mut self, site: usize) {
        let ids = self.world(site).map_or_default(SimWorld::ids);
        for id in ids {
            let before = self.world(site).map_or(0, |world| world.ledger.counts().0);
            self.offer_log(site, id);
            if let Some(world) = self.worlds.get_mut(site) {
                drop(world.keeper_turn(id));
                world.postgres_turn(id);
                // Everything that the archive has is replayed at once.
                (0..100).for_each(|_| world.fetch_from_archive(id));
            }
            if self.random.one_in(2) {
                self.site_turn(site, id);
            }
            if let Some(world) = self.worlds.get_mut(site) {
                world.write(id);
                world.postgres_turn(id);
            }
            if self.world(site).map_or(0, |world| world.ledger.counts().0) > before {
                self.check_commits(site, id);
            }
            self.archive_log(site, id);
            self.check_replayed(site, id);
        }
        let Some(world) = self.worlds.get_mut(site) else { return };
        while !world.messages.is_empty() {
            world.deliver();
        }
        world.monitor_turn();
        world.pass(ROUND_MS);
        let takeover = world.monitor.record.standby_cluster().and_then(|it| it.takeover);
        self.accepts_loss |= takeover.is_some_and(|it| it.loss);
        self.violation = self.violation.take().or(world.violation());
    }

    /// A primary that acknowledges commits has all those of the other site, and no later turn has begun.
    fn check_commits(&mut self, site: usize, id: NodeId) {
        let Some(world) = self.worlds.get(site) else { return };
        let Some(machine) = world.machines.get(id) else { return };
        let assignment = machine.persisted.as_ref().map(|persisted| &persisted.assignment);
        let turn = assignment.and_then(|assignment| {
            let site = assignment.site.as_deref()?;
            Some(site.terms.of(site.number)?.term)
        });
        let turn = turn.unwrap_or_default();
        if turn < self.newest_turn {
            let late = format!("site {site} writes in term {turn} after {}", self.newest_turn);
            self.violation.get_or_insert(BrokenPromise::Record(late));
        }
        if turn > self.newest_turn {
            self.newest_turn = turn;
            if std::mem::take(&mut self.accepts_loss) {
                let kept = machine.log.records().iter().copied().collect();
                self.worlds
                    .iter_mut()
                    .for_each(|world| world.ledger.forgive(&kept, shared::ids::Epoch(0)));
                return;
            }
        }
        let other = self.worlds.get(1 - site).map(|world| &world.ledger);
        let all = other
            .into_iter()
            .flat_map(|ledger| ledger.acknowledged().filter(|record| !ledger.is_forgiven(*record)));
        let lost = all.into_iter().find(|record| !machine.log.holds(*record));
        if let Some(lost) = lost {
            let lost = format!("site {site} writes without {lost:?}");
            self.violation.get_or_insert(BrokenPromise::Record(lost));
        }
    }

    /// A node follows without a comparison, so the newest timeline must continue its log.
    fn check_replayed(&mut self, site: usize, id: NodeId) {
        let machine = self.world(site).and_then(|world| world.machines.get(id));
        let is_replayed = |machine: &&SimMachine| {
            machine.persisted.as_ref().is_some_and(|persisted| persisted.log.is_restored())
        };
        let Some(machine) = machine.filter(is_replayed) else { return };
        let Some(newest) = self.archive.logs.iter().max_by_key(|log| log.timeline()) else {
            return;
        };
        let (own, newest) = (machine.log.records(), newest.records());
        if !newest.starts_with(own) && !own.starts_with(newest) {
            let differs = format!("node {id} of site {site} follows with a log of its own");
            self.violation.get_or_insert(BrokenPromise::Record(differs));
        }
    }

    /// PostgreSQL looks for new WAL only now and then.
    fn offer_log(&mut self, site: usize, id: NodeId) {
        let looks = self.random.one_in(20) && !self.is_cut_off(site);
        let Some(world) = self.worlds.get_mut(site) else { return };
        let log = world.machines.get(id).and_then(|machine| self.archive.next_for(machine));
        world.archive = if looks { log } else { None };
    }

    /// The primary stores the WAL that its standbys have, as `may_push` permits.
    fn archive_log(&mut self, site: usize, id: NodeId) {
        if !self.random.one_in(6) || self.is_cut_off(site) {
            return;
        }
        let Some(machine) = self.world(site).and_then(|world| world.machines.get(id)) else {
            return;
        };
        let is_primary = machine.persisted.as_ref().is_some_and(is_confirmed_primary);
        let spec = machine.view.file.spec.as_ref();
        let (Some(spec), true) = (spec, is_primary && machine.is_writable()) else { return };
        if machine.view.sync != SyncProgress::InForce(spec.generation) {
            return;
        }
        let rows = &machine.server.rows;
        let holds = |end: Lsn| {
            let held = spec.standbys.iter().filter_map(|id| rows.get(id));
            held.filter(|row| row.flushed >= end).count() >= spec.required
        };
        let records = machine.log.records().len();
        let kept = (1..=records).rev().find(|count| holds(crate::log::location(*count)));
        if let Some(kept) = kept {
            self.archive.store_log(machine.log.up_to(kept));
        }
    }

    fn is_cut_off(&self, site: usize) -> bool {
        self.cut_off.get(site).copied().unwrap_or_default()
    }

    /// One step of a keeper's work for its site. Calls of the archive may fail, and take effect later.
    fn site_turn(&mut self, site: usize, id: NodeId) {
        if !self.archive.late.is_empty() && self.random.one_in(4) {
            let (from, declared) = self.archive.late.remove(0);
            self.archive.store(from, declared);
        }
        let Some(world) = self.worlds.get(site) else { return };
        let Some(machine) = world.machines.get(id) else { return };
        if !machine.is_kept() {
            return;
        }
        let Some(keeper) = machine.keeper.as_ref() else { return };
        let (process, now) = (keeper.name.clone(), machine.time(world.now));
        let assignment = machine.persisted.as_ref().map(|persisted| &persisted.assignment);
        let work = assignment.and_then(|assignment| assignment.site.as_deref().cloned());
        let mut report = machine.site.clone().unwrap_or_default();
        let is_exhausted = machine.view.archive == ArchiveState::Exhausted;
        let log = LogEnd { timeline: machine.log.timeline(), lsn: machine.log.end() };
        let beats = world.tasks.is_some() && world.monitor.record.archiver() == Some(id);
        let beats = beats && machine.is_ready();
        let mut turn = TurnRight::Unlimited;
        if let Some(work) = &work {
            if !self.is_cut_off(site) {
                report.stored = self.stored(site, id, work);
                (report.takes_over, report.is_complete) = (work.takes_over, is_exhausted);
                report.history = self.history(site, id);
                if beats {
                    report.other = self.archive.exchange_beats(work, log);
                }
            }
            let keeper = (site, id);
            if !self.claim(keeper, (&process, now), work, &mut report) {
                self.read(keeper, (&process, now), work, &mut report);
            }
            let looked_at = self.looked_at.get(&keeper).copied().map(Millis);
            turn = turn_right(work, &report.terms, looked_at);
        }
        let Some(world) = self.worlds.get_mut(site) else { return };
        let Some(machine) = world.machines.get_mut(id) else { return };
        machine.site = Some(report);
        if let Some(keeper) = &mut machine.keeper {
            keeper.lease.set_turn(turn);
        }
    }

    /// Begins to read the archive, or gets the result.
    fn read(
        &mut self,
        keeper: (usize, NodeId),
        (process, now): (&str, u64),
        work: &SiteAssignment,
        report: &mut SiteReport,
    ) {
        if self.is_cut_off(keeper.0) {
            self.looks.remove(&keeper);
            if self.mutation == SiteMutation::ErrorIsAbsent {
                self.looked_at.insert(keeper, now);
            }
            return;
        }
        let look = self.looks.remove(&keeper).filter(|look| look.process == process);
        let Some(look) = look else {
            let (process, found) = (process.to_owned(), self.archive.read(work.number));
            let question = work.question;
            self.looks.insert(keeper, ArchiveLook { process, began: now, question, found });
            return;
        };
        let is_slow = self.is_slow.get(keeper.0) == Some(&true);
        if !self.random.one_in(if is_slow { 30 } else { 2 }) {
            self.looks.insert(keeper, look);
            return;
        }
        report.terms.merge(&look.found);
        if !self.archive.is_shared(&report.terms)
            && self.mutation != SiteMutation::TrustsEmptyArchive
        {
            return;
        }
        let beat = self.archive.beats.entry(work.number).or_default();
        if self.mutation != SiteMutation::BeatsWithoutTerms {
            beat.merge(&report.terms);
        }
        if self.mutation == SiteMutation::PromotesBeforeTheEnd {
            let SiteTerms { first, second } = &mut report.terms;
            for declared in [first, second].into_iter().flatten() {
                declared.end = None;
            }
        }
        report.answered = look.question;
        let from_answer = self.mutation == SiteMutation::LeaseFromAnswer;
        self.looked_at.insert(keeper, if from_answer { now } else { look.began });
        if let Some(progress) = self.claims.get_mut(&keeper) {
            progress.has_read = true;
        }
    }

    /// The next step of a claim; `false` if the archive has to be read first.
    fn claim(
        &mut self,
        keeper: (usize, NodeId),
        (process, now): (&str, u64),
        work: &SiteAssignment,
        report: &mut SiteReport,
    ) -> bool {
        let Some(claim) = &work.claim else {
            report.declared = None;
            return false;
        };
        let progress = self.claims.entry(keeper).or_default();
        if progress.process != process || progress.term != claim.term {
            let (process, term) = (process.to_owned(), claim.term);
            *progress = ClaimProgress { process, term, ..ClaimProgress::default() };
            self.looks.remove(&keeper);
        }
        let is_done = report.declared.is_some_and(|result| result.term == claim.term);
        if is_done {
            return false;
        }
        if now < progress.waits_until {
            return true;
        }
        if !std::mem::take(&mut progress.has_read) {
            return false;
        }
        match claim_step(work.number, claim, &report.terms, progress.has_declared) {
            ClaimStep::Done(result) => report.declared = Some(result),
            ClaimStep::Declare(_) if self.cut_off.get(keeper.0) == Some(&true) => {}
            ClaimStep::Declare(declared) if self.random.one_in(5) => {
                self.archive.late.push((work.number, declared));
            }
            ClaimStep::Declare(declared) => {
                progress.has_declared = declared == *claim;
                if self.mutation != SiteMutation::NoSiteWait {
                    let wait = wait_ms(work.number, &report.terms, work.fenced);
                    progress.waits_until = now + wait;
                }
                if progress.has_declared && self.mutation == SiteMutation::NoSecondRead {
                    report.declared = Some(ClaimResult { term: claim.term, is_valid: true });
                }
                self.archive.store(work.number, declared);
                // A reading that had begun before does not count.
                self.looks.remove(&keeper);
            }
        }
        true
    }

    /// A stopped primary stores the rest of its log.
    fn stored(&mut self, site: usize, id: NodeId, work: &SiteAssignment) -> Option<LogEnd> {
        let machine = self.world(site)?.machines.get(id)?;
        if !work.hands_over {
            return None;
        }
        let (history, lsn) = machine.view.replayed()?;
        let end = LogEnd { timeline: history.timeline, lsn };
        if self.mutation != SiteMutation::EndsBeforeTheLog {
            let log = machine.log.clone();
            self.archive.store_log(log);
        }
        Some(end)
    }

    fn history(&self, site: usize, id: NodeId) -> Option<shared::history::ServerHistory> {
        let machine = self.world(site)?.machines.get(id)?;
        let goal = &machine.persisted.as_ref()?.assignment.goal;
        let follows = matches!(goal, NodeGoal::FollowArchive { .. });
        let newest = self.archive.logs.iter().max_by_key(|log| log.timeline());
        if follows { newest.map(DiskLog::history) } else { None }
    }

    /// A lifecycle rule removes the files of all declarations.
    pub fn expire_declarations(&mut self) {
        self.archive.terms.clear();
    }

    /// The bucket is exchanged for an empty one.
    pub fn empty_archive(&mut self) {
        self.archive = SharedArchive::default();
    }

    /// An operator's request at a site.
    pub fn ask(&mut self, site: usize, action: &OperatorAction) {
        if let Some(world) = self.worlds.get_mut(site) {
            world.ask(action);
        }
    }

    /// Crashes, restarts and changes of the active site, at random.
    pub fn walk(&mut self, steps: usize) {
        for _ in 0..steps {
            self.rounds(1);
            if self.violation.is_some() {
                return;
            }
            let site = usize::from(self.random.one_in(2));
            let random = self.random.below(160);
            let Some(world) = self.worlds.get_mut(site) else { return };
            let ids = world.ids();
            let Some(id) = self.random.pick(&ids) else { return };
            match random {
                0 => world.crash_host(id),
                1 => world.crash_keeper(id),
                2 => world.crash_postgres(id),
                3 => world.crash_monitor(true),
                4..=9 => world.restart(id),
                10..=12 => self.ask(site, &OperatorAction::DemoteSite),
                13..=18 => self.promote(site),
                19 => [0, 1].into_iter().for_each(|site| self.promote(site)),
                20..=23 => self.ask(site, &OperatorAction::Cancel { id: None }),
                _ => {}
            }
        }
    }

    /// Keepers take backups from now on, and their beats have positions.
    pub fn add_backups(&mut self) {
        for world in &mut self.worlds {
            world.tasks.get_or_insert_default();
        }
        self.rounds(20);
    }

    /// An operator at one of the sites requests any action that gives up no commit.
    pub fn ask_anything(&mut self) {
        let Some(world) = self.worlds.get_mut(usize::from(self.random.one_in(2))) else { return };
        if let Some(id) = self.random.pick(&world.ids()) {
            world.ask_one_of(id, actions::on_site(SYSTEM));
        }
    }

    /// Asks a site to begin its turn, without accepting any loss.
    pub fn promote(&mut self, site: usize) {
        self.ask(site, &promote_site(false));
    }

    /// Gives the first turn a lease. Requests accept longer ones only.
    pub fn set_lease(&mut self, lease_ms: u64) {
        let renew = OperatorAction::PromoteSite {
            allow_data_loss: false,
            fenced: false,
            lease_ms: Some(20_000),
            new_archive: false,
        };
        self.ask(0, &renew);
        let record = self.worlds.get_mut(0).map(|world| world.monitor.record.change());
        if let Some(claim) = record.and_then(|record| record.site.as_mut()?.claim.as_mut()) {
            claim.lease_ms = Some(lease_ms);
        }
        for world in &mut self.worlds {
            world.set_clocks();
        }
        self.rounds(100);
    }

    /// Asks a site to take over without a handover. Nothing is known of the other site.
    pub fn take_over(&mut self, site: usize) {
        self.accepts_loss = true;
        self.ask(site, &promote_site(true));
    }

    /// The same, with the statement that no client reaches the other site.
    pub fn take_over_fenced(&mut self, site: usize) {
        self.accepts_loss = true;
        let (allow_data_loss, fenced) = (true, true);
        self.ask(
            site,
            &OperatorAction::PromoteSite {
                allow_data_loss,
                fenced,
                lease_ms: None,
                new_archive: false,
            },
        );
    }

    /// All faults end. Returns whether an operator gets an active site without accepting any loss.
    pub fn converges(&mut self) -> bool {
        for _ in 0..40 {
            for world in &mut self.worlds {
                world.mend();
                world.end_maintenance();
                world.ask(&OperatorAction::StartSite);
                world.ids().into_iter().for_each(|id| world.restart(id));
            }
            self.rounds(100);
            if [0, 1].into_iter().any(|site| self.is_active(site)) || self.violation.is_some() {
                return true;
            }
            // A site that has ended its turn can take it back; the other one may not have been asked yet.
            let site = usize::from(self.random.one_in(2));
            self.promote(site);
        }
        false
    }

    /// How often a site has begun or ended its turn.
    pub fn declarations(&self) -> u64 {
        self.archive.read(SiteNumber::First).newest().0
    }

    /// What happened last at both sites.
    pub fn trace(&self) -> Vec<Vec<String>> {
        self.worlds.iter().map(SimWorld::trace).collect()
    }
}
