//! The conditions of the paths for load balancers.

use super::query::StandbyConditions;
use super::snapshot::NodeSnapshot;
use fsm::group::eligibility::MAX_CLOSE_LAG_BYTES;
use shared::size::ByteSize;

/// A standby with a larger lag is not ready, unless the query sets another limit. A new copy becomes ready when it has
/// caught up.
const READY_LAG: ByteSize = ByteSize(MAX_CLOSE_LAG_BYTES);

/// The condition of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestedRole {
    /// The writable primary.
    Primary,
    /// The leader of a standby cluster.
    StandbyLeader,
    /// One of these two.
    Leader,
    /// A streaming standby.
    Replica,
    /// The primary or a streaming standby.
    ReadOnly,
    /// A streaming standby in the sync set in force.
    Sync,
    /// The primary or a streaming standby in the sync set.
    ReadOnlySync,
    /// A streaming standby that is not in the sync set.
    Async,
    /// The primary, or a streaming standby that has caught up.
    Ready,
    /// PostgreSQL accepts connections.
    Healthy,
}

impl RequestedRole {
    /// Whether the path reads query parameters. The others ignore them, as in Patroni.
    pub(super) fn takes_conditions(self) -> bool {
        match self {
            Self::Replica
            | Self::ReadOnly
            | Self::Sync
            | Self::ReadOnlySync
            | Self::Async
            | Self::Ready => true,
            Self::Primary | Self::StandbyLeader | Self::Leader | Self::Healthy => false,
        }
    }

    /// Whether this node meets the condition.
    pub(super) fn holds(self, snapshot: &NodeSnapshot, wanted: &StandbyConditions) -> bool {
        let is_replica =
            || snapshot.serves_reads && snapshot.is_replica() && suits(snapshot, wanted);
        match self {
            Self::Primary => snapshot.is_primary(),
            Self::StandbyLeader => snapshot.is_standby_leader(),
            Self::Leader => snapshot.is_primary() || snapshot.is_standby_leader(),
            Self::Replica if wanted.may_be_stale => {
                snapshot.serves_reads && snapshot.serves_stale_reads()
            }
            Self::Replica => is_replica(),
            Self::ReadOnly => snapshot.is_primary() || snapshot.is_standby_leader() || is_replica(),
            Self::Sync => is_replica() && snapshot.is_member(),
            Self::ReadOnlySync => snapshot.is_primary() || (is_replica() && snapshot.is_member()),
            Self::Async => is_replica() && !snapshot.is_member(),
            Self::Ready => {
                let lag = Some(wanted.lag.unwrap_or(READY_LAG));
                let wanted = StandbyConditions { lag, ..wanted.clone() };
                snapshot.is_primary()
                    || snapshot.is_standby_leader()
                    || (snapshot.is_replica() && suits(snapshot, &wanted))
            }
            Self::Healthy => snapshot.is_up(),
        }
    }
}

/// Whether a streaming standby meets the query parameters.
fn suits(snapshot: &NodeSnapshot, wanted: &StandbyConditions) -> bool {
    let is_near = wanted.lag.is_none_or(|ByteSize(limit)| {
        // An unknown lag exceeds any limit.
        snapshot.lag(wanted.behind).is_some_and(|lag| lag <= limit)
    });
    is_near && wanted.streams && !wanted.has_tags
}
