//! The operator's settings on this node: what the managed file has to contain, whether the server accepts it, and
//! what is reported.
//!
//! `fsm::node::pgsettings` decides which value is written when. What must hold: if the server rejects values, the
//! file keeps the earlier ones, and the values are not tried again until the operator changes something.

mod durability;
pub(crate) mod subscriptions;
mod tls;

use super::ServerConfiguration;
use super::given::{GivenSettings, SLOTS};
use super::managed::read_managed;
use crate::clock;
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::scope::{ScopedValue, ValidityScope};
use crate::server::LocalServer;
use durability::DurabilityWatch;
use fsm::Millis;
use fsm::node::ServerFault;
use fsm::node::pgsettings::{LocalValue, ReplicationSide, cannot_replay, raised_for_log, values};
use fsm::pgsettings::managed::MARK;
use postgres::config::{self, ManagedConfig};
use postgres::control::{ClusterState, ControlData};
use postgres::instance::ServerInstance;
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
use subscriptions::SubscriptionWatch;
use tls::tls_fault;

/// How often the server is queried if it has not reloaded its files. Changed files may contain settings that need a
/// restart.
const ASK_MS: u64 = 10_000;
/// The lowest limit that pgtandem sets. Unused slots cost almost nothing.
const LEAST_SLOTS: u32 = 64;

/// The state of the settings beyond the content of the file.
#[derive(Debug)]
pub struct SettingsApplier {
    run: ScopedValue<RunSettings>,
    /// The settings in the configuration files other than the managed one, at the last check.
    beneath: BTreeMap<String, u64>,
    /// The rejected values, and why.
    refused: Option<(NodeSettings, String)>,
    /// Finds settings that break the guarantees of pgtandem.
    watch: DurabilityWatch,
}

/// What the running server has answered.
#[derive(Debug, Default)]
struct RunSettings {
    /// When it was last queried, for which revision, and its `pg_conf_load_time()` then.
    asked: Option<(Millis, (Revision, String))>,
    found: Option<FoundSettings>,
    /// The minimum values that the control file of a standby requires, read later than [`LocalServer::control`].
    demanded: Option<BTreeMap<&'static str, u64>>,
    catalogue: Option<Box<SettingCatalogue>>,
    subscriptions: SubscriptionWatch,
}

#[derive(Debug, Default)]
struct FoundSettings {
    mark: Revision,
    in_force: SettingValues,
    pending_restart: BTreeSet<String>,
    required: BTreeMap<String, RequiredSetting>,
}

impl SettingsApplier {
    pub(super) fn new(run: &ValidityScope) -> Self {
        Self {
            run: run.value(),
            beneath: BTreeMap::new(),
            refused: None,
            watch: DurabilityWatch::new(run),
        }
    }

    pub fn lacks_archive_timeout(&self) -> bool {
        self.watch.lacks_archive_timeout()
    }

    /// Sets the operator's values. After a change, rejected values are tried again.
    fn want(&mut self, wanted: &NodeSettings) {
        self.refused = self.refused.take().filter(|(refused, _)| refused.same_terms(wanted));
    }

    pub fn report(&self, assigned: &NodeSettings) -> SettingsReport {
        let refused = self.refused.as_ref().filter(|(refused, _)| refused.same_terms(assigned));
        let refused = refused
            .map(|(_, why)| RefusedSettings { revision: assigned.revision, why: why.clone() });
        let Some(found) = &self.run.found else {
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
        self.run.catalogue.clone()
    }
}

impl ServerConfiguration {
    /// What the managed file has to contain, given that it contains `present`.
    pub(super) fn settings_to_write(
        &self,
        server: &LocalServer,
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
        if is_refused || is_new && server.open_session().is_none() {
            assigned.hba.clone_from(&present.hba);
            assigned.revision = present.revision;
        }
        let here = self.required_here(server, present);
        let values = values(&assigned, side(assignment), &here);
        GivenSettings {
            revision: assigned.revision,
            hba: assigned.hba,
            syncs_slots: self.can_sync_slots(server, &values, present),
            values,
            keeps_fsync: true,
            slots: present.slots.clone(),
        }
    }

