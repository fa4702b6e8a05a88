//! Settings that also act on subscribers and backup tools. The operator's value comes first, wherever it is set.

use crate::pgconfig::given::GivenSettings;
use postgres::config::ManagedConfig;
use postgres::layout::OwnSettings;
use shared::goal::Assignment;
use shared::spec::SyncSpec;

/// The slots that must have a commit before a logical slot with `failover` gets it.
pub const STANDBY_SLOTS: &str = "synchronized_standby_slots";

/// Adds each setting that the operator has not set. `spec` is that of the file.
pub(super) fn write(
    config: &mut ManagedConfig,
    own: &OwnSettings,
    assignment: &Assignment,
    spec: Option<&SyncSpec>,
    given: &GivenSettings,
) {
    let mut offer = |name: &str, value: &str| {
        // Templates often repeat the defaults.
        let is_own = own.get(name).is_some_and(|own| !["0", ""].contains(&own));
        if config.setting(name).is_none() && !is_own {
            config.set(name, value);
        }
    };
    // A rewind needs the log back to the checkpoint before the fork. It also copies all WAL that its source keeps, so a
    // higher value makes it slow.
    offer("wal_keep_size", "64MB");
    if !given.syncs_slots {
        return;
    }
    offer("sync_replication_slots", "on");
    offer("hot_standby_feedback", "on");
    // A consumer with a commit that the next primary lacks would skip as many of that one's. Decoding does not wait
    // while commits are blocked, so it is the assigned spec then.
    let standbys = spec.or(assignment.goal.spec()).into_iter().flat_map(|spec| &spec.standbys);
    let members = standbys.filter_map(|id| assignment.member(*id));
    let slots: Vec<_> = members.map(|it| it.id.admission_slot(it.admission)).collect();
    if !slots.is_empty() {
        offer(STANDBY_SLOTS, &slots.join(","));
    }
}
