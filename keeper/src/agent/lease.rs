//! The agent's part of a primary's lease (docs/internals/safety.md, rules 12 and 13): it claims one, adds the replies
//! of the standbys, and passes the status of the server to the guard.

use super::KeeperAgent;
use crate::archive::ArchiveClient;
use crate::clock;
use crate::guard::PrimaryStatus;
use crate::node::look::{LOOK_LIMIT, LocalLook, streaming};
use fsm::node::lease::WriteConditions;
use fsm::node::sites::turn_right;
use fsm::node::view::PersistedState;
use fsm::node::{PostmasterState, StopCheckpoint};
use postgres::session::primary::WalsenderRow;
use shared::goal::NodeGoal;
use shared::ids::Epoch;
use shared::spec::SyncSpec;

impl KeeperAgent {
    /// Claims a lease if this primary may do so (rule 13). The claim is stored before it takes effect, so that it is
    /// made only once.
    pub(super) fn claim_lease(&mut self, has_claimed: bool) {
        let Some(persisted) = self.node.persisted().cloned() else { return };
        if !persisted.may_claim_lease(has_claimed) {
            return;
        }
        if let Err(error) = self.node.persist(|state| state.claimed = true) {
            tracing::error!("cannot store the claim to the lease, so none is claimed: {error}");
            return;
        }
        self.claimed_at = clock::now();
        self.lease.update(|lease| lease.claim(&persisted, self.claimed_at));
    }

    /// After a crash, the standbys can confirm a primary only when it has started and recovered. Until then it accepts
    /// no session, so its claim is not used up.
    pub(super) fn claim_for_recovery(&mut self, look: &LocalLook, has_crashed: bool) {
        if !self.needs_standbys() {
            return;
        }
        let is_closed =
            look.view.process != PostmasterState::Running && self.node.crashes.was_starting();
        let prolongs = is_closed && self.lease.lasts();
        if !self.node.state.claimed {
            if has_crashed || (prolongs && self.needs_proof()) {
                self.claim_lease(false);
            }
        } else if prolongs
            && let Some(persisted) = self.node.persisted().filter(|it| it.is_primary())
        {
            self.lease.update(|lease| lease.claim(persisted, clock::now()));
        }
    }

    pub(super) fn may_write(&self, is_heard: bool) -> bool {
        if self.node.running().is_none() && self.may_be_replaced() {
            return false;
        }
        let written_spec = self.node.written_spec();
        let conditions = WriteConditions {
            holds_lease: self.lease.lasts(),
            is_heard,
            is_running: self.node.running().is_some(),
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
        self.node.warnings.insert("site", warning.to_owned());
    }

    /// Whether a commit on this node waits for a standby.
    pub(super) fn needs_standbys(&self) -> bool {
        self.node.written_spec().is_some_and(|spec| !spec.is_asynchronous())
    }

    /// Whether an operator has suspended the lease. This applies only to a primary under an asynchronous spec: no
    /// other node can be elected then.
    pub(super) fn is_suspended(&self) -> bool {
        if !self.node.state.suspended {
            return false;
        }
        let is_asynchronous = self.node.written_spec().is_some_and(|spec| spec.is_asynchronous());
        is_asynchronous && self.node.persisted().is_some_and(PersistedState::is_primary)
    }

    /// The epoch in which this node serves as the primary. `None` while its lease is only claimed: another node may
    /// have replaced it, so clients must not be sent here until the monitor or the standbys have confirmed it.
    fn primary_epoch(&self, look: &LocalLook) -> Option<Epoch> {
        let persisted = self.node.persisted()?;
        let is_ready = look.view.is_primary() && look.view.process == PostmasterState::Running;
        // The proof also clears the stored claim, but storing that can fail.
        let is_proven = !self.node.state.claimed || self.lease.is_proven();
        // A primary that drains takes all clients during its checkpoint, which may last minutes.
        let is_primary =
            persisted.is_primary() || look.view.stop_checkpoint != StopCheckpoint::Done;
        let serves = is_primary && is_ready && is_proven && self.is_backed(look);
        serves.then_some(persisted.assignment.epoch)
    }

    /// Whether enough standbys stream for the spec in force. If the server does not answer, none is counted.
    fn is_backed(&self, look: &LocalLook) -> bool {
        let streaming = look.streaming().map(|(node, _)| node).collect();
        self.lease.is_backed(self.spec_in_force(look).as_ref(), &streaming)
    }

    pub(super) fn spec_in_force(&self, look: &LocalLook) -> Option<SyncSpec> {
        self.node.persisted()?.in_force(&look.view.file, self.node.seen.sync)
    }

    /// Passes the status of the primary and the replies of its standbys to the guard.
    pub(super) fn note_proofs(&mut self, look: &LocalLook) {
        let primary = self
            .node
            .persisted()
            .is_some_and(|persisted| matches!(persisted.assignment.goal, NodeGoal::Primary { .. }));
        let accepted = self.node.persisted().map(|persisted| persisted.assignment.order);
        self.lease.update(|lease| {
            if let Some(accepted) = accepted.filter(|_| !primary && !look.view.is_primary()) {
                lease.end(accepted);
            }
        });
        self.note_replies(&look.walsenders);
        let timers = self.node.persisted().map(|persisted| persisted.assignment.timers);
        self.lease.set_status(PrimaryStatus {
            // An adopted cluster has no lease until pgtandem has confirmed it as the primary.
            writable: look.view.is_primary()
                && self.node.persisted().is_some_and(|persisted| persisted.promoted.is_some()),
            primary_epoch: self.primary_epoch(look),
            in_force: self.spec_in_force(look),
            lease_ms: timers.map_or(0, |timers| timers.lease_ms),
            suspended: self.is_suspended(),
            timers,
        });
        if self.node.state.claimed
            && self.lease.is_proven()
            && let Err(error) = self.node.persist(|state| state.claimed = false)
        {
            tracing::warn!("{error}");
        }
    }

    pub(super) fn note_replies(&self, walsenders: &[WalsenderRow]) {
        let now = clock::now();
        let stamps = streaming(walsenders).filter_map(|(id, it)| Some((id, it.reply_time?)));
        self.lease.update(|lease| stamps.for_each(|(id, at)| lease.saw_reply(id, at, now)));
    }

    pub(super) fn needs_proof(&self) -> bool {
        let has_monitor = self.heard.borrow().unreachable.is_none();
        self.lease.runs_out(has_monitor)
    }

    /// Requests replies from the standbys if the lease is about to end. Skipped if the server has not answered:
    /// waiting for it would delay the monitor's assignments.
    pub(super) async fn ask_for_proof(&mut self, look: &LocalLook) {
        if self.needs_proof() && look.view.server.is_some() {
            drop(tokio::time::timeout(LOOK_LIMIT, self.node.ask_for_replies()).await);
        }
    }
}