    /// Restores the present values if the server rejects the new ones.
    pub(super) async fn check_settings(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        assignment: &Assignment,
        (before, after): (&GivenSettings, &GivenSettings),
    ) -> bool {
        if !before.keeps_fsync && server.running().is_some() {
            self.settings.watch.ask_for_durability(local, server).await;
        }
        if before.values == after.values && before.hba == after.hba {
            return true;
        }
        let mut why = self.rule_fault(server, &after.hba).await;
        if why.is_none() && before.values != after.values {
            why = faults(server, before, after).await;
        }
        if let Some(why) = &why {
            tracing::warn!(
                node.id = local.id().0,
                "the new settings were rejected, the previous ones stay: {why}"
            );
        }
        let refused = why.map(|why| (assignment.settings.clone(), why));
        let taken = refused.is_none();
        self.settings.refused = refused;
        taken
    }

    /// Queries the state of the settings after the server has reloaded its files. If it does not answer, the query is
    /// repeated later.
    pub async fn maintain_settings(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        overview: &ServerOverview,
        wants_catalogue: bool,
    ) {
        let Some(assigned) = local.persisted().map(|known| known.assignment.settings.clone())
        else {
            return;
        };
        self.settings.want(&assigned);
        let now = clock::now();
        let state = (assigned.revision, overview.loaded.clone());
        let asked = self.settings.run.asked.as_ref();
        let is_known = asked.is_some_and(|(at, of)| *of == state && now.since(*at) < ASK_MS);
        if !is_known {
            let names: Vec<_> = assigned.values.keys().map(String::as_str).collect();
            match ask_for_settings(server, &names).await {
                Ok(found) => {
                    let beneath =
                        |(name, it): (&String, &RequiredSetting)| Some((name.clone(), it.beneath?));
                    self.settings.beneath = found.required.iter().filter_map(beneath).collect();
                    self.settings.run.found = Some(found);
                    self.settings.run.asked = Some((now, state));
                }
                Err(error) => tracing::debug!("cannot read the settings: {error}"),
            }
            self.observe_demands(local, server).await;
        }
        self.settings.run.subscriptions.maintain(local, server, overview).await;
        self.settings.watch.observe(local, server, overview).await;
        if wants_catalogue && self.settings.run.catalogue.is_none() {
            let asked = async { server.session().await?.catalogue().await };
            match asked.await {
                Ok(catalogue) => self.settings.run.catalogue = Some(Box::new(catalogue)),
                Err(error) => tracing::debug!("cannot read the catalogue of settings: {error}"),
            }
        }
    }

    /// Reads settings that pgtandem no longer sets from the files of a stopped server, which cannot be queried.
    pub(super) async fn read_settings_from_files(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
    ) {
        let Some(known) = local.persisted() else { return };
        let limits = known.assignment.settings.limits.clone();
        let missing = |name: &&String| !self.settings.beneath.contains_key(*name);
        let missing: Vec<_> = limits.keys().filter(missing).collect();
        if missing.is_empty() {
            return;
        }
        let given = given_settings(server);
        for name in missing.into_iter().filter(|name| !given.values.contains_key(*name)) {
            if let Ok(value) = server.instance().configured(name).await
                && let Ok(value) = value.parse()
            {
                self.settings.beneath.insert(name.clone(), value);
            }
        }
    }

    pub async fn read_demands(&mut self, server: &LocalServer) {
        if let Ok(control) = server.instance().control_data().await {
            self.settings.run.demanded = Some(control.required);
        }
    }

    /// A standby pauses replay if its settings are lower than its log requires, and only a restart resolves that. It
    /// is restarted once the file has sufficient values.
    pub fn detect_low_settings(&self, local: &LocalMember, server: &mut LocalServer) {
        let Some(known) = local.persisted() else { return };
        let assigned = known.assignment.settings.clone();
        self.warn_of_outside_limits(local, server, &assigned);
        if assigned.limits.is_empty() && self.settings.run.demanded.is_none() {
            return;
        }
        let here = self.required_here(server, &given_settings(server));
        let Some((name, running, demanded)) = cannot_replay(&assigned, &here) else {
            return;
        };
        if !server.record_fault(local, ServerFault::LowSettings) {
            return;
        }
        tracing::warn!(
            node.id = local.id().0,
            "restarting PostgreSQL: it runs with {name} {running}, and cannot replay WAL written with {demanded}"
        );
    }

