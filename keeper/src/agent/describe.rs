//! What the keeper measures for its report. The conclusions for the monitor are drawn in `fsm::node::report`; the
//! agent and the link decide when the report is sent.

use super::KeeperAgent;
use crate::archive::ArchiveClient;
use crate::clock;
use crate::fencing::watchdog::HostWatchdog;
use crate::server::facts::NodeObservation;
use fsm::node::crashes::CrashedServer;
use fsm::node::standstill::CandidateFacts;
use fsm::node::{NextAction, NodePlan, report};
use postgres::storage::FreeSpace;
use shared::goal::NodeGoal;
use shared::report::{NodeReport, SavedState, ServiceReport};
use shared::site::SiteReport;
use shared::span::format_ms;

const OVERRIDDEN: &str = "synchronous_standby_names was changed outside pgtandem.conf, so commits may be on this node alone; the keeper is putting the sync set in force again";

impl KeeperAgent {
    /// The report for this observation. The link adds the call counters.
    pub(super) fn describe(&mut self, observed: &NodeObservation, plan: &NodePlan) -> NodeReport {
        let mut of_node = self.node.describe(observed);
        if let Some(readiness) = &mut of_node.readiness {
            readiness.application.clone_from(&self.channels.application.borrow());
            if let Some(archive) = &self.archive {
                archive.add_to(readiness);
            }
        }
        let standstill_ms = self.node.persisted().and_then(|persisted| {
            let server = self.node.server();
            let elected_at = persisted.assignment.elected_at;
            let facts = CandidateFacts {
                view: &observed.view,
                persisted,
                plan,
                postgres: &observed.postgres,
                worked_at: server.replay().worked_at,
                restart_ms: elected_at.map_or(0, |end| server.restart_ms(end.lsn)),
            };
            self.standstill.observe(facts, clock::now())
        });
        let checks = *self.channels.balancer_checks.borrow();
        let measured = NodeReport {
            failed: self.failed(observed),
            standstill_ms,
            leaving: self.leaving_since.is_some(),
            room: self.channels.disks.borrow().iter().map(disk_space).collect(),
            vetoes: self.hooks.vetoes(),
            service: Some(ServiceReport {
                balancer: checks.kind(clock::now()),
                has_remote_balancer: checks.is_remote(clock::now()),
                promise_age_ms: self.channels.word.borrow().promise_age_ms(clock::now()),
                ..ServiceReport::default()
            }),
            step: if plan.next == NextAction::Reached {
                None
            } else {
                self.channels.step.borrow().as_ref().map(|step| step.view.clone())
            },
            warnings: [of_node.warnings, self.warnings()].concat(),
            archive: self.archive.as_ref().map(ArchiveClient::view),
            keeper_version: env!("CARGO_PKG_VERSION").to_owned(),
            saved: self.saved_state().map(Box::new),
            site: self.site_report().map(Box::new),
            catalogue: if self.wants_catalogue() {
                self.node.pgconfig().settings().catalogue()
            } else {
                None
            },
            ..of_node
        };
        report(&observed.view, self.node.persisted(), plan, measured)
    }

    fn site_report(&self) -> Option<SiteReport> {
        self.node.persisted()?.assignment.site.as_ref()?;
        Some(SiteReport {
            lacks_archive_timeout: self.node.pgconfig().settings().lacks_archive_timeout(),
            lacks_watchdog: self.watchdog.is_none(),
            ..self.archive.as_ref()?.sites()
        })
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings: Vec<_> = self.node.local().notices().warnings();
        if let Some((step, error)) = self.action.last_error() {
            warnings.push(format!("{}: {error}", step.name()));
        }
        warnings.extend(self.node.server().crashes().warning(clock::now()));
        if self.node.pgconfig().is_overridden() {
            warnings.push(OVERRIDDEN.to_owned());
        }
        warnings.extend(self.hooks.warnings());
        warnings.extend(self.watchdog.as_ref().and_then(HostWatchdog::warning));
        warnings.extend(self.archive.iter().flat_map(|archive| archive.condition().warnings()));
        warnings
    }

    /// Everything stored here about the group, if the monitor is in quarantine after a loss of its data. `None` while
    /// a newer assignment waits to be accepted: after the new monitor has this state, no assignment of the lost one
    /// may be followed.
    fn saved_state(&self) -> Option<SavedState> {
        let persisted = self.node.persisted()?;
        let link_state = self.channels.link.borrow();
        let newest = link_state.answer.as_ref().map(|answer| answer.assignment.order);
        let is_all = newest.is_none_or(|order| order <= persisted.assignment.order);
        (link_state.quarantined && is_all).then(|| persisted.to_saved())
    }

    pub(super) fn wants_catalogue(&self) -> bool {
        self.channels.link.borrow().answer.as_ref().is_some_and(|answer| answer.wants_catalogue)
    }

    /// Why PostgreSQL cannot run, if it has been down for too long or has crashed too often.
    pub(super) fn failed(&self, observed: &NodeObservation) -> Option<String> {
        let persisted = self.node.persisted()?;
        let budget = persisted.assignment.timers.restart_budget_ms;
        let (crashes, replay) = (self.node.server().crashes(), self.node.server().replay());
        if crashes.lacks_wal && matches!(persisted.assignment.goal, NodeGoal::Seal { .. }) {
            return Some(
                "its WAL ends before PostgreSQL is consistent, so it needs a clone".to_owned(),
            );
        }
        let now = clock::now();
        let since = crashes.down_since().or(crashes.is_fenced().then_some(now));
        let times = crashes.times();
        let down = CrashedServer {
            down_since: since,
            crashes: &times,
            replay_ms: replay.backlog.map_or(0, |backlog| backlog.ms),
            replayed_at: replay.worked_at,
        };
        if observed.view.server.is_some() || !down.is_failed(persisted, now) {
            return None;
        }
        let recovery = (down.replay_ms > budget)
            .then(|| format!(", needs about {} for its crash recovery", format_ms(down.replay_ms)));
        if let Some(recovery) = &recovery
            && crashes.is_fenced()
        {
            return Some(format!("PostgreSQL was stopped at the end of its lease{recovery}"));
        }
        let down = since.map_or(0, |since| now.since(since));
        let problem = self.action.last_error().map(|(_, error)| error.as_str());
        let data = self.node.local().notices().warning("data directory");
        let why = problem.or(data.as_deref()).or(crashes.why()).map(|why| format!(": {why}"));
        Some(format!(
            "PostgreSQL has been down for {}{}, and has exited by itself {} times recently{}",
            format_ms(down),
            recovery.unwrap_or_default(),
            times.len(),
            why.unwrap_or_default()
        ))
    }
}

pub(super) fn disk_space(found: &FreeSpace) -> shared::report::DiskSpace {
    let path = found.path.display().to_string();
    shared::report::DiskSpace {
        path,
        free: found.free,
        total: found.total,
        lacks_inodes: found.lacks_inodes,
    }
}
