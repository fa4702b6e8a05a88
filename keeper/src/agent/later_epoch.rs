//! A primary without a lease from the monitor asks the other keepers for their epoch (docs/internals/safety.md, rule 32).
//!
//! What must hold: only the answer of a member with the same cluster stops it. A missing answer changes nothing.

use super::KeeperAgent;
use crate::certificate::CertificateWatch;
use crate::clock;
use crate::fencing::guard::LeaseGuard;
use crate::link::state::LinkState;
use crate::peer::epoch_of;
use crate::task::{self, OwnedTask};
use shared::goal::{Assignment, GroupMember};
use tokio::sync::watch::Receiver;

const NOTICE: &str = "later epoch";
const WARNING: &str = "another node was elected, so PostgreSQL stays stopped here until a monitor answers; if this node is detached, run `pgtandem-keeper attach --monitor URL`";

/// One task for each other member, for as long as the assignment is the same.
#[derive(Debug)]
pub(super) struct EpochWatch {
    assignment: Assignment,
    _tasks: Vec<OwnedTask<()>>,
}

impl KeeperAgent {
    /// Continues with the finding of an earlier process.
    pub(super) fn recall_later_epoch(&self) {
        if self.node.local().state().is_replaced {
            self.lease.update(|lease| lease.saw_later_epoch(clock::now()));
        }
    }

    pub(super) fn watch_epochs(&mut self) {
        let local = self.node.local();
        let assignment = if local.is_primary() { local.assignment().ok() } else { None };
        if self.epochs.as_ref().map(|watch| &watch.assignment) != assignment {
            self.epochs = assignment.map(|assignment| {
                let others = assignment.members.iter().filter(|member| member.id != local.id());
                let tasks = others.map(|member| {
                    task::spawn(watch(
                        member.clone(),
                        assignment.clone(),
                        local.watch_certificate(),
                        self.lease.clone(),
                        self.channels.link.clone(),
                    ))
                });
                EpochWatch { assignment: assignment.clone(), _tasks: tasks.collect() }
            });
        }
        let is_replaced = self.lease.is_replaced();
        if is_replaced {
            local.notices().warn(NOTICE, WARNING.to_owned());
        } else {
            local.notices().clear(NOTICE);
        }
        if local.state().is_replaced != is_replaced
            && let Err(error) =
                self.node.local_mut().persist(|state| state.is_replaced = is_replaced)
        {
            tracing::warn!("{error}");
        }
    }
}

async fn watch(
    member: GroupMember,
    own: Assignment,
    certificate: CertificateWatch,
    lease: LeaseGuard,
    link: Receiver<LinkState>,
) {
    let Some(system) = own.system_identifier else { return };
    loop {
        // Before the first answer, a lease is only claimed.
        let is_granted = link.borrow().answer.is_some() && lease.is_granted();
        if !is_granted && !lease.is_replaced() {
            let certificate = certificate.borrow().clone();
            let found = epoch_of(&member, system, certificate.as_deref()).await;
            if let Some(epoch) = found.filter(|epoch| *epoch > own.epoch) {
                tracing::warn!(
                    epoch = epoch.0,
                    "{} is in epoch {epoch}, so this node is not the primary any more",
                    member.name
                );
                lease.update(|lease| lease.saw_later_epoch(clock::now()));
            }
        }
        tokio::time::sleep(own.timers.report_interval()).await;
    }
}
