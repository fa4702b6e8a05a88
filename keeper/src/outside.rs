//! Watches the outside primary that this node follows (docs/internals/safety.md, rule 31).
//!
//! What must hold: it counts as stopped only if this process has seen its stream, and has found it down without a gap
//! since. A shutdown checkpoint alone may be that of a restart.

use crate::clock;
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use crate::server::facts::NodeObservation;
use fsm::Millis;
use fsm::node::outside::{CopyProgress, OutsideDowntime, OutsideLogin};
use postgres::outside::{KeptWal, OutsideAnswer, OutsidePrimary};
use postgres::session::overview::ServerRole;
use postgres::wal::WalFiles;
use program::tasks::{OwnedTask, spawn_owned};
use shared::history::ServerHistory;
use shared::ids::{Epoch, Ticket};
use shared::lsn::Lsn;
use shared::report::{OutsideReport, OutsideState, ReadyCondition};
use std::time::Duration;

/// The pause between two logins while the answer can decide a takeover, and otherwise. Each failed one is in its log.
const DOWN_PAUSE_MS: u64 = 200;
const PAUSE_MS: u64 = 3000;
/// Writes may wait for this answer, so an observation waits that long for it.
const ANSWER_WAIT: Duration = Duration::from_millis(200);
/// A WAL receiver needs some seconds to replay its files and to connect.
const PATIENCE_MS: u64 = 15_000;

/// A copy whose replay stands still for so long keeps no more WAL in production.
const KEPT_MS: u64 = 600_000;

const SUBJECT: &str = "outside";

#[derive(Debug, Default)]
pub struct OutsideWatch {
    downtime: OutsideDowntime,
    /// The process ID of the WAL receiver at the last observation. One that fails seems to stream for a moment.
    receiver: Option<i32>,
    probe: Option<OwnedTask<OutsideAnswer>>,
    /// When the last login began, and the ticket of the assignment then.
    began: (Millis, Ticket),
    /// The last one since the stream has ended, with its ticket.
    answer: Option<(OutsideAnswer, Ticket)>,
    progress: CopyProgress,
    /// From the start of a copy until its stream. The slot of a base backup ends before that.
    kept: Option<KeptWal>,
    report: Option<OutsideReport>,
}

impl OutsideWatch {
    pub fn report(&self) -> Option<OutsideReport> {
        self.report.clone()
    }

    /// The first part of each copy.
    pub async fn keep_wal(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
    ) -> Result<(), StepError> {
        (self.kept, self.progress) = (None, CopyProgress::default());
        let Some(outside) = local.config().follow.as_ref().filter(|_| local.follows_outside())
        else {
            return Ok(());
        };
        let kept = outside.keep_wal(&server.instance().programs, &server.instance().owner).await;
        self.kept = Some(kept.map_err(|why| {
            StepError::NotSo(format!("cannot copy the primary at {}: {why}", outside.name()))
        })?);
        Ok(())
    }

    pub async fn observe(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
        observed: &mut NodeObservation,
    ) {
        let Some(outside) = &local.config().follow else { return };
        let is_new = local.persisted().is_none_or(|it| it.assignment.epoch == Epoch(0));
        if !is_new && !local.follows_outside() {
            return self.look_for_second_primary(local, server, outside).await;
        }
        let is_own = local.persisted().is_some_and(|it| it.why_kept(&observed.view).is_some());
        let history =
            observed.view.history().filter(|_| !is_own && local.follows_outside()).cloned();
        let (state, why) = match &history {
            Some(_) if self.streams(observed) => (OutsideState::Runs, None),
            Some(history) => {
                self.log_in(local, server, outside, ANSWER_WAIT).await;
                self.without_stream(local, server, history, observed)
            }
            None if is_own => (OutsideState::OwnData, None),
            None => (OutsideState::Unknown, None),
        };
        let why = why.map(|why| format!("no stream from the primary at {}: {why}", outside.name()));
        local.notices().set_failed(SUBJECT, why.map(|why| ReadyCondition::Logins.fails(why)));
        self.report = Some(OutsideReport { of: outside.name().to_owned(), state, history });
    }

    /// Nothing fences the outside primary after the takeover.
    async fn look_for_second_primary(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
        outside: &OutsidePrimary,
    ) {
        if self.report.is_some() || !local.is_primary() {
            *self = Self::default();
        }
        if local.is_primary() {
            self.log_in(local, server, outside, Duration::ZERO).await;
        }
        let runs = matches!(self.answer, Some((OutsideAnswer::Runs(_), _)));
        let text = || {
            format!(
                "the outside primary at {} accepts writes too: stop it, or remove the option follow if this cluster is a copy for tests",
                outside.name()
            )
        };
        local.notices().set_failed(SUBJECT, runs.then(|| ReadyCondition::Manager.fails(text())));
    }