    fn warn_of_outside_limits(
        &self,
        local: &LocalMember,
        server: &LocalServer,
        assigned: &NodeSettings,
    ) {
        const SUBJECT: &str = "outside limits";
        let here =
            local.follows_outside().then(|| self.required_here(server, &given_settings(server)));
        let raised = raised_for_log(assigned, &here.unwrap_or_default()).join(" ");
        if raised.is_empty() {
            return local.notices().clear(SUBJECT);
        }
        let text = format!(
            "the outside primary has higher limits, which would fall at the first restart after a takeover: keep them with `pgtandem config set {raised}`"
        );
        local.notices().warn(SUBJECT, text);
    }

    /// Before 19, a standby exits if it has to synchronize slots and runs without `wal_level = logical`. From 19 on, the
    /// first logical slot turns decoding on.
    fn can_sync_slots(
        &self,
        server: &LocalServer,
        values: &SettingValues,
        present: &GivenSettings,
    ) -> bool {
        const NAME: &str = "wal_level";
        let own = &self.files.own;
        let level = own.above.get(NAME).or(values.get(NAME)).or(own.beneath.get(NAME));
        let major = server.instance().data_dir.major();
        (major >= Some(19) || level.is_some_and(|level| level.eq_ignore_ascii_case("logical")))
            && self.features().map_or(present.syncs_slots, |features| features.decodes)
            && major >= Some(17)
    }

    fn required_here(
        &self,
        server: &LocalServer,
        present: &GivenSettings,
    ) -> BTreeMap<&'static str, LocalValue> {
        let control = self.settings.run.demanded.as_ref();
        let control = control.or(server.control().map(|control| &control.required));
        let found = self.settings.run.found.as_ref();
        let here = |name: &'static str| {
            let found = found.and_then(|found| found.required.get(name));
            let here = LocalValue {
                running: found.map(|found| found.running),
                control: control.and_then(|control| control.get(name)).copied(),
                beneath: self.settings.beneath.get(name).copied(),
                file: present.values.get(name).and_then(|value| value.parse().ok()),
            };
            (name, here)
        };
        REQUIRED.into_iter().map(here).collect()
    }

    /// The server's first error about one of these rules, which are the last of the managed block.
    async fn rule_fault(&mut self, server: &LocalServer, rules: &[String]) -> Option<String> {
        if rules.is_empty() {
            return None;
        }
        let block = self.hba.as_ref()?;
        let errors = server.open_session()?.rule_errors().await.ok()?;
        errors.iter().filter(|it| it.file.ends_with("/pg_hba.conf")).find_map(|it| {
            // The first line of the file is the mark of the block.
            let rule = block.get(usize::try_from(it.line).ok()?.checked_sub(2)?)?;
            rules.contains(rule).then(|| {
                format!("'{rule}': {}; remove that rule with `pgtandem hba remove RULE`", it.error)
            })
        })
    }

    /// The log of a running standby may require higher or lower values than at its start. Checked only while that
    /// matters, since it starts a process.
    async fn observe_demands(&mut self, local: &LocalMember, server: &LocalServer) {
        let Some(known) = local.persisted() else { return };
        let assigned = &known.assignment.settings;
        let (limits, wanted) = (assigned.limits.clone(), assigned.values.clone());
        if limits.is_empty() || side(&known.assignment) == ReplicationSide::Primary {
            self.settings.run.demanded = None;
            return;
        }
        let present = given_settings(server);
        let matters = |(name, limit): (&String, &Option<u64>)| {
            let found = self.settings.run.found.as_ref().and_then(|found| found.required.get(name));
            // The values of a primary at another site are unknown.
            let behind = found.is_some_and(|found| limit.is_none_or(|limit| found.running < limit));
            behind || present.values.get(name) != wanted.get(name)
        };
        if limits.iter().any(matters) {
            self.read_demands(server).await;
        }
    }
}

