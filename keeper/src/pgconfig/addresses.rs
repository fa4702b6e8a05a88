//! The addresses of members with host names. They are looked up in advance and given to PostgreSQL, since a walreceiver
//! that waits for a resolver can neither connect nor end.

use crate::member::LocalMember;
use fsm::node::{ConfiguredUpstream, ManagedFile};
use postgres::config::ManagedConfig;
use program::names;
use shared::goal::Assignment;
use std::time::Duration;

/// The time between two lookups of a name, and the same while a stream is missing, which a new address may explain.
const USUAL_AGE: Duration = Duration::from_secs(10);
const SUSPECT_AGE: Duration = Duration::from_millis(500);

const NOTE: &str = "addresses";
const WARNING: &str = "resolver";

/// Notes the addresses of the upstream, so that the next keeper leaves the stream alone.
pub(super) fn write_note(config: &mut ManagedConfig, assignment: &Assignment, file: &ManagedFile) {
    let Some(ConfiguredUpstream::Member { node, .. } | ConfiguredUpstream::Fetch { node }) =
        &file.upstream
    else {
        return;
    };
    let Some(member) = assignment.member(*node) else { return };
    let addresses: Vec<_> = names::known(&member.host).iter().map(ToString::to_string).collect();
    if !addresses.is_empty() {
        config.set_note(NOTE, format!("{} {}", member.host, addresses.join(" ")));
    }
}

/// Begins the lookups that are due, and warns of a resolver that fails.
pub(super) fn refresh(local: &LocalMember, managed: Option<&ManagedConfig>, lacks_stream: bool) {
    if let Some((host, addresses)) = managed.and_then(|it| it.note(NOTE)?.split_once(' ')) {
        names::remember(host, addresses.split(' ').filter_map(|address| address.parse().ok()));
    }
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
