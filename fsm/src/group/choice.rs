//! The results of an election, and the conditions for one without a proof (rule 12).
//!
//! With loss accepted, the monitor waits for a live node that may have more WAL: while it replays, and else for at most
//! `drain-timeout`. While one that is delayed or in maintenance has more, the request is refused and an open election
//! waits. If no log proves anything (rules 11 and 19), it elects the best one by its numbers. The operator has to state
//! that the old primary is fenced (`--fenced`) if standbys on which it could still count are not sealed, if it was
//! granted a lease without end (it was alone), or if it has an asynchronous spec and its PostgreSQL has answered after
//! the lease. A monitor that restarts forgets that, so with `max-data-loss` or after a promise it also needs `--fenced`
//! until that primary has reported. A refused connection replaces none of this, since a firewall refuses connections
//! too.

use super::snapshot::GroupSnapshot;
use super::view::{NodeEvidence, ProbeResult};
use crate::Millis;
use shared::ids::NodeId;
use shared::lsn::LogPosition;
use std::collections::{BTreeMap, BTreeSet};

/// The current result of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ElectionChoice {
    /// This node holds every acknowledged commit and can be elected.
    Elect {
        /// The new primary.
        candidate: NodeId,
        /// The witnesses that prove it, with their positions.
        witnesses: BTreeMap<NodeId, LogPosition>,
    },
    /// The preferred candidate lacks WAL that `source` has, and fetches it first.
    Forward {
        /// The node that fetches.
        candidate: NodeId,
        /// The node that has more WAL.
        source: NodeId,
        /// The position up to which it fetches.
        target: LogPosition,
    },
    /// No node is elected yet.
    Wait(ElectionWait),
}

/// Why no node is elected yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ElectionWait {
    /// These live nodes have not answered yet, and the grace period has not ended; or they are in crash recovery, and
    /// the candidate needs their WAL.
    Answers(BTreeSet<NodeId>),
    /// These witnesses are not enough; any of these nodes would help.
    Witnesses(BTreeSet<NodeId>),
    /// The witnesses are enough, but none of them can be promoted and has every commit.
    Candidate,
    /// Data loss was accepted, but a primary that was cut off may still hold a lease.
    Lease,
    /// Data loss was accepted, but these standbys could still acknowledge commits for the old primary.
    Fencing(BTreeSet<NodeId>),
}

impl GroupSnapshot<'_> {
    pub(crate) fn is_sealed(&self, id: NodeId) -> bool {
        self.view.is_sealed(id, self.record.ticket)
    }

    /// Whether a primary that others reach has not heard of the election, and still holds a lease. It acknowledges
    /// nothing, but its `/primary` answers 200 until the lease ends.
    pub(super) fn may_attract_clients(&self, id: NodeId) -> bool {
        let is_reached = self.view.nodes.get(&id).is_some_and(|evidence| {
            let mut probes = evidence.peers.values().chain([&evidence.keeper]);
            probes.any(|it| matches!(it.newer_than(evidence.reported_at), ProbeResult::Answered(_)))
        });
        is_reached
            && self.now.mono < self.view.leases_end
            && !self.is_sealed(id)
            && !self.lacks_keeper(id)
    }

    /// When a primary that may need no standby for its commits has answered a probe, if that was after its last report.
    /// Only its keeper ends its lease, and it may have none (C65).
    pub(crate) fn asynchronous_primary_answered_at(&self) -> Option<Millis> {
        let evidence = self.asynchronous_primary()?;
        match evidence.postgres.newer_than(evidence.reported_at) {
            ProbeResult::Answered(at) => Some(at),
            ProbeResult::Unknown | ProbeResult::Refused(_) | ProbeResult::Silent(_) => None,
        }
    }

    /// Whether such a primary may have outlived its lease. If it no longer answers, it may only be cut off (C73).
    pub(crate) fn has_unguarded_primary(&self) -> bool {
        self.asynchronous_primary().is_some_and(|evidence| {
            // An earlier monitor process may have seen that. A promise may be older than the clock of this host.
            let is_unknown = evidence.report.is_none()
                && (self.loss_limit().is_some() || self.promised_at().is_some());
            // While it served by promises, its keeper may have died unseen.
            evidence.is_unguarded || is_unknown || self.has_promises_after(evidence.reported_at)
        })
    }

    fn asynchronous_primary(&self) -> Option<&NodeEvidence> {
        let primary = self.record.primary?;
        let mut specs = self.record.specs.iter();
        let commits_alone = specs.any(|spec| spec.primary == primary && spec.is_asynchronous());
        if commits_alone { self.view.nodes.get(&primary) } else { None }
    }
}

/// Rule 12: without proof, the election waits until no lease can be held any more. Also, the old primary must not be
/// able to prove itself by standbys that are not sealed, unless the operator states that it is fenced. A refused
/// connection replaces neither condition, since a firewall refuses them too (C68).
pub(super) fn choose_with_loss(
    group: &GroupSnapshot<'_>,
    fenced: bool,
    candidate: NodeId,
    witnesses: BTreeMap<NodeId, LogPosition>,
) -> ElectionChoice {
    let old = group.record.primary;
    // The seal is enough, even if the log has no position: the node acknowledges nothing any more.
    let is_sealed = old.is_none_or(|id| id == candidate || group.is_sealed(id));
    if fenced || is_sealed {
        return ElectionChoice::Elect { candidate, witnesses };
    }
    let free = free_standbys(group);
    if !free.is_empty() || group.view.unlimited_lease || group.has_unguarded_primary() {
        return ElectionChoice::Wait(ElectionWait::Fencing(free));
    }
    if group.now.mono < group.view.leases_end {
        return ElectionChoice::Wait(ElectionWait::Lease);
    }
    match group.asynchronous_primary_answered_at() {
        Some(at) if at < group.view.leases_end => ElectionChoice::Wait(ElectionWait::Lease),
        Some(_) => ElectionChoice::Wait(ElectionWait::Fencing(BTreeSet::new())),
        None => ElectionChoice::Elect { candidate, witnesses },
    }
}

/// The standbys that could still acknowledge commits for the old primary.
fn free_standbys(group: &GroupSnapshot<'_>) -> BTreeSet<NodeId> {
    let mut free = BTreeSet::new();
    for spec in &group.record.specs {
        let unsealed = spec.standbys.iter().copied().filter(|id| !group.is_sealed(*id));
        let unsealed: Vec<_> = unsealed.collect();
        let is_of_old_primary = group.record.primary == Some(spec.primary);
        if is_of_old_primary && !spec.is_asynchronous() && unsealed.len() >= spec.required {
            free.extend(unsealed);
        }
    }
    free
}
