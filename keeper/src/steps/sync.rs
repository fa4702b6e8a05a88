//! Rule 9: changes the sync spec so that every acknowledged commit satisfies the old spec or the new one. The signs
//! are described in `docs/internals/postgres-facts.md`, sections 1, 2 and 5.

use super::StepError;
use crate::clock;
use crate::node::managed;
use crate::node::{LocalNode, ProbeTask};
use fsm::node::{ManagedFile, SyncProgress};
use postgres::session::primary::{ProbeCommit, SYNC_WAIT, WalsenderRow};
use postgres::session::{PostgresSession, SessionError};
use shared::spec::SyncSpec;
use std::time::Duration;
use tokio::time::Instant;

/// How long a step waits for the signs before the agent looks at the node again.
const SIGNS_LIMIT: Duration = Duration::from_millis(1500);
/// A walsender without a sign after this time is terminated. The standby connects again, and the new walsender reads
/// the new configuration.
const WALSENDER_PATIENCE: Duration = Duration::from_millis(700);
/// The signs appear within milliseconds, and no event reports them.
const LOOK_AGAIN: Duration = Duration::from_millis(2);
/// The wait for the barrier is interrupted this often, so that a new goal is accepted meanwhile.
const BARRIER_SLICE: Duration = Duration::from_millis(100);
/// How often connections are freed for a standby. Clients may take them first.
const FREE_AGAIN_MS: u64 = 500;
/// A probe may wait indefinitely for a standby that is gone; it ends with its backend.
const PROBE_LIMIT: Duration = Duration::from_hours(24 * 365);

impl LocalNode {
    /// Step (i): blocks acknowledgements, and verifies that none is possible.
    pub(super) async fn block(&mut self) -> Result<(), StepError> {
        self.end_old_admissions().await?;
        self.end_probe().await;
        self.seen.sync = SyncProgress::Unknown;
        self.configure(&ManagedFile { upstream: None, spec: None, current: true, restore: false })
            .await?;
        let wanted = SyncSpec::blocking_setting();
        self.await_signs(&wanted, "the signs that no commit is acknowledged", |sender| {
            sender.sync_priority == 0
        })
        .await?;
        self.begin_probe().await?;
        self.seen.barrier = None;
        self.seen.sync = SyncProgress::Blocked;
        Ok(())
    }

    /// Step (ii): allows the members of `spec` to acknowledge, and verifies it for all connected members.
    pub(super) async fn set_spec(&mut self, spec: &SyncSpec) -> Result<(), StepError> {
        // The new content of the file is not in force for certain until its signs are present; the file is not
        // written again before.
        self.seen.sync = SyncProgress::Unknown;
        self.configure(&ManagedFile {
            upstream: None,
            spec: Some(spec.clone()),
            current: true,
            restore: false,
        })
        .await?;
        let members = spec.standbys.clone();
        self.await_signs(&spec.setting(), "the signs of the new sync spec", |sender| {
            let named = managed::member_of(&sender.application_name);
            named.is_none_or(|id| !members.contains(&id)) || sender.sync_priority != 0
        })
        .await?;
        if spec.is_asynchronous() {
            self.await_release().await?;
        }
        self.seen.barrier = None;
        self.seen.sync = SyncProgress::Set(spec.generation);
        Ok(())
    }

