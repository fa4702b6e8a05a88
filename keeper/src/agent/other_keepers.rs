//! A keeper without a monitor asks the other keepers for their epoch and their word (docs/internals/safety.md, rules 32
//! and 33).
//!
//! What must hold: only the answer of a member with the same cluster counts. A missing answer changes nothing.

use super::KeeperAgent;
use super::returning::LogEnds;
use crate::certificate::CertificateWatch;
use crate::clock;
use crate::fencing::guard::LeaseGuard;
use crate::link::state::LinkState;
use crate::peer::cluster_of;
use fsm::node::LocalView;
use fsm::node::right::{GuardFacts, RightSource};
use fsm::node::view::PersistedState;
use fsm::node::word::{KeeperAttachment, MemberWords, MonitorContact, StoredAssignment};
use program::tasks::{OwnedTask, spawn_owned};
use shared::goal::GroupMember;
use tokio::sync::watch::{Receiver, Sender};

const NOTICE: &str = "later epoch";
const WARNING: &str = "another node was elected, so PostgreSQL stays stopped here until a monitor answers; if this node is detached, run `pgtandem-keeper attach --monitor URL`";

/// One task for each member, for as long as the assignment is the same.
#[derive(Debug)]
pub(super) struct KeeperWatch {
    questions: MemberQuestions,
    _tasks: Vec<OwnedTask<()>>,
}

#[derive(Clone, Debug)]
struct MemberQuestions {
    own: PersistedState,
    certificate: CertificateWatch,
    lease: LeaseGuard,
    link: Receiver<LinkState>,
    words: Sender<MemberWords>,
    log_ends: LogEnds,
    /// The last observation. The next one may wait for a suspended server.
    view: Sender<Option<LocalView>>,
}

impl KeeperAgent {
    /// Continues with the finding of an earlier process.
    pub(super) fn recall_later_epoch(&self) {
        if self.stored_right().is_replaced() {
            self.lease.update(|lease| lease.saw_later_epoch(clock::now()));
        }
    }

    /// Publishes the word of this keeper, and applies those of the others.
    pub(super) fn exchange_words(&mut self, view: &mut LocalView) {
        let attachment = self.attachment();
        let contact = MonitorContact::new(attachment, self.channels.link.borrow().answer.as_ref());
        let needs_mark = self.channels.word.borrow().needs_mark(view, contact);
        self.store_right(|right| right.may_have_promised = needs_mark);
        let Some(own) = self.node.persisted() else { return };
        let is_replaced = self.lease.is_replaced();
        self.channels.word.send_modify(|word| {
            word.set_mark(self.stored_right().may_have_promised);
            word.observe(own, view, contact, clock::now());
        });
        if let Some(watch) = &self.keepers {
            watch.questions.view.send_replace(Some(view.clone()));
        }
        let words = self.words();
        self.lease.update(|lease| lease.set_by_words(words.lease_end(own, view)));
        view.stored_assignment = if is_replaced {
            StoredAssignment::Outdated
        } else {
            words.stored_assignment(own, attachment)
        };
    }

    pub(super) fn words(&self) -> MemberWords {
        self.keepers.as_ref().map_or_default(|watch| watch.questions.words.borrow().clone())
    }

    pub(super) fn attachment(&self) -> KeeperAttachment {
        self.stored_right().attachment(self.channels.link.borrow().unreachable.is_some())
    }

    fn ask_keepers(&self, own: &PersistedState) -> KeeperWatch {
        let questions = MemberQuestions {
            own: own.clone(),
            certificate: self.node.local().watch_certificate(),
            lease: self.lease.clone(),
            link: self.channels.link.clone(),
            words: Sender::default(),
            log_ends: self.log_ends.clone(),
            view: Sender::default(),
        };
        let members = own.assignment.members.iter().cloned();
        let tasks = members.map(|member| spawn_owned(questions.clone().repeat(member)));
        let tasks = self.channels.reporting.create(|| tasks.collect());
        KeeperWatch { questions, _tasks: tasks }
    }

    pub(super) fn watch_keepers(&mut self) {
        let local = self.node.local();
        let asks = local.is_primary() || self.channels.link.borrow().answer.is_none();
        let own = if asks { local.persisted() } else { None };
        let before = self.keepers.as_ref().map(|watch| &watch.questions.own);
        let [own_role, role_before] =
            [own, before].map(|state| state.map(|it| (&it.assignment, it.is_primary())));
        if own_role != role_before {
            self.keepers = own.map(|own| self.ask_keepers(own));
        }
        let is_replaced = self.lease.is_replaced();
        if is_replaced {
            local.notices().warn(NOTICE, WARNING.to_owned());
        } else {
            local.notices().clear(NOTICE);
        }
        self.store_right(|right| right.set_replaced(is_replaced));
    }
}

impl MemberQuestions {
    /// A PostgreSQL that hangs must not delay the words of its keeper, which expire.
    async fn repeat(self, member: GroupMember) {
        let pause = self.own.assignment.timers.report_interval() / 2;
        tokio::join!(self.repeat_for_word(&member), self.log_ends.repeat(member.id, pause));
    }

    async fn repeat_for_word(&self, member: &GroupMember) {
        let timers = self.own.assignment.timers;
        // An asynchronous primary has no proof but these promises. The monitor renews a lease while half of it is left.
        let margin_ms = self.own.address_for_promises().map_or(0, |_| timers.lease_ms * 2 / 5);
        while !self.words.borrow().is_final(member.id) {
            // Before the first answer, a lease is only claimed.
            let has_answer = self.link.borrow().answer.is_some();
            let is_granted = |ms| {
                let then = clock::now().plus(margin_ms + ms);
                has_answer
                    && self.lease.right_at(then, GuardFacts::default()).is_by(RightSource::Lease)
            };
            if !is_granted(0) && !self.lease.is_replaced() {
                self.ask(member).await;
            }
            let is_fresh =
                self.lease.right().until > Some(clock::now().plus(timers.lease_ms * 7 / 8));
            let share = if is_granted(timers.report_interval_ms) || is_fresh { 1 } else { 2 };
            tokio::time::sleep(timers.report_interval() / share).await;
        }
    }

    async fn ask(&self, member: &GroupMember) {
        let certificate = self.certificate.borrow().clone();
        let asked = clock::now();
        let Some(found) = cluster_of(member, &self.own, certificate.as_deref()).await else {
            return;
        };
        let epoch = found.epoch;
        self.words.send_modify(|words| words.record_epoch(&self.own, epoch));
        if epoch > self.own.assignment.epoch
            && self.own.is_primary()
            && Some(member.id) != self.own.own
        {
            tracing::warn!(
                epoch = epoch.0,
                "{} is in epoch {epoch}, so this node is not the primary any more",
                member.name
            );
            self.lease.update(|lease| lease.saw_later_epoch(clock::now()));
        } else if let Some(word) = found.word {
            self.words.send_modify(|words| words.record(&self.own, member.id, word, asked));
            let words = self.words.borrow().clone();
            let view = self.view.borrow();
            self.lease.update(|lease| {
                lease.add_promises(words.promised_until(&self.own));
                lease.set_by_words(view.as_ref().and_then(|it| words.lease_end(&self.own, it)));
            });
        }
    }
}
