//! Rule 9: changes the sync spec so that every acknowledged commit satisfies the old spec or the new one. The signs
//! are described in `docs/internals/postgres-facts.md`, sections 1, 2 and 5.
//!
//! A keeper that restarts first waits for the signs of what the file says. It terminates a walsender that does not show
//! them. The steps:
//!
//! - **Block.** Drop the slots of older admissions and terminate their walsenders (rule 10). Set
//!   `synchronous_standby_names` to `ANY 1 ("<a name of 64 or more bytes>")`, durably (temporary file, fsync, rename,
//!   fsync of the directory), and reload. Wait until a *new* connection shows the value, no walsender of a member shows
//!   `sync_priority <> 0` or a NULL `flush_lsn`, and a probe commit is seen waiting in `SyncRep`. From here on no
//!   commit can be acknowledged.
//! - **Set.** Write the new value, durably, and reload. Wait until a new connection shows it and every walsender that
//!   it names shows a priority other than 0. For an asynchronous spec, wait until a probe commit *returns by itself,
//!   without the warning of a cancelled wait*.
//! - **Barrier.** Write one small WAL record under `synchronous_commit = local`. (Without it the standbys send no reply
//!   until `wal_receiver_status_interval`, and commits wait as long.) Wait until `required` streaming members of the
//!   new spec have flushed past the LSN after that record. An asynchronous spec needs no barrier.
//!
//! *A value from elsewhere.* The keeper starts PostgreSQL with a `config_file` that includes the managed file last.
//! That leaves `ALTER SYSTEM`, and a `postgresql.conf` without the include line on a server that another program has
//! started. So the keeper compares the value in force at each query. If it has another source, the keeper restores the
//! files, begins again at step 1, and reports it until the next barrier. The monitor appends an asynchronous spec, and
//! the newest one again behind it. Until that is confirmed, only this primary covers the record.
//!
//! *An adopted primary* that has a synchronous standby begins with an asynchronous spec, since its standbys have no
//! keepers yet. Its keeper then writes the old names and those of the members in place of an empty value, with the old
//! number. That is stricter than the record, so no election relies on it. The monitor appends the next spec only when
//! so many members are fit. In step 1, the walsenders under old names have to show the sign too.

use super::slots::end_old_admissions;
use crate::error::StepError;
use crate::limits::SQL_LIMIT;
use crate::member::LocalMember;
use crate::pgconfig::ServerConfiguration;
use crate::pgconfig::managed::{self, read_managed};
use crate::roles;
use crate::server::LocalServer;
use fsm::node::{ManagedFile, SyncProgress};
use postgres::session::primary::{ProbeCommit, SYNC_WAIT, WalsenderRow};
use postgres::session::{PostgresSession, SessionError};
use program::tasks::{OwnedTask, spawn_owned};
use shared::ids::Gen;
use shared::lsn::Lsn;
use shared::spec::SyncSpec;
use std::time::Duration;
use tokio::time::Instant;

/// How long a step waits for the signs before the agent observes the node again.
const SIGNS_LIMIT: Duration = Duration::from_millis(1500);
/// A walsender without a sign after this time is terminated. The standby connects again, and the new walsender reads
/// the new configuration.
const WALSENDER_TIMEOUT: Duration = Duration::from_millis(700);
/// The signs appear within milliseconds, and no event reports them.
const POLL: Duration = Duration::from_millis(2);
/// The wait for the barrier is interrupted this often, so that a new goal is accepted meanwhile.
const BARRIER_SLICE: Duration = Duration::from_millis(100);
/// A probe may wait indefinitely for a standby that is gone; it ends with its backend.
const PROBE_LIMIT: Duration = Duration::from_hours(24 * 365);

/// The steps of rule 9 on the running server.
#[derive(Debug, Default)]
pub struct SyncChange {
    progress: SyncProgress,
    /// A spec has been in force since the start.
    settled: bool,
    /// The barrier of a generation.
    barrier: Option<(Gen, Lsn)>,
    probe: Option<ProbeTask>,
    /// The spec was set with the standbys from before the adoption.
    has_adopted_standbys: bool,
}

impl SyncChange {
    pub fn progress(&self) -> SyncProgress {
        self.progress
    }

    pub fn is_settled(&self) -> bool {
        self.settled
    }

