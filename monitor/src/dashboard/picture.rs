//! A group as a tree: each node hangs on the one that it is assigned to stream from.

use super::curve::curve;
use super::{badge, warnings};
use crate::lags::GroupLags;
use maud::{Markup, html};
use serde_json::json;
use shared::api::{
    GroupStatus, HealthLevel, MaintenanceCause, NodeStatus, OperatorAction, ReplayStatus,
};
use shared::report::Lease;
use shared::size::format_bytes;
use shared::span::format_ms;
use shared::state::NodeState;

pub(super) struct GroupPicture<'a> {
    pub status: &'a GroupStatus,
    pub lease_ms: u64,
    pub may_act: bool,
    pub lags: &'a GroupLags,
}

/// The class of a node's color.
pub(super) fn tone(node: &NodeStatus) -> &'static str {
    let is_settled = node.reported_state == node.goal_state && node.maintenance_cause.is_none();
    match node.health {
        HealthLevel::Bad => "bad",
        HealthLevel::Ok if is_settled && node.pg_running && node.warnings.is_empty() => "good",
        HealthLevel::Ok | HealthLevel::Unknown => "warn",
    }
}

impl GroupPicture<'_> {
    pub(super) fn render(&self) -> Markup {
        let nodes = &self.status.nodes;
        let mut roots: Vec<_> = nodes.iter().filter(|node| node.upstream.is_none()).collect();
        roots.sort_by_key(|node| !self.is_primary(node));
        html! {
            ul.tree { @for node in roots { (self.branch(node)) } }
            @if nodes.is_empty() { p { "Add a node with " code { "pgtandem-keeper run" } "." } }
        }
    }

    fn is_primary(&self, node: &NodeStatus) -> bool {
        self.status.primary.as_ref() == Some(&node.name)
    }

    fn branch(&self, node: &NodeStatus) -> Markup {
        let follows = |other: &&NodeStatus| other.upstream.as_ref() == Some(&node.name);
        html! {
            li id={ "node-" (node.name) } {
                @if node.upstream.is_some() { (self.edge(node)) }
                (self.card(node))
                ul { @for other in self.status.nodes.iter().filter(follows) { (self.branch(other)) } }
            }
        }
    }

    fn edge(&self, node: &NodeStatus) -> Markup {
        if !self.status.knows_replication() {
            return html! { div.edge.broken { span { "unknown" } small { "no primary reports" } } };
        }
        let (class, kind) = if self.status.standby_cluster.is_some() && node.pg_running {
            ("async", "follows")
        } else if node.sync_state.is_none() {
            ("broken", "not streaming")
        } else if self.status.sync.members.contains(&node.name) {
            ("sync", "in the sync set")
        } else {
            ("async", "asynchronous")
        };
        html! {
            div.edge.(class) {
                span { (kind) }
                small {
                    "lag " (node.lag_bytes.map_or_else(|| "unknown".to_owned(), format_bytes))
                    @if let Some(ms) = node.lag_ms.filter(|ms| *ms > 0) { ", " (format_ms(ms)) }
                    @if let Some(replay) = node.replay.filter(ReplayStatus::is_notable) {
                        br; (format_bytes(replay.bytes)) " to replay"
                    }
                }
            }
        }
    }

    fn card(&self, node: &NodeStatus) -> Markup {
        let state = match node.health {
            HealthLevel::Ok => node.reported_state.as_str(),
            HealthLevel::Bad => "failed",
            HealthLevel::Unknown => "not reporting",
        };
        html! {
            article.(tone(node)) {
                h3 { (node.name) " " (badge(tone(node), state)) }
                small {
                    (node.host) ":" (node.port)
                    @if let Some(zone) = &node.zone { " · " (zone) }
                    @if let Some((timeline, lsn)) = node.timeline.zip(node.lsn) {
                        br; "timeline " (timeline) " at " (lsn)
                    }
                    @if let Some(version) = node.pg_version.as_ref().and_then(|it| it.split(' ').next()) { br; "PostgreSQL " (version) }
                    @if let Some(version) = &node.keeper_version { " · keeper " (version) }
                    @if let Some(free) = node.disk_free_bytes { br; (format_bytes(free)) " free" }
                    @if let Some(replay) = node.replay { " · " (format_bytes(replay.bytes)) " to replay" }
                    @if node.goal_state != node.reported_state { br; "goal: " (node.goal_state) }
                }
                div { @if node.upstream.is_some() { (curve(self.lags, node.id)) } }
                div { (self.progress(node)) }
                (warnings(&node.warnings))
                @if self.may_act { div.actions { (self.actions(node)) } }
            }
        }
    }

    fn progress(&self, node: &NodeStatus) -> Markup {
        html! {
            @if let (true, Some(Lease::For { ms })) = (self.is_primary(node), self.status.lease_left) {
                @let left = ms.min(self.lease_ms);
                label { "lease " progress max=(self.lease_ms) value=(left) {} " " (format_ms(left)) }
            }
            @if let Some(step) = &node.step {
                label {
                    (step.name) " "
                    @if let Some((done, size)) = step.progress { progress max=(size) value=(done) {} }
                    @if let Some(left) = node.step_time_left() { " " (left) }
                }
            }
        }
    }

    fn actions(&self, node: &NodeStatus) -> Markup {
        let (name, on) = (&node.name, node.maintenance_cause != Some(MaintenanceCause::Operator));
        let maintenance = OperatorAction::Maintenance {
            node: name.clone(),
            on,
            allow_failover: self.is_primary(node),
        };
        let button = |label: &str, title: String, action: OperatorAction| {
            html! {
                button type="button" aria-label=(title) data-action=(json!(action)) { (label) }
            }
        };
        let is_candidate =
            node.reported_state == NodeState::Secondary && node.health == HealthLevel::Ok;
        let label = if on { "Begin maintenance" } else { "End maintenance" };
        html! {
            (button(label, format!("{label} of {name}"), maintenance))
            @if is_candidate && self.status.primary.is_some() {
                @let action = OperatorAction::Switchover { to: Some(name.clone()) };
                (button("Switch over", format!("Switch over to {name}"), action))
            }
            @if on && node.health == HealthLevel::Ok {
                (button("Restart", format!("Restart {name}: its sessions end"), OperatorAction::Restart { node: name.clone() }))
                @if node.upstream.is_some() {
                    @let title = format!("Reinit {name}: replace its data by a new copy");
                    (button("Reinit", title, OperatorAction::Reinit { node: name.clone() }))
                }
            }
        }
    }
}
