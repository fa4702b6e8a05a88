//! The reports of a keeper, and its pending calls.

use super::{planned, promotes_anyway, trusts_strays};
use crate::machine::{FrozenProcess, SimKeeper, SimMachine};
use crate::world::{Mutation, SimWorld, WorldMessage};
use fsm::Millis;
use fsm::node::crashes::CrashedServer;
use fsm::node::health::LocalHealth;
use fsm::node::standstill::CandidateFacts;
use fsm::node::{ArchiveState, HookAnswer, LocalData, NodePlan, PostmasterState, report};
use shared::Timestamp;
use shared::ids::NodeId;
use shared::lsn::LogPosition;
use shared::report::{
    ArchiveView, NodeReadiness, NodeReport, PostgresView, ReplicaRow, ServedCertificate,
};

/// The maximum number of pending calls.
const CALLS: usize = 2;

impl SimWorld {
    pub(super) fn send_report(&mut self, id: NodeId, plan: &NodePlan) {
        let mutation = self.mutation;
        let Some(machine) = self.machines.get_mut(id) else { return };
        let now = machine.time(self.now);
        let Some(mut report) = machine.describe(plan, now, mutation) else { return };
        if let Some(lsn) = self.stale_positions.get(&id) {
            report.postgres.lsn = Some(*lsn);
            report.is_stale = true;
        }
        if self.is_streamed {
            let readiness = NodeReadiness { is_streamed: true, ..NodeReadiness::default() };
            report.readiness = Some(Box::new(readiness));
        }
        if let Some(outside) = machine.outside.as_deref() {
            report.readiness.get_or_insert_default().outside = Some(outside.clone());
        }
        let numbered = machine.numbered_position();
        let strays = trusts_strays(mutation) && promotes_anyway(machine).is_some();
        let persisted = machine.persisted.as_ref();
        let ordered = persisted.map_or(report.done, |persisted| persisted.assignment.orders);
        let Some(keeper) = machine.keeper.as_mut() else { return };
        let limit = self.monitor.record.settings.timers().report_interval_ms * 2;
        if mutation == Mutation::NumberedPositions
            && let Some(sealed) = report.sealed.as_mut().filter(|sealed| sealed.position.is_none())
        {
            sealed.position = numbered;
            report.diverged = None;
        }
        if mutation == Mutation::SaysDone {
            report.done = ordered;
        }
        if strays {
            report.failed = None;
        }
        keeper.calls.retain(|call| now < call.1 + limit);
        if keeper.calls.len() >= CALLS {
            return;
        }
        // The last answer requested the complete saved state.
        let absent = self.monitor.record.nodes.get(&id).is_none_or(|node| node.absent);
        if self.monitor.record.quarantined || absent {
            report.saved = machine.persisted.as_ref().map(|known| Box::new(known.to_saved()));
        }
        // Only here, since the searches would see each time as another state.
        if machine.hangs_at.is_some()
            && let Some(persisted) = &machine.persisted
        {
            let facts = CandidateFacts {
                view: &machine.view,
                persisted,
                plan,
                postgres: &report.postgres,
                worked_at: None,
                restart_ms: 0,
            };
            report.standstill_ms = keeper.standstill.observe(facts, Millis(now));
        }
        keeper.seq += 1;
        keeper.calls.push((keeper.seq, now));
        report.seq = keeper.seq;
        self.observe_service(id, &mut report);
        self.report_tasks(id, &mut report);
        self.messages.push(WorldMessage::Report(id, Box::new(report)));
    }

    /// The keeper's agent waits for PostgreSQL, while its link repeats the agent's last report.
    pub(super) fn repeat_report(&mut self, id: NodeId) {
        let mutation = self.mutation;
        let Some(machine) = self.machines.get(id).filter(|machine| machine.is_guarded()) else {
            return;
        };
        let plan = planned(machine, mutation);
        self.send_report(id, &plan);
    }
}

impl SimKeeper {
    /// Why the node must not be promoted now, as long as the refusal counts.
    fn vetoes(&self, now: u64) -> Option<String> {
        let hook_answer =
            self.hook.filter(|hook| hook.hook_answer == HookAnswer::Refused && now < hook.until)?;
        Some(format!("not in epoch {}", hook_answer.about.1))
    }
}