/// Raises the limit on replication slots, from the next start. A higher value in the files is kept.
pub async fn allow_slots(server: &LocalServer) -> Result<(), StepError> {
    let Some(mut managed) = read_managed(server).filter(|found| found.setting(SLOTS).is_none())
    else {
        return Ok(());
    };
    let beneath = server.instance().configured(SLOTS).await.unwrap_or_default();
    let allowed = beneath.parse().map_or(LEAST_SLOTS, |beneath| LEAST_SLOTS.max(beneath));
    managed.set(SLOTS, allowed.to_string());
    disk(|| managed.write(&server.instance().data_dir, &server.instance().owner))?;
    Ok(())
}

/// The settings that are lower in the files than the log of a standby requires, with the required values. They were
/// raised on the primary outside pgtandem, perhaps by `ALTER SYSTEM`, which only the command line overrides.
pub async fn lacking_settings(server: &LocalServer, control: &ControlData) -> Vec<String> {
    if !matches!(control.state, ClusterState::InArchiveRecovery | ClusterState::ShutDownInRecovery)
    {
        return Vec::new();
    }
    lower_than_required(server.instance(), control).await
}

/// The same in any state of the data, as `name=value`.
pub async fn lower_than_required(instance: &ServerInstance, control: &ControlData) -> Vec<String> {
    let mut lacking = Vec::new();
    for (name, required) in &control.required {
        let configured = instance.configured(name).await.ok();
        if configured.and_then(|value| value.parse().ok()).is_some_and(|it: u64| it < *required) {
            lacking.push(format!("{name}={required}"));
        }
    }
    lacking
}

/// The operator's settings that the managed file contains.
pub(super) fn given_settings(server: &LocalServer) -> GivenSettings {
    let found = disk(|| ManagedConfig::read(&server.instance().data_dir)).ok().flatten();
    found.as_ref().map_or_default(GivenSettings::read)
}

/// The server's errors about the present files, as far as the change has caused them.
async fn faults(
    server: &mut LocalServer,
    before: &GivenSettings,
    after: &GivenSettings,
) -> Option<String> {
    let changed = |name: &&String| before.values.get(*name) != after.values.get(*name);
    let changed: Vec<_> = after.values.keys().filter(changed).collect();
    if server.running().is_some()
        && let Ok(session) = server.session().await
        && let Ok(errors) = session.file_errors().await
    {
        let ours = errors
            .into_iter()
            .find(|fault| fault.file.as_deref().is_some_and(|file| file.ends_with(config::FILE)));
        if let Some(fault) = ours {
            return Some(format!("{}: {}", fault.name.unwrap_or_default(), fault.error));
        }
    }
    // For a setting that needs a restart, the running server does not tell valid values from invalid ones.
    match server.instance().configured("max_connections").await {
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
        Ok(_) if tls::differs(&before.values, &after.values) => tls_fault(server).await,
        Ok(_) => None,
    }
}

async fn ask_for_settings(
    server: &mut LocalServer,
    names: &[&str],
) -> Result<FoundSettings, SessionError> {
    let session = server.session().await?;
    let mark = session.in_force(&[MARK]).await?;
    Ok(FoundSettings {
        mark: mark.get(MARK).and_then(|mark| mark.parse().ok()).unwrap_or_default(),
        in_force: session.in_force(names).await?,
        pending_restart: session.pending_restart().await?,
        required: session.required().await?,
    })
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
        let mut applier =
            SettingsApplier { refused, ..SettingsApplier::new(&ValidityScope::default()) };
        let assigned = values("much");
        applier.want(&assigned);
        assert!(applier.report(&assigned).refused.is_some());
        applier.want(&values("8MB"));
        applier.want(&assigned);
        assert!(applier.report(&assigned).refused.is_none());
    }
}
