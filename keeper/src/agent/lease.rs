//! The agent's part of a primary's lease (docs/internals/safety.md, rules 12 and 13): it claims one, adds the replies
//! of the standbys, and passes the status of the server to the guard.
//!
//! A primary also claims a lease if PostgreSQL ends by itself while it has the right to serve. The standbys can prove
//! it only after its start and crash recovery, in which it accepts no session, so the claimed lease counts from their
//! end.
//!
//! With `max-data-loss`, an election relies on the end of the granted lease. So a keeper that reaches no monitor at its
//! start claims none. It suspends a running primary if the answer to its join takes more than an eighth of a lease, and
//! stops it if neither a monitor nor all other keepers answer within a lease, or the node was replaced. After the
//! answer of a monitor, it claims one. Until its first report, the monitor then accepts no loss by itself.
//!
//! A keeper that has just started first waits for an answer or an error, for at most a quarter of a lease. So a primary
//! that was replaced does not start as one while a monitor can be reached.
//!
//! Only the answer to a report that was sent after the claim counts as a grant. With an older one, a primary that is
//! cut off could claim again and again. `/primary` answers 503 while the primary has only a claimed lease.

use super::KeeperAgent;
use crate::archive::ArchiveClient;
use crate::clock;
use crate::fencing::guard::PrimaryStatus;
use crate::limits::QUERY_LIMIT;
use crate::pgconfig::managed::written_spec;
use crate::replication::replicas::request_replies;
use crate::roles::streaming;
use crate::server::facts::NodeObservation;
use fsm::node::lease::{RecoveryClaim, RecoveryConditions, WriteConditions};
use fsm::node::sites::turn_right;
use fsm::node::stored_right::{LeaseWaiver, StoredRight};
use fsm::node::view::PersistedState;
use fsm::node::{PostmasterState, StopCheckpoint, SyncProgress};
use fsm::replaceable::Replaceability;
use postgres::session::primary::WalsenderRow;
use shared::goal::NodeGoal;
use shared::ids::{Epoch, NodeId};
use shared::spec::SyncSpec;

impl KeeperAgent {
    pub(super) fn stored_right(&self) -> StoredRight {
        self.node.local().state().right
    }

    /// For a change that nothing waits for. If the write fails, the next observation repeats it.
    pub(super) fn store_right(&mut self, change: impl FnOnce(&mut StoredRight)) {
        let mut right = self.stored_right();
        change(&mut right);
        if right != self.stored_right()
            && let Err(error) = self.node.local_mut().persist(|state| state.right = right)
        {
            tracing::warn!("{error}");
        }
    }

    /// Claims a lease if this primary may do so (rule 13). The claim is stored before it takes effect, so that it is
    /// made only once.
    pub(super) fn claim_lease(&mut self) {
        let Some(persisted) = self.node.persisted().cloned() else { return };
        if !persisted.may_claim_lease(self.stored_right().has_claimed()) {
            return;
        }
        if let Err(error) = self.node.local_mut().persist(|state| state.right.claim()) {
            tracing::error!("cannot store the claim to the lease, so none is claimed: {error}");
            return;
        }
        self.claimed_at = clock::now();
        self.lease.update(|lease| lease.claim(&persisted, self.claimed_at));
    }

    /// A slow first observation must not use up the claim of this process: its first report comes only afterwards.
    fn count_claim_from_now(&self) {
        let is_limited = self.claimed_at != fsm::Millis(0) && self.lease.right().until.is_some();
        if let Some(own) = self.node.persisted()
            && is_limited
            && own.claims_after_first_observation()
        {
            self.lease.update(|lease| lease.claim(own, clock::now()));
        }
    }

    pub(super) fn claim_for_recovery(&mut self, observed: &NodeObservation) {
        let Some(persisted) = self.node.persisted() else { return };
        let written_spec = written_spec(self.node.server());
        let conditions = RecoveryConditions {
            written_spec: written_spec.as_ref(),
            has_claimed: self.stored_right().has_claimed(),
            has_crashed: observed.has_crashed,
            is_starting: observed.view.process != PostmasterState::Running
                && self.node.server().crashes().was_starting(),
            holds_lease: self.lease.right().lasts(),
            needs_proof: self.needs_proof(),
        };
        match conditions.claim(persisted) {
            Some(RecoveryClaim::First) => self.claim_lease(),
            Some(RecoveryClaim::Prolonged) => {
                self.lease.update(|lease| lease.claim(persisted, clock::now()));
            }
            None => {}
        }
    }

    pub(super) fn may_write(&self, has_answer: bool) -> bool {
        if self.node.server().running().is_none() && self.may_be_replaced() {
            return false;
        }
        let written_spec = written_spec(self.node.server());
        let conditions = WriteConditions {
            holds_lease: self.lease.right().lasts(),
            has_answer,
            is_running: self.node.server().running().is_some(),
            written_spec: written_spec.as_ref(),
        };
        conditions.allow()
    }

    /// Whether another site may have taken over while this node was down. The archive shows that.
    fn may_be_replaced(&self) -> bool {
        let assignment = self.node.persisted().map(|persisted| &persisted.assignment);
        let has_site = assignment.is_some_and(|assignment| assignment.site.is_some());
        has_site && self.archive.as_ref().is_some_and(ArchiveClient::is_unread)
    }

