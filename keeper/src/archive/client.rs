//! The agent's access to the archive: passes observations to the gate and to the backups, and returns their state.

use super::condition::{self, ArchiveCondition, ArchiveMemory, MemoryFile};
use super::gate::{self, ArchiveGate, GateError, GateFacts};
use super::sites::{self, SiteKnowledge};
use super::{accepted_gap, backlog, backups, final_wal, history_files, probe, survey, tasks};
use crate::engine::ArchiveConfig;
use crate::fencing::guard::LeaseGuard;
use crate::link::state::LinkState;
use crate::member::LocalMember;
use crate::options::restore::BackupSource;
use crate::roles;
use crate::server::LocalServer;
use crate::server::facts::NodeObservation;
use fsm::Millis;
use fsm::node::archive::restores_in_place;
use program::tasks::spawn_lasting;
use shared::backup::{BackupReport, digest};
use shared::lsn::Lsn;
use shared::report::{ArchiveView, NodeReadiness, ReadyCondition};
use shared::site::{LogEnd, SiteReport};
use shared::spec::SyncSpec;
use std::sync::Arc;
use tokio::net::UnixListener;
use tokio::sync::{Mutex, watch};

/// Well before the keeper restarts a server whose replay stands still.
const STALLED_MS: u64 = 500;

/// How often the server is checked for the configured archive settings.
const ASK_MS: u64 = 5000;

#[derive(Debug)]
pub struct ArchiveClient {
    gate: Arc<ArchiveGate>,
    facts: watch::Sender<Option<GateFacts>>,
    condition: watch::Receiver<ArchiveCondition>,
    /// What is known of the other site.
    sites: watch::Receiver<SiteKnowledge>,
    /// When the server's archive settings were last checked.
    asked: Option<Millis>,
}

/// A listening gate that does not answer yet.
#[derive(Debug)]
pub struct OpenGate {
    archive: ArchiveConfig,
    listener: UnixListener,
    known: ArchiveMemory,
}

impl OpenGate {
    /// Opens the gate if the node archives, so that errors are reported at the start.
    pub fn new(
        config: &crate::options::config::KeeperConfig,
        instance: &postgres::instance::ServerInstance,
    ) -> Result<Option<Self>, GateError> {
        let Some(archive) = config.archive.clone() else { return Ok(None) };
        let listener = gate::listen(&config.state_dir, instance)?;
        let known = condition::load(&config.state_dir)?;
        Ok(Some(Self { archive, listener, known }))
    }

    /// Starts to answer and to take backups.
    pub fn serve(
        self,
        local: &LocalMember,
        server: &LocalServer,
        link_state: watch::Receiver<LinkState>,
        lease: LeaseGuard,
    ) -> ArchiveClient {
        let facts = watch::Sender::new(None);
        let start = ArchiveCondition { known: self.known, ..ArchiveCondition::default() };
        let (condition, seen) = watch::channel(start);
        let gate = Arc::new(ArchiveGate {
            orders: watch::Sender::new(None),
            passwords: local.watch_passwords(),
            source: BackupSource::of(&self.archive, &local.config().create_replica),
            has_made_room: watch::Sender::new(false),
            backing_up: Mutex::default(),
            listing: Mutex::default(),
            naming: Mutex::default(),
            archive: self.archive,
            data_dir: server.instance().data_dir.clone(),
            owner: server.instance().owner.clone(),
            configured: server.watch_instance(),
            state_dir: local.config().state_dir.clone(),
            facts: facts.subscribe(),
            link_state,
            lease,
            postmaster: server.watch_postmaster(),
            condition,
            memory: MemoryFile {
                state_dir: local.config().state_dir.clone(),
                owner: server.instance().owner.clone(),
                writing: Mutex::default(),
            },
        });
        spawn_lasting("archive-gate", Arc::clone(&gate).run(self.listener));
        spawn_lasting("archive-history-files", history_files::run_loop(Arc::clone(&gate)));
        let (known, sites) = watch::channel(SiteKnowledge::default());
        spawn_lasting("archive-sites", sites::run_loop(Arc::clone(&gate), known));
        spawn_lasting("archive-backups", backups::take(Arc::clone(&gate)));
        spawn_lasting("archive-probe", probe::run_loop(Arc::clone(&gate)));
        spawn_lasting("archive-survey", survey::run_loop(Arc::clone(&gate)));
        spawn_lasting("archive-backlog", backlog::run_loop(Arc::clone(&gate)));
        spawn_lasting("archive-accepted-gap", accepted_gap::run_loop(Arc::clone(&gate)));
        tasks::spawn(&gate);
        ArchiveClient { gate, facts, condition: seen, sites, asked: None }
    }
}

