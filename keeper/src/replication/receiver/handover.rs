//! Asks the primary whether its commits would wait while this node changes its receiver.

use crate::roles::streaming;
use fsm::node::receiver::{HandoverCost, MemberStream};
use postgres::session::{PostgresSession, SessionError};
use program::tasks::{OwnedTask, spawn_owned};
use shared::goal::GroupMember;
use shared::ids::NodeId;
use shared::spec::SyncSpec;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two questions.
const POLL: Duration = Duration::from_millis(40);

#[derive(Debug)]
pub(super) struct HandoverWatch {
    session: Arc<PostgresSession>,
    question: Option<OwnedTask<HandoverCost>>,
    answer: Option<HandoverCost>,
}

impl HandoverWatch {
    pub(super) fn new(session: PostgresSession) -> Self {
        Self { session: Arc::new(session), question: None, answer: None }
    }

    /// The last answer.
    pub(super) async fn cost(&mut self) -> HandoverCost {
        if let Some(question) = self.question.take_if(|it| it.is_finished()) {
            self.answer = question.await.ok();
        }
        self.answer.unwrap_or_default()
    }

    /// Begins a question in the background, unless one is open.
    pub(super) fn ask(&mut self, own: NodeId, members: &[GroupMember]) {
        if self.question.is_some() {
            return;
        }
        let (session, members) = (Arc::clone(&self.session), members.to_vec());
        let pause = if self.answer.is_some() { POLL } else { Duration::ZERO };
        self.question = Some(spawn_owned(async move {
            tokio::time::sleep(pause).await;
            query(&session, own, &members).await.unwrap_or(HandoverCost::Pause)
        }));
    }

    /// The answer would be old by the time of the handover.
    pub(super) fn forget(&mut self) {
        (self.question, self.answer) = (None, None);
    }
}

async fn query(
    session: &PostgresSession,
    own: NodeId,
    members: &[GroupMember],
) -> Result<HandoverCost, SessionError> {
    let setting = session.current_setting("synchronous_standby_names");
    let (setting, rows, slots) = tokio::try_join!(setting, session.replication(), session.slots())?;
    if setting.is_empty() {
        return Ok(HandoverCost::Nothing);
    }
    // A new primary may still have the blocking value.
    let Some((required, standbys)) = SyncSpec::read_setting(&setting) else {
        return Ok(HandoverCost::Avoidable);
    };
    let stream = |member: &GroupMember| {
        let slot = member.id.admission_slot(member.admission);
        match streaming(&rows).find(|(id, _)| *id == member.id) {
            Some((_, row)) if row.replay_lsn.is_some() => MemberStream::Postgres,
            Some(_) => MemberStream::Keeper,
            None if slots.iter().any(|it| it.name == slot) => MemberStream::Connecting,
            None => MemberStream::Absent,
        }
    };
    let named = members.iter().filter(|member| standbys.contains(&member.id));
    let named: Vec<_> = named.map(|member| (member.id, stream(member))).collect();
    Ok(HandoverCost::of(own, required, &named))
}
