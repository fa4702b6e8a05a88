//! Checks continuously whether the local PostgreSQL and its storage work: a server can hang without ending, and a
//! disk can accept writes without storing them.
//!
//! This is a separate task, since the agent blocks if the disk hangs. Its findings go to the link, which reports them
//! even then. `fsm::node::health` evaluates them. The whole process may also have been suspended, so it checks for
//! that before it reports a failure.
//!
//! A new connection costs PostgreSQL a process and a login, which is more than all other work on an idle server. So
//! the checks use a persistent connection. It is replaced from time to time, and immediately if it is slow or the
//! postmaster was suspended: existing sessions continue then, but no new ones are accepted.

use super::state::LinkState;
use crate::clock;
use crate::fencing::guard::LeaseGuard;
use crate::overload::is_overloaded;
use crate::roles::lock_waits::{end_lock_waits, ended_waits};
use crate::roles::{self, KnownPasswords};
use fsm::Millis;
use fsm::node::health::LocalHealth;
use postgres::activity::{ProcessWork, WorkWatch};
use postgres::instance::ServerInstance;
use postgres::log_file;
use postgres::postmaster::Postmaster;
use postgres::process::stands_still;
use postgres::session::{PostgresSession, SessionError, SessionTarget};
use postgres::storage::{self, FreeSpace};
use program::tasks::spawn_to_end;
use shared::goal::NodeGoal;
use shared::ids::NodeName;
use shared::report::{FailedCondition, NodeReport, PortCheck, ReadyCondition, RoundTrip};
use shared::settings::GroupTimers;
use std::io;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The lifetime of the persistent connection. A postmaster can hang without being suspended, which only a new
/// connection detects.
const RENEWAL_MS: u64 = 10_000;

/// How often within the node timeout a session that does not answer is examined.
const LOCK_ATTEMPTS: u32 = 3;

#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct HealthFindings {
    /// Why PostgreSQL cannot serve here, if there is a reason.
    pub failure: Option<String>,
    /// Since when PostgreSQL or its storage has not answered.
    pub silent_since: Option<Millis>,
    /// When the checkpoint or the shutdown of a primary that drains last advanced.
    pub drained_at: Option<Millis>,
    /// A postmaster that has ended each new session with an error for longer than a failover takes, and the error.
    pub broken: Option<(i32, String)>,
    /// The disk with both the data and the state is gone.
    pub has_lost_disk: bool,
    /// See [`LocalHealth::hangs`].
    pub hangs: bool,
    /// See [`LocalHealth::is_slow`].
    pub is_slow: bool,
    /// See [`LocalHealth::is_overloaded`].
    pub is_overloaded: bool,
    /// See [`LocalHealth::flush_ms`].
    pub flush_ms: Option<u64>,
    /// The findings of [`super::ports`].
    pub ports: Vec<PortCheck>,
    /// The findings of [`super::distances`].
    pub round_trips: Vec<RoundTrip>,
    /// A postmaster that does not listen at the present address of its host's name.
    pub moved: Option<i32>,
    /// Why the keeper could not store an assignment.
    pub state_fault: Option<FailedCondition>,
    /// Why the keeper cannot open a session at a server that runs.
    pub socket_fault: Option<FailedCondition>,
    /// The virtual IP, unless PostgreSQL runs without listening there.
    pub virtual_ip: Option<std::net::IpAddr>,
    /// Whether its interface is connected.
    pub has_address_link: Option<bool>,
    /// Why applications would not reach this node at it.
    pub address_fault: Option<FailedCondition>,
}

