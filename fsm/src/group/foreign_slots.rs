//! The replication slots of other programs: where their copies should be, and which would not survive a change of the
//! primary.

use super::record::{GroupPhase, GroupRecord};
use super::snapshot::GroupSnapshot;
use super::view::GroupView;
use shared::ids::NodeId;
use shared::lsn::Lsn;
use shared::report::{ForeignSlot, SlotKind};

/// PostgreSQL retains whole segments, of this size by default.
pub(super) const SEGMENT_BYTES: u64 = 16 << 20;

fn slots_of(view: &GroupView, id: NodeId) -> Option<&[ForeignSlot]> {
    view.report(id)?.readiness.as_ref()?.slots.as_deref()
}

/// The physical slots that every node should have, each with the position of its consumer. That may be connected to the
/// copy on a standby. `None` while the slots of the primary are unknown.
pub fn shared_slots(record: &GroupRecord, view: &GroupView) -> Option<Vec<(String, Lsn)>> {
    if record.phase != GroupPhase::Serving {
        return None;
    }
    let primary = record.primary?;
    let position = |slot: &ForeignSlot| {
        let all = record.nodes.keys().filter_map(|id| slots_of(view, *id)).flatten();
        let used = all.filter(|it| it.name == slot.name && it.shared && it.active);
        used.map(|it| it.from).min().unwrap_or(slot.from)
    };
    let physical = slots_of(view, primary)?.iter().filter(|it| it.kind == SlotKind::Physical);
    Some(physical.map(|slot| (slot.name.clone(), position(slot))).collect())
}

impl GroupSnapshot<'_> {
    /// Whether another program streams the WAL, or has a slot for that. `pg_receivewal` fetches no history file of a
    /// timeline number that is left out, and a restore from its directory would end there (rule 8).
    pub(crate) fn is_streamed(&self) -> bool {
        self.record.nodes.keys().filter_map(|id| self.readiness(*id)).any(|node| {
            node.is_streamed || node.slots.iter().flatten().any(|it| it.kind == SlotKind::Physical)
        })
    }

    /// A warning if the next change of the primary would end a plain restore from streamed WAL.
    pub(crate) fn stream_without_histories(&self) -> Option<String> {
        if self.record.site.is_none() || !self.is_streamed() {
            return None;
        }
        Some("a change of the primary leaves a timeline number out, since sites use different numbers: a restore from the WAL that pg_receivewal or Barman stream needs the number of the newest timeline as recovery_target_timeline".to_owned())
    }

    /// A sentence about the slots of the primary that an upgrade from this version does not keep.
    pub(crate) fn slots_lost_in_upgrade(&self, from: u32) -> Option<String> {
        let slots = slots_of(self.view, self.record.primary?)?.iter();
        let lost = slots.filter(|slot| slot.kind == SlotKind::Physical || from < 17);
        let names: Vec<_> = lost.map(|slot| slot.name.as_str()).collect();
        (!names.is_empty()).then(|| {
            format!(
                "These replication slots are not kept, and their consumers must begin again: {}",
                names.join(", ")
            )
        })
    }

    /// The slots of the primary whose consumers could not continue on this node, one sentence each.
    pub(crate) fn slots_left_behind(&self, successor: NodeId) -> Vec<String> {
        let Some(primary) = self.record.primary else { return Vec::new() };
        let name = self.record.name_of(successor);
        let copies = slots_of(self.view, successor).unwrap_or_default();
        let version = self.report(primary).and_then(|report| report.postgres.version.as_deref());
        let can_follow = version.is_some_and(|version| version >= "17");
        let why = |slot: &ForeignSlot| {
            let copy = copies.iter().find(|it| it.name == slot.name && it.kind == slot.kind);
            // A former primary has to give up its own logical slot before PostgreSQL copies the present one.
            let copy = copy.filter(|it| it.kind == SlotKind::Physical || !it.shared);
            let segment = |slot: &ForeignSlot| slot.from.0 / SEGMENT_BYTES;
            match (slot.kind, copy) {
                (SlotKind::Logical, _) if can_follow => Some(
                    "it lacks the failover option; set that in its consumer, as by `ALTER SUBSCRIPTION ... SET (failover = true)`",
                ),
                (SlotKind::Logical, _) => Some(
                    "logical slots follow only from PostgreSQL 17 on; its consumer needs a new slot and a new copy of the data",
                ),
                (SlotKind::Failover, None) => Some(
                    "PostgreSQL has not copied it yet; that needs its consumer to advance, sync_replication_slots and hot_standby_feedback; the log of that server has other causes",
                ),
                (SlotKind::Physical, None) => Some("it has no copy there yet"),
                (SlotKind::Physical, Some(copy))
                    if !slot.active && segment(copy) > segment(slot) =>
                {
                    Some("its copy lacks WAL that the consumer has not received yet")
                }
                (SlotKind::Physical | SlotKind::Failover, Some(_)) => None,
            }
        };
        let sentence = |slot: &ForeignSlot| {
            Some(format!(
                "replication slot {} would not follow to {name}: {}",
                slot.name,
                why(slot)?
            ))
        };
        slots_of(self.view, primary).unwrap_or_default().iter().filter_map(sentence).collect()
    }
}
