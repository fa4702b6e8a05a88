//! The slots by which every node keeps WAL for all others, and the admission slots of its standbys. `bounds` limits
//! them, and `foreign` has the slots of other programs.

mod bounds;
mod foreign;

use crate::clock;
use crate::error::StepError;
use crate::link::state::SlotPositions;
use crate::member::LocalMember;
use crate::scope::ScopedValue;
use crate::server::{LocalServer, ServerScopes};
use fsm::Millis;
use postgres::session::PostgresSession;
use shared::goal::NodeGoal;
use shared::ids::{NodeId, Ticket};
use shared::lsn::Lsn;
use shared::report::ForeignSlot;
use std::collections::{BTreeMap, BTreeSet};

const SLOTS_INTERVAL_MS: u64 = 2000;

#[derive(Debug)]
pub struct SlotKeeper {
    run: ScopedValue<RunSlots>,
    /// The slots of other programs, when they were last maintained.
    foreign: ScopedValue<Option<Vec<ForeignSlot>>>,
}

#[derive(Debug, Default)]
struct RunSlots {
    /// When the slots were last maintained.
    slots_at: Option<Millis>,
    /// The oldest position that a slot had then.
    retained_from: Option<Lsn>,
    /// Since when each unused slot of pgtandem has kept `VACUUM` from removing rows.
    holds_rows: BTreeMap<String, Millis>,
}

impl SlotKeeper {
    pub fn new(scopes: &ServerScopes) -> Self {
        Self { run: scopes.run.value(), foreign: scopes.data.value() }
    }

    pub fn retained_from(&self) -> Option<Lsn> {
        self.run.retained_from
    }

    pub fn foreign(&self) -> Option<Vec<ForeignSlot>> {
        self.foreign.clone()
    }

    /// Keeps WAL for every other member from its flush position on, and drops slots that no present admission uses.
    pub async fn maintain(
        &mut self,
        local: &mut LocalMember,
        server: &mut LocalServer,
        positions: &SlotPositions,
        end: Option<Lsn>,
    ) {
        let now = clock::now();
        if self.run.slots_at.is_some_and(|at| now.since(at) < SLOTS_INTERVAL_MS) {
            return;
        }
        self.run.slots_at = Some(now);
        let Err(error) = self.try_slots(local, server, positions, end).await else { return };
        if server.open_session().is_none_or(PostgresSession::is_closed) {
            // The next observation says why the server is gone.
            tracing::debug!("cannot maintain the replication slots: {error}");
        } else {
            tracing::warn!("cannot maintain the replication slots: {error}");
        }
    }

    async fn try_slots(
        &mut self,
        local: &mut LocalMember,
        server: &mut LocalServer,
        positions: &SlotPositions,
        end: Option<Lsn>,
    ) -> Result<(), StepError> {
        let own = local.id();
        let assignment = local.assignment()?.clone();
        let others = || assignment.members.iter().filter(|member| member.id != own);
        let mut wanted: BTreeSet<String> =
            others().map(|member| member.id.retention_slot()).collect();
        let lets_in = matches!(assignment.goal, NodeGoal::Primary { .. } | NodeGoal::Follow { .. });
        let mut slots = server.session().await?.slots().await?;
        if let Some(end) = end {
            self.bound_slots(local, server, &mut slots, end).await?;
        }
        let limit = retention_limit(local, server).unwrap_or(Lsn(u64::MAX));
        let session = server.session().await?;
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
            let last = Lsn(lsn.0.saturating_sub(1)).min(limit);
            if at.is_some_and(|at| at < last) {
                session.advance_slot(&name, last).await?;
            }
        }
        let is_standby = matches!(assignment.goal, NodeGoal::Follow { .. });
        if is_standby && server.instance().data_dir.major() >= Some(17) {
            let session = server.session().await?;
            for name in session.slots_in_the_way().await? {
                session.drop_slot(&name).await?;
            }
        }
        self.run.retained_from = slots.iter().filter_map(|slot| slot.restart_lsn).min();
        self.maintain_foreign_slots(local, server, &slots, positions.shared.as_deref()).await
    }
}

/// Rule 9 (i): ends every stream that was admitted earlier, for example while this node was a standby. None of
/// them can reconnect with its old slot: a standby that has to stream from this node as from a standby checks
/// that role again after it has created its slot.
pub(super) async fn end_old_admissions(
    local: &LocalMember,
    server: &mut LocalServer,
) -> Result<(), StepError> {
    let members = local.assignment()?.members.clone();
    let session = server.session().await?;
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

/// The data of a new version have no slots. The checkpoint after their promotion would remove WAL that a node needs
/// which gets that version later.
pub async fn retain_first_wal(local: &LocalMember, server: &LocalServer) {
    let Ok(assignment) = local.assignment() else { return };
    if assignment.versions.upgrade.is_none() {
        return;
    }
    let Ok(session) = server.connect().await else { return };
    for member in assignment.members.iter().filter(|member| member.id != local.id()) {
        if let Err(error) = session.create_slot(&member.id.retention_slot(), true).await {
            tracing::warn!("cannot retain WAL for {}: {error}", member.name);
        }
    }
}

/// The slots of a primary also keep its landmark, however much it writes while no keeper runs (rule 19). Those of a
/// standby keep what the operator's own `archive_command` has not stored yet.
fn retention_limit(local: &LocalMember, server: &LocalServer) -> Option<Lsn> {
    if !local.is_primary()
        && let Some(from) = local.state().unarchived_from
    {
        return Some(from);
    }
    let NodeGoal::Primary { .. } = local.goal()? else { return None };
    Some(local.state().landmark.as_ref()?.kept_until(server.control()?.wal_segment_size))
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
