//! Replication slots: the admission slot of a standby on its upstream, and the slots by which every node keeps WAL
//! for all others. `bounds` limits them, and `foreign` has the slots of other programs.

mod bounds;
mod foreign;

use super::StepError;
use crate::clock;
use crate::link::SlotPositions;
use crate::node::managed;
use crate::node::{LocalNode, SQL_LIMIT};
use fsm::node::view::ProvenAdmission;
use postgres::session::{PostgresSession, SessionError, SessionTarget};
use shared::goal::{Assignment, GroupMember, NodeGoal};
use shared::ids::{NodeId, Ticket};
use shared::lsn::Lsn;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

const SLOTS_INTERVAL_MS: u64 = 2000;
/// How long and how often a primary without a free connection is tried. Its keeper frees some twice a second.
const FULL_PATIENCE: Duration = Duration::from_secs(1);
const TRY_AGAIN: Duration = Duration::from_millis(10);

async fn connect_when_free(primary: &SessionTarget) -> Result<PostgresSession, SessionError> {
    let began = Instant::now();
    loop {
        match PostgresSession::connect(primary, SQL_LIMIT).await {
            Err(error) if error.is_full() && began.elapsed() < FULL_PATIENCE => {
                tokio::time::sleep(TRY_AGAIN).await;
            }
            outcome => return outcome,
        }
    }
}

impl LocalNode {
    /// A connection to a member with the replicator role.
    pub fn replicator_at(&self, member: &GroupMember) -> SessionTarget {
        let certificate = self.encryption.certificate();
        managed::replicator_at(member, &self.state.known_passwords(), certificate.as_deref())
    }

    /// The upstream confirms that it is the running primary of the assigned epoch (rule 10).
    pub(super) async fn confirm_upstream(
        &self,
        upstream: NodeId,
    ) -> Result<PostgresSession, StepError> {
        let assignment = self.assignment()?;
        let member = assignment
            .member(upstream)
            .ok_or_else(|| StepError::NotSo(format!("node {upstream} is not a member")))?;
        let session = connect_when_free(&self.replicator_at(member)).await?;
        let expected = assignment.lineage.entry(assignment.epoch).map(|entry| entry.timeline);
        // Fails during recovery: `pg_current_wal_insert_lsn()` works only on a primary.
        let timeline = session.current_timeline().await?;
        if Some(timeline) != expected {
            return Err(StepError::NotSo(format!(
                "{} writes timeline {timeline}, which does not belong to epoch {}",
                member.name, assignment.epoch
            )));
        }
        Ok(session)
    }

    /// The upstream confirms that it is a standby, and that it streams from the primary of the assigned epoch through
    /// its own admission. Its log is then a prefix of the same history (rule 10).
    async fn confirm_standby(
        &self,
        session: &PostgresSession,
        upstream: NodeId,
    ) -> Result<(), StepError> {
        let assignment = self.assignment()?;
        let member = assignment
            .member(upstream)
            .ok_or_else(|| StepError::NotSo(format!("node {upstream} is not a member")))?;
        let found = session.stream().await?;
        let system = found.system_identifier;
        if let Some(own) = assignment.system_identifier.filter(|own| *own != system) {
            return Err(StepError::NotSo(format!(
                "{} belongs to another cluster: its system identifier is {system}, this node's is {own}",
                member.name
            )));
        }
        if !found.in_recovery {
            return Err(StepError::NotSo(format!("{} is no longer a standby", member.name)));
        }
        let timeline = assignment.lineage.entry(assignment.epoch).map(|entry| entry.timeline);
        let slot = upstream.admission_slot(member.admission);
        let expected = timeline.map(|timeline| (slot, timeline));
        if expected.is_none() || found.receives != expected {
            return Err(StepError::NotYet("the upstream's own stream from the primary"));
        }
        Ok(())
    }

