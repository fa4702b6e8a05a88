//! The agent's access to the archive: passes observations to the gate and to the backups, and returns their state.

use super::condition::{self, ArchiveCondition, ArchiveMemory, MemoryFile};
use super::gate::{self, ArchiveGate, GateError, GateFacts};
use super::sites::{self, SiteKnowledge};
use super::{ArchiveConfig, backups, probe, rest_of_log, signposts, tasks};
use crate::guard::LeaseGuard;
use crate::link::LinkNews;
use crate::node::look::LocalLook;
use crate::node::managed;
use crate::node::{LocalNode, SQL_LIMIT};
use crate::restore::BackupSource;
use fsm::Millis;
use shared::backup::{BackupReport, digest};
use shared::lsn::Lsn;
use shared::report::{ArchiveView, NodeReadiness, ReadyCondition};
use shared::site::{LogEnd, SiteReport};
use shared::spec::SyncSpec;
use std::sync::Arc;
use tokio::net::UnixListener;
use tokio::sync::{Mutex, watch};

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
        node: &LocalNode,
        heard: watch::Receiver<LinkNews>,
        lease: LeaseGuard,
    ) -> ArchiveClient {
        let facts = watch::Sender::new(None);
        let start = ArchiveCondition { known: self.known, ..ArchiveCondition::default() };
        let (condition, seen) = watch::channel(start);
        let gate = Arc::new(ArchiveGate {
            orders: watch::Sender::new(None),
            passwords: node.passwords.subscribe(),
            source: BackupSource::of(&self.archive, &node.config.create_replica),
            backing_up: Mutex::default(),
            listing: Mutex::default(),
            naming: Mutex::default(),
            archive: self.archive,
            instance: node.instance.clone(),
            state_dir: node.config.state_dir.clone(),
            facts: facts.subscribe(),
            heard,
            lease,
            postmaster: node.postmaster.subscribe(),
            condition,
            memory: MemoryFile {
                state_dir: node.config.state_dir.clone(),
                owner: node.instance.owner.clone(),
                writing: Mutex::default(),
            },
        });
        tokio::spawn(Arc::clone(&gate).run(self.listener));
        tokio::spawn(signposts::keep(Arc::clone(&gate)));
        let (known, sites) = watch::channel(SiteKnowledge::default());
        tokio::spawn(sites::keep(Arc::clone(&gate), known));
        tokio::spawn(backups::take(Arc::clone(&gate)));
        tokio::spawn(probe::keep(Arc::clone(&gate)));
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
        };
        ArchiveView { backups: Some(Box::new(backups)), ..condition.view() }
    }

    /// Adds the result of the probe.
    pub fn add_to(&self, readiness: &mut NodeReadiness) {
        if self.gate.orders.borrow().is_some() {
            let condition = self.condition.borrow();
            readiness.checked = readiness.checked.min(condition.checked);
            readiness
                .failed
                .extend(condition.probe.as_ref().map(|why| ReadyCondition::Archive.fails(why)));
        }
    }

    /// Stores the last segments of a primary that was stopped cleanly.
    pub async fn store_rest(&self) {
        if let Err(why) = rest_of_log::store_after_stop(&self.gate).await {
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
        !self.sites.borrow().has_looked
    }

    /// Waits for news about the sites.
    pub async fn site_news(&mut self) {
        // The sender exists as long as the keeper.
        drop(self.sites.changed().await);
    }

    /// Passes the last look to the gate.
    pub fn show(&self, node: &LocalNode, look: &LocalLook, in_force: Option<SyncSpec>) {
        let Some(facts) = facts(node, look, in_force) else { return };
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

fn facts(node: &LocalNode, look: &LocalLook, in_force: Option<SyncSpec>) -> Option<GateFacts> {
    let persisted = node.persisted()?.clone();
    let segment_size = node.seen.control.as_ref()?.wal_segment_size;
    let streaming = look.walsenders.iter().filter(|sender| sender.state == "streaming");
    let flushed =
        streaming.filter_map(|it| Some((managed::member_of(&it.application_name)?, it.flush_lsn?)));
    let server = look.view.server.as_ref().filter(|server| !server.in_recovery);
    let is_replayed = persisted.restored || look.view.file.restore;
    Some(GateFacts {
        persisted,
        in_force: in_force.filter(|_| server.is_some()),
        flushed: flushed.collect::<Vec<(_, Lsn)>>(),
        history: server.map(|server| server.history.clone()),
        checkpointed: look.view.checkpointed,
        segment_size,
        rebuilding: node.state.rebuilding || node.job.is_some(),
        restores: look.view.file.restore || node.job.is_some(),
        position: look
            .postgres
            .timeline
            .zip(look.postgres.lsn)
            .map(|(timeline, lsn)| LogEnd { timeline, lsn }),
        ends_at: ends_at(look),
        replayed: look.view.history().cloned().filter(|_| node.follows_archive() && is_replayed),
    })
}

fn ends_at(look: &LocalLook) -> Option<LogEnd> {
    let (history, lsn) = look.view.replayed()?;
    Some(LogEnd { timeline: history.timeline, lsn })
}

impl LocalNode {
    /// Warns if the server does not archive as the managed file says: another setting may override it, or a restart
    /// is needed.
    pub async fn look_after_archiving(&mut self) {
        let asked = tokio::time::timeout(SQL_LIMIT, self.archiving_fault()).await;
        match asked {
            Ok(Ok(None)) => drop(self.warnings.remove("archiving")),
            Ok(Ok(Some(fault))) => drop(self.warnings.insert("archiving", fault)),
            Ok(Err(error)) => tracing::debug!("cannot read the archiving settings: {error}"),
            Err(_) => tracing::debug!("cannot read the archiving settings: no answer"),
        }
    }

    async fn archiving_fault(&mut self) -> Result<Option<String>, postgres::session::SessionError> {
        let name = self.config.name.clone();
        let given = self.persisted().map(|known| known.assignment.settings.values.clone());
        let given = given.unwrap_or_default();
        let session = self.session().await?;
        for setting in ["archive_command", "archive_library", "archive_mode"] {
            if given.contains_key(setting) {
                return Ok(Some(format!(
                    "{setting} of the formation is ignored here, since the keeper archives; remove it with `pgtandem config unset {setting}`"
                )));
            }
            let Some(found) = session.setting(setting).await? else { continue };
            let ours = found.source_file.is_none_or(|file| file.ends_with(postgres::config::FILE));
            if !ours {
                return Ok(Some(format!(
                    "{setting} is set outside pgtandem.conf, so the archive may miss files; remove it with ALTER SYSTEM RESET {setting}"
                )));
            }
            if found.pending_restart {
                return Ok(Some(format!(
                    "{setting} has changed: archiving starts after a restart, `pgtandem restart {name}`"
                )));
            }
        }
        Ok(None)
    }
}