impl HealthFindings {
    /// Completes a report of the agent, which may be blocked.
    pub(super) fn add_to(self, report: &mut NodeReport, now: Millis) {
        let service = report.service.get_or_insert_default();
        service.is_slow = self.is_slow && self.failure.is_some() && report.failed.is_none();
        (service.flush_ms, service.ports) = (self.flush_ms, self.ports);
        service.is_overloaded = self.is_overloaded;
        service.round_trips = self.round_trips;
        service.virtual_ip = self.virtual_ip;
        service.has_address_link = self.has_address_link;
        report.failed = report.failed.take().or(self.failure);
        report.silent_ms = self.silent_since.map_or(0, |at| now.since(at));
        report.drain_stalled_ms = self.drained_at.map(|at| now.since(at));
        if let Some(readiness) = &mut report.readiness {
            readiness.failed.extend(self.state_fault);
            readiness.failed.extend(self.socket_fault);
            readiness.failed.extend(self.address_fault);
        }
    }
}

#[derive(Debug)]
pub struct HealthWatch {
    pub name: NodeName,
    /// The instance whose storage is checked.
    pub instance: ServerInstance,
    /// The state directory is on the disk of the data.
    pub has_one_disk: bool,
    pub passwords: KnownPasswords,
    pub lease: LeaseGuard,
    /// The running postmaster; without one only the storage is checked.
    pub postmaster: watch::Receiver<Option<Postmaster>>,
    /// When a stop, or the work before it, last advanced.
    pub stop_advanced: watch::Sender<Option<Millis>>,
    /// The source of the timers.
    pub link_state: watch::Receiver<LinkState>,
    /// The findings. Receivers are notified only of a change of `failure` or `is_overloaded`.
    pub health: watch::Sender<HealthFindings>,
    /// The free space of each file system at the last successful check.
    pub disks: watch::Sender<Vec<FreeSpace>>,
}

/// `Err` contains what came instead of an answer.
type HealthAnswer = Result<(), SessionError>;

/// The checks that are running.
#[derive(Debug, Default)]
struct OpenChecks {
    connection: Option<JoinHandle<ServerWord>>,
    /// The connection for the next check.
    kept: Option<KeptSession>,
    write: Option<JoinHandle<io::Result<()>>>,
    /// The last answer, if it was an error of the server.
    fault: Option<String>,
    /// This server has admitted a session, and so has created its socket.
    had_session: bool,
    /// The last new session found no socket.
    lacks_socket: bool,
}

/// A connection that has answered.
#[derive(Debug)]
struct KeptSession {
    session: PostgresSession,
    opened: Millis,
}

/// When the next check begins: once in each report interval, if possible with an answer of the monitor. The process is
/// awake then, and waking it costs more than the check.
#[derive(Clone, Copy, Debug)]
struct CheckTime {
    /// With an answer.
    earliest: Millis,
    /// Without one.
    latest: Millis,
}

impl CheckTime {
    fn after(check: Millis, was_answered: bool, interval_ms: u64) -> Self {
        if was_answered {
            let (earliest, latest) = (interval_ms * 3 / 4, interval_ms * 5 / 4);
            Self { earliest: check.plus(earliest), latest: check.plus(latest) }
        } else {
            Self { earliest: check, latest: check.plus(interval_ms) }
        }
    }

    fn is_due(self, now: Millis, is_answered: bool) -> bool {
        now >= if is_answered { self.earliest } else { self.latest }
    }
}