    /// A connection to the upstream in the goal, after it was confirmed.
    async fn confirmed(&self, upstream: NodeId) -> Result<PostgresSession, StepError> {
        if !self.follows_standby()? {
            return self.confirm_upstream(upstream).await;
        }
        let member = self.assignment()?.member(upstream).cloned();
        let member =
            member.ok_or_else(|| StepError::NotSo(format!("node {upstream} is not a member")))?;
        let session = PostgresSession::connect(&self.replicator_at(&member), SQL_LIMIT).await?;
        self.confirm_standby(&session, upstream).await?;
        Ok(session)
    }

    pub(super) fn follows_standby(&self) -> Result<bool, StepError> {
        let goal = &self.assignment()?.goal;
        Ok(matches!(goal, NodeGoal::Follow { upstream } if upstream.is_standby()))
    }

    pub(super) fn assignment(&self) -> Result<&Assignment, StepError> {
        self.persisted()
            .map(|persisted| &persisted.assignment)
            .ok_or(StepError::NotYet("an assignment"))
    }

    /// Rule 10: after the log was verified, creates the admission slot for this node and drops older ones.
    pub(super) async fn admit(
        &mut self,
        upstream: NodeId,
        admission: Ticket,
    ) -> Result<(), StepError> {
        let session = self.confirmed(upstream).await?;
        let name = self.id.admission_slot(admission);
        if !self.state.rebuilding && self.has_upstream() {
            // It connects as soon as the slot exists.
            self.check_end_of_log(&session).await?;
        }
        if session.slots().await?.iter().any(|slot| slot.name == name && slot.is_lost()) {
            session.drop_slot(&name).await?;
        }
        session.create_slot(&name, true).await?;
        if self.follows_standby()? {
            // The upstream may have been promoted before the slot existed. It has then already dropped older slots,
            // and this slot would admit a log that was not compared with its new WAL.
            self.confirm_standby(&session, upstream).await?;
        }
        // The log of a copy is a prefix of the primary's by the way it was made, and has no established end yet.
        if !self.state.rebuilding {
            self.check_end_of_log(&session).await?;
        }
        // Earlier answers of the upstream may be outdated.
        self.seen.question = None;
        let epoch = self.assignment()?.epoch;
        self.persist(|state| {
            state.rebuilding = false;
            if let Some(persisted) = &mut state.persisted {
                persisted.admitted = Some(ProvenAdmission { upstream, epoch, admission });
                persisted.restored = false;
            }
        })?;
        Ok(())
    }

    fn has_upstream(&self) -> bool {
        self.managed().is_some_and(|found| managed::read(&found).upstream.is_some())
    }

    /// The log may get WAL that does not come from the archive.
    pub(super) fn note_other_wal(&mut self) -> Result<(), StepError> {
        if self.persisted().is_some_and(|persisted| persisted.restored) {
            self.persist(|state| {
                if let Some(persisted) = &mut state.persisted {
                    persisted.restored = false;
                }
            })?;
        }
        Ok(())
    }

    /// The log of a primary has WAL of its own, also if an earlier release promoted it. A linked site gets WAL from the
    /// primary of the other one, which may fail before it has archived that WAL. So these logs have to be compared
    /// before the node follows another site.
    pub fn look_after_origin(&mut self) {
        let Some(persisted) = self.persisted() else { return };
        let site = persisted.assignment.site.as_deref();
        let is_linked = site.is_some_and(|site| !site.link.is_empty()) && self.follows_archive();
        if (is_linked || persisted.is_primary())
            && let Err(error) = self.note_other_wal()
        {
            tracing::warn!("cannot store that the log has to be compared: {}", error.in_full());
        }
    }

    /// Keeps WAL for every other member from its flush position on, and drops slots that no present admission uses.
    pub async fn look_after_slots(&mut self, positions: &SlotPositions, end: Option<Lsn>) {
        let now = clock::now();
        if self.seen.slots_at.is_some_and(|at| now.since(at) < SLOTS_INTERVAL_MS) {
            return;
        }
        self.seen.slots_at = Some(now);
        let Err(error) = self.try_slots(positions, end).await else { return };
        if self.session.as_ref().is_none_or(PostgresSession::is_closed) {
            // The next look says why the server is gone.
            tracing::debug!("cannot maintain the replication slots: {error}");
        } else {
            tracing::warn!("cannot maintain the replication slots: {error}");
        }
    }