impl SimMachine {
    pub(crate) fn describe(
        &self,
        plan: &NodePlan,
        now: u64,
        mutation: Mutation,
    ) -> Option<NodeReport> {
        let keeper = self.keeper.as_ref()?;
        let measured = NodeReport {
            nonce: keeper.seq,
            revision: keeper.heard.as_ref().map_or_default(|answer| answer.revision),
            postgres: self.postgres_view(),
            replicas: self.replicas(now),
            failed: self.failed(keeper, now),
            leaving: keeper.leaving_since.is_some(),
            done: self.done,
            vetoes: keeper.vetoes(now),
            certificate: Some(self.certificate()),
            archive: (self.view.archive != ArchiveState::None).then(ArchiveView::default),
            backlog: self.backlog(),
            sync_overridden: self.server.overridden,
            site: self.site.clone().map(Box::new),
            upgrade: Some(Box::new(Self::upgrade_report())),
            ..NodeReport::of_new_node(&keeper.name)
        };
        if let Some((view, persisted)) = self.misread(mutation) {
            return Some(report(&view, Some(&persisted), plan, measured));
        }
        if let Some(view) = self.view_without_sessions() {
            let postgres =
                PostgresView { running: false, replayed: None, ..measured.postgres.clone() };
            return Some(report(
                &view,
                self.persisted.as_ref(),
                plan,
                NodeReport { postgres, ..measured },
            ));
        }
        if let Some(view) = self.view_without_received() {
            let postgres = PostgresView { replayed: None, ..measured.postgres.clone() };
            let measured = NodeReport { postgres, ..measured };
            return Some(report(&view, self.persisted.as_ref(), plan, measured));
        }
        Some(report(&self.view, self.persisted.as_ref(), plan, measured))
    }

    /// PostgreSQL answers with it as soon as it runs.
    fn certificate(&self) -> ServedCertificate {
        ServedCertificate {
            balancer: None,
            names: Vec::new(),
            authorities: Vec::new(),
            host: String::new(),
            ends_at: Timestamp::MAX_UTC,
            postgres: self.is_ready().then_some(true),
        }
    }

    /// For a mutation: a timeline of no epoch is treated like the newest epoch with a lower number.
    fn numbered_position(&self) -> Option<LogPosition> {
        let lineage = &self.persisted.as_ref()?.assignment.lineage;
        let (history, lsn) = self.view.established()?;
        let number = history.timeline_at(lsn);
        let epoch = lineage.0.iter().filter(|e| e.timeline < number).map(|e| e.epoch).max()?;
        Some(LogPosition { epoch, lsn })
    }

    fn failed(&self, keeper: &SimKeeper, now: u64) -> Option<String> {
        let persisted = self.persisted.as_ref()?;
        if let Some(since) = keeper.silent_since
            && self.frozen == FrozenProcess::Postgres
        {
            let mut local = LocalHealth::default();
            local.postgres.begin(Millis(since));
            return local.failure(Millis(now), persisted.assignment.timers.node_timeout_ms);
        }
        let down = CrashedServer {
            down_since: keeper.down_since,
            crashes: &[],
            replay_ms: if self.replay.left > 0 { self.backlog().map_or(0, |it| it.ms) } else { 0 },
            replayed_at: (self.view.process == PostmasterState::Starting && self.replay.left > 0)
                .then_some(Millis(now)),
        };
        let failed = self.view.server.is_none() && down.is_failed(persisted, Millis(now));
        failed.then(|| "postgres is down".to_owned())
    }

    fn postgres_view(&self) -> PostgresView {
        let mut postgres = PostgresView::default();
        match (&self.view.server, &self.view.data) {
            (Some(server), _) => {
                postgres.running = true;
                postgres.in_recovery = Some(server.in_recovery);
                postgres.lsn = server.end;
                postgres.replayed = if server.in_recovery { server.end } else { None };
                postgres.timeline = if server.in_recovery {
                    server.end.map(|end| server.history.timeline_at(end))
                } else {
                    Some(server.history.timeline)
                };
            }
            (None, LocalData::Present { history, standby_signal, .. }) => {
                postgres.in_recovery = standby_signal.then_some(true);
                postgres.timeline = Some(history.timeline_at(self.log.end()));
                postgres.lsn = Some(self.log.end());
            }
            (None, LocalData::Empty | LocalData::Rebuilding | LocalData::Unusable) => {}
        }
        postgres
    }

    fn replicas(&self, now: u64) -> Vec<ReplicaRow> {
        let rows = self.is_writable().then_some(&self.server.rows).into_iter().flatten();
        rows.map(|(node, row)| ReplicaRow {
            node: *node,
            state: "streaming".to_owned(),
            slot: Some(node.admission_slot(row.slot)),
            flushed: Some(row.flushed),
            replayed: row.replayed.or(Some(row.flushed)),
            sync_state: String::new(),
            stalled_ms: if row.flushed >= self.log.end() { 0 } else { now - row.moved.min(now) },
            replay_lag_ms: None,
        })
        .collect()
    }
}