impl HealthWatch {
    /// Runs until the keeper ends.
    pub async fn run(mut self) {
        let mut local = LocalHealth::default();
        let mut asked = OpenChecks::default();
        let mut of: Option<Postmaster> = None;
        let mut next = CheckTime { earliest: Millis(0), latest: Millis(0) };
        let mut is_answered = false;
        let mut is_delayed = false;
        let mut checkpointer = WorkWatch::checkpointer();
        loop {
            let now = clock::now();
            // A server that is being stopped is no longer in the channel, but still has to be checked until it has
            // ended.
            let running = self.postmaster.borrow_and_update().clone().or(of.clone());
            let running = running.filter(Postmaster::is_alive);
            let pid = |server: &Option<Postmaster>| server.as_ref().map(Postmaster::pid);
            if pid(&running) != pid(&of) {
                // The results of the former server do not count for the new one. A running write to the disk
                // continues.
                local.postgres.succeed();
                (asked.connection, asked.kept, asked.fault) = (None, None, None);
                asked.had_session = false;
                of = running;
            }
            if next.is_due(now, is_answered) {
                self.ask(&mut local, &mut asked, of.as_ref(), now);
                self.observe_stop(&mut checkpointer, of.as_ref()).await;
                next = CheckTime::after(now, is_answered, self.timers().report_interval_ms);
            }
            if self.lease.has_suspended_overload() {
                local.prolong_overload(now, is_delayed, &self.timers());
            } else if let Some(server) = &of
                && (is_delayed || local.may_be_overloaded(now, &self.timers()))
                && asked.fault.is_none()
                && is_overloaded(server.pid())
            {
                local.record_overload(clock::now());
            }
            // The silence of a suspended server is no failure.
            if self.lease.holds_server() {
                local.postgres.succeed();
            }
            self.observe_socket(&asked);
            self.publish(&local, pid(&of).zip(asked.fault.clone()), now);
            let pause = self.pause(&local, next.latest, now);
            is_answered = self.wait(&mut local, &mut asked, pause).await;
            let delay_ms = clock::now().since(now).saturating_sub(pause);
            is_delayed = delay_ms > self.timers().report_interval_ms / 4;
            if delay_ms > self.timers().report_interval_ms {
                local.resume(clock::now());
            }
        }
    }

    /// The agent cannot observe this, since it waits for the shutdown.
    async fn observe_stop(&self, checkpointer: &mut WorkWatch, of: Option<&Postmaster>) {
        let answer = self.link_state.borrow().answer.as_ref().map(|it| it.assignment.clone());
        let drains = answer.is_some_and(|it| it.goal == NodeGoal::Seal { drain: true });
        let is_stopping = self.postmaster.borrow().is_none();
        if let Some(server) = of
            && (drains || is_stopping)
            && checkpointer.observe(server.pid()).await == ProcessWork::Advanced
        {
            self.stop_advanced.send_replace(Some(clock::now()));
        }
        self.health.send_if_modified(|health| {
            health.drained_at = if drains { *self.stop_advanced.borrow() } else { None };
            false
        });
    }

    /// Open sessions hide a removed socket, and a promotion needs new ones.
    fn observe_socket(&self, asked: &OpenChecks) {
        let is_stopping = self.postmaster.borrow().is_none();
        let is_removed = asked.had_session && asked.lacks_socket && !is_stopping;
        let fault = is_removed.then(|| {
            ReadyCondition::Roles.fails(format!(
                "its keeper cannot log in, since the socket in {} is gone; keep cleaners away from that directory, and run `pgtandem restart {}`",
                self.instance.socket_dir.display(),
                self.name
            ))
        });
        self.health.send_if_modified(|health| {
            health.socket_fault = fault;
            false
        });
    }

    fn timers(&self) -> GroupTimers {
        self.link_state.borrow().timers()
    }

    /// Milliseconds until the next scheduled check.
    fn pause(&self, local: &LocalHealth, next: Millis, now: Millis) -> u64 {
        let end = |since: Millis| since.plus(self.timers().node_timeout_ms);
        let max_wait = local.silent_since().map(end).filter(|end| *end > now);
        max_wait.map_or(next, |end| end.min(next)).since(now).max(1)
    }

    fn ask(
        &self,
        local: &mut LocalHealth,
        asked: &mut OpenChecks,
        of: Option<&Postmaster>,
        now: Millis,
    ) {
        if let Some(server) = of
            && asked.connection.is_none()
        {
            local.postgres.begin(now);
            let target = roles::keeper_at(server.instance(), &self.passwords.borrow());
            let old = |kept: &KeptSession| now.since(kept.opened) >= RENEWAL_MS;
            let kept = asked.kept.take().filter(|kept| !old(kept));
            asked.connection = Some(spawn_to_end(ask(kept, (target, server.pid()), self.timers())));
        }
        if asked.write.is_none() {
            local.storage.begin(now);
            let ServerInstance { data_dir: dir, owner, log_path, .. } = self.instance.clone();
            let disks = self.disks.clone();
            let (postmaster, limit) = (of.map(Postmaster::pid), self.timers().node_timeout());
            asked.write = Some(tokio::task::spawn_blocking(move || {
                // The free space can be read even if writes fail.
                disks.send_replace(storage::free_space(&dir)?);
                if let Err(error) = log_file::bound(&log_path, &owner) {
                    tracing::debug!("cannot shorten {}: {error}", log_path.display());
                }
                log_file::await_disks(&log_path, &dir);
                postmaster.map_or(Ok(()), |pid| log_file::await_reader(pid, limit))?;
                storage::probe(&dir, &owner)
            }));
        }
    }

