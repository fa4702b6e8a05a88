//! The operator's settings on this node: what the managed file has to contain, whether the server accepts it, and
//! what is reported.
//!
//! `fsm::node::pgsettings` decides which value is written when. What must hold: if the server rejects values, the
//! file keeps the earlier ones, and the values are not tried again until the operator changes something.

mod durability;
mod tls;

use crate::clock;
use crate::node::{LocalNode, disk};
use crate::steps::StepError;
use durability::DurabilityWatch;
use fsm::Millis;
use fsm::node::pgsettings::{LocalValue, ReplicationSide, cannot_replay, values};
use fsm::pgsettings::managed::MARK;
use postgres::config::{self, ManagedConfig};
use postgres::control::{ClusterState, ControlData};
use postgres::run::ProgramError;
use postgres::session::SessionError;
use postgres::session::overview::ServerOverview;
use postgres::session::settings::RequiredSetting;
use shared::goal::{Assignment, NodeGoal};
use shared::ids::Revision;
use shared::pgsettings::{
    NodeSettings, REQUIRED, RefusedSettings, RequiredValue, SettingCatalogue, SettingValues,
    SettingsReport,
};
use std::collections::{BTreeMap, BTreeSet};

/// How often the server is queried if it has not reloaded its files. Changed files may contain settings that need a
/// restart.
const ASK_MS: u64 = 10_000;
/// The note in the managed file with the revision of the operator's settings.
const NOTE: &str = "settings";
/// The notes with the operator's access rules, and for [`GivenSettings::syncs_slots`].
const HBA_NOTE: &str = "hba";
const SLOTS_NOTE: &str = "logical slots";
/// Each other node has two replication slots here; the default limit of PostgreSQL is 10.
const SLOTS: &str = "max_replication_slots";
/// The lowest limit that pgtandem sets. Unused slots cost almost nothing.
const LEAST_SLOTS: u32 = 64;

/// The operator's settings in the managed file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GivenSettings {
    /// The revision of the values; 0 if none has ever been set.
    pub revision: Revision,
    pub values: SettingValues,
    /// The access rules for all nodes.
    pub hba: Vec<String>,
    /// PostgreSQL can copy logical slots to the standbys.
    pub syncs_slots: bool,
    /// The file sets `fsync` to on after everything else.
    keeps_fsync: bool,
    /// The limit on replication slots, unless the operator sets one.
    slots: Option<String>,
}

impl GivenSettings {
    /// Reads a file that was written with [`Self::write`].
    pub fn read(config: &ManagedConfig) -> Self {
        let names = config.note(NOTE).unwrap_or_default().split(' ');
        let value = |name: &str| Some((name.to_owned(), config.setting(name)?.to_owned()));
        let values: SettingValues = names.filter_map(value).collect();
        let slots = config.setting(SLOTS).filter(|_| !values.contains_key(SLOTS));
        Self {
            revision: config.setting(MARK).and_then(|mark| mark.parse().ok()).unwrap_or_default(),
            hba: config
                .note(HBA_NOTE)
                .and_then(|it| serde_json::from_str(it).ok())
                .unwrap_or_default(),
            syncs_slots: config.note(SLOTS_NOTE).is_some(),
            keeps_fsync: config.setting("fsync").is_some(),
            slots: slots.map(str::to_owned),
            values,
        }
    }

    /// Adds them to the file. Settings of pgtandem itself are not overridden.
    pub fn write(&self, config: &mut ManagedConfig) {
        if let Some(slots) = self.slots.as_ref().filter(|_| !self.values.contains_key(SLOTS)) {
            config.set(SLOTS, slots);
        }
        if !self.hba.is_empty() {
            config.set_note(HBA_NOTE, serde_json::to_string(&self.hba).unwrap_or_default());
        }
        if self.syncs_slots {
            config.set_note(SLOTS_NOTE, "synchronized");
        }
        // A standby cluster may need higher values than anyone has set.
        if self.revision == Revision::default() && self.values.is_empty() {
            return;
        }
        let mut names = Vec::new();
        for (name, value) in &self.values {
            if config.setting(name).is_none() {
                config.set(name, value);
                names.push(name.as_str());
            }
        }
        config.set_note(NOTE, names.join(" "));
        config.set(MARK, self.revision.to_string());
    }
}

