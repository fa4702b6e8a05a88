//! Collects the facts of all parts for the plan and the report. A part changes only its own memory meanwhile. The one
//! exception is a server that has crashed: its remaining processes are ended, since its log has no end before.

use super::LocalNode;
use crate::archive::FetchedSegments;
use crate::clock;
use crate::member::LocalMember;
use crate::pgconfig::managed::{self, read_managed};
use crate::server::LocalServer;
use crate::server::facts::NodeObservation;
use crate::server::observe::{ServerAnswers, ServerExpectation};
use fsm::node::access::ClientAccess;
use fsm::node::receiver::FAR_BYTES;
use fsm::node::view::PendingCommand;
use fsm::node::{HookAnswer, LocalView, LogEnd};
use shared::lsn::LogPosition;
use shared::report::{NodeReadiness, NodeReport};
use shared::upgrade::UpgradeReport;

/// Facts that an observation needs from other parts of the keeper.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, as in a view")]
pub struct ObservationContext {
    /// This process has received an answer of the monitor.
    pub has_answer: bool,
    /// A primary may start or continue.
    pub may_write: bool,
    /// It may not, because the lease of the site has ended without an answer of the archive.
    pub awaits_archive: bool,
    /// PostgreSQL has to be stopped, and the keeper ends.
    pub stopping: bool,
    /// A disk is full, which explains why the server does not run.
    pub full: bool,
    /// The state of restoring from the archive, if there is one.
    pub fetched: Option<FetchedSegments>,
    /// The process ID of the postmaster that the guard has stopped.
    pub fenced: Option<i32>,
}

impl LocalNode {
    pub async fn observe(&mut self, context: ObservationContext) -> NodeObservation {
        let Some(held) = self.upgrade.held() else {
            let mut observed = self.observe_anew(context).await;
            self.outside.observe(&self.local, &self.server, &mut observed).await;
            return observed;
        };
        let upgrade = self.upgrade.view(&self.server, held.view.process);
        let view = LocalView { stopping: context.stopping, upgrade, ..held.view.clone() };
        NodeObservation { view, began: clock::now(), ..held.clone() }
    }

    #[expect(clippy::too_many_lines, reason = "one line for each fact")]
    async fn observe_anew(&mut self, context: ObservationContext) -> NodeObservation {
        let Self { local, server, pgconfig, .. } = self;
        let (began, crashes) = (clock::now(), server.crashes().newest());
        let managed = read_managed(server);
        let (managed, file) = (managed.as_ref(), managed.as_ref().map(managed::read));
        let found = server
            .observe(
                local,
                &mut self.backoff,
                ServerExpectation { file: file.as_ref(), managed, fenced: context.fenced },
            )
            .await;
        if found.answers.has_foreign_sync_set {
            self.sync.record_override(pgconfig);
        }
        self.sync.observe_adopted_standbys(local);
        self.checks.record_login(local, server, pgconfig);
        let file = pgconfig.observe(local, server, managed, &found).await;
        self.consistency.poll(local, server, &file, found.process).await;
        self.damage.check_tablespaces(local, server, &found);
        let upstream_lacks = self.upstream.observe(local, server, &file, &found).await;
        let archive = self.fetching.observe(server, &file, found.state.as_ref(), context.fetched);
        let ServerAnswers { postgres, walsenders, overview, .. } = found.answers;
        let due = pending_command(local, server);
        let receiver = match &mut self.receiver {
            Some(receiver) => Some(receiver.observe(local, server.replay().position()).await),
            None => None,
        };
        let view = LocalView {
            receiver,
            is_far_behind: server.replay().backlog.is_some_and(|it| it.bytes > FAR_BYTES),
            stall: server.stall(&file, found.state.as_ref(), upstream_lacks),
            stop_checkpoint: self.stopping.observe(local, postgres.in_recovery == Some(false), due),
            data: found.data,
            process: found.process,
            server: found.state,
            file,
            sync: self.sync.progress(),
            settled: self.sync.is_settled(),
            // A promotion continues the log.
            end: if server.is_promoting() { LogEnd::Open } else { server.log().end() },
            end_on_disk: if overview.is_none() { postgres.lsn } else { None },
            promoting: server.is_promoting(),
            checkpointed: self.checkpoint.is_under_way_or_done(server, &postgres).await,
            heard: context.has_answer,
            may_write: context.may_write,
            awaits_archive: context.awaits_archive,
            // These three are answers to the rest of the view, which the agent adds.
            stored_assignment: fsm::node::word::StoredAssignment::default(),
            is_bound_by_promise: false,
            returning: false,
            hook: HookAnswer::Clear,
            stopping: context.stopping,
            adopted: managed.is_some(),
            broken: !context.full && server.is_broken(local),
            fault: server.fault(),
            upstream_lacks,
            due,
            archive,
            least_replayed: server.least_replayed(local),
            upgrade: self.upgrade.view(server, found.process),
        };
        self.cache.observe(local, server, &view);
        let has_crashed = server.crashes().newest() > crashes;
        let is_checkpointed = view.checkpointed && self.checkpoint.is_done();
        NodeObservation {
            view,
            began,
            has_crashed,
            is_checkpointed,
            postgres,
            walsenders,
            overview,
        }
    }