    /// Waits for a result, for a new server, or for `pause` milliseconds; `true`: the link has changed instead.
    async fn wait(&mut self, local: &mut LocalHealth, asked: &mut OpenChecks, pause: u64) -> bool {
        let OpenChecks { connection, kept, write, fault, had_session, lacks_socket } = asked;
        tokio::select! {
            answer = finished(connection) => {
                let (answer, session) = answer.unwrap_or_default();
                *had_session |= session.is_some();
                *kept = session;
                let error = answer.as_ref().and_then(|answer| answer.as_ref().err());
                *lacks_socket = matches!(error, Some(SessionError::Refused { .. }));
                *fault = error.filter(|error| error.is_server_fault()).map(ToString::to_string);
                match answer {
                    // Applications do not need the socket.
                    Some(Ok(()) | Err(SessionError::Refused { .. })) => local.postgres.succeed(),
                    Some(Err(error)) => local.postgres.fail(error.to_string()),
                    None => {}
                }
            },
            written = finished(write) => match written {
                Some(Ok(())) => local.record_write(clock::now(), &self.timers()),
                Some(Err(error)) => {
                    local.is_device_gone = storage::is_device_gone(&error);
                    local.storage.fail(error.to_string());
                }
                None => {}
            },
            _ = self.postmaster.changed() => {}
            Ok(()) = self.link_state.changed() => return true,
            () = tokio::time::sleep(Duration::from_millis(pause)) => {}
        }
        false
    }

    fn publish(&self, local: &LocalHealth, fault: Option<(i32, String)>, now: Millis) {
        let timers = self.timers();
        let timeout_ms = timers.node_timeout_ms;
        let failure = local.failure(now, timeout_ms);
        let broken = if local.failure(now, timeout_ms * 2).is_some() { fault } else { None };
        self.health.send_if_modified(|health| {
            let was = health.failure.is_some();
            match (&failure, was) {
                (Some(why), false) => tracing::error!("this node cannot serve: {why}"),
                (None, true) => tracing::info!("PostgreSQL and its storage respond again"),
                (Some(_), true) | (None, false) => {}
            }
            let is_new = was != failure.is_some()
                || health.is_overloaded != local.is_overloaded(now, &timers);
            health.broken = broken;
            health.hangs = local.hangs(now, &timers);
            health.is_slow = local.is_slow(now, &timers);
            health.is_overloaded = local.is_overloaded(now, &timers);
            health.flush_ms = local.flush_ms(now, &timers);
            health.has_lost_disk = self.has_one_disk && local.has_lost_disk(now, &timers);
            (health.failure, health.silent_since) = (failure, local.silent_since());
            is_new
        });
    }
}

/// Waits for the end of a task and removes it; waits forever if there is none. A cancelled task has no result.
async fn finished<T>(task: &mut Option<JoinHandle<T>>) -> Option<T> {
    let Some(running) = task else { return std::future::pending().await };
    let outcome = running.await;
    *task = None;
    outcome.ok()
}

/// The answer of a server (`None` if there was none), and the connection for the next check.
type ServerWord = (Option<HealthAnswer>, Option<KeptSession>);

