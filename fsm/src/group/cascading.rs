//! Cascading replication: when a node moves to its configured standby, and what keeps it at the primary.
//!
//! The record has both the configured upstream (`replicate-from`) and the current one ([`CascadeState`]); the rules
//! that move a node are in `rules/cascading`. A node that streams from a standby is in no sync set, so no commit
//! waits for it. Every epoch begins with all nodes at the primary.
//!
//! The upstream may be a standby W.
//!
//! - The follower's log must be a prefix of the history of the assigned epoch, as always. W has to confirm that it is
//!   in recovery, has the group's system identifier, and streams the epoch's timeline through the slot of its own
//!   current admission. Then W's log is a prefix of the same history.
//! - The follower creates its slot on W *and then checks again* that W still is such a standby. Only then is it
//!   admitted. W could be promoted in between.
//! - Every change of the upstream is a new admission under a higher ticket, so no slot name exists on two upstreams.
//! - Copies and rewinds never come from W. A node that cannot stream from W waits until the monitor assigns it to the
//!   primary (C15).
//! - W admits the members that its assignment lists, like a primary. If W is elected, these admissions are older than
//!   the decision and end before any standby can acknowledge for W (rule 9, step 1). Otherwise a follower could stay
//!   connected with WAL of the old primary that W never had, and its position would count for commits that it lacks
//!   (C20).
//! - A node that streams from a standby is in no spec of the epoch. It moves to the standby only after a spec without
//!   it has been confirmed, and is added to a spec only after it was assigned to the primary again. Each new epoch
//!   begins with all nodes assigned to the primary. So rules 5 and 9 need no exception: such a node can be a witness,
//!   but never acknowledges commits.
//!
//! [`CascadeState`]: shared::goal::CascadeState

use super::eligibility::NodeJob;
use super::snapshot::GroupSnapshot;
use shared::ids::NodeId;

/// The delay before the next attempt doubles this many times at most, up to sixteen node timeouts.
const MOST_DOUBLINGS: u8 = 4;

impl GroupSnapshot<'_> {
    /// The standby to which a node should move, while it still streams from the primary.
    pub(crate) fn next_upstream(&self, id: NodeId) -> Option<NodeId> {
        let record = self.record;
        let node = self.node(id)?;
        let upstream = node.cascade.replicate_from?;
        let is_at_primary = node.cascade.upstream.is_none() && record.primary != Some(id);
        if !is_at_primary || record.primary == Some(upstream) {
            return None;
        }
        if node.joined.is_some() || !node.is_in_service() || self.leads_to(upstream, id) {
            return None;
        }
        if self.kept_at_primary(id, upstream).is_some() {
            return None;
        }
        let node_timeout_ms = self.timers.node_timeout_ms;
        let doublings = u32::from(node.cascade.failed_attempts.min(MOST_DOUBLINGS));
        let own_timeout_ms = match node.cascade.failed_attempts {
            0 => 0,
            _ => node_timeout_ms.saturating_mul(1 << doublings),
        };
        let is_ready = self.is_reporting(upstream)
            && self.is_reporting(id)
            && self.streaming_for(upstream) >= Some(node_timeout_ms)
            && self.streaming_for(id) >= Some(own_timeout_ms)
            && self.is_close(id);
        is_ready.then_some(upstream)
    }

    /// Why a node stays at the primary although `replicate-from` names a standby, if waiting alone does not help.
    pub(crate) fn kept_at_primary(&self, id: NodeId, upstream: NodeId) -> Option<String> {
        if let Some(why) = self.cannot_send(upstream).or_else(|| self.cannot_follow_standby(id)) {
            return Some(why);
        }
        if let Some(operation) = &self.record.operation {
            return Some(format!("operation {} is in progress", operation.id));
        }
        let is_needed = !self.can_be_spared(id);
        is_needed.then(|| "too few other standbys are available for commits to wait for".to_owned())
    }

    /// Why no standby can stream from this node, if that is certain already.
    pub(crate) fn cannot_send(&self, id: NodeId) -> Option<String> {
        let Some(node) = self.node(id) else {
            return Some(format!("{} has left the cluster", self.record.name_of(id)));
        };
        Some(self.ineligible(id, NodeJob::Upstream)?.describe(&node.name))
    }

    /// Why this node cannot stream from a standby, if that is certain already.
    pub(crate) fn cannot_follow_standby(&self, id: NodeId) -> Option<String> {
        let node = self.node(id)?;
        Some(self.ineligible(id, NodeJob::Downstream)?.describe(&node.name))
    }

    /// Whether following `replicate-from` upwards from one node reaches the other.
    pub(crate) fn leads_to(&self, from: NodeId, to: NodeId) -> bool {
        let mut at = Some(from);
        // No chain is longer than the number of nodes.
        for _ in 0..=self.record.nodes.len() {
            if at == Some(to) {
                return true;
            }
            at = at.and_then(|id| self.node(id)?.cascade.replicate_from);
        }
        false
    }

    /// Whether commits can do without this node: enough other standbys that stay at the primary can be in the sync
    /// set. A move to a standby never makes the group asynchronous.
    pub(crate) fn can_be_spared(&self, id: NodeId) -> bool {
        if self.record.settings.max_data_loss.is_some()
            || self.node(id).is_some_and(|node| !node.preferences.replication_quorum)
        {
            return true;
        }
        let others = self.record.lasting_standbys().filter(|other| *other != id);
        let fit = others.filter(|other| self.is_fit(*other)).count();
        fit >= self.record.number_sync_standbys().max(1)
    }

    /// How long a node has been streaming, by its own reports.
    fn streaming_for(&self, id: NodeId) -> Option<u64> {
        let since = self.view.nodes.get(&id)?.streaming_since?;
        Some(self.now.mono.since(since))
    }

    /// How long a node has not been streaming, by its own reports and as far as this monitor has observed it.
    pub(crate) fn idle_for(&self, id: NodeId) -> Option<u64> {
        let since = self.view.nodes.get(&id)?.idle_since?;
        Some(self.now.mono.since(since.max(self.view.watching_since)))
    }
}