    fn streams(&mut self, observed: &NodeObservation) -> bool {
        let receiver = match observed.overview.as_ref().map(|it| &it.role) {
            Some(ServerRole::Standby(standby)) => standby.receiver,
            Some(ServerRole::Primary { .. }) | None => None,
        };
        let streams =
            std::mem::replace(&mut self.receiver, receiver) == receiver && receiver.is_some();
        if streams {
            (self.probe, self.answer, self.kept) = (None, None, None);
            self.progress = CopyProgress::default();
            self.downtime.saw_stream(observed.postgres.upstream_end, clock::now());
        }
        streams
    }

    /// The state, and the cause if an operator has to know it.
    fn without_stream(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
        history: &ServerHistory,
        observed: &mut NodeObservation,
    ) -> (OutsideState, Option<String>) {
        let (now, postgres) = (clock::now(), &mut observed.postgres);
        let replayed = postgres.replayed.or(server.replay().position());
        // A server that crashes at each start works too, and must not keep WAL in production for ever.
        let worked_at =
            if server.crashes().down_since().is_some() { None } else { server.replay().worked_at };
        let waited_ms = self.progress.standstill_ms(replayed, worked_at, now);
        self.kept.take_if(|_| waited_ms >= KEPT_MS);
        match &self.answer {
            Some((OutsideAnswer::Runs(end), _)) => {
                postgres.upstream_end = Some(*end);
                if waited_ms < PATIENCE_MS {
                    return (OutsideState::Runs, None);
                }
                if server.crashes().why().is_some() && server.crashes().down_since().is_some() {
                    // The node's warning has the message of PostgreSQL.
                    return (
                        OutsideState::Stuck,
                        Some("PostgreSQL does not start here".to_owned()),
                    );
                }
                let why = format!(
                    "it runs, and may no longer have the WAL that this node needs: see the log of PostgreSQL; `pgtandem reinit {}` copies it again",
                    local.config().name
                );
                (OutsideState::Stuck, Some(why))
            }
            Some((OutsideAnswer::Down, _))
                if let Some(ticket) = self.downtime.stopped(now, postgres.lsn, || {
                    ends_with_shutdown(server, history, postgres.lsn)
                }) =>
            {
                let why = "it has shut down, and all its WAL is here: `pgtandem site promote` takes over; if it has run since where the nodes could not reach it, let them stream again first";
                (OutsideState::Stopped(ticket), Some(why.to_owned()))
            }
            Some((OutsideAnswer::Down, _)) => {
                (OutsideState::Unknown, Some("it does not run".to_owned()))
            }
            Some((OutsideAnswer::Closed(why) | OutsideAnswer::Unknown(why), _)) => {
                (OutsideState::Unknown, Some(why.clone()))
            }
            None => (OutsideState::Unknown, None),
        }
    }

    /// Begins a login if one is due, and takes its answer if that comes within `wait`.
    async fn log_in(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
        outside: &OutsidePrimary,
        wait: Duration,
    ) {
        let (now, Ok(assignment)) = (clock::now(), local.assignment()) else { return };
        let pause = if self.downtime.is_unbroken(now) { DOWN_PAUSE_MS } else { PAUSE_MS };
        let is_current = self.answer.as_ref().is_some_and(|it| it.1 == assignment.order.ticket);
        if self.probe.is_none() && (!is_current || now.since(self.began.0) >= pause) {
            let (outside, instance) = (outside.clone(), server.instance().clone());
            self.probe = Some(spawn_owned(async move {
                outside.probe(&instance.programs, &instance.owner).await
            }));
            self.began = (now, assignment.order.ticket);
        }
        let Some(probe) = &mut self.probe else { return };
        let Ok(answer) = tokio::time::timeout(wait, probe).await else { return };
        let login = match answer {
            Ok(OutsideAnswer::Down) => OutsideLogin::Down(self.began.1),
            Ok(OutsideAnswer::Closed(_)) => OutsideLogin::Closed,
            Ok(OutsideAnswer::Runs(_) | OutsideAnswer::Unknown(_)) | Err(_) => OutsideLogin::MayRun,
        };
        self.downtime.saw_login(login, self.began.0);
        (self.probe, self.answer) = (None, answer.ok().map(|answer| (answer, self.began.1)));
    }
}

fn ends_with_shutdown(server: &LocalServer, history: &ServerHistory, end: Option<Lsn>) -> bool {
    let Some((control, end)) = server.control().zip(end) else { return false };
    let files = WalFiles { dir: &server.instance().data_dir, control, history };
    disk(|| files.ends_with_shutdown(end)).unwrap_or(false)
}
