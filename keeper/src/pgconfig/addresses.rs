//! The addresses of members with host names. They are looked up in advance and given to PostgreSQL, since a walreceiver
//! that waits for a resolver can neither connect nor end.

use crate::member::LocalMember;
use program::names;
use std::time::Duration;

/// The time between two lookups of a name, and the same while a stream is missing, which a new address may explain.
const USUAL_AGE: Duration = Duration::from_secs(10);
const SUSPECT_AGE: Duration = Duration::from_millis(500);

const WARNING: &str = "resolver";

/// Begins the lookups that are due, and warns of a resolver that fails.
pub(super) fn refresh(local: &LocalMember, lacks_stream: bool) {
    let Ok(assignment) = local.assignment() else { return };
    for member in &assignment.members {
        names::refresh(&member.host, if lacks_stream { SUSPECT_AGE } else { USUAL_AGE });
    }
    match assignment.members.iter().find_map(|member| names::problem(&member.host)) {
        Some(problem) => local.notices().warn(
            WARNING,
            format!(
                "{problem}, so its last address is used: check the name servers in /etc/resolv.conf"
            ),
        ),
        None => local.notices().clear(WARNING),
    }
}
