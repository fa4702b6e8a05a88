//! The events for which an operator can configure hooks, and their time limits.

use std::time::Duration;

/// Called before this node is promoted; may reject the promotion.
pub const PRE_PROMOTE: &str = "pre_promote";

/// Called before this primary stops for a switchover.
pub const PRE_DEMOTE: &str = "pre_demote";

/// This node is the primary of a new epoch and accepts writes.
pub const POST_PROMOTE: &str = "post_promote";

/// The role of this node has changed: primary, standby or none.
pub const ON_ROLE_CHANGE: &str = "on_role_change";

/// The same events, but one that has a successor is not retried, and ends after [`OUTDATED_LIMIT`].
pub const ON_LATEST_ROLE: &str = "on_latest_role";

/// The guard has stopped this primary because its lease has ended.
pub const ON_FENCE: &str = "on_fence";

pub const EVENTS: [&str; 6] =
    [ON_ROLE_CHANGE, ON_LATEST_ROLE, PRE_PROMOTE, POST_PROMOTE, PRE_DEMOTE, ON_FENCE];

/// The default time limit of a hook. It lets a connection pooler finish its transactions, and is a third of the
/// default drain timeout.
pub const DEFAULT_LIMIT: Duration = Duration::from_secs(10);

/// Enough to remove an address. The application may be waiting for the next event meanwhile.
pub const OUTDATED_LIMIT: Duration = Duration::from_secs(2);

/// The highest limit that an operator can set: clients wait during a longer one.
pub const LONGEST_LIMIT: Duration = Duration::from_mins(10);