/// The state of the settings beyond the content of the file.
#[derive(Debug, Default)]
pub struct SettingsApplier {
    /// When the server was last queried, for which revision, and its `pg_conf_load_time()` then.
    asked: Option<(Millis, (Revision, String))>,
    found: Option<FoundSettings>,
    /// The settings in the configuration files other than the managed one, at the last check.
    beneath: BTreeMap<String, u64>,
    /// The minimum values that the control file of a running standby requires, read later than
    /// [`crate::node::SeenSigns::control`].
    demanded: Option<BTreeMap<&'static str, u64>>,
    /// The rejected values, and why.
    refused: Option<(NodeSettings, String)>,
    catalogue: Option<Box<SettingCatalogue>>,
    /// Finds settings that break the guarantees of pgtandem.
    watch: DurabilityWatch,
}

#[derive(Debug, Default)]
struct FoundSettings {
    mark: Revision,
    in_force: SettingValues,
    pending_restart: BTreeSet<String>,
    required: BTreeMap<String, RequiredSetting>,
}

impl SettingsApplier {
    /// Called after the server was started or has ended.
    pub fn forget_server(&mut self) {
        self.watch.forget_server();
        (self.asked, self.found, self.demanded, self.catalogue) = (None, None, None, None);
    }

    /// Sets the operator's values. After a change, rejected values are tried again.
    fn want(&mut self, wanted: &NodeSettings) {
        self.refused = self.refused.take().filter(|(refused, _)| refused.same_terms(wanted));
    }

    pub fn report(&self, assigned: &NodeSettings) -> SettingsReport {
        let refused = self.refused.as_ref().filter(|(refused, _)| refused.same_terms(assigned));
        let refused = refused
            .map(|(_, why)| RefusedSettings { revision: assigned.revision, why: why.clone() });
        let Some(found) = &self.found else {
            // For the nodes that replace it, it matters whether the last server kept what it had acknowledged.
            let in_force = self.watch.in_force();
            return SettingsReport { refused, in_force, ..SettingsReport::default() };
        };
        let required = found
            .required
            .iter()
            .map(|(name, it)| (name.clone(), RequiredValue { running: it.running, next: it.next }));
        let mut in_force = self.watch.in_force();
        in_force.extend(found.in_force.clone());
        SettingsReport {
            revision: found.mark,
            in_force,
            pending_restart: found.pending_restart.clone(),
            required: required.collect(),
            refused,
        }
    }

    /// The catalogue of all settings from the server.
    pub fn catalogue(&self) -> Option<Box<SettingCatalogue>> {
        self.catalogue.clone()
    }
}

impl LocalNode {
    /// What the managed file has to contain, given that it contains `present`.
    pub fn settings_to_write(
        &self,
        assignment: &Assignment,
        present: &GivenSettings,
    ) -> GivenSettings {
        let assigned = &assignment.settings;
        let refused = self.settings.refused.as_ref();
        let is_refused = refused.is_some_and(|(refused, _)| refused.same_terms(assigned));
        let mut assigned = assigned.clone();
        if is_refused {
            assigned.values.clone_from(&present.values);
        }
        // Only a running server checks a new access rule, and an invalid one would prevent its start.
        let is_new = assigned.hba.iter().any(|rule| !present.hba.contains(rule));
        if is_refused || is_new && self.session.is_none() {
            assigned.hba.clone_from(&present.hba);
            assigned.revision = present.revision;
        }
        let local = self.required_here(present);
        let values = values(&assigned, side(assignment), &local);
        GivenSettings {
            revision: assigned.revision,
            hba: assigned.hba,
            syncs_slots: self.can_sync_slots(&values, present),
            values,
            keeps_fsync: true,
            slots: present.slots.clone(),
        }
    }

    /// A standby exits if it has to synchronize slots and runs without `wal_level = logical`.
    fn can_sync_slots(&self, values: &SettingValues, present: &GivenSettings) -> bool {
        const NAME: &str = "wal_level";
        let own = self.in_force.own();
        let level = own.above.get(NAME).or(values.get(NAME)).or(own.beneath.get(NAME));
        level.is_some_and(|level| level.eq_ignore_ascii_case("logical"))
            && self.in_force.decodes().unwrap_or(present.syncs_slots)
            && self.instance.data_dir.major() >= Some(17)
    }

