//! Writes the managed configuration.

use super::ServerConfiguration;
use super::given::GivenSettings;
use super::managed::{self, read_managed};
use super::settings::given_settings;
use crate::auto_conf;
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use fsm::node::ManagedFile;
use postgres::durable::WriteResult;
use postgres::layout::{ConfigLayout, include_own_settings, link_own_rules};
use postgres::owner::SystemUser;
use postgres::{config, hba, unit};
use std::process::Stdio;
use std::time::Duration;

/// systemd answers immediately if it is present.
const UNIT_LIMIT: Duration = Duration::from_secs(10);

impl ServerConfiguration {
    /// Writes the managed file, the include line and the HBA block, and reloads if something has changed. Before
    /// that, new settings of the operator that the server rejects are removed again.
    pub async fn configure(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        file: &ManagedFile,
    ) -> Result<(), StepError> {
        bring_in(local, server).await?;
        let is_repaired = self.repair_files(local, server);
        self.ensure_own_settings(server);
        self.encryption.detect_own_certificate(server);
        let assignment = local.assignment()?;
        let before = given_settings(server);
        let after = self.settings_to_write(server, assignment, &before);
        let is_sealed = managed::is_sealed_standby(local, file);
        if !is_sealed && server.running().is_some() {
            server.open_log();
        }
        let mut changed = self.write_files(local, server, file, &after)?;
        if !self.check_settings(local, server, assignment, (&before, &after)).await {
            let kept = self.settings_to_write(server, assignment, &before);
            changed |= self.write_files(local, server, file, &kept)?;
        }
        if is_sealed && server.running().is_some() {
            // Another node fetches WAL only from a server that is reported as running. An old session would hide that a
            // lock blocks all logins.
            server.close_session();
            server.await_mark();
        }
        // The files may be right again while the server still has the overriding value.
        if changed || is_repaired || *self.is_overridden {
            server.reload();
        }
        Ok(())
    }

    /// Returns whether anything has changed.
    fn write_files(
        &mut self,
        local: &LocalMember,
        server: &LocalServer,
        file: &ManagedFile,
        given: &GivenSettings,
    ) -> Result<bool, StepError> {
        let known = local.persisted().ok_or(StepError::NotYet("an assignment"))?;
        let config = managed::render(self.sources(local, server), &known.assignment, file, given);
        let rules = managed::hba_rules(self.sources(local, server), known, given);
        let (dir, owner) = (&server.instance().data_dir, &server.instance().owner);
        let is_sealed = managed::is_sealed_standby(local, file);
        let overrides =
            if is_sealed { auto_conf::is_against_seal } else { auto_conf::is_of_standby };
        let changed = disk(|| -> Result<bool, StepError> {
            local.write_passfile()?;
            config::write_start_file(dir, owner)?;
            if local.state().lacks_roles
                || super::access::needs_map(local, server.instance(), self.access)
            {
                crate::roles::stand_in::write_map(server.instance(), &local.config().superuser)?;
            }
            let written = [
                config.write(dir, owner)?,
                hba::apply(dir, &rules, owner)?,
                auto_conf::forget(dir, owner, overrides)?,
                config::ensure_included(dir, owner)?,
            ];
            Ok(written.contains(&WriteResult::Changed))
        })?;
        self.hba = Some(rules);
        let owns_delay = is_sealed || known.assignment.replay_delay_ms.is_some();
        if owns_delay
            && disk(|| auto_conf::forget(dir, owner, |name| name == managed::DELAY))?
                == WriteResult::Changed
        {
            local.notices().repaired(
                "the keeper has removed recovery_min_apply_delay from postgresql.auto.conf: a delay lasts only as the node's setting replay-delay",
            );
            return Ok(true);
        }
        Ok(changed)
    }
}

/// Lets the keeper log in at a standby that was running before it. Nothing else may change yet: the standby has to stream
/// until it has the keeper's role.
pub fn admit_keeper(server: &mut LocalServer) -> Result<(), StepError> {
    let (dir, owner) = (&server.instance().data_dir, &server.instance().owner);
    let written = disk(|| -> Result<_, StepError> {
        let rules = ConfigLayout::of(dir)?.rules;
        if !SystemUser::of(&rules).is_ok_and(|it| it.uid == owner.uid) {
            let (rules, rule) = (rules.display(), managed::keeper_rule());
            return Err(StepError::NotSo(format!(
                "add `{rule}` at the top of {rules}, and reload PostgreSQL"
            )));
        }
        Ok(hba::apply_to(dir, rules, &[managed::keeper_rule()], owner)?)
    })?;
    if written == WriteResult::Changed {
        server.reload();
    }
    Ok(())
}

/// Copies the configuration of an adopted cluster into the data directory if it is elsewhere. A running server is
/// restarted only if it cannot be led to the new files.
pub async fn bring_in(local: &LocalMember, server: &mut LocalServer) -> Result<(), StepError> {
    let (dir, owner) = (&server.instance().data_dir, &server.instance().owner);
    if read_managed(server).is_some() {
        // A template may have replaced the file that a server from before the adoption reads.
        if server.running().is_some()
            && let Err(error) = disk(|| include_own_settings(dir, owner))
        {
            tracing::warn!(
                "PostgreSQL may not read the managed file until it is restarted: {error}"
            );
        }
        return Ok(());
    }
    let layout = disk(|| ConfigLayout::of(dir))?;
    layout.check(server.instance()).await?;
    let pid = server.running().map(|postmaster| postmaster.pid());
    if pid.is_some() || !layout.is_complete() {
        disk(|| super::adopted::begin(server.instance(), &layout, pid))?;
    }
    // A running server reads these files only at its next start. If they cannot be written, it continues
    // unchanged.
    disk(|| layout.bring_in(dir, owner))?;
    disk(|| auto_conf::forget(dir, owner, auto_conf::is_of_recovery))?;
    if let Some(unit) = server.running().and_then(|postmaster| unit::of(postmaster.pid())) {
        take_over_from(&unit).await;
    }
    if layout.is_complete() && !layout.needs_restart {
        return Ok(());
    }
    tracing::info!(
        node.id = local.id().0,
        "copied the configuration of node {} into its data directory, from {}",
        local.id(),
        layout.config.display()
    );
    let lead_here = || include_own_settings(dir, owner).and_then(|()| link_own_rules(dir));
    if layout.needs_restart || server.running().is_some() && disk(lead_here).is_err() {
        server.stop_fast(local).await?;
    }
    disk(|| layout.take_over_start())?;
    Ok(())
}

/// Disables the systemd unit that has started the server: after a reboot, the keeper has to start it.
async fn take_over_from(unit: &str) {
    if unit::of(std::process::id().cast_signed()).as_deref() == Some(unit) {
        return;
    }
    let mut command = tokio::process::Command::new("systemctl");
    command.args(["disable", "--quiet", unit]).stdin(Stdio::null()).kill_on_drop(true);
    let outcome = tokio::time::timeout(UNIT_LIMIT, command.output()).await;
    if !matches!(outcome, Ok(Ok(output)) if output.status.success()) {
        tracing::warn!(
            "{unit} would start PostgreSQL at boot without its keeper: run `systemctl disable {unit}`"
        );
    }
}
