//! A primary that was down when its keeper started. It serves after the monitor, or else all other nodes, have
//! confirmed the end of its log. `fsm::node::returning` has the rule.

use super::KeeperAgent;
use crate::clock;
use crate::limits::SQL_LIMIT;
use fsm::Millis;
use fsm::node::returning::ReturnEvidence;
use fsm::node::word::KeeperAttachment;
use fsm::node::{LocalData, LocalView};
use postgres::session::overview::ServerRole;
use postgres::session::{PostgresSession, SessionTarget};
use shared::ids::NodeId;
use shared::lsn::Lsn;
use std::collections::BTreeMap;
use tokio::task::JoinSet;

/// How often the nodes are queried that have not answered.
const ASK_AGAIN_MS: u64 = 250;
const SET_BACK: &str = "set back";

/// The state of a primary that waits for a confirmation.
#[derive(Debug, Default)]
pub struct PrimaryReturn {
    /// They cannot receive more from this node while it is down.
    standbys: BTreeMap<NodeId, Lsn>,
    questions: JoinSet<Option<(NodeId, Lsn)>>,
    asked_at: Option<Millis>,
    /// Each member has had the time for an answer.
    has_asked_all: bool,
}

impl KeeperAgent {
    /// Whether the end of the log still has to be confirmed.
    pub(super) fn is_returning(&mut self, view: &LocalView) -> bool {
        if self.returning.is_some() && (!self.may_be_set_back(view) || self.is_confirmed(view)) {
            self.returning = None;
            self.node.local().notices().clear(SET_BACK);
        }
        self.returning.is_some()
    }

    fn may_be_set_back(&self, view: &LocalView) -> bool {
        let Some(persisted) = self.node.persisted() else { return false };
        let link_state = self.channels.link.borrow();
        let has_answer =
            link_state.answer.as_ref().is_some_and(|it| *it.assignment == persisted.assignment);
        persisted.may_be_set_back(view, has_answer) && !(has_answer && link_state.knows_end)
    }

    fn is_confirmed(&mut self, view: &LocalView) -> bool {
        let extent =
            if view.established().is_some() { self.node.server().log().extent } else { None };
        let Some(extent) = extent else {
            if matches!(view.data, LocalData::Present { .. }) {
                let why = "the end of its WAL cannot be read from pg_wal";
                self.node.server_mut().record_start_failure(Some(why));
            }
            return false;
        };
        let is_early =
            self.node.persisted().is_some_and(|it| self.contact().awaits_first_answer(it));
        if is_early || self.channels.link.borrow().answer.is_some() {
            return false;
        }
        self.ask_standbys(extent.written);
        self.warn_of_longer_logs(extent.written);
        let both = self.returning.as_ref().zip(self.node.persisted());
        both.is_some_and(|(returning, persisted)| {
            let evidence = ReturnEvidence {
                written: extent.written,
                standbys: &returning.standbys,
                spec: view.file.spec.as_ref(),
                attachment: self.attachment(),
            };
            let skips_nodes = evidence.attachment == KeeperAttachment::OthersFenced;
            evidence.confirms(persisted) && (returning.has_asked_all || !skips_nodes)
        })
    }

    fn warn_of_longer_logs(&self, written: Lsn) -> Option<()> {
        let (id, _) = self.returning.as_ref()?.standbys.iter().find(|(_, end)| **end > written)?;
        let name = &self.node.persisted()?.assignment.member(*id)?.name;
        let text = format!(
            "{name} has more WAL than this primary, which was set back: only a monitor can continue, and `detach` does not help"
        );
        self.node.local().notices().warn(SET_BACK, text);
        Some(())
    }

    fn ask_standbys(&mut self, written: Lsn) {
        let words = self.words();
        let (Some(returning), now) = (&mut self.returning, clock::now()) else { return };
        while let Some(answer) = returning.questions.try_join_next() {
            returning.standbys.extend(answer.ok().flatten());
        }
        returning.standbys.extend(words.left_behind());
        returning.has_asked_all |= returning.asked_at.is_some() && returning.questions.is_empty();
        let is_early = returning.asked_at.is_some_and(|at| now.since(at) < ASK_AGAIN_MS);
        let Some(persisted) = self.node.persisted() else { return };
        if is_early || !returning.questions.is_empty() {
            return;
        }
        returning.asked_at = Some(now);
        for member in &persisted.assignment.members {
            if member.id != self.node.local().id() && !returning.standbys.contains_key(&member.id) {
                returning.questions.spawn(end_of(
                    member.id,
                    self.node.local().replicator_at(member),
                    written,
                ));
            }
        }
    }
}

/// `None` also while a standby replays after its start and has not passed `written`: the end of its log is unknown then.
async fn end_of(id: NodeId, target: SessionTarget, written: Lsn) -> Option<(NodeId, Lsn)> {
    let session = PostgresSession::connect(&target, SQL_LIMIT).await.ok()?;
    match session.overview().await.ok()?.role {
        ServerRole::Standby(standby) => {
            let end = standby.end()?;
            (standby.received.is_some() || end > written).then_some((id, end))
        }
        ServerRole::Primary { .. } => None,
    }
}