impl ArchiveClient {
    pub fn condition(&self) -> watch::Ref<'_, ArchiveCondition> {
        self.condition.borrow()
    }

    /// The state for the report.
    pub fn view(&self) -> ArchiveView {
        let listed = self.gate.orders.borrow().as_ref().and_then(|orders| orders.assigned.listed);
        let newest_point =
            self.gate.orders.borrow().as_ref().and_then(|it| it.assigned.newest_point);
        let age = |at| {
            u64::try_from(chrono::Utc::now().signed_duration_since(at).num_milliseconds()).ok()
        };
        let condition = self.condition.borrow();
        let catalog = condition.catalog.as_ref();
        let backups = BackupReport {
            can_back_up: self.gate.archive.takes_backups(),
            can_restore: self.gate.source.is_some(),
            catalog: catalog
                .filter(|own| listed.is_some_and(|known| known != digest(own)))
                .cloned(),
            tasks: condition.tasks.clone().into_iter().collect(),
            archived_at: condition.known.archived_at,
            is_unreadable: condition.is_unreadable,
            repositories: condition.repositories.clone(),
            unlisted: condition.unlisted.clone(),
            listed_at: condition.listed_at,
            damaged: condition.damaged.clone(),
            highest_timeline: condition.highest_timeline,
            points: condition
                .points
                .iter()
                .filter(|it| listed.is_some() && Some(it.at) > newest_point)
                .cloned()
                .collect(),
            unarchived_ms: condition.unarchived_since.and_then(age),
            resumed: condition.known.resumed,
        };
        ArchiveView { backups: Some(Box::new(backups)), ..condition.view() }
    }

    /// Adds the result of the probe.
    pub fn add_to(&self, readiness: &mut NodeReadiness) {
        if self.gate.orders.borrow().is_some() {
            let condition = self.condition.borrow();
            readiness.checked = readiness.checked.min(condition.checked).min(condition.surveyed);
            readiness
                .failed
                .extend(condition.probe.as_ref().map(|why| ReadyCondition::Archive.fails(why)));
        }
    }

    /// Stores the last segments of a primary that was stopped cleanly.
    pub async fn store_final_wal(&self) {
        if let Err(why) = final_wal::store_after_stop(&self.gate).await {
            tracing::warn!("the last WAL of this node is not archived: {why}");
        }
    }

    /// The report about the sites.
    pub fn sites(&self) -> SiteReport {
        let fetched = self.condition.borrow().fetched;
        let has_expired = self.condition.borrow().expired.is_some();
        let nothing_at = if fetched.fails { None } else { fetched.no_at };
        SiteReport { has_expired, ..self.sites.borrow().report(nothing_at) }
    }

    /// Whether the archive may show that another site has taken over, and was not read yet.
    pub fn is_unread(&self) -> bool {
        !self.sites.borrow().has_read
    }

    /// Waits for a change of the sites.
    pub async fn site_changed(&mut self) {
        // The sender exists as long as the keeper.
        drop(self.sites.changed().await);
    }

    /// What the gate needs of an observation.
    pub fn gate_facts(
        &self,
        local: &LocalMember,
        server: &LocalServer,
        observed: &NodeObservation,
        is_copying: bool,
    ) -> Option<GateFacts> {
        let persisted = local.persisted()?.clone();
        self.gate.has_made_room.send_replace(
            local.state().rebuilding
                && persisted.aside.is_none()
                && !is_copying
                && restores_in_place(&persisted.assignment),
        );
        // The control file is not read during a rewind, which fetches WAL.
        let known = self.facts.borrow().as_ref().map(|facts| facts.segment_size);
        let segment_size = server.control().map(|control| control.wal_segment_size).or(known)?;
        let streaming = observed.walsenders.iter().filter(|sender| sender.state == "streaming");
        let flushed = streaming
            .filter_map(|it| Some((roles::member_of(&it.application_name)?, it.flush_lsn?)));
        let server = observed.view.server.as_ref().filter(|server| !server.in_recovery);
        let is_replayed = persisted.log.is_restored() || observed.view.file.restore;
        Some(GateFacts {
            persisted,
            in_force: None,
            flushed: flushed.collect::<Vec<(_, Lsn)>>(),
            history: server.map(|server| server.history.clone()),
            checkpointed: observed.is_checkpointed,
            segment_size,
            rebuilding: local.state().rebuilding || is_copying,
            is_replay_stalled: observed.view.stall.ms >= STALLED_MS,
            restores: observed.view.file.restore || is_copying,
            position: observed
                .postgres
                .timeline
                .zip(observed.postgres.lsn)
                .map(|(timeline, lsn)| LogEnd { timeline, lsn }),
            ends_at: ends_at(observed),
            replayed: if local.follows_archive() && is_replayed {
                observed.view.history().cloned()
            } else {
                None
            },
        })
    }

    /// Passes the last observation to the gate.
    pub fn show(&self, mut facts: GateFacts, in_force: Option<SyncSpec>) {
        facts.in_force = facts.history.as_ref().and(in_force);
        self.facts.send_if_modified(|before| {
            let facts = Some(facts);
            let changed = *before != facts;
            *before = facts;
            changed
        });
    }

    /// Whether the server's archive settings have to be checked.
    pub fn is_due(&mut self, now: Millis) -> bool {
        let due = self.asked.is_none_or(|at| now.since(at) >= ASK_MS);
        if due {
            self.asked = Some(now);
        }
        due
    }
}

fn ends_at(observed: &NodeObservation) -> Option<LogEnd> {
    let (history, lsn) = observed.view.replayed()?;
    Some(LogEnd { timeline: history.timeline, lsn })
}
