//! The slots of other programs. Every standby has a copy of each physical slot of the primary, so that Barman or
//! `pg_receivewal` continue on the next one.
//!
//! What must hold: a slot that was created on a standby belongs to its consumer, and is never changed. So the keeper
//! stores which slots are shared: its copies, and those that it has had as a primary.

use super::{SlotKeeper, is_ours};
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use postgres::session::slots::ReplicationSlot;
use shared::goal::NodeGoal;
use shared::lsn::Lsn;
use shared::report::{ForeignSlot, SlotKind};
use std::collections::BTreeSet;

const WARNING: &str = "slots";
/// The position of a slot that no consumer has used yet, and that retains no WAL.
const UNUSED: Lsn = Lsn(0);

impl SlotKeeper {
    /// `wanted` are the physical slots of the primary and the positions of their consumers, if they are known.
    pub(super) async fn maintain_foreign_slots(
        &mut self,
        local: &mut LocalMember,
        server: &mut LocalServer,
        slots: &[ReplicationSlot],
        wanted: Option<&[(String, Lsn)]>,
    ) -> Result<(), StepError> {
        let foreign: Vec<_> = slots.iter().filter(|slot| !is_ours(&slot.name)).collect();
        let is_primary = local.is_primary();
        let follows = matches!(local.assignment()?.goal, NodeGoal::Follow { .. });
        let mut missing = BTreeSet::new();
        if let Some(wanted) = wanted
            && follows
        {
            missing.extend(wanted.iter().map(|(name, _)| name.clone()));
            missing.retain(|name| !foreign.iter().any(|slot| slot.name == *name));
        }
        let shared = foreign.iter().filter(|slot| is_primary || is_shared(local, slot));
        let shared = shared.map(|slot| slot.name.clone()).chain(missing.iter().cloned()).collect();
        local.persist(|state| state.shared_slots = shared)?;
        self.describe_slots(local, &foreign, is_primary);
        let Some(wanted) = wanted else { return Ok(()) };
        for slot in foreign.iter().filter(|it| it.kind == SlotKind::Physical && !it.is_active()) {
            let position = wanted.iter().find(|(name, _)| *name == slot.name).map(|it| it.1);
            if !is_shared(local, slot) {
                continue;
            }
            match (position, slot.restart_lsn) {
                (Some(UNUSED), _) => {}
                (Some(to), Some(at)) if at < to => {
                    server.session().await?.advance_slot(&slot.name, to).await?;
                }
                // The primary no longer has it, or the copy retains no WAL and is made again.
                (None, _) | (_, None) if follows => {
                    server.session().await?.drop_slot(&slot.name).await?;
                    tracing::info!("dropped the copy of replication slot {}", slot.name);
                }
                (Some(_) | None, _) => {}
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        // If this node were promoted with a report that lacks a slot, all others would drop their copies.
        *self.foreign = None;
        for name in missing {
            let reserves = !wanted.contains(&(name.clone(), UNUSED));
            server.session().await?.create_slot(&name, reserves).await?;
            tracing::info!("created a copy of replication slot {name}");
        }
        let slots = server.session().await?.slots().await?;
        let foreign: Vec<_> = slots.iter().filter(|slot| !is_ours(&slot.name)).collect();
        self.describe_slots(local, &foreign, is_primary);
        Ok(())
    }

    /// Updates the report and the warning.
    fn describe_slots(
        &mut self,
        local: &LocalMember,
        foreign: &[&ReplicationSlot],
        is_primary: bool,
    ) {
        let describe = |slot: &&ReplicationSlot| {
            if slot.is_lost() {
                return None;
            }
            let (name, from) = (slot.name.clone(), slot.restart_lsn.unwrap_or(UNUSED));
            let (active, shared) = (slot.is_active(), is_shared(local, slot));
            Some(ForeignSlot { name, kind: slot.kind, from, active, shared })
        };
        *self.foreign = Some(foreign.iter().filter_map(describe).collect());
        let of_primary = if is_primary { local.assignment().ok() } else { None };
        let promoted_at = of_primary.and_then(|assignment| {
            let start = assignment.lineage.entry(assignment.epoch)?.start?;
            start.parent.map(|_| start.lsn)
        });
        let warning = |slot: &&ReplicationSlot| {
            let is_before = slot.restart_lsn.zip(promoted_at).is_some_and(|(at, end)| at <= end);
            let is_copy = !is_primary && (is_shared(local, slot) || slot.is_synced);
            let what = match slot.kind {
                _ if slot.is_active() => return None,
                SlotKind::Logical if is_copy => {
                    "stayed here when this node was the primary, and holds back WAL and catalog rows"
                }
                // A consumer that has received more than the new primary cannot continue by itself.
                SlotKind::Physical if is_before => {
                    "has streamed nothing since the change of the primary, so a restore from its consumer's WAL lacks all later commits: see the log of the consumer, and docs/guides/backups.md"
                }
                SlotKind::Physical if !is_primary && !is_copy && slot.restart_lsn.is_some() => {
                    "retains WAL and is not in use, and all nodes would copy it after a promotion of this one"
                }
                _ if !is_copy && slot.is_beyond_max_wal_size() => "retains WAL and is not in use",
                SlotKind::Logical | SlotKind::Physical | SlotKind::Failover => return None,
            };
            Some(format!(
                "replication slot {0} {what}; if it is no longer needed, drop it with `select pg_drop_replication_slot('{0}')`",
                slot.name
            ))
        };
        let warnings: Vec<_> = foreign.iter().filter_map(warning).collect();
        let more = match warnings.len() {
            0 | 1 => String::new(),
            all => format!("; pg_replication_slots lists {} more", all - 1),
        };
        match warnings.first() {
            Some(first) => local.notices().warn(WARNING, format!("{first}{more}")),
            None => local.notices().clear(WARNING),
        }
    }
}

pub(super) fn is_shared(local: &LocalMember, slot: &ReplicationSlot) -> bool {
    !slot.is_synced && local.state().shared_slots.contains(&slot.name)
}