    /// Stores what an observation shows about the log, before the plan relies on it.
    pub fn store_findings(&mut self, view: &LocalView, acknowledged: Option<LogPosition>) {
        if self.upgrade.held().is_some() {
            return;
        }
        if view.server.as_ref().is_some_and(|state| state.streaming || self.local.follows_archive())
        {
            self.local.mark_copy_method_ok();
        }
        self.continuity.check(&mut self.local, &self.server, view);
        let landmark =
            |local: &LocalMember| self.continuity.next_landmark(local, &self.server, view);
        self.local.record_progress(view, acknowledged, landmark);
    }

    /// Decides whether applications may log in, from the stored findings.
    pub fn decide_access(&mut self, view: &mut LocalView) {
        if self.upgrade.held().is_none() {
            self.pgconfig.decide_access(&self.local, &mut self.server, view);
        }
    }

    /// The queries may be slow, so they follow after the lease has its proofs.
    pub async fn observe_statistics(&mut self) {
        if let Err(error) =
            self.damage.detect_checksum_failures(&self.local, &mut self.server).await
        {
            tracing::debug!("cannot read the number of checksum failures: {error}");
        }
        self.wraparound.observe(&self.server).await;
        self.cache.list(&mut self.server).await;
        crate::roles::stand_in::end_if_replayed(&mut self.local, &mut self.server).await;
    }

    /// What the parts of the node contribute to the report.
    pub fn describe(&mut self, observed: &NodeObservation) -> NodeReport {
        let Self { local, server, pgconfig, .. } = self;
        let readiness = NodeReadiness {
            failed: local.notices().failed(),
            repairs: local.notices().repairs(),
            passwords: local.held_passwords(),
            features: pgconfig.features().cloned(),
            slots: self.slots.foreign(),
            adopted_standbys: local.adopted_sync().map(|it| it.required),
            lacks_adopted_standbys: local
                .adopted_sync()
                .is_some_and(|it| !it.is_met_by(&observed.walsenders)),
            is_closed: pgconfig.access() != ClientAccess::Open,
            lacks_transaction_ids: self.wraparound.is_exhausted(),
            machine: local.config().machine.clone(),
            outside: self.outside.report(),
            ..self.checks.report()
        };
        let assigned = local.persisted().map(|known| &known.assignment.settings);
        let installed = server.installed().map(|version| version.to_string());
        NodeReport {
            protocol: local.config().protocol,
            postgres: observed.postgres.clone(),
            replicas: self.replicas.rows(observed),
            done: local.state().done,
            damage: self.damage.found().clone(),
            settings: assigned.map_or_default(|it| pgconfig.settings().report(it)),
            certificate: pgconfig.encryption().served_certificate(local),
            retained_from: self.slots.retained_from(),
            cache: self.cache.warmth(),
            backlog: server.replay().backlog,
            own_delay_ms: observed.view.history().and_then(|_| pgconfig.own_delay_ms(server)),
            warnings: Vec::from_iter(self.wraparound.warning()),
            sync_overridden: pgconfig.is_overridden(),
            readiness: Some(Box::new(readiness)),
            upgrade: Some(Box::new(UpgradeReport {
                installed,
                progress: None,
                lacks: self.upgrade.lacks(),
            })),
            ..NodeReport::of_new_node("")
        }
    }
}

fn pending_command(local: &LocalMember, server: &LocalServer) -> Option<PendingCommand> {
    let orders = local.persisted().map(|persisted| persisted.assignment.orders);
    orders
        .and_then(|orders| PendingCommand::of(orders, local.state().done))
        .or_else(|| server.listens_elsewhere(local).then_some(PendingCommand::Restart))
}
