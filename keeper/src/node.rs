//! The parts of the node, each with its own state. This module only hands each of them the others that it needs.
//!
//! Only the agent's task owns it; the guard and the link get copies of what they need. Disk access here blocks the
//! agent's task, never theirs.

pub(crate) mod observe;
pub mod steps;

use crate::backoff::Backoff;
use crate::cache::CacheWork;
use crate::checks::ReadinessChecks;
use crate::copies::DataCopies;
use crate::copies::job::BackgroundJob;
use crate::integrity::consistency::ConsistencyCheck;
use crate::integrity::continuity::ContinuityWatch;
use crate::integrity::damage::DamageWatch;
use crate::integrity::wraparound::WraparoundWatch;
use crate::lifecycle::checkpoint::StopPreparation;
use crate::lifecycle::promote::CheckpointState;
use crate::link::state::SlotPositions;
use crate::member::LocalMember;
use crate::outside::OutsideWatch;
use crate::pgconfig::ServerConfiguration;
use crate::pgconfig::archiving::check_archiving;
use crate::pgconfig::managed::read_managed;
use crate::replication::compare::ComparisonProgress;
use crate::replication::connections::ConnectionWatch;
use crate::replication::fetching::ArchiveReplay;
use crate::replication::logins::EarlyLogins;
use crate::replication::receiver::KeeperReceiver;
use crate::replication::replicas::ReplicaWatch;
use crate::replication::slots::SlotKeeper;
use crate::replication::sync::SyncChange;
use crate::replication::upstream::UpstreamWatch;
use crate::scope::ScopedValue;
use crate::server::LocalServer;
use crate::server::facts::NodeObservation;
use crate::upgrade::UpgradeWork;
use fsm::Millis;
use fsm::node::view::PersistedState;
use fsm::node::{ServerFault, SyncProgress};
use shared::api::RolePasswords;
use shared::lsn::Lsn;
use tokio::sync::watch;

#[derive(Debug)]
pub struct LocalNode {
    local: LocalMember,
    server: LocalServer,
    pgconfig: ServerConfiguration,
    copies: DataCopies,
    checks: ReadinessChecks,
    backoff: Backoff,
    sync: ScopedValue<SyncChange>,
    connections: ScopedValue<ConnectionWatch>,
    slots: SlotKeeper,
    replicas: ScopedValue<ReplicaWatch>,
    upstream: ScopedValue<UpstreamWatch>,
    logins: EarlyLogins,
    receiver: Option<KeeperReceiver>,
    comparison: ScopedValue<ComparisonProgress>,
    fetching: ArchiveReplay,
    continuity: ContinuityWatch,
    consistency: ScopedValue<ConsistencyCheck>,
    damage: DamageWatch,
    wraparound: ScopedValue<WraparoundWatch>,
    checkpoint: ScopedValue<CheckpointState>,
    stopping: StopPreparation,
    upgrade: UpgradeWork,
    cache: CacheWork,
    outside: OutsideWatch,
}

impl LocalNode {
    pub fn new(
        local: LocalMember,
        server: LocalServer,
        stop_advanced: watch::Sender<Option<Millis>>,
    ) -> Self {
        let scopes = server.scopes();
        Self {
            pgconfig: ServerConfiguration::new(scopes),
            copies: DataCopies::default(),
            checks: ReadinessChecks::new(scopes),
            backoff: Backoff::default(),
            sync: scopes.run.value(),
            connections: scopes.run.value(),
            slots: SlotKeeper::new(scopes),
            replicas: scopes.run.value(),
            upstream: scopes.run.value(),
            logins: EarlyLogins::default(),
            receiver: None,
            comparison: scopes.run.value(),
            fetching: ArchiveReplay::new(scopes),
            continuity: ContinuityWatch::default(),
            consistency: scopes.run.value(),
            damage: DamageWatch::load(&local),
            wraparound: scopes.run.value(),
            checkpoint: scopes.run.value(),
            stopping: StopPreparation::new(scopes, stop_advanced),
            upgrade: UpgradeWork::default(),
            cache: CacheWork::default(),
            outside: OutsideWatch::default(),
            local,
            server,
        }
    }

    pub fn local(&self) -> &LocalMember {
        &self.local
    }

    pub fn server(&self) -> &LocalServer {
        &self.server
    }

    pub fn pgconfig(&self) -> &ServerConfiguration {
        &self.pgconfig
    }

    pub fn job(&self) -> Option<&BackgroundJob> {
        self.copies.job()
    }

    pub fn persisted(&self) -> Option<&PersistedState> {
        self.local.persisted()
    }

    pub fn sync_progress(&self) -> SyncProgress {
        self.sync.progress()
    }

    pub fn is_preparing_stop(&self) -> bool {
        self.stopping.is_preparing_stop()
    }

