//! Keeps in force what the keeper has set up, and checks the conditions of a failover. Other programs and people change
//! files, roles and packages at any time, so nothing is believed because it was once written.
//!
//! | what | observed | if it differs |
//! |---|---|---|
//! | include line, access rules, password file, certificate (`pgconfig::files`) | at each observation, by their versions | written again |
//! | `synchronous_standby_names` of a primary (`server::observe`) | at each query | set again by rule 9 |
//! | roles, grants, passwords (`role_repair`) | every 10 s, on the primary | restored |
//! | errors in files, preloaded libraries, programs, processes, collations (`pgconfig::validity`, `collations`) | after a change, and every 10 or 60 s | reported |
//! | logins at the members, the needs of each database (`survey`) | every 5 min, and on request | reported |

mod collations;
mod role_repair;
mod survey;

use crate::archive::own_command::OwnArchiveWatch;
use crate::clock;
use crate::member::LocalMember;
use crate::options::config::HbaOptions;
use crate::pgconfig::ServerConfiguration;
use crate::pgconfig::archiving::check_own_command;
use crate::pgconfig::files::are_files_busy;
use crate::pgconfig::write::admit_keeper;
use crate::scope::ScopedValue;
use crate::server::facts::NodeObservation;
use crate::server::{LocalServer, ServerScopes};
use collations::check_default_collations;
use fsm::Millis;
use fsm::node::LocalData;
use postgres::session::overview::{ServerOverview, ServerRole};
use postgres::session::primary::WalsenderRow;
use shared::goal::NodeGoal;
use shared::report::NodeReadiness;

/// How long a stream without a slot counts after its end. Its program connects again after a change of the primary.
const STREAMED_MS: u64 = 3_600_000;

/// How often the catalog is queried.
const CATALOG_MS: u64 = 10_000;

#[derive(Debug)]
pub struct ReadinessChecks {
    pub own_archive: OwnArchiveWatch,
    roles: role_repair::RoleWatch,
    survey: ScopedValue<survey::SurveyWatch>,
    catalog_at: ScopedValue<Option<Millis>>,
    /// When another program last streamed WAL without a slot.
    streamed_at: Option<Millis>,
    /// The number of the newest check that an operator has requested.
    requested: Option<u64>,
}

impl ReadinessChecks {
    pub fn new(scopes: &ServerScopes) -> Self {
        Self {
            own_archive: OwnArchiveWatch::default(),
            roles: role_repair::RoleWatch::new(&scopes.run),
            survey: scopes.data.value(),
            catalog_at: scopes.data.value(),
            streamed_at: None,
            requested: None,
        }
    }

    /// Whether a requested check has neither begun nor been completed.
    pub fn is_due(&self, check: Option<u64>) -> bool {
        check > self.survey.checked
    }

    pub fn request(&mut self, check: Option<u64>) {
        self.requested = check;
    }

    pub fn check_roles_now(&mut self) {
        self.roles.forget();
    }

    /// Its part of the report.
    pub fn report(&self) -> NodeReadiness {
        let now = clock::now();
        NodeReadiness {
            logins: self.survey.failed_logins(now),
            is_streamed: self.streamed_at.is_some_and(|at| now.since(at) < STREAMED_MS),
            checked: self.survey.checked,
            archiver: self.own_archive.progress(),
            ..NodeReadiness::default()
        }
    }

    /// Runs the checks that are due.
    pub async fn run_due(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        pgconfig: &mut ServerConfiguration,
        observed: &NodeObservation,
    ) {
        let is_left_alone =
            matches!(local.goal(), None | Some(NodeGoal::Maintenance | NodeGoal::Dropped));
        let has_data =
            observed.view.adopted && matches!(observed.view.data, LocalData::Present { .. });
        admit_at_standby(local, server, observed);
        if is_left_alone || !has_data || local.state().rebuilding {
            return;
        }
        if !are_files_busy(local, server) && pgconfig.repair_files(local, server) {
            server.reload();
        }
        self.record_streams(&observed.walsenders);
        let check = self.requested;
        let is_requested = self.survey.is_to_begin(check);
        self.roles.repair_roles(local, server, observed.overview.is_some(), is_requested).await;
        let Some(overview) = &observed.overview else { return };
        pgconfig.check_validity(local, server, overview, is_requested).await;
        if is_requested || self.catalog_at.is_none_or(|at| clock::now().since(at) >= CATALOG_MS) {
            self.check_catalog(local, server, overview).await;
        }
        self.survey.poll(local, server, check).await;
    }

    pub fn record_login(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
        pgconfig: &ServerConfiguration,
    ) {
        // Before the adoption, the roles do not exist.
        let rejection = if pgconfig.is_written() { server.rejection() } else { None };
        self.roles.record_rejection(local, rejection);
    }

    async fn check_catalog(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        overview: &ServerOverview,
    ) {
        *self.catalog_at = Some(clock::now());
        check_default_collations(local, server).await;
        check_own_command(local, server).await;
        // An observation has the walsenders only of a primary.
        if matches!(overview.role, ServerRole::Standby(_))
            && let Ok(senders) = async { server.session().await?.replication().await }.await
        {
            self.record_streams(&senders);
        }
    }

    /// Records a stream of WAL without a slot, other than that of a base backup or of pgtandem.
    fn record_streams(&mut self, senders: &[WalsenderRow]) {
        let is_foreign = |sender: &WalsenderRow| {
            let name = &sender.application_name;
            matches!(&*sender.state, "streaming" | "catchup")
                && sender.slot_name.is_none()
                && name != "pg_basebackup"
                && !name.starts_with("pgtandem")
        };
        if senders.iter().any(is_foreign) {
            self.streamed_at = Some(clock::now());
        }
    }
}

/// The rules of a standby from before its keeper may reject the keeper's role, as Debian's `peer` does.
fn admit_at_standby(local: &LocalMember, server: &mut LocalServer, observed: &NodeObservation) {
    const WARNING: &str = "adoption";
    let is_rejected = !observed.view.adopted && server.rejection().is_some();
    let may_change = matches!(local.goal(), Some(NodeGoal::Follow { .. }))
        && local.config().hba != HbaOptions::Skip;
    match (is_rejected && may_change).then(|| admit_keeper(server)) {
        Some(Err(error)) => {
            local.notices().warn(WARNING, format!("the keeper cannot log in: {error}"));
        }
        Some(Ok(())) | None => local.notices().clear(WARNING),
    }
}