    async fn try_slots(
        &mut self,
        positions: &SlotPositions,
        end: Option<Lsn>,
    ) -> Result<(), StepError> {
        let own = self.id;
        let assignment = self.assignment()?.clone();
        let others = || assignment.members.iter().filter(|member| member.id != own);
        let mut wanted: BTreeSet<String> =
            others().map(|member| member.id.retention_slot()).collect();
        let lets_in = matches!(assignment.goal, NodeGoal::Primary { .. } | NodeGoal::Follow { .. });
        let mut slots = self.session().await?.slots().await?;
        if let Some(end) = end {
            self.bound_slots(&mut slots, end).await?;
        }
        let session = self.session().await?;
        for slot in slots.extract_if(.., |slot| {
            // A slot with a newer ticket belongs to a member that received its assignment first. An
            // invalidated slot is kept, so that its standby detects the loss.
            let admitted = lets_in
                && others().any(|member| {
                    admission_of(&slot.name, member.id).is_some_and(|t| t >= member.admission)
                });
            let keeps = wanted.contains(&slot.name) && !slot.is_lost();
            is_ours(&slot.name) && !keeps && !admitted
        }) {
            session.drop_slot(&slot.name).await?;
        }
        let existing: BTreeSet<_> = slots.iter().map(|slot| slot.name.clone()).collect();
        wanted.retain(|name| !existing.contains(name));
        for name in &wanted {
            session.create_slot(name, true).await?;
        }
        for (node, lsn) in positions.flushed.iter().filter(|(node, _)| *node != own) {
            let name = node.retention_slot();
            let behind = slots.iter().find(|slot| slot.name == name && slot.active_pid.is_none());
            let at = behind.and_then(|slot| slot.restart_lsn);
            // The end of a log is compared before it continues, so its last byte is kept too.
            let last = Lsn(lsn.0.saturating_sub(1));
            if at.is_some_and(|at| at < last) {
                session.advance_slot(&name, last).await?;
            }
        }
        let is_standby = matches!(assignment.goal, NodeGoal::Follow { .. });
        if is_standby && self.instance.data_dir.major() >= Some(17) {
            let session = self.session().await?;
            for name in session.slots_in_the_way().await? {
                session.drop_slot(&name).await?;
            }
        }
        self.seen.retained_from = slots.iter().filter_map(|slot| slot.restart_lsn).min();
        self.look_after_foreign_slots(&slots, positions.shared.as_deref()).await
    }
}

impl LocalNode {
    /// Rule 9 (i): ends every stream that was admitted earlier, for example while this node was a standby. None of
    /// them can reconnect with its old slot: a standby that has to stream from this node as from a standby checks
    /// that role again after it has created its slot.
    pub(super) async fn end_old_admissions(&mut self) -> Result<(), StepError> {
        let members = self.assignment()?.members.clone();
        let session = self.session().await?;
        for slot in session.slots().await? {
            let is_old = members.iter().any(|member| {
                admission_of(&slot.name, member.id).is_some_and(|ticket| ticket < member.admission)
            });
            if is_old {
                session.drop_slot(&slot.name).await?;
            }
        }
        Ok(())
    }
}

fn is_ours(slot: &str) -> bool {
    slot.starts_with("pgtandem_")
}

/// The ticket in the name of a member's admission slot.
fn admission_of(slot: &str, member: NodeId) -> Option<Ticket> {
    slot.strip_prefix(&format!("{}_", member.application_name()))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_names_contain_the_ticket() {
        assert_eq!(admission_of("pgtandem_2_17", NodeId(2)), Some(Ticket(17)));
        assert_eq!(admission_of("pgtandem_2_keep", NodeId(2)), None);
        assert_eq!(admission_of("pgtandem_21_7", NodeId(2)), None);
    }
}
