//! How long the record keeps the longest lease that a primary may still hold (rule 17).

use super::{RuleChange, RuleContext};
use crate::group::record::GroupRecord;
use crate::with_drift;
use shared::event::EventKind;
use shared::span::format_ms;

/// No primary can still hold a lease from an earlier, longer setting, so a monitor that starts later need not wait
/// for one.
pub(super) fn longer_leases_ended(context: &RuleContext<'_>) -> Option<RuleChange> {
    let group = &context.group;
    let lease_ms = group.timers.lease_ms;
    let present_ends_at = group.now.mono.plus(with_drift(lease_ms));
    if group.record.earlier_lease_ms == 0 || group.view.leases_end > present_ends_at {
        return None;
    }
    let next = GroupRecord { earlier_lease_ms: 0, ..group.record.clone() };
    let reason = format!(
        "leases of {} have ended: no primary holds one that is longer than the present {}",
        format_ms(group.record.earlier_lease_ms),
        format_ms(lease_ms)
    );
    Some(RuleChange { next, notes: vec![context.note(EventKind::Monitor, reason)] })
}
