//! Stores what the monitor and the operator have sent, before the keeper acts on it.

use super::KeeperAgent;
use crate::disk::disk;
use crate::pgconfig::inherited::disown_for;
use fsm::node::stored_right::{LeaseWaiver, StoredRight, WaiverFacts};
use fsm::node::view::{LogEvent, OutOfOrder, PersistedState};
use postgres::datadir::DirectoryContents;

impl KeeperAgent {
    /// Stores the configured monitor and whether the lease is suspended. An operator suspends the lease if the
    /// monitor is lost; the suspension ends when another monitor has answered.
    pub(super) fn follow_attachment(&mut self) {
        let attachment = self.channels.attachment.borrow().clone();
        let mut right = self.stored_right();
        right.update_waiver(WaiverFacts {
            is_detached: attachment.detached.is_some(),
            fenced_at: attachment.fenced,
            has_answer: self.channels.link.borrow().since_attached,
            is_proven: self.lease.right().is_proven(),
        });
        if right.waiver != LeaseWaiver::None && self.stored_right().waiver == LeaseWaiver::None {
            tracing::warn!(
                "lease suspended: under an asynchronous spec this primary continues without one until a monitor answers"
            );
        }
        let given: Vec<_> =
            self.node.local().config().monitors.iter().map(ToString::to_string).collect();
        let listed = self.channels.link.borrow().listed.clone();
        let rank =
            self.channels.link.borrow().answer.as_ref().and_then(|answer| answer.monitor_rank);
        let needed_tokens = self
            .channels
            .link
            .borrow()
            .answer
            .as_ref()
            .and_then(|answer| answer.needed_tokens.clone());
        let stored = self.node.local_mut().persist(|state| {
            state.right = right;
            state.needed_tokens = needed_tokens.or(state.needed_tokens.take());
            state.apply_attachment(&attachment, &given);
            if let Some(urls) = listed.of(&attachment) {
                state.monitors = urls.to_vec();
                state.monitor_rank = rank.or(state.monitor_rank);
                state.set_authority(listed.authority.clone());
            }
        });
        if let Err(error) = stored {
            tracing::error!("{error}");
        }
    }

    /// Accepts the newest assignment. It is stored before the keeper acts on it.
    pub(super) fn accept_assignment(&mut self) {
        let link_state = self.channels.link.borrow_and_update().clone();
        let Some(answer) = link_state.answer else { return };
        // A lease granted before the claim does not show the present state of the group.
        let granted = answer.lease.is_some() && link_state.at > Some(self.claimed_at);
        if granted {
            self.store_right(StoredRight::confirm);
        }
        if let Some(passwords) = &answer.passwords {
            self.node.accept_passwords(passwords);
        }
        self.node.backoff().assigned(&answer.assignment);
        match PersistedState::accept(self.node.persisted(), &answer.assignment) {
            Ok(None) => {}
            Ok(Some(mut next)) => {
                if let Err(error) =
                    disown_for(self.node.local(), self.node.server(), &next.assignment)
                {
                    return tracing::error!("cannot carry out the assignment: {}", error.in_full());
                }
                next.own = Some(self.node.local().id());
                let dir = &self.node.server().instance().data_dir;
                if self.node.persisted().is_none()
                    && matches!(disk(|| dir.contents()), DirectoryContents::Cluster { .. })
                {
                    let former = self.node.local().state().former_log;
                    next.record(former.map_or(LogEvent::Joined, LogEvent::Rejoined));
                }
                let (goal, epoch) = (next.assignment.goal_state, next.assignment.epoch);
                let before = self.node.persisted().map(|p| p.assignment.goal_state);
                if let Err(error) = self
                    .node
                    .local_mut()
                    .persist(|state| (state.persisted, state.former_log) = (Some(next), None))
                {
                    tracing::error!("cannot carry out the assignment: {error}");
                    return;
                }
                if before != Some(goal) {
                    tracing::info!(
                        node.id = self.node.local().id().0,
                        epoch = epoch.0,
                        "the goal is {goal}"
                    );
                }
            }
            Err(OutOfOrder) => {
                tracing::warn!("{OutOfOrder}: ticket {}", answer.assignment.order.ticket);
            }
        }
    }
}
