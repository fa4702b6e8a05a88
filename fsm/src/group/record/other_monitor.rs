//! Nodes that report to another monitor, for example because a move of the monitor was not completed.
//!
//! Neither monitor has the decisions of the other one. So while a node reports to the other monitor, this one begins
//! no election, since the primary may acknowledge commits under specs that are not in this record. It also removes no
//! node from the sync set, since the other monitor may elect that node. This state is durable: it ends only if the
//! node reports here, or is dropped by force.
//!
//! How it is detected is in `GroupView::other_monitor`.

use super::{GroupPhase, GroupRecord};
use serde::{Deserialize, Serialize};
use shared::ids::{Epoch, NodeId};
use std::collections::BTreeSet;

/// The other monitor to which a node reports, according to the node's keeper.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OtherMonitor {
    /// The URLs that the keeper uses for it.
    pub urls: Vec<String>,
    /// An operator attached the node to it. Otherwise its keeper was started with these URLs.
    pub attached: bool,
    /// The newest epoch that the node has received.
    pub epoch: Epoch,
}

impl OtherMonitor {
    /// A clause for messages: the node and the monitor to which it reports.
    pub(crate) fn describe(&self, node: &str) -> String {
        let how = if self.attached { "was attached to" } else { "reports to" };
        format!("{node} {how} the monitor at {}", self.urls.join(","))
    }
}

impl GroupRecord {
    /// Whether another monitor has begun a later epoch. Then the primary of this record is no longer the primary, and
    /// gets no lease. Until then a lease is safe, since the other monitor elects no node while this primary lives.
    pub(crate) fn is_superseded(&self) -> bool {
        self.other_monitors.values().any(|other| other.epoch > self.epoch)
    }

    /// Whether this monitor can decide what nodes do next. An election that has begun is completed unless the last
    /// primary reports to the other monitor: the seals under this record's ticket are enough proof then.
    pub(crate) fn may_decide(&self) -> bool {
        if self.other_monitors.is_empty() {
            return true;
        }
        let primary_is_here =
            self.primary.is_some_and(|primary| !self.other_monitors.contains_key(&primary));
        match &self.phase {
            GroupPhase::Forming | GroupPhase::Following(_) | GroupPhase::Serving => false,
            GroupPhase::Promoting => primary_is_here,
            GroupPhase::Electing(election) | GroupPhase::Forwarding { election, .. } => {
                primary_is_here || election.loss().is_some_and(|loss| loss.fenced)
            }
        }
    }

    /// Why this monitor makes no decisions, and what to do; `None` if all nodes report to it.
    pub(crate) fn standstill(&self) -> Option<String> {
        if self.other_monitors.is_empty() {
            return None;
        }
        let nodes =
            self.other_monitors.iter().map(|(id, other)| other.describe(&self.name_of(*id)));
        Some(format!(
            "two monitors: {}; no primary is replaced and the sync set stays as it is; {}",
            nodes.collect::<Vec<_>>().join(", "),
            self.how_to_continue()
        ))
    }

    pub(crate) fn nodes_elsewhere(&self) -> BTreeSet<NodeId> {
        self.other_monitors.keys().copied().collect()
    }

    /// Which monitor is the right one, and what to do. That is decided by an operator's `attach` or by a later epoch.
    /// A keeper that uses the URLs of its start has only not been attached yet.
    pub(crate) fn how_to_continue(&self) -> String {
        let all = &self.other_monitors;
        let right = all.values().find(|other| other.attached || other.epoch > self.epoch);
        let there = self.hosts(|id| all.contains_key(&id));
        let Some(right) = right else {
            let urls: BTreeSet<_> = all.values().map(|other| other.urls.join(",")).collect();
            let urls: Vec<_> = urls.into_iter().collect();
            return format!(
                "to continue with this monitor, run `pgtandem-keeper attach --pgdata DIR --monitor URL` with its URL on {there}, then stop the monitor at {}",
                urls.join(" and ")
            );
        };
        let url = right.urls.join(",");
        let here = self.hosts(|id| !all.contains_key(&id));
        let first = if here.is_empty() {
            String::new()
        } else {
            format!("run `pgtandem-keeper attach --pgdata DIR --monitor {url}` on {here}, then ")
        };
        format!(
            "to continue with the monitor at {url}, {first}stop this monitor; to keep this one, attach {there} to it"
        )
    }

    /// The selected nodes, each with its host.
    fn hosts(&self, is_meant: impl Fn(NodeId) -> bool) -> String {
        let meant = self.nodes.iter().filter(|(id, _)| is_meant(**id));
        let all: Vec<_> = meant.map(|(_, node)| format!("{} ({})", node.host, node.name)).collect();
        all.join(", ")
    }
}