    /// The server has a sync set from outside pgtandem.
    pub fn record_override(&mut self, pgconfig: &mut ServerConfiguration) {
        self.progress = SyncProgress::Overridden;
        pgconfig.set_overridden(true);
    }

    /// The end of the wait for adopted standbys is a change to asynchronous commits, which needs its signs (C18).
    pub fn observe_adopted_standbys(&mut self, local: &LocalMember) {
        const WARNING: &str = "adopted standbys";
        if let Some(adopted) = local.adopted_sync() {
            return local.notices().warn(WARNING, adopted.warning());
        }
        local.notices().clear(WARNING);
        if std::mem::take(&mut self.has_adopted_standbys) {
            self.progress = SyncProgress::Unknown;
        }
    }

    /// Step (i): blocks acknowledgements, and verifies that none is possible.
    pub async fn block(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        pgconfig: &mut ServerConfiguration,
    ) -> Result<(), StepError> {
        end_old_admissions(local, server).await?;
        self.end_probe(server).await;
        self.progress = SyncProgress::Unknown;
        pgconfig.configure(local, server, &ManagedFile::SEALED).await?;
        let wanted = SyncSpec::blocking_setting();
        await_signs(server, &wanted, "the signs that no commit is acknowledged", |sender| {
            sender.sync_priority == 0
        })
        .await?;
        self.begin_probe(server).await?;
        self.barrier = None;
        self.progress = SyncProgress::Blocked;
        Ok(())
    }

    /// Step (ii): allows the members of `spec` to acknowledge, and verifies it for all connected members.
    pub async fn set_spec(
        &mut self,
        local: &mut LocalMember,
        server: &mut LocalServer,
        pgconfig: &mut ServerConfiguration,
        spec: &SyncSpec,
    ) -> Result<(), StepError> {
        if !spec.is_asynchronous() {
            local.persist(|state| state.adopted_sync = None)?;
        }
        self.has_adopted_standbys = local.adopted_sync().is_some();
        // The new content of the file is not in force for certain until its signs are present; the file is not
        // written again before.
        self.progress = SyncProgress::Unknown;
        pgconfig
            .configure(
                local,
                server,
                &ManagedFile {
                    upstream: None,
                    spec: Some(spec.clone()),
                    current: true,
                    restore: false,
                },
            )
            .await?;
        let members = spec.standbys.clone();
        await_signs(
            server,
            &local.sync_setting(spec),
            "the signs of the new sync spec",
            |sender| {
                let named = roles::member_of(&sender.application_name);
                named.is_none_or(|id| !members.contains(&id)) || sender.sync_priority != 0
            },
        )
        .await?;
        if self.has_adopted_standbys {
            // Their next reply releases the waiting commits.
            server.session().await?.write_record().await?;
        }
        if spec.is_asynchronous() {
            self.await_release(server).await?;
        }
        self.barrier = None;
        self.progress = SyncProgress::Set(spec.generation);
        Ok(())
    }

