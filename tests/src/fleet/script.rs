//! A keeper that reaches each goal at once. Its reports have the size of real ones, and its positions move.

use crate::harness::wait::DEADLINE;
use anyhow::{Context as _, Result};
use client::{ClientOptions, MonitorClient};
use keeper::ScriptedLink;
use shared::api::{JoinRequest, NodeIdentity};
use shared::goal::{Assignment, NodeGoal};
use shared::ids::{Epoch, FormationId, NodeId, Revision, SystemIdentifier, Ticket};
use shared::lsn::{LogPosition, Lsn};
use shared::pgsettings::{KnownSetting, REQUIRED, RequiredValue, SettingCatalogue};
use shared::report::{
    AcceptedAssignment, DataState, DiskSpace, InForce, NodeReport, ReplicaRow, SealedLog,
    VerifiedPromotion,
};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tokio::sync::watch;
use tokio::task::JoinHandle;

const VERSION: &str = "15.18 (Debian 15.18-0+deb12u1)";

/// What replication would show the nodes of a group.
#[derive(Debug, Default)]
pub(super) struct SharedLog {
    end: AtomicU64,
    dead: OnceLock<NodeId>,
}

/// What the last answer said.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ScriptProgress {
    pub ticket: Ticket,
    pub epoch: Epoch,
    pub revision: Revision,
    pub sync_members: usize,
}

#[derive(Debug)]
pub(super) struct ScriptedKeeper {
    client: MonitorClient,
    identity: NodeIdentity,
    log: Arc<SharedLog>,
    report: watch::Receiver<Option<NodeReport>>,
    progress: watch::Receiver<ScriptProgress>,
    task: JoinHandle<()>,
}

impl ScriptedKeeper {
    pub(super) async fn start(
        operator: &MonitorClient,
        join: JoinRequest,
        log: Arc<SharedLog>,
    ) -> Result<Self> {
        let identity = operator.join(&join).await?.identity;
        let link =
            ScriptedLink::start(own_client(operator)?, identity.clone(), join, first_report());
        let (report, (shown, progress)) =
            (link.outgoing.subscribe(), watch::channel(ScriptProgress::default()));
        let node = ScriptedNode { id: identity.node_id, log: Arc::clone(&log), epoch: None };
        let task = tokio::spawn(node.run(link, shown));
        Ok(Self { client: operator.clone(), identity, log, report, progress, task })
    }

    pub(super) fn formation(&self) -> &FormationId {
        &self.identity.formation
    }

    pub(super) fn progress(&self) -> ScriptProgress {
        *self.progress.borrow()
    }

    pub(super) async fn until(&self, holds: impl FnMut(&ScriptProgress) -> bool) -> Result<()> {
        let stuck = || format!("{} is stuck at {:?}", self.formation(), self.progress());
        tokio::time::timeout(DEADLINE, self.progress.clone().wait_for(holds))
            .await
            .with_context(stuck)??;
        Ok(())
    }

    pub(super) fn kill(&self) {
        self.log.dead.get_or_init(|| self.identity.node_id);
        self.task.abort();
    }

    /// Repeats the last report without a pause; returns how often.
    pub(super) async fn hurry(self, end: Instant) -> Result<u64> {
        const FIRST: u64 = 1 << 32;
        let last = self.report.borrow().clone().context("no report")?;
        let (client, mut report) = (own_client(&self.client)?, NodeReport { seq: FIRST, ..last });
        self.task.abort();
        while Instant::now() < end {
            report.seq += 1;
            report.revision = client.report(&self.identity, &report, 0, DEADLINE).await?.revision;
        }
        Ok(report.seq - FIRST)
    }
}

fn own_client(like: &MonitorClient) -> Result<MonitorClient> {
    Ok(MonitorClient::new(like.monitors(), ClientOptions::default(), like.credentials().clone())?)
}

struct ScriptedNode {
    id: NodeId,
    log: Arc<SharedLog>,
    /// Of its last record.
    epoch: Option<Epoch>,
}

