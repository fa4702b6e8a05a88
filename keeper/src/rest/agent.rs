//! The answer to HAProxy's agent check, which decides where new connections go. HAProxy reads the words of the first
//! line, so they are the reason phrase. Unlike a health check, it changes nothing if the keeper does not answer.

use super::snapshot::NodeSnapshot;
use axum::Extension;
use axum::response::{IntoResponse as _, Response};
use hyper::ext::ReasonPhrase;

/// `drain` keeps the sessions, and `down` closes them.
pub(super) fn answer(snapshot: &NodeSnapshot, has_role: bool) -> Response {
    snapshot.balancer_checks.send_modify(|checks| checks.record_agent(snapshot.now));
    let words = if snapshot.hangs || snapshot.is_unhealthy && !has_role {
        "down"
    } else if has_role && !snapshot.defers_connections {
        "up ready"
    } else {
        "up drain"
    };
    // HAProxy's rules cannot read the reason phrase.
    let header = [("pgtandem-has-role", if has_role { "true" } else { "false" })];
    (header, Extension(ReasonPhrase::from_static(words.as_bytes()))).into_response()
}
