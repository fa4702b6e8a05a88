//! The time limits that several parts of the keeper share.

use std::time::Duration;

/// A query to the local PostgreSQL that takes longer counts as not answered.
pub const SQL_LIMIT: Duration = Duration::from_secs(3);

/// How long an observation waits for PostgreSQL. If the answer is late, the next observation queries again.
pub const QUERY_LIMIT: Duration = Duration::from_secs(1);

/// A step with a limit that runs longer hangs. The slowest is initdb, with up to five minutes.
pub const LONGEST_STEP: Duration = Duration::from_mins(6);

/// How long a fast shutdown may take while its checkpoint does not advance.
pub const FAST_TIMEOUT: Duration = Duration::from_secs(30);

/// An immediate shutdown writes nothing. After 5 s, PostgreSQL kills its remaining processes.
pub const IMMEDIATE_TIMEOUT: Duration = Duration::from_secs(6);

/// A killed process ends unless the kernel hangs.
pub const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// A fast shutdown without progress, an immediate one and a kill, one after the other.
pub const LONGEST_STOP: Duration = FAST_TIMEOUT.saturating_add(LONGEST_IMMEDIATE_STOP);

/// An immediate shutdown and a kill.
pub const LONGEST_IMMEDIATE_STOP: Duration = IMMEDIATE_TIMEOUT.saturating_add(KILL_TIMEOUT);