/// Checks over the persistent connection, and also over a new one if the first is slow. The first answer counts: a
/// server that was blocked for a moment answers the existing session before it accepts a new one. If the postmaster
/// was suspended, an answer from an existing session does not count.
async fn ask(
    kept: Option<KeptSession>,
    (target, pid): (SessionTarget, i32),
    timers: GroupTimers,
) -> ServerWord {
    let limit = timers.node_timeout();
    let Some(kept) = kept else { return ask_new_session(&target, pid, limit).await };
    let beside = async {
        tokio::time::sleep(timers.report_interval()).await;
        ask_new_session(&target, pid, limit).await
    };
    let answer = tokio::select! {
        // Longer than the check over the new connection can take.
        answer = kept.session.ping(limit * 2) => answer,
        reply = beside => return reply,
    };
    if answer.is_ok() && !stands_still(pid) {
        return (Some(Ok(())), Some(kept));
    }
    ask_new_session(&target, pid, limit).await
}

/// An error counts as an answer if the server is starting, has too many connections or processes, or rejects only the
/// keeper. So does a new session that waits for a lock.
async fn ask_new_session(target: &SessionTarget, pid: i32, limit: Duration) -> ServerWord {
    let (opened, ended) = (clock::now(), ended_waits());
    let waits_for_lock = async {
        loop {
            tokio::time::sleep(limit / LOCK_ATTEMPTS).await;
            if end_lock_waits(pid).await {
                return;
            }
        }
    };
    let connected = tokio::select! {
        connected = PostgresSession::connect(target, limit) => connected,
        () = waits_for_lock => return (Some(Ok(())), None),
    };
    match connected {
        Ok(session) => (Some(Ok(())), Some(KeptSession { session, opened })),
        Err(SessionError::Timeout { .. }) => (None, None),
        // The agent has found the wait first, and has ended this session with its own.
        Err(_) if ended_waits() != ended => (Some(Ok(())), None),
        Err(error @ SessionError::Connect { .. }) if error.code().is_none() => {
            let is_at_limit = target.cannot_fork(limit / LOCK_ATTEMPTS).await;
            (Some(if is_at_limit { Ok(()) } else { Err(error) }), None)
        }
        Err(error @ SessionError::Refused { .. }) => (Some(Err(error)), None),
        Err(error) if error.is_server_fault() => (Some(Err(error)), None),
        Err(_) => (Some(Ok(())), None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use postgres::process::ProcessHandle;
    use rustix::process::Signal;

    /// The times of the checks in 3 s, if answers arrive at these times.
    fn checks(is_answered: fn(u64) -> bool) -> Vec<u64> {
        let mut next = CheckTime::after(Millis(0), false, 500);
        let is_check = |ms: &u64| {
            let is_due = next.is_due(Millis(*ms), is_answered(*ms));
            if is_due {
                next = CheckTime::after(Millis(*ms), is_answered(*ms), 500);
            }
            is_due
        };
        (1..=3000).filter(is_check).collect()
    }

    #[test]
    fn checks_follow_the_answers_and_continue_without_them() {
        assert_eq!(checks(|ms| ms % 500 == 100), [100, 600, 1100, 1600, 2100, 2600]);
        assert_eq!(checks(|ms| ms == 100), [100, 725, 1225, 1725, 2225, 2725]);
        assert_eq!(checks(|ms| ms % 100 == 0), [100, 500, 900, 1300, 1700, 2100, 2500, 2900]);
    }

    #[tokio::test]
    async fn a_suspended_process_differs_from_a_waiting_one() {
        let mut child = tokio::process::Command::new("sleep").arg("60").spawn().unwrap();
        let process =
            ProcessHandle::open(i32::try_from(child.id().unwrap()).unwrap()).unwrap().unwrap();
        let becomes = async |stopped: bool| {
            while stands_still(process.pid()) != stopped {
                tokio::task::yield_now().await;
            }
        };
        let limit = Duration::from_secs(10);
        tokio::time::timeout(limit, becomes(false)).await.unwrap();
        process.signal(Signal::STOP).unwrap();
        tokio::time::timeout(limit, becomes(true)).await.unwrap();
        process.signal(Signal::CONT).unwrap();
        tokio::time::timeout(limit, becomes(false)).await.unwrap();
        child.kill().await.unwrap();
    }
}
