//! Keeps in force what the keeper has set up, and checks the conditions of a failover. Other programs and people change
//! files, roles and packages at any time, so nothing is believed because it was once written.
//!
//! | what | observed | if it differs |
//! |---|---|---|
//! | include line, access rules, password file, certificate (`files`) | at each look, by their versions | written again |
//! | `synchronous_standby_names` of a primary (`sync_set`) | at each query | set again by rule 9 |
//! | roles, grants, passwords (`roles`) | every 10 s, on the primary | restored |
//! | errors in files, preloaded libraries, programs, collations (`server`) | after a change, and every 10 or 60 s | reported |
//! | logins at the members, the needs of each database (`survey`) | every 5 min, and on request | reported |

mod files;
mod roles;
mod server;
mod survey;
mod sync_set;

use crate::clock;
use crate::node::LocalNode;
use crate::node::look::LocalLook;
use fsm::Millis;
use fsm::node::LocalData;
use postgres::layout::OwnSettings;
use postgres::session::primary::WalsenderRow;
use shared::goal::NodeGoal;
use shared::report::{FailedCondition, ForeignSlot, HeldPasswords, NodeReadiness, NodeRepair};
use std::collections::{BTreeMap, VecDeque};

/// For how long a repair is reported, and how many. The monitor stores its event after the first report.
const REPAIR_MS: u64 = 600_000;
/// How long a stream without a slot counts after its end. Its program connects again after a change of the primary.
const STREAMED_MS: u64 = 3_600_000;
const MOST_REPAIRS: usize = 8;

/// What the checks have found.
#[derive(Debug, Default)]
pub struct InForceWatch {
    files: files::FileWatch,
    roles: roles::RoleWatch,
    server: server::ServerWatch,
    survey: survey::SurveyWatch,
    /// The failed conditions, by the check that has found them.
    failed: BTreeMap<&'static str, Vec<FailedCondition>>,
    repairs: VecDeque<(Millis, NodeRepair)>,
    /// The slots of other programs, when they were last maintained.
    pub slots: Option<Vec<ForeignSlot>>,
    /// When another program last streamed WAL without a slot.
    streamed_at: Option<Millis>,
}

impl InForceWatch {
    /// The settings in the operator's files, as last read.
    pub fn own(&self) -> &OwnSettings {
        &self.files.own
    }

    /// Whether the server ran with `wal_level = logical` when it was last queried.
    pub fn decodes(&self) -> Option<bool> {
        self.server.features.as_ref().map(|features| features.decodes)
    }

    /// Whether a requested check has neither begun nor been completed.
    pub fn is_due(&self, check: Option<u64>) -> bool {
        check > self.survey.checked
    }

    /// The findings stay until the next server has answered: an election may restart it.
    pub(super) fn forget_server(&mut self) {
        self.server.forget();
        self.roles.forget();
        self.failed.remove(roles::LOGIN);
    }

    /// Nothing that was found in the former data directory holds for a copy.
    pub(crate) fn forget_data(&mut self) {
        let (repairs, streamed_at) = (std::mem::take(&mut self.repairs), self.streamed_at);
        *self = Self { repairs, streamed_at, ..Self::default() };
    }

    /// Notes a stream of WAL without a slot, other than that of a base backup or of pgtandem.
    fn note_streams(&mut self, senders: &[WalsenderRow]) {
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

    /// Replaces the findings of one check.
    fn found(&mut self, check: &'static str, failed: impl IntoIterator<Item = FailedCondition>) {
        let (failed, known): (Vec<_>, _) = (failed.into_iter().collect(), self.failed.get(check));
        for new in failed.iter().filter(|it| known.is_none_or(|known| !known.contains(it))) {
            tracing::warn!("{}", new.text);
        }
        self.failed.insert(check, failed);
    }

    /// Notes a repair for the log and for an event.
    pub(crate) fn repaired(&mut self, text: impl Into<String>) {
        let text = text.into();
        tracing::warn!("{text}");
        if self.repairs.len() == MOST_REPAIRS {
            self.repairs.pop_front();
        }
        self.repairs.push_back((clock::now(), NodeRepair { id: rand::random(), text }));
    }

    pub(super) fn check_roles_now(&mut self) {
        self.roles.forget();
    }

    pub fn report(&self, passwords: Option<HeldPasswords>) -> NodeReadiness {
        let now = clock::now();
        let recent = self.repairs.iter().filter(|(at, _)| now.since(*at) < REPAIR_MS);
        NodeReadiness {
            failed: self.failed.values().flatten().cloned().collect(),
            logins: self.survey.failed_logins(now),
            features: self.server.features.clone(),
            slots: self.slots.clone(),
            is_streamed: self.streamed_at.is_some_and(|at| now.since(at) < STREAMED_MS),
            repairs: recent.map(|(_, repair)| repair.clone()).collect(),
            checked: self.survey.checked,
            passwords,
        }
    }
}

impl LocalNode {
    /// Runs the checks that are due. `check` is the number of the newest requested one.
    pub async fn keep_in_force(&mut self, look: &LocalLook, check: Option<u64>) {
        self.follow_passwords(look.overview.is_some()).await;
        let is_left_alone = self.persisted().is_none_or(|known| {
            matches!(known.assignment.goal, NodeGoal::Maintenance | NodeGoal::Dropped)
        });
        let has_data = look.view.adopted && matches!(look.view.data, LocalData::Present { .. });
        if is_left_alone || !has_data || self.state.rebuilding {
            return;
        }
        if !self.are_files_busy() && self.keep_files() {
            self.reload();
        }
        self.in_force.note_streams(&look.walsenders);
        let is_requested = self.in_force.survey.is_to_begin(check);
        self.keep_roles(look.overview.is_some(), is_requested).await;
        if let Some(overview) = &look.overview {
            self.check_server(overview, is_requested).await;
            self.survey(check).await;
        }
    }
}
