//! Compares each start of an adopted server, and of its clones, with what PostgreSQL reported at the adoption. That ends
//! once the operator changes a parameter or an access rule in the files.

use super::managed::read_managed;
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use fsm::pgsettings::managed::why_refused;
use fsm::pgsettings::secrecy::shown;
use postgres::environment::{self, ServerVariables};
use postgres::instance::ServerInstance;
use postgres::layout::{ConfigLayout, own_digest};
use postgres::profile::{AccessRule, ParameterSource, ServerProfile};
use postgres::{durable, hold};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// In the data directory, so that a clone has it.
const FILE: &str = "pgtandem.adopted";
pub(super) const WARNING: &str = "adoption";

#[derive(Debug, Default, Serialize, Deserialize)]
struct AdoptedServer {
    variables: BTreeSet<String>,
    /// The digest of the operator's files. `None` until the keeper has a session, which also yields the fields below.
    files: Option<String>,
    parameters: BTreeMap<String, String>,
    rules: Vec<AccessRule>,
}

/// Keeps the variables of a server that is being adopted. Blocks on the disk.
pub(super) fn begin(
    instance: &ServerInstance,
    layout: &ConfigLayout,
    pid: Option<i32>,
) -> Result<(), StepError> {
    let mut variables = layout.variables(pid, &instance.owner)?;
    let changes = variables.beside(&ServerVariables::of_keeper(&instance.owner));
    if !changes.kept.0.is_empty() {
        environment::write(instance, &changes.kept.render())?;
    }
    variables.0.retain(|name, _| !changes.dropped.contains(name));
    AdoptedServer { variables: variables.0.into_keys().collect(), ..AdoptedServer::default() }
        .write(instance)
}

/// Warns of differences. The first `managed_rules` access rules are the keeper's.
pub(super) async fn compare(
    local: &LocalMember,
    server: &mut LocalServer,
    managed_rules: usize,
) -> Result<(), StepError> {
    let instance = server.instance().clone();
    let path = instance.data_dir.join(FILE);
    let stored = disk(|| serde_json::from_slice(&std::fs::read(&path).ok()?).ok());
    let (Some::<AdoptedServer>(mut adopted), Some(postmaster)) = (stored, server.running()) else {
        local.notices().clear(WARNING);
        return Ok(());
    };
    let files = disk(|| own_digest(&instance.data_dir, |name| why_refused(name).is_none()));
    if adopted.files.as_ref().is_some_and(|before| *before != files) {
        local.notices().clear(WARNING);
        return Ok(disk(|| durable::remove(&path)).map(drop)?);
    }
    let mut present = server.session().await?.profile().await?;
    let managed = read_managed(server).unwrap_or_default();
    present.parameters.retain(|name, found| {
        let is_keepers = why_refused(name).is_some() || managed.setting(name).is_some();
        !is_keepers && name != hold::SETTING && !found.is_pending
    });
    if adopted.files.is_none() {
        adopted.files = Some(files);
        adopted.record(&present, managed_rules);
        disk(|| adopted.write(&instance))?;
    }
    let variables = ServerVariables::of_process(postmaster.pid()).ok();
    match adopted.differences(&present, variables.as_ref()).join(", ") {
        all if all.is_empty() => local.notices().clear(WARNING),
        all => local.notices().warn(
            WARNING,
            format!(
                "PostgreSQL differs from the server that was adopted: {all}; correct that and restart it, or delete {} if you mean it",
                path.display()
            ),
        ),
    }
    Ok(())
}

impl AdoptedServer {
    fn record(&mut self, present: &ServerProfile, managed_rules: usize) {
        for (name, found) in &present.parameters {
            if !matches!(found.source, ParameterSource::Default | ParameterSource::Other) {
                self.parameters.insert(name.clone(), found.value.clone());
            }
        }
        self.rules = present.rules.iter().skip(managed_rules).cloned().collect();
    }

    fn differences(
        &self,
        present: &ServerProfile,
        variables: Option<&ServerVariables>,
    ) -> Vec<String> {
        let mut all = Vec::new();
        for (name, before) in &self.parameters {
            // The keeper raises on the command line what a standby needs.
            if let Some(found) = present.parameters.get(name)
                && !matches!(found.source, ParameterSource::Other | ParameterSource::CommandLine)
                && found.value != *before
            {
                let [value, before] = [&found.value, before].map(|value| shown(name, value));
                all.push(format!("{name} is '{value}' and was '{before}'"));
            }
        }
        let rules = self.rules.iter().filter(|rule| !present.rules.contains(rule));
        all.extend(rules.map(|rule| format!("it lacks the access rule `{}`", rule.text)));
        let is_missing = |name: &&String| variables.is_some_and(|own| !own.0.contains_key(*name));
        let missing = self.variables.iter().filter(is_missing);
        all.extend(
            missing.map(|name| format!("it lacks the variable {name} in {}", environment::FILE)),
        );
        all
    }

    fn write(&self, instance: &ServerInstance) -> Result<(), StepError> {
        let text = serde_json::to_vec(self).map_err(|error| StepError::NotSo(error.to_string()))?;
        Ok(instance.data_dir.write(FILE, &text, &instance.owner).map(drop)?)
    }
}