    /// A keeper without archive options cannot renew the lease of its site (rule 24).
    pub(super) fn obey_site_without_archive(&mut self) {
        let site = self.node.persisted().and_then(|it| it.assignment.site.as_deref());
        let (Some(site), None) = (site, &self.archive) else { return };
        self.lease.update(|lease| lease.set_turn(turn_right(site, &site.terms, None)));
        let warning = "this keeper has no archive, so it cannot notice a takeover by the other site: start it with the archive options";
        self.node.local().notices().warn("site", warning.to_owned());
    }

    /// Whether an operator has waived the lease.
    pub(super) fn is_waived(&self) -> bool {
        let right = self.stored_right();
        // The file is read only beside a waiver.
        right.waiver != LeaseWaiver::None
            && self.node.persisted().is_some_and(|own| {
                right.waives_lease(own, written_spec(self.node.server()).as_ref())
            })
    }

    /// The epoch in which this node serves as the primary. `None` while its lease is only claimed: another node may
    /// have replaced it, so clients must not be sent here until the monitor or the standbys have confirmed it.
    fn primary_epoch(&self, observed: &NodeObservation) -> Option<Epoch> {
        let persisted = self.node.persisted()?;
        let is_ready =
            observed.view.is_primary() && observed.view.process == PostmasterState::Running;
        // A primary that drains takes all clients during its checkpoint, which may last minutes.
        let is_primary =
            persisted.is_primary() || observed.view.stop_checkpoint != StopCheckpoint::Done;
        // If the server does not answer, no standby is counted.
        let streaming = observed.streaming().map(|(node, _)| node).collect();
        let admits_clients = self.lease.right().admits_clients(
            self.spec_in_force(observed).as_ref(),
            &streaming,
            self.stored_right().has_claimed(),
        );
        (is_primary && is_ready && admits_clients).then_some(persisted.assignment.epoch)
    }

    pub(super) fn spec_in_force(&self, observed: &NodeObservation) -> Option<SyncSpec> {
        self.node.persisted()?.in_force(&observed.view.file, self.node.sync_progress())
    }

    /// Passes the status of the primary and the replies of its standbys to the guard.
    pub(super) fn record_proofs(&mut self, observed: &NodeObservation) {
        let primary = self
            .node
            .persisted()
            .is_some_and(|persisted| matches!(persisted.assignment.goal, NodeGoal::Primary { .. }));
        let accepted = self.node.persisted().map(|persisted| persisted.assignment.order);
        let is_waived = self.is_waived();
        self.lease.update(|lease| {
            lease.waive(is_waived);
            if let Some(accepted) = accepted
                && !primary
                && !observed.view.is_primary()
            {
                lease.end(accepted);
            }
        });
        self.record_replies(&observed.walsenders);
        if self.lease.status().is_none() {
            self.count_claim_from_now();
        }
        let timers = self.node.persisted().map(|persisted| persisted.assignment.timers);
        self.lease.set_status(PrimaryStatus {
            // An adopted cluster has no lease until pgtandem has confirmed it as the primary.
            writable: observed.view.is_primary()
                && self.node.persisted().is_some_and(|persisted| persisted.promoted.is_some()),
            primary_epoch: self.primary_epoch(observed),
            in_force: self.spec_in_force(observed),
            is_replaced_after_lease: self.node.persisted().is_some_and(|persisted| {
                Replaceability::of_assignment(&persisted.assignment, None).after_lease.is_some()
            }),
            is_only_node: self.node.persisted().is_some_and(PersistedState::is_only_node),
            is_overridden: self.node.sync_progress() == SyncProgress::Overridden,
            admits_standbys_until: self.admits_standbys_until(observed),
            timers,
        });
        if self.lease.right().is_proven() {
            self.store_right(StoredRight::confirm);
        }
    }

    /// No commit ends before the first barrier, and a crowd of clients would delay the logins that it needs.
    fn admits_standbys_until(&self, observed: &NodeObservation) -> Option<fsm::Millis> {
        if observed.view.settled || self.primary_epoch(observed).is_none() {
            return None;
        }
        let end = observed.began.plus(self.node.persisted()?.assignment.timers.node_timeout_ms);
        Some(self.lease.status()?.admits_standbys_until.unwrap_or(end))
    }

    pub(super) fn record_replies(&self, walsenders: &[WalsenderRow]) {
        let now = clock::now();
        let stamps = streaming(walsenders)
            .filter(|(id, _)| !self.is_stalled(*id))
            .filter_map(|(id, it)| Some((id, it.reply_time?)));
        self.lease.update(|lease| stamps.for_each(|(id, at)| lease.saw_reply(id, at, now)));
    }

    /// Small replies may pass a link that loses all WAL. They must not keep a primary running that commits nothing.
    fn is_stalled(&self, standby: NodeId) -> bool {
        let limit_ms = self.node.persisted().map(|it| it.assignment.timers.fresh_report_ms());
        let report = self.channels.outgoing.borrow();
        let mut rows = report.iter().flat_map(|report| &report.replicas);
        rows.any(|row| row.node == standby && Some(row.stalled_ms) > limit_ms)
    }

    pub(super) fn needs_proof(&self) -> bool {
        let has_monitor = self.channels.link.borrow().unreachable.is_none();
        self.lease.runs_out(has_monitor)
    }

    /// Requests replies from the standbys if the lease is about to end. Skipped if the server has not answered:
    /// waiting for it would delay the monitor's assignments.
    pub(super) async fn request_proof(&mut self, observed: &NodeObservation) {
        if self.needs_proof() && observed.view.server.is_some() {
            drop(tokio::time::timeout(QUERY_LIMIT, request_replies(self.node.server_mut())).await);
        }
    }
}