    /// Step (iii): waits until the new spec confirms everything before the barrier.
    pub async fn barrier(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        pgconfig: &mut ServerConfiguration,
        spec: &SyncSpec,
    ) -> Result<(), StepError> {
        let barrier = match self.barrier {
            Some((generation, barrier)) if generation == spec.generation => barrier,
            _ => {
                let session = server.session().await?;
                // Without a new record the standbys send no reply, and waiting commits are not released.
                session.write_record().await?;
                let barrier = session.flush_lsn().await?;
                self.barrier = Some((spec.generation, barrier));
                barrier
            }
        };
        let deadline = Instant::now() + BARRIER_SLICE;
        loop {
            let rows = server.session().await?.replication().await?;
            let passed = rows.iter().filter(|row| {
                let member = roles::member_of(&row.application_name);
                row.state == "streaming"
                    && member.is_some_and(|id| spec.standbys.contains(&id))
                    && row.flush_lsn.is_some_and(|flushed| flushed >= barrier)
            });
            if passed.count() >= spec.required {
                self.progress = SyncProgress::InForce(spec.generation);
                self.settled = true;
                pgconfig.set_overridden(false);
                // Some minor versions reject this setting until its slots exist, which they do now.
                if read_managed(server)
                    .is_some_and(|it| it.setting(managed::STANDBY_SLOTS).is_some())
                {
                    server.reload();
                }
                return pgconfig.open_to_clients(local, server).await;
            }
            if Instant::now() > deadline {
                pgconfig.stay_closed(local, server).await?;
                return Err(StepError::NotYet("the barrier: standbys of the new sync spec"));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// A waiting probe commit shows that the checkpointer has updated its flag too.
    async fn begin_probe(&mut self, server: &mut LocalServer) -> Result<(), StepError> {
        let session = connect_probe(server).await?;
        let pid = session.backend_pid().await?;
        let task = spawn_owned(probe(session));
        let probe = ProbeTask { pid, task };
        let mut deadline = Instant::now() + SIGNS_LIMIT;
        loop {
            let waits = server.session().await?.backend_wait_event(pid).await?;
            if waits.as_deref() == Some(SYNC_WAIT) {
                self.probe = Some(probe);
                return Ok(());
            }
            // On slow storage, the flush of another probe would take as long again.
            if waits.is_some_and(|event| event.to_ascii_lowercase().starts_with("wal")) {
                deadline = Instant::now() + SIGNS_LIMIT;
            }
            if probe.task.is_finished() || Instant::now() > deadline {
                server.session().await?.terminate(pid).await?;
                return Err(StepError::NotYet("the sign that commits wait"));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// For a change to asynchronous replication, a probe must return by itself. Otherwise a late
    /// checkpointer could release commits of a later spec (C18).
    async fn await_release(&mut self, server: &LocalServer) -> Result<(), StepError> {
        let mut probe = if let Some(probe) = self.probe.take() {
            probe
        } else {
            let session = connect_probe(server).await?;
            ProbeTask { pid: session.backend_pid().await?, task: spawn_owned(probe(session)) }
        };
        match tokio::time::timeout(SIGNS_LIMIT, &mut probe.task).await {
            Ok(Ok(true)) => Ok(()),
            Ok(_) => Err(StepError::NotYet("a probe commit that was released")),
            Err(_) => {
                self.probe = Some(probe);
                Err(StepError::NotYet("the release of the probe commit"))
            }
        }
    }

    async fn end_probe(&mut self, server: &mut LocalServer) {
        if let Some(probe) = self.probe.take()
            && !probe.task.is_finished()
            && let Ok(session) = server.session().await
            && let Err(error) = session.terminate(probe.pid).await
        {
            tracing::debug!("cannot cancel the old probe commit: {error}");
        }
    }
}

/// A new connection shows the setting; then every walsender must show the sign. A row whose flush position is NULL
/// always shows 0, so the step waits for that of a member, and terminates the walsender if that does not change.
async fn await_signs(
    server: &mut LocalServer,
    setting: &str,
    what: &'static str,
    sign: impl Fn(&WalsenderRow) -> bool,
) -> Result<(), StepError> {
    let begun = Instant::now();
    let mut shown = false;
    loop {
        if !shown {
            shown = server.connect().await?.current_setting("synchronous_standby_names").await?
                == setting;
        }
        let session = server.session().await?;
        let rows = session.replication().await?;
        let missing: Vec<_> = rows
            .iter()
            .filter(|row| {
                let is_member = roles::member_of(&row.application_name).is_some();
                is_member && row.flush_lsn.is_none() || !sign(row)
            })
            .collect();
        if shown && missing.is_empty() {
            return Ok(());
        }
        if begun.elapsed() > WALSENDER_TIMEOUT && shown {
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
        tokio::time::sleep(POLL).await;
    }
}

/// The library that holds commits would keep a terminated probe waiting.
async fn connect_probe(server: &LocalServer) -> Result<PostgresSession, SessionError> {
    PostgresSession::connect(&server.target().without_preloads(), SQL_LIMIT).await
}

/// Returns whether a probe commit was released.
async fn probe(session: PostgresSession) -> bool {
    let outcome: Result<ProbeCommit, SessionError> = session.probe(PROBE_LIMIT).await;
    matches!(outcome, Ok(ProbeCommit::Released))
}

/// A probe commit that waits in its own backend.
#[derive(Debug)]
struct ProbeTask {
    /// The process ID of the backend.
    pid: i32,
    /// Returns whether the commit was released.
    task: OwnedTask<bool>,
}
