//! What the keeper measures for its report. The conclusions for the monitor are drawn in `fsm::node::report`; the
//! agent and the link decide when the report is sent.

use super::KeeperAgent;
use crate::archive::ArchiveClient;
use crate::clock;
use crate::node::look::LocalLook;
use crate::watchdog::HostWatchdog;
use fsm::node::crashes::CrashedServer;
use fsm::node::plan::NextAction;
use fsm::node::{NodePlan, report};
use postgres::storage::FreeSpace;
use shared::pgsettings::SettingsReport;
use shared::report::{NodeReport, SavedState};
use shared::site::SiteReport;

impl KeeperAgent {
    /// The report for this look. The link adds the call counters.
    pub(super) fn describe(&mut self, look: &LocalLook, plan: &NodePlan) -> NodeReport {
        let mut readiness = self.node.in_force.report(self.node.held_passwords());
        if let Some(archive) = &self.archive {
            archive.add_to(&mut readiness);
        }
        let measured = NodeReport {
            protocol: self.node.config.protocol,
            postgres: look.postgres.clone(),
            replicas: self.node.replicas(look),
            failed: self.failed(look),
            leaving: self.leaving_since.is_some(),
            room: self.room.borrow().iter().map(room).collect(),
            done: self.node.state.done,
            vetoes: self.hooks.vetoes(),
            damage: self.node.damage.clone(),
            step: self.node.step.borrow().clone().filter(|_| plan.next != NextAction::Reached),
            warnings: self.warnings(),
            archive: self.archive.as_ref().map(ArchiveClient::view),
            keeper_version: env!("CARGO_PKG_VERSION").to_owned(),
            settings: self.settings(),
            saved: self.saved_state().map(Box::new),
            certificate: self.node.served_certificate(),
            site: self.site_report().map(Box::new),
            catalogue: self.node.settings.catalogue().filter(|_| self.wants_catalogue()),
            retained_from: self.node.seen.retained_from,
            backlog: self.node.seen.replay.backlog,
            sync_overridden: self.node.seen.is_overridden,
            readiness: Some(Box::new(readiness)),
            ..NodeReport::of_new_node("")
        };
        report(&look.view, self.node.persisted(), plan, measured)
    }

    fn site_report(&self) -> Option<SiteReport> {
        self.node.persisted()?.assignment.site.as_ref()?;
        Some(SiteReport {
            lacks_archive_timeout: self.node.lacks_archive_timeout(),
            lacks_watchdog: self.node.watchdog.is_none(),
            ..self.archive.as_ref()?.sites()
        })
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings: Vec<_> = self.node.warnings.values().cloned().collect();
        if let Some((step, error)) = &self.trouble {
            warnings.push(format!("{}: {error}", step.name()));
        }
        warnings.extend(self.node.crashes.warning(clock::now()));
        warnings.extend(self.node.sync_set_warning());
        warnings.extend(self.hooks.warnings());
        warnings.extend(self.node.watchdog.as_ref().and_then(HostWatchdog::warning));
        warnings.extend(self.archive.iter().flat_map(|archive| archive.condition().warnings()));
        warnings
    }

    /// Everything stored here about the group, if the monitor is in quarantine after a loss of its data. `None` while
    /// a newer assignment waits to be accepted: after the new monitor has this state, no assignment of the lost one
    /// may be followed.
    fn saved_state(&self) -> Option<SavedState> {
        let persisted = self.node.persisted()?;
        let heard = self.heard.borrow();
        let newest = heard.answer.as_ref().map(|answer| answer.assignment.order);
        let is_all = newest.is_none_or(|order| order <= persisted.assignment.order);
        (heard.quarantined && is_all).then(|| persisted.to_saved())
    }

    fn settings(&self) -> SettingsReport {
        let assigned = self.node.persisted().map(|known| &known.assignment.settings);
        assigned.map(|assigned| self.node.settings.report(assigned)).unwrap_or_default()
    }

    pub(super) fn wants_catalogue(&self) -> bool {
        self.heard.borrow().answer.as_ref().is_some_and(|answer| answer.wants_catalogue)
    }

    /// Why PostgreSQL cannot run, if it has been down for too long or has crashed too often.
    pub(super) fn failed(&self, look: &LocalLook) -> Option<String> {
        let persisted = self.node.persisted()?;
        let budget = persisted.assignment.timers.restart_budget_ms;
        let (crashes, replay) = (&self.node.crashes, &self.node.seen.replay);
        let now = clock::now();
        let (since, times) = (crashes.down_since(), crashes.times());
        let down = CrashedServer {
            down_since: since,
            crashes: &times,
            replay_ms: replay.backlog.map_or(0, |backlog| backlog.ms),
            replayed_at: replay.worked_at,
        };
        if look.view.server.is_some() || !down.is_failed(persisted, now) {
            return None;
        }
        let recovery = (down.replay_ms > budget)
            .then(|| format!(", needs about {} ms for its crash recovery", down.replay_ms));
        let down = since.map_or(0, |since| now.since(since));
        let trouble = self.trouble.as_ref().map(|(_, error)| error.as_str());
        let data = self.node.warnings.get("data directory").map(String::as_str);
        let why = trouble.or(data).or(crashes.why()).map(|why| format!(": {why}"));
        Some(format!(
            "PostgreSQL has been down for {down} ms{}, and has exited by itself {} times recently{}",
            recovery.unwrap_or_default(),
            times.len(),
            why.unwrap_or_default()
        ))
    }
}

pub(super) fn room(room: &FreeSpace) -> shared::report::DiskRoom {
    let path = room.path.display().to_string();
    shared::report::DiskRoom { path, free: room.free, total: room.total }
}
