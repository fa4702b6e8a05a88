//! Limits what unused slots hold back. `max_slot_wal_keep_size` belongs to the operator, since it also applies to the
//! slots of subscribers and backup tools. So the keeper gives up its own slots before they fill the disk.

use super::foreign::is_shared;
use super::{SlotKeeper, is_ours};
use crate::clock;
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use postgres::session::slots::ReplicationSlot;
use postgres::storage;
use shared::ids::NodeId;
use shared::lsn::Lsn;
use shared::size::format_bytes;

/// The limit of a member's slots if the operator has set none. A new copy is faster than a replay of much more.
const MOST_BYTES: u64 = 16 << 30;
/// For how long the slot of an absent standby may keep `VACUUM` from removing rows.
const XMIN_MS: u64 = 30_000;

const WARNING: &str = "retained WAL";

impl SlotKeeper {
    /// Drops the slots that hold back too much, and removes them from `slots`. `end` is the end of the local log.
    pub(super) async fn bound_slots(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        slots: &mut Vec<ReplicationSlot>,
        end: Lsn,
    ) -> Result<(), StepError> {
        self.release_rows(local, server, slots).await?;
        local.notices().clear(WARNING);
        let is_primary = local.is_primary();
        let is_bounded = |slot: &&ReplicationSlot| {
            let is_left = !is_primary && !slot.is_active() && is_shared(local, slot);
            slot.is_beyond_max_wal_size() && (is_ours(&slot.name) || is_left)
        };
        let bounded: Vec<_> = slots.iter().filter(is_bounded).cloned().collect();
        if bounded.is_empty() {
            return Ok(());
        }
        let Ok(space) = disk(|| storage::free_space_in(server.instance().data_dir.wal_dir()))
        else {
            return Ok(());
        };
        let own = server.session().await?.current_setting("max_slot_wal_keep_size").await?;
        for slot in bounded {
            let bytes = end.bytes_since(slot.restart_lsn.unwrap_or(end));
            let member = member_of_slot(local, &slot.name);
            let most = if own == "-1" && member.is_some() { MOST_BYTES } else { u64::MAX };
            let (name, retained, free) =
                (&slot.name, format_bytes(bytes), format_bytes(space.free));
            if bytes > space.free.min(most) {
                server.session().await?.drop_slot(name).await?;
                slots.retain(|other| other.name != *name);
                let whose = member.map(|name| format!("; {name} may need a new copy"));
                local.notices().repaired(format!(
                    "the keeper has dropped replication slot {name}, which retained {retained} of WAL with {free} free{}",
                    whose.unwrap_or_default()
                ));
            } else if let Some(member) = member
                && !slot.is_active()
            {
                let limit = format_bytes(u64::midpoint(bytes, space.free).min(most));
                let text = format!(
                    "it retains {retained} of WAL for {member}, and gives that up at about {limit}"
                );
                local.notices().warn(WARNING, text);
            }
        }
        Ok(())
    }

    /// With `hot_standby_feedback`, an admission slot keeps the `xmin` of its standby for ever. The retention slot keeps
    /// the WAL, and the standby creates its admission slot again (rule 10).
    async fn release_rows(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        slots: &mut Vec<ReplicationSlot>,
    ) -> Result<(), StepError> {
        let holds =
            |slot: &ReplicationSlot| is_ours(&slot.name) && slot.has_xmin && !slot.is_active();
        let (now, known) = (clock::now(), std::mem::take(&mut self.run.holds_rows));
        for slot in slots.iter().filter(|slot| holds(slot)) {
            let since = known.get(&slot.name).copied().unwrap_or(now);
            self.run.holds_rows.insert(slot.name.clone(), since);
        }
        let is_overdue = |(_, since): &(&String, &_)| now.since(**since) > XMIN_MS;
        let overdue = self.run.holds_rows.iter().filter(is_overdue).map(|(name, _)| name.clone());
        for name in overdue.collect::<Vec<_>>() {
            server.session().await?.drop_slot(&name).await?;
            slots.retain(|slot| slot.name != name);
            local.notices().repaired(format!(
                "the keeper has dropped replication slot {name}, which kept VACUUM from removing rows for an absent standby; its WAL is still retained"
            ));
        }
        Ok(())
    }
}

fn member_of_slot(local: &LocalMember, slot: &str) -> Option<String> {
    let is_of = |id: NodeId| slot.starts_with(&format!("{}_", id.application_name()));
    let members = &local.persisted()?.assignment.members;
    members.iter().find(|member| is_of(member.id)).map(|member| member.name.to_string())
}
