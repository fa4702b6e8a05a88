//! Connection strings to copy, for libpq.

use maud::{Markup, html};
use shared::api::GroupStatus;
use shared::balancer::{BalancerAddress, HOLD_SECONDS};

pub(super) fn strings(status: &GroupStatus, balancer: Option<&BalancerAddress>) -> Markup {
    if status.nodes.is_empty() {
        return html! {};
    }
    let nodes = status
        .nodes
        .iter()
        .map(|node| shared::host::host_port(&node.host.replace('%', "%25"), node.port));
    let nodes = nodes.collect::<Vec<_>>().join(",");
    let tls =
        if status.nodes.iter().any(|node| node.certified) { "&sslmode=verify-full" } else { "" };
    let uri = |hosts: &str, role, seconds| {
        format!(
            "postgres://USER@{hosts}/DATABASE?target_session_attrs={role}&connect_timeout={seconds}{tls}"
        )
    };
    let writes = match balancer {
        None => uri(&nodes, "read-write", 2),
        // One of its addresses may be dead.
        Some(named) if program::names::is_name(&named.host) => {
            uri(&named.to_string(), "read-write", 2)
        }
        Some(address) => uri(&address.to_string(), "read-write", HOLD_SECONDS),
    };
    html! {
        section #connect {
            h2 { "Connect" }
            @for (purpose, uri) in [("writes", writes), ("reads", uri(&nodes, "prefer-standby", 2))] {
                p { button type="button" data-copy { "Copy for " (purpose) } code { (uri) } }
            }
            small { code { "pgtandem uri" } " adds limits for a silent server, and has the strings of other drivers." }
        }
    }
}