    pub fn is_check_due(&self, check: Option<u64>) -> bool {
        self.checks.is_due(check)
    }

    pub fn local_mut(&mut self) -> &mut LocalMember {
        &mut self.local
    }

    pub fn server_mut(&mut self) -> &mut LocalServer {
        &mut self.server
    }

    pub fn backoff(&mut self) -> &mut Backoff {
        &mut self.backoff
    }

    pub async fn job_ended(&mut self) {
        tokio::select! {
            () = self.copies.job_ended() => {}
            () = self.upgrade.job_ended() => {}
        }
    }

    /// A conversion has begun after this observation.
    pub fn hold(&mut self, observed: &NodeObservation) {
        self.upgrade.hold(observed);
    }

    /// Ends the programs of an upgrade, which must not outlive the keeper.
    pub async fn leave_upgrade(&mut self) {
        self.upgrade.end_job(&self.local, &mut self.server).await;
    }

    /// The primary's keeper gives new passwords to the roles.
    pub fn accept_passwords(&mut self, sent: &RolePasswords) {
        if self.local.set_passwords(sent) {
            self.checks.check_roles_now();
        }
    }

    /// Completes or cancels a copy or the job of an upgrade, and applies the address in the assignment.
    pub async fn update(&mut self) {
        self.logins.update(&self.local);
        self.copies
            .poll(&mut self.local, &mut self.server, &mut self.pgconfig, &mut self.backoff)
            .await;
        self.upgrade.update(&self.local, &mut self.server).await;
        self.server.return_to_programs_of_data(&self.local);
        self.server.apply_address(&self.local);
    }

    /// Waits for the last write of the keeper's receiver, if there is one.
    pub async fn end_receiver(&mut self) {
        if let Some(receiver) = self.receiver.take() {
            receiver.end().await;
            self.server.set_receiving(false);
        }
    }

    /// An interrupted stop may have lost track of the postmaster.
    pub async fn find_and_stop(&mut self, fenced: Option<i32>) {
        self.leave_upgrade().await;
        if read_managed(&self.server).is_some() {
            self.server.find_postmaster(&mut self.backoff, fenced).await;
            drop(self.server.stop_immediately().await);
        }
    }

    /// Checks whether the operator's settings are in force, and whether they or a timeline hold up the replay.
    pub async fn maintain_settings(&mut self, observed: &NodeObservation, wants_catalogue: bool) {
        let Self { local, server, pgconfig, .. } = self;
        let Some(overview) = &observed.overview else { return };
        pgconfig.maintain_settings(local, server, overview, wants_catalogue).await;
        let is_streaming = observed.view.server.as_ref().is_some_and(|state| state.streaming);
        if server.examine_held_replay(is_streaming).await {
            pgconfig.read_demands(server).await;
        }
        pgconfig.detect_low_settings(local, server);
        self.upstream.detect_skipped_timeline(local, server, self.receiver.is_some()).await;
        self.upstream.detect_replaced_programs(local, server, observed.postgres.version.as_deref());
    }

    pub async fn check_archiving(&mut self) {
        check_archiving(&self.local, &mut self.server).await;
    }

    pub async fn maintain_slots(&mut self, positions: &SlotPositions, end: Option<Lsn>) {
        self.slots.maintain(&mut self.local, &mut self.server, positions, end).await;
        self.upgrade.discard_former(&self.local, &self.server);
    }

    /// Restores what others have changed. `check` is the number of the newest requested check.
    pub async fn keep_in_force(&mut self, observed: &NodeObservation, check: Option<u64>) {
        let Self { local, server, pgconfig, .. } = self;
        local.follow_passwords(observed.overview.as_ref().and(server.open_session())).await;
        if let Err(error) = self.connections.make_room(local, server, observed).await {
            tracing::debug!("cannot free connections for a standby: {error}");
        }
        self.checks.request(check);
        self.checks.run_due(local, server, pgconfig, observed).await;
    }

    /// `of_primary` is from the monitor's last answer.
    pub async fn maintain_own_archive(
        &mut self,
        observed: &NodeObservation,
        of_primary: Option<shared::report::OwnArchiver>,
    ) {
        let Some(features) = self.pgconfig.features() else { return };
        let local = &mut self.local;
        let server = &mut self.server;
        if features.archives && local.config().archive.is_none() {
            self.checks.own_archive.maintain(local, server, observed, of_primary).await;
        } else {
            self.checks.own_archive.end(local);
        }
    }

    /// The postmaster with this process ID ends each new session with an error.
    pub fn record_broken_sessions(&mut self, pid: i32, why: &str) {
        if self.server.running().is_some_and(|postmaster| postmaster.pid() == pid)
            && self.server.record_fault(&self.local, ServerFault::BrokenSessions)
        {
            self.local.notices().repaired(format!("the keeper restarts PostgreSQL: {why}"));
        }
    }
}
