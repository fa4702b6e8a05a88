//! A primary that was down when its keeper started. It serves after the monitor, or else all other nodes, have
//! confirmed the end of its log. `fsm::node::returning` has the rule.

use super::KeeperAgent;
use crate::limits::SQL_LIMIT;
use fsm::node::returning::ReturnEvidence;
use fsm::node::word::KeeperAttachment;
use fsm::node::{LocalData, LocalView};
use postgres::session::overview::ServerRole;
use postgres::session::{PostgresSession, SessionTarget};
use shared::ids::NodeId;
use shared::lsn::Lsn;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch::Sender;

const SET_BACK: &str = "set back";

/// Where the logs of the other members end. The task that asks a member for its word asks its PostgreSQL too: a standby
/// that is ahead would release commits whether or not its keeper runs.
#[derive(Clone, Debug, Default)]
pub(super) struct LogEnds(Sender<Option<LogQuestion>>);

/// The question of a primary that waits for a confirmation without a monitor.
#[derive(Clone, Debug)]
struct LogQuestion {
    written: Lsn,
    servers: BTreeMap<NodeId, SessionTarget>,
    /// The members that have had the time for an answer.
    asked: BTreeSet<NodeId>,
    /// A standby cannot receive more from this node while it is down, so each answer stays valid.
    ends: BTreeMap<NodeId, Lsn>,
}

impl LogEnds {
    /// Asks the server of a member for as long as its answer is needed.
    pub(super) async fn repeat(&self, member: NodeId, pause: Duration) {
        let mut changes = self.0.subscribe();
        let is_open = |question: &Option<LogQuestion>| {
            question.as_ref().is_some_and(|question| !question.ends.contains_key(&member))
        };
        while let Ok(Some(question)) = changes.wait_for(is_open).await.map(|open| open.clone()) {
            let Some(server) = question.servers.get(&member) else { return };
            let end = end_of(server, question.written).await;
            self.0.send_modify(|question| {
                if let Some(question) = question {
                    question.asked.insert(member);
                    question.ends.extend(end.map(|end| (member, end)));
                }
            });
            tokio::time::sleep(pause).await;
        }
    }
}

impl KeeperAgent {
    /// Whether the end of the log still has to be confirmed.
    pub(super) fn is_returning(&mut self, view: &LocalView) -> bool {
        if self.is_returning && (!self.may_be_set_back(view) || self.is_confirmed(view)) {
            self.is_returning = false;
            self.log_ends.0.send_replace(None);
            self.node.local().notices().clear(SET_BACK);
        }
        self.is_returning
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
        let mut question = self.log_question(extent.written);
        question.ends.extend(self.words().left_behind());
        self.warn_of_longer_logs(&question);
        let evidence = ReturnEvidence {
            written: extent.written,
            standbys: &question.ends,
            spec: view.file.spec.as_ref(),
            attachment: self.attachment(),
        };
        let skips_nodes = evidence.attachment == KeeperAttachment::OthersFenced;
        let has_asked_all = question.servers.keys().all(|id| question.asked.contains(id));
        self.node.persisted().is_some_and(|persisted| evidence.confirms(persisted))
            && (has_asked_all || !skips_nodes)
    }

    /// The question with the answers so far. The first call begins it.
    fn log_question(&self, written: Lsn) -> LogQuestion {
        if let Some(question) = &*self.log_ends.0.borrow() {
            return question.clone();
        }
        let local = self.node.local();
        let members = local.persisted().into_iter().flat_map(|own| &own.assignment.members);
        let others = members.filter(|member| member.id != local.id());
        let servers = others.map(|member| (member.id, local.replicator_at(member))).collect();
        let question =
            LogQuestion { written, servers, asked: BTreeSet::new(), ends: BTreeMap::new() };
        self.log_ends.0.send_replace(Some(question.clone()));
        question
    }

    fn warn_of_longer_logs(&self, question: &LogQuestion) -> Option<()> {
        let (id, _) = question.ends.iter().find(|(_, end)| **end > question.written)?;
        let name = &self.node.persisted()?.assignment.member(*id)?.name;
        let text = format!(
            "{name} has more WAL than this primary, which was set back: only a monitor can continue, and `detach` does not help"
        );
        self.node.local().notices().warn(SET_BACK, text);
        Some(())
    }
}

/// `None` also while a standby replays after its start and has not passed `written`: the end of its log is unknown then.
async fn end_of(target: &SessionTarget, written: Lsn) -> Option<Lsn> {
    let session = PostgresSession::connect(target, SQL_LIMIT).await.ok()?;
    match session.overview().await.ok()?.role {
        ServerRole::Standby(standby) => {
            let end = standby.end()?;
            (standby.received.is_some() || end > written).then_some(end)
        }
        ServerRole::Primary { .. } => None,
    }
}