impl ScriptedNode {
    async fn run(mut self, mut link: ScriptedLink, shown: watch::Sender<ScriptProgress>) {
        while link.state.changed().await.is_ok() {
            let news = link.state.borrow_and_update();
            let Some(answer) = &news.answer else { continue };
            let Assignment { order, epoch, .. } = *answer.assignment;
            let (revision, sync_members) = (answer.revision, answer.sync_members.len());
            let before = shown.send_replace(ScriptProgress {
                ticket: order.ticket,
                epoch,
                revision,
                sync_members,
            });
            link.outgoing.send_if_modified(|report| {
                let Some(report) = report else { return false };
                if before.revision != revision {
                    self.obey(report, &answer.assignment);
                }
                self.advance(report);
                let was_wanted = report.catalogue.is_some();
                report.catalogue = answer.wants_catalogue.then(catalogue).map(Box::new);
                before.revision != revision || was_wanted != answer.wants_catalogue
            });
        }
    }

    fn obey(&mut self, report: &mut NodeReport, assignment: &Assignment) {
        let Assignment { order, epoch, .. } = *assignment;
        report.accepted = Some(AcceptedAssignment { order, epoch });
        (report.state, report.streaming) =
            (assignment.goal_state, assignment.goal.follows().is_some());
        let lsn = Lsn(self.log.end.load(Ordering::Relaxed));
        let position = self.epoch.map(|epoch| LogPosition { epoch, lsn });
        let is_sealed = matches!(assignment.goal, NodeGoal::Seal { .. });
        report.sealed = is_sealed.then_some(SealedLog { ticket: order.ticket, position });
        let Some(timeline) = assignment.lineage.entry(epoch).map(|it| it.timeline) else { return };
        if let Some(spec) = assignment.goal.spec() {
            if self.epoch != Some(epoch) {
                let (parent, ancestors) = (self.epoch, Vec::new());
                report.promoted =
                    Some(VerifiedPromotion { epoch, timeline, parent, start: lsn, ancestors });
            }
            report.in_force = Some(InForce { epoch, generation: spec.generation });
            report.postgres.synchronous_standby_names = Some(spec.setting());
            report.replicas = self.replicas(assignment);
        } else if !report.streaming {
            return;
        }
        self.epoch = Some(epoch);
        report.data = DataState::Present { system_identifier: SystemIdentifier(1 << 62) };
        let postgres = &mut report.postgres;
        (postgres.running, postgres.in_recovery) = (true, Some(report.streaming));
        (postgres.timeline, postgres.version) = (Some(timeline), Some(VERSION.to_owned()));
    }

    fn replicas(&self, assignment: &Assignment) -> Vec<ReplicaRow> {
        let others = assignment
            .members
            .iter()
            .filter(|it| it.id != self.id && Some(&it.id) != self.log.dead.get());
        let rows = others.map(|member| ReplicaRow {
            node: member.id,
            state: "streaming".to_owned(),
            slot: Some(member.id.admission_slot(member.admission)),
            flushed: None,
            replayed: None,
            sync_state: "quorum".to_owned(),
            stalled_ms: 0,
            replay_lag_ms: Some(1),
        });
        rows.collect()
    }

    fn advance(&self, report: &mut NodeReport) {
        let Some(in_recovery) = report.postgres.in_recovery else { return };
        let written = if in_recovery || report.sealed.is_some() { 0 } else { 8192 };
        let end = Some(Lsn(self.log.end.fetch_add(written, Ordering::Relaxed) + written));
        let (postgres, received) = (&mut report.postgres, if in_recovery { end } else { None });
        (postgres.lsn, report.retained_from) = (end, end);
        (postgres.received, postgres.replayed, postgres.upstream_end) =
            (received, received, received);
        for row in &mut report.replicas {
            (row.flushed, row.replayed) = (end, end);
        }
    }
}

fn first_report() -> NodeReport {
    let mut report = NodeReport::of_new_node("");
    report.room = vec![DiskSpace {
        lacks_inodes: false,
        path: "/var/lib/postgresql/15/main".to_owned(),
        free: 1 << 36,
        total: 1 << 38,
    }];
    let value = RequiredValue { running: 100, next: Some(100) };
    report.settings.required = REQUIRED.map(|name| (name.to_owned(), value)).into();
    report
}

/// As large as that of PostgreSQL 15.
fn catalogue() -> SettingCatalogue {
    let setting = KnownSetting {
        vartype: "integer".to_owned(),
        unit: None,
        min_val: Some("0".to_owned()),
        max_val: Some("2147483647".to_owned()),
        enumvals: Vec::new(),
        context: "sighup".to_owned(),
    };
    let settings = (0..350).map(|number| (format!("scripted_setting_{number}"), setting.clone()));
    SettingCatalogue { version: VERSION.to_owned(), settings: settings.collect() }
}
