//! Rule 10: which upstream admits which node, what it checks before, and which WAL or slot it lacks.

use crate::machine::SimMachine;
use crate::world::{Mutation, SimWorld};
use fsm::group::record::OperationKind;
use fsm::node::view::{LogDifference, LogEvent, UpstreamMissing};
use fsm::node::{ConfiguredUpstream, PlanStep};
use shared::api::OperatorAction;
use shared::goal::NodeGoal;
use shared::ids::{NodeId, Ticket};

impl SimWorld {
    /// Returns whether the node was admitted.
    pub(super) fn admit(&mut self, id: NodeId, upstream: NodeId, admission: Ticket) -> bool {
        if !self.confirms(id, upstream) {
            return false;
        }
        if let Some(upstream) = self.machines.get_mut(upstream) {
            upstream.slots.insert((id, admission));
        }
        let is_trusted = self.mutation == Mutation::TrustsForeignLogs;
        let difference = if is_trusted { None } else { self.compare_end(upstream, id) };
        // A log from the archive is compared when the primary has passed its end, which one in use does.
        let own = self.machines.get(id).and_then(|it| it.persisted.as_ref());
        if difference == Some(LogDifference::Longer) && own.is_some_and(|it| it.log.is_restored()) {
            self.write(upstream);
        }
        match difference {
            Some(how) => self.record_event(id, LogEvent::Differed(how)),
            None => self.simple(id, &PlanStep::Admit { upstream, admission, receives: false }),
        }
        difference.is_none()
    }

    /// The keeper of a node stores what it has found out about its log.
    pub fn record_event(&mut self, id: NodeId, event: LogEvent) {
        if let Some(persisted) = self.machines.get_mut(id).and_then(|it| it.persisted.as_mut()) {
            persisted.record(event);
        }
    }

    /// Compares the end of this log with the upstream, which may have been set back since.
    fn compare_end(&self, upstream: NodeId, id: NodeId) -> Option<LogDifference> {
        let (upstream, own) = self.machines.get(upstream).zip(self.machines.get(id))?;
        let is_restored = own.persisted.as_ref().is_some_and(|it| it.log.is_restored());
        match own.log.shared_records(&upstream.log) {
            // A primary in use gets as far as the timeline in an archive that a promotion by hand has begun.
            None if self.is_streamed && is_restored => Some(LogDifference::Unknown),
            None if upstream.is_writable() => Some(LogDifference::Longer),
            None | Some(0) => None,
            Some(shared) if shared <= upstream.wal_from => Some(LogDifference::Unknown),
            Some(shared) if own.log.agrees(&upstream.log, shared) => None,
            Some(_) => Some(LogDifference::OtherRecords),
        }
    }

    /// An operator orders a copy for each node that the primary contradicts. A drop would wait for those nodes, and is
    /// cancelled, as the refusal of the copy advises.
    pub(crate) fn discard_other_histories(&mut self) {
        let differs = |id: &NodeId| {
            self.machines
                .get(*id)
                .and_then(|it| it.persisted.as_ref()?.why_kept(&it.view))
                .is_some()
        };
        let awaited = self.monitor.record.operation.as_ref().and_then(|it| it.target);
        let stays = |id: &NodeId| self.monitor.record.nodes.get(id).is_some_and(|it| !it.dropping);
        let nodes = awaited.into_iter().chain(self.ids()).filter(stays);
        let found = nodes.filter(differs).find_map(|id| self.name_of(id));
        if let Some(node) = found {
            let running = self.monitor.record.operation.as_ref().map(|it| it.kind);
            if running == Some(OperationKind::Drop) {
                self.ask(&OperatorAction::Cancel { id: None });
            }
            self.ask(&OperatorAction::Reinit { node });
        }
    }

    fn confirms(&self, id: NodeId, from: NodeId) -> bool {
        if self.follows_standby(id) {
            return self.confirm_standby(id, from).is_some();
        }
        self.confirm_upstream(id, from).is_some()
    }

    fn follows_standby(&self, id: NodeId) -> bool {
        let goal = self.machines.get(id).and_then(|m| m.persisted.as_ref());
        let goal = goal.map(|persisted| &persisted.assignment.goal);
        matches!(goal, Some(NodeGoal::Follow { upstream }) if upstream.is_standby())
    }

    /// The upstream confirms that it is the running primary of the assigned epoch (rule 10).
    pub(crate) fn confirm_upstream(&self, id: NodeId, from: NodeId) -> Option<&SimMachine> {
        let assignment = &self.machines.get(id)?.persisted.as_ref()?.assignment;
        let timeline = assignment.lineage.entry(assignment.epoch)?.timeline;
        if !self.connects(id, from) {
            return None;
        }
        let upstream = self.machines.get(from)?;
        if self.mutation == Mutation::CloneFromAny {
            let other = |m: &&SimMachine| m.id != id && m.is_ready() && self.reaches(id, m.id);
            return self.machines.values().filter(other).find(|m| m.id != from).or(Some(upstream));
        }
        (upstream.is_writable() && upstream.log.timeline() == timeline).then_some(upstream)
    }