    /// Raises the limit on replication slots, from the next start. A higher value in the files is kept.
    pub(crate) async fn allow_slots(&self) -> Result<(), StepError> {
        let Some(mut managed) = self.managed().filter(|found| found.setting(SLOTS).is_none())
        else {
            return Ok(());
        };
        let beneath = self.instance.configured(SLOTS).await.unwrap_or_default();
        let allowed = beneath.parse().map_or(LEAST_SLOTS, |beneath| LEAST_SLOTS.max(beneath));
        managed.set(SLOTS, allowed.to_string());
        disk(|| managed.write(&self.instance.data_dir, &self.instance.owner))?;
        Ok(())
    }

    fn required_here(&self, present: &GivenSettings) -> BTreeMap<&'static str, LocalValue> {
        let control = self.settings.demanded.as_ref();
        let control = control.or(self.seen.control.as_ref().map(|control| &control.required));
        let found = self.settings.found.as_ref();
        let local = |name: &'static str| {
            let found = found.and_then(|found| found.required.get(name));
            let local = LocalValue {
                running: found.map(|found| found.running),
                control: control.and_then(|control| control.get(name)).copied(),
                beneath: self.settings.beneath.get(name).copied(),
                file: present.values.get(name).and_then(|value| value.parse().ok()),
            };
            (name, local)
        };
        REQUIRED.into_iter().map(local).collect()
    }

    /// Restores the present values if the server rejects the new ones.
    pub(crate) async fn check_settings(
        &mut self,
        assignment: &Assignment,
        (before, after): (&GivenSettings, &GivenSettings),
    ) -> bool {
        if !before.keeps_fsync && self.running().is_some() {
            self.ask_for_durability().await;
        }
        if before.values == after.values && before.hba == after.hba {
            return true;
        }
        let mut why = self.rule_fault(&after.hba).await;
        if why.is_none() && before.values != after.values {
            why = self.faults(before, after).await;
        }
        if let Some(why) = &why {
            tracing::warn!(
                node.id = self.id.0,
                "the new settings were rejected, the previous ones stay: {why}"
            );
        }
        let refused = why.map(|why| (assignment.settings.clone(), why));
        let taken = refused.is_none();
        self.settings.refused = refused;
        taken
    }

    /// The server's first error about one of these rules, which are the last of the managed block.
    async fn rule_fault(&mut self, rules: &[String]) -> Option<String> {
        let block = self.hba.as_ref().filter(|_| !rules.is_empty())?;
        let errors = self.session.as_ref()?.rule_errors().await.ok()?;
        errors.iter().filter(|it| it.file.ends_with("/pg_hba.conf")).find_map(|it| {
            // The first line of the file is the mark of the block.
            let rule = block.get(usize::try_from(it.line).ok()?.checked_sub(2)?)?;
            rules.contains(rule).then(|| {
                format!("'{rule}': {}; remove that rule with `pgtandem hba remove RULE`", it.error)
            })
        })
    }

    /// The server's errors about the present files, as far as the change has caused them.
    async fn faults(&mut self, before: &GivenSettings, after: &GivenSettings) -> Option<String> {
        let changed = |name: &&String| before.values.get(*name) != after.values.get(*name);
        let changed: Vec<_> = after.values.keys().filter(changed).collect();
        if self.running().is_some()
            && let Ok(session) = self.session().await
            && let Ok(errors) = session.file_errors().await
        {
            let ours = errors.into_iter().find(|fault| {
                fault.file.as_deref().is_some_and(|file| file.ends_with(config::FILE))
            });
            if let Some(fault) = ours {
                return Some(format!("{}: {}", fault.name.unwrap_or_default(), fault.error));
            }
        }
        // For a setting that needs a restart, the running server does not tell valid values from invalid ones.
        match self.instance.configured("max_connections").await {
            Err(ProgramError::Failed { output, .. }) => {
                let ours = |line: &&str| {
                    line.contains(config::FILE)
                        || changed.iter().any(|name| line.contains(&format!("\"{name}\"")))
                };
                output.lines().find(ours).map(|line| line.trim().to_owned())
            }
            Err(error @ (ProgramError::Spawn { .. } | ProgramError::Timeout { .. })) => {
                tracing::warn!("cannot check the new settings: {error}");
                None
            }
            Ok(_) if tls::differs(&before.values, &after.values) => self.tls_fault().await,
            Ok(_) => None,
        }
    }

    /// Queries the state of the settings after the server has reloaded its files. If it does not answer, the query is
    /// repeated later.
    pub async fn look_after_settings(&mut self, overview: &ServerOverview, wants_catalogue: bool) {
        let Some(assigned) = self.persisted().map(|known| known.assignment.settings.clone()) else {
            return;
        };
        self.settings.want(&assigned);
        let now = clock::now();
        let state = (assigned.revision, overview.loaded.clone());
        let asked = self.settings.asked.as_ref();
        let is_known = asked.is_some_and(|(at, of)| *of == state && now.since(*at) < ASK_MS);
        if !is_known {
            let names: Vec<_> = assigned.values.keys().map(String::as_str).collect();
            match self.ask_for_settings(&names).await {
                Ok(found) => {
                    let beneath =
                        |(name, it): (&String, &RequiredSetting)| Some((name.clone(), it.beneath?));
                    self.settings.beneath = found.required.iter().filter_map(beneath).collect();
                    self.settings.found = Some(found);
                    self.settings.asked = Some((now, state));
                }
                Err(error) => tracing::debug!("cannot read the settings: {error}"),
            }
            self.look_at_demands().await;
        }
        self.look_at_durability(overview).await;
        if wants_catalogue && self.settings.catalogue.is_none() {
            let asked = async { self.session().await?.catalogue().await };
            match asked.await {
                Ok(catalogue) => self.settings.catalogue = Some(Box::new(catalogue)),
                Err(error) => tracing::debug!("cannot read the catalogue of settings: {error}"),
            }
        }
    }

    async fn ask_for_settings(&mut self, names: &[&str]) -> Result<FoundSettings, SessionError> {
        let session = self.session().await?;
        let mark = session.in_force(&[MARK]).await?;
        Ok(FoundSettings {
            mark: mark.get(MARK).and_then(|mark| mark.parse().ok()).unwrap_or_default(),
            in_force: session.in_force(names).await?,
            pending_restart: session.pending_restart().await?,
            required: session.required().await?,
        })
    }

    /// Reads settings that pgtandem no longer sets from the files of a stopped server, which cannot be queried.
    pub(crate) async fn look_beneath(&mut self) {
        let Some(known) = self.persisted() else { return };
        let limits = known.assignment.settings.limits.clone();
        let missing = |name: &&String| !self.settings.beneath.contains_key(*name);
        let missing: Vec<_> = limits.keys().filter(missing).collect();
        if missing.is_empty() {
            return;
        }
        let given = self.given();
        for name in missing.into_iter().filter(|name| !given.values.contains_key(*name)) {
            if let Ok(value) = self.instance.configured(name).await
                && let Ok(value) = value.parse()
            {
                self.settings.beneath.insert(name.clone(), value);
            }
        }
    }

    /// The log of a running standby may require higher or lower values than at its start. Checked only while that
    /// matters, since it starts a process.
    async fn look_at_demands(&mut self) {
        let Some(known) = self.persisted() else { return };
        let assigned = &known.assignment.settings;
        let (limits, wanted) = (assigned.limits.clone(), assigned.values.clone());
        if limits.is_empty() || side(&known.assignment) == ReplicationSide::Primary {
            self.settings.demanded = None;
            return;
        }
        let present = self.given();
        let matters = |(name, limit): (&String, &Option<u64>)| {
            let found = self.settings.found.as_ref().and_then(|found| found.required.get(name));
            // The values of a primary at another site are unknown.
            let behind = found.is_some_and(|found| limit.is_none_or(|limit| found.running < limit));
            behind || present.values.get(name) != wanted.get(name)
        };
        if limits.iter().any(matters) {
            self.read_demands().await;
        }
    }

    pub(crate) async fn read_demands(&mut self) {
        if let Ok(control) = self.instance.control_data().await {
            self.settings.demanded = Some(control.required);
        }
    }

    /// The settings that are lower in the files than the log of a standby requires, with the required values. They were
    /// raised on the primary outside pgtandem, perhaps by `ALTER SYSTEM`, which only the command line overrides.
    pub(crate) async fn lacking_settings(&self, control: &ControlData) -> Vec<String> {
        if !matches!(
            control.state,
            ClusterState::InArchiveRecovery | ClusterState::ShutDownInRecovery
        ) {
            return Vec::new();
        }
        let mut lacking = Vec::new();
        for (name, required) in &control.required {
            let configured = self.instance.configured(name).await.ok();
            if configured.and_then(|value| value.parse().ok()).is_some_and(|it: u64| it < *required)
            {
                lacking.push(format!("{name}={required}"));
            }
        }
        lacking
    }

    /// A standby pauses replay if its settings are lower than its log requires, and only a restart resolves that. It
    /// is restarted once the file has sufficient values.
    pub async fn restart_if_stuck(&mut self) -> Result<(), StepError> {
        let Some(known) = self.persisted() else { return Ok(()) };
        let goal = &known.assignment.goal;
        if !matches!(goal, NodeGoal::Follow { .. } | NodeGoal::FollowArchive { .. }) {
            return Ok(());
        }
        let assigned = known.assignment.settings.clone();
        if assigned.limits.is_empty() && self.settings.demanded.is_none() {
            return Ok(());
        }
        let local = self.required_here(&self.given());
        let Some((name, running, demanded)) = cannot_replay(&assigned, &local) else {
            return Ok(());
        };
        tracing::warn!(
            node.id = self.id.0,
            "restarting PostgreSQL: it runs with {name} {running}, and cannot replay WAL written with {demanded}"
        );
        self.stop_for_settings().await
    }

    /// The operator's settings that the managed file contains.
    pub fn given(&self) -> GivenSettings {
        let found = disk(|| ManagedConfig::read(&self.instance.data_dir)).ok().flatten();
        found.as_ref().map(GivenSettings::read).unwrap_or_default()
    }
}