    /// Step (iii): waits until the new spec confirms everything before the barrier.
    pub(super) async fn barrier(&mut self, spec: &SyncSpec) -> Result<(), StepError> {
        let barrier = match self.seen.barrier {
            Some((generation, barrier)) if generation == spec.generation => barrier,
            _ => {
                let session = self.session().await?;
                // Without a new record the standbys send no reply, and waiting commits are not released.
                session.write_record().await?;
                let barrier = session.flush_lsn().await?;
                self.seen.barrier = Some((spec.generation, barrier));
                barrier
            }
        };
        let deadline = Instant::now() + BARRIER_SLICE;
        loop {
            let rows = self.session().await?.replication().await?;
            let passed = rows.iter().filter(|row| {
                let member = managed::member_of(&row.application_name);
                row.state == "streaming"
                    && member.is_some_and(|id| spec.standbys.contains(&id))
                    && row.flush_lsn.is_some_and(|flushed| flushed >= barrier)
            });
            if passed.count() >= spec.required {
                self.seen.sync = SyncProgress::InForce(spec.generation);
                (self.seen.settled, self.seen.is_overridden) = (true, false);
                // Some minor versions reject this setting until its slots exist, which they do now.
                if self.managed().is_some_and(|it| it.setting(managed::STANDBY_SLOTS).is_some()) {
                    self.reload();
                }
                return Ok(());
            }
            if Instant::now() > deadline {
                self.make_room_for_admission(spec).await?;
                return Err(StepError::NotYet("the barrier: standbys of the new sync spec"));
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// The keeper of a standby needs a connection for its admission. Clients whose commits wait for that standby may
    /// hold all connections, and would wait for ever.
    async fn make_room_for_admission(&mut self, spec: &SyncSpec) -> Result<(), StepError> {
        let now = clock::now();
        if self.seen.freed_at.is_some_and(|at| now.since(at) < FREE_AGAIN_MS) {
            return Ok(());
        }
        self.seen.freed_at = Some(now);
        let assignment = self.assignment()?;
        let members = spec.standbys.iter().filter_map(|id| assignment.member(*id));
        let wanted: Vec<_> = members.map(|it| it.id.admission_slot(it.admission)).collect();
        let session = self.session().await?;
        let slots = session.slots().await?;
        if slots.iter().filter(|slot| wanted.contains(&slot.name)).count() >= spec.required {
            return Ok(());
        }
        let ended = session.free_connections().await?;
        if ended > 0 {
            tracing::warn!(
                "commits wait for a standby, and max_connections leaves no connection for its keeper: terminated {ended} sessions"
            );
        }
        Ok(())
    }

    /// A new connection shows the setting; then the walsender of every member must show the sign. A row whose flush
    /// position is NULL always shows 0, so the step waits for it, and terminates the walsender if that does not
    /// change.
    async fn await_signs(
        &mut self,
        setting: &str,
        what: &'static str,
        sign: impl Fn(&WalsenderRow) -> bool,
    ) -> Result<(), StepError> {
        let begun = Instant::now();
        let mut shown = false;
        loop {
            if !shown {
                shown = self.connect().await?.current_setting("synchronous_standby_names").await?
                    == setting;
            }
            let session = self.session().await?;
            let rows = session.replication().await?;
            let missing: Vec<_> = rows
                .iter()
                .filter(|row| managed::member_of(&row.application_name).is_some())
                .filter(|row| row.flush_lsn.is_none() || !sign(row))
                .collect();
            if shown && missing.is_empty() {
                return Ok(());
            }
            if begun.elapsed() > WALSENDER_PATIENCE && shown {
                for row in missing {
                    tracing::warn!(
                        pid = row.pid,
                        "walsender {} of {} does not show the new sync spec, terminating it",
                        row.pid,
                        row.application_name
                    );
                    session.terminate(row.pid).await?;
                }
            }
            if begun.elapsed() > SIGNS_LIMIT {
                return Err(StepError::NotYet(what));
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// A waiting probe commit shows that the checkpointer has updated its flag too.
    async fn begin_probe(&mut self) -> Result<(), StepError> {
        let session = self.connect().await?;
        let pid = session.backend_pid();
        let task = tokio::spawn(probe(session));
        let probe = ProbeTask { pid, task };
        let deadline = Instant::now() + SIGNS_LIMIT;
        loop {
            let waits = self.session().await?.backend_wait_event(pid).await?;
            if waits.as_deref() == Some(SYNC_WAIT) {
                self.seen.probe = Some(probe);
                return Ok(());
            }
            if probe.task.is_finished() || Instant::now() > deadline {
                self.session().await?.terminate(pid).await?;
                return Err(StepError::NotYet("the sign that commits wait"));
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// For a change to asynchronous replication, a probe must return by itself without a warning. Otherwise a late
    /// checkpointer could release commits of a later spec (C18).
    async fn await_release(&mut self) -> Result<(), StepError> {
        let mut probe = if let Some(probe) = self.seen.probe.take() {
            probe
        } else {
            let session = self.connect().await?;
            ProbeTask { pid: session.backend_pid(), task: tokio::spawn(probe(session)) }
        };
        match tokio::time::timeout(SIGNS_LIMIT, &mut probe.task).await {
            Ok(Ok(true)) => Ok(()),
            Ok(_) => Err(StepError::NotYet("a probe commit that was released")),
            Err(_) => {
                self.seen.probe = Some(probe);
                Err(StepError::NotYet("the release of the probe commit"))
            }
        }
    }

    /// Requests a reply from the standbys. They reply to an idle primary only once per second, which is longer than a
    /// short lease.
    pub async fn ask_for_replies(&mut self) {
        let asked = async { self.session().await?.write_record().await };
        if let Err(error) = asked.await {
            tracing::debug!("cannot query the standbys: {error}");
        }
    }

    async fn end_probe(&mut self) {
        if let Some(probe) = self.seen.probe.take()
            && !probe.task.is_finished()
            && let Ok(session) = self.session().await
            && let Err(error) = session.terminate(probe.pid).await
        {
            tracing::debug!("cannot cancel the old probe commit: {error}");
        }
    }
}

/// Returns whether a probe commit ended without a warning.
async fn probe(session: PostgresSession) -> bool {
    let outcome: Result<ProbeCommit, SessionError> = session.probe(PROBE_LIMIT).await;
    matches!(outcome, Ok(ProbeCommit::Released))
}