    /// A standby confirms that it streams WAL from the primary of the assigned epoch, under its own admission.
    fn confirm_standby(&self, id: NodeId, from: NodeId) -> Option<&SimMachine> {
        let assignment = &self.machines.get(id)?.persisted.as_ref()?.assignment;
        let timeline = assignment.lineage.entry(assignment.epoch)?.timeline;
        let admission = assignment.member(from)?.admission;
        if !self.connects(id, from) {
            return None;
        }
        let upstream = self.machines.get(from)?;
        let streams = upstream.view.server.as_ref().is_some_and(|server| server.in_recovery)
            && upstream.server.receiver.as_ref().is_some_and(|r| r.slot == Some(admission));
        (streams && upstream.log.timeline() == timeline).then_some(upstream)
    }

    /// What the upstream reports as missing.
    pub(super) fn upstream_lacks(&self, id: NodeId) -> Option<UpstreamMissing> {
        let machine = self.machines.get(id)?;
        let waits = machine.view.server.as_ref().is_some_and(|s| s.in_recovery && !s.streaming);
        if !waits {
            return None;
        }
        let upstream = machine.view.file.upstream.as_ref()?;
        let (from, slot) = match upstream {
            ConfiguredUpstream::Member { node, admission } => (*node, Some((id, *admission))),
            ConfiguredUpstream::Fetch { node } => (*node, None),
        };
        let source = self.machines.get(from).filter(|m| m.is_ready() && self.connects(id, from))?;
        if machine.log.records().len() < source.wal_from {
            return Some(UpstreamMissing::Wal);
        }
        slot.filter(|slot| !source.slots.contains(slot)).map(|_| UpstreamMissing::Slot)
    }

    pub(super) fn drop_old_slots(&mut self, id: NodeId) {
        let Some(machine) = self.machines.get_mut(id) else { return };
        let Some(persisted) = &machine.persisted else { return };
        let assignment = &persisted.assignment;
        let lets_in = matches!(assignment.goal, NodeGoal::Primary { .. } | NodeGoal::Follow { .. });
        // Keeps slots of later admissions than this node has received.
        machine.slots.retain(|(node, ticket)| {
            lets_in && assignment.member(*node).is_some_and(|m| *ticket >= m.admission)
        });
    }

    /// Rule 9, i: nodes with an old admission, possibly from when this node was a standby, are disconnected before
    /// any standby counts.
    pub(super) fn end_old_admissions(&mut self, id: NodeId) {
        if self.mutation == Mutation::KeepsOldSlots {
            return;
        }
        let Some(machine) = self.machines.get_mut(id) else { return };
        let Some(persisted) = &machine.persisted else { return };
        let members = persisted.assignment.members.clone();
        let stands = |node: NodeId, ticket: Ticket| {
            // A node that is no longer a member is in no new spec.
            let member = members.iter().find(|member| member.id == node);
            member.is_none_or(|member| ticket >= member.admission)
        };
        machine.slots.retain(|(node, ticket)| stands(*node, *ticket));
        machine.server.rows.retain(|node, row| stands(*node, row.slot));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{WalkPlan, walk};
    use fsm::node::view::LogProof;

    /// A settled group with its primary and its first two standbys.
    fn stage() -> (SimWorld, NodeId, NodeId, NodeId) {
        let mut world = WalkPlan::new(5).world(1);
        walk::converge(&mut world).unwrap();
        let primary = walk::settled(&world).unwrap();
        let standbys: Vec<_> = world.ids().into_iter().filter(|id| *id != primary).collect();
        (world, primary, standbys[0], standbys[1])
    }

    /// Another server has written the last record, at the same position.
    fn change_last_record(world: &mut SimWorld, id: NodeId) {
        let commit = world.fresh_commit();
        let machine = world.machines.get_mut(id).unwrap();
        machine.log = machine.log.up_to(machine.log.records().len() - 1);
        machine.log.push(commit);
    }

    fn proof(world: &SimWorld, id: NodeId) -> LogProof {
        world.machines.get(id).unwrap().persisted.as_ref().unwrap().log.proof()
    }

    #[test]
    fn a_log_is_not_admitted_if_the_upstream_cannot_compare_its_end() {
        let (mut world, primary, standby, _) = stage();
        change_last_record(&mut world, standby);
        let upstream = world.machines.get_mut(primary).unwrap();
        upstream.wal_from = upstream.log.records().len();
        world.admit(standby, primary, Ticket(1000));
        assert_eq!(proof(&world, standby), LogProof::Refuted);
    }

    /// C40, which `sim/tests/histories.rs` describes.
    #[test]
    fn a_log_of_another_history_is_kept() {
        let (mut world, primary, standby, _) = stage();
        change_last_record(&mut world, standby);
        world.admit(standby, primary, Ticket(1000));
        let persisted = world.machines.get(standby).unwrap().persisted.as_ref().unwrap();
        assert_eq!(persisted.log.proof(), LogProof::Contradicted);
        assert!(persisted.log.admitted().is_none_or(|it| it.admission != Ticket(1000)));
    }

    /// The standby may be the wrong one, and a new copy from the primary would differ from it again.
    #[test]
    fn a_standby_refutes_no_log() {
        let (mut world, _, upstream, follower) = stage();
        change_last_record(&mut world, upstream);
        let name = |id| world.monitor.record.nodes[&id].name.clone();
        let (node, value) = (name(follower), name(upstream).to_string());
        world.ask(&OperatorAction::SetNode { node, key: "replicate-from".to_owned(), value });
        let mut was_assigned = false;
        for _ in 0..2000 {
            walk::turns(&mut world);
            was_assigned |= world.monitor.record.nodes[&follower].cascade.upstream.is_some();
            assert_eq!(proof(&world, follower), LogProof::Proven);
        }
        assert!(was_assigned);
    }
}