fn side(assignment: &Assignment) -> ReplicationSide {
    match assignment.goal {
        NodeGoal::Primary { .. } => ReplicationSide::Primary,
        NodeGoal::Wait
        | NodeGoal::Follow { .. }
        | NodeGoal::Seal { .. }
        | NodeGoal::FastForward { .. }
        | NodeGoal::FollowArchive { .. }
        | NodeGoal::Maintenance
        | NodeGoal::Dropped => ReplicationSide::Standby,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_values_are_tried_again_after_a_change() {
        let values = |value: &str| NodeSettings {
            values: [("work_mem".to_owned(), value.to_owned())].into(),
            ..NodeSettings::default()
        };
        let refused = Some((values("much"), "no".to_owned()));
        let mut desk = SettingsApplier { refused, ..SettingsApplier::default() };
        let assigned = values("much");
        desk.want(&assigned);
        assert!(desk.report(&assigned).refused.is_some());
        desk.want(&values("8MB"));
        desk.want(&assigned);
        assert!(desk.report(&assigned).refused.is_none());
    }

    #[test]
    fn what_was_written_is_read_back() {
        let mut config = ManagedConfig::default();
        config.set("port", "5432");
        GivenSettings::default().write(&mut config);
        assert_eq!(GivenSettings::read(&config), GivenSettings::default());
        assert_eq!((config.note(NOTE), config.setting(MARK)), (None, None));
        let values: SettingValues = [("port", "1"), ("work_mem", "8MB"), ("x.y", "it's")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        let slots = Some("64".to_owned());
        GivenSettings { revision: Revision(7), values, slots, ..GivenSettings::default() }
            .write(&mut config);
        let read = GivenSettings::read(&ManagedConfig::parse(&config.render()).unwrap());
        assert_eq!((config.setting("port"), read.revision), (Some("5432"), Revision(7)));
        assert_eq!(read.slots.as_deref(), Some("64"));
        let names: Vec<_> = read.values.into_iter().collect();
        let text = |text: &str| text.to_owned();
        let expected = [(text("work_mem"), text("8MB")), (text("x.y"), text("it's"))];
        assert_eq!(names, expected);
    }
}
