//! Creates or adopts a cluster, and writes the managed configuration.

use super::{StepError, auto_conf};
use crate::node::managed;
use crate::node::pgsettings::GivenSettings;
use crate::node::superuser;
use crate::node::{LocalNode, disk};
use fsm::node::ManagedFile;
use fsm::node::view::PersistedState;
use postgres::config;
use postgres::durable::WriteResult;
use postgres::hba;
use postgres::instance::InitOptions;
use postgres::layout::ConfigLayout;
use postgres::postmaster::Postmaster;
use postgres::storage;
use postgres::unit;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

/// systemd answers immediately if it is present.
const UNIT_LIMIT: Duration = Duration::from_secs(10);

impl LocalNode {
    /// Creates a cluster with the roles of pgtandem before its first start, so that no HBA rule has to admit a client
    /// for that.
    pub(super) async fn initialise(&mut self) -> Result<(), StepError> {
        let auth = |default: &str| self.config.auth.clone().unwrap_or_else(|| default.to_owned());
        let options = InitOptions {
            superuser: self.config.superuser.clone(),
            auth_local: auth("peer"),
            auth_host: auth("scram-sha-256"),
            wal_dir: self.wal_dir(),
        };
        self.claim_wal_dir()?;
        if self.state.rebuilding {
            self.remove_half_made(options.wal_dir.as_deref())?;
        }
        self.expect_any_server()?;
        self.persist(|state| state.rebuilding = true)?;
        if let Some(origin) = self.config.origin.clone() {
            return self.begin_from_origin(origin);
        }
        let made = self.instance.initdb(&options).await;
        if made.is_ok() {
            self.instance.single_user(&self.roles()?, superuser::LIMIT).await?;
        }
        self.persist(|state| state.rebuilding = false)?;
        self.forget_server();
        made?;
        let file = ManagedFile { upstream: None, spec: None, current: true, restore: false };
        self.configure(&file).await
    }

    /// Removes the remains of an earlier attempt. initdb would refuse them, and the data was never used.
    fn remove_half_made(&self, wal_dir: Option<&Path>) -> Result<(), StepError> {
        let data_dir = self.instance.data_dir.path();
        let removed = disk(|| {
            wal_dir.map_or(Ok(()), storage::empty_wal_dir)?;
            storage::empty_half_made(data_dir)
        });
        removed.map_err(|error| {
            let dir = data_dir.display();
            StepError::NotSo(format!("cannot empty {dir}, where initdb was interrupted: {error}"))
        })
    }

    /// Adopts an existing cluster: first the roles, then the files. The presence of the files shows that the adoption
    /// is complete.
    pub(super) async fn adopt(&mut self) -> Result<(), StepError> {
        let roles = self.roles()?;
        if self.running().is_none() {
            self.expect_any_server()?;
            // After a crash it begins with a recovery, which another attempt would only repeat.
            self.instance.single_user(&roles, Duration::MAX).await?;
        } else {
            self.make_roles(&roles).await?;
        }
        self.seen.control = None;
        let file = ManagedFile { upstream: None, spec: None, current: true, restore: false };
        self.configure(&file).await
    }

    async fn make_roles(&self, roles: &str) -> Result<(), StepError> {
        let running = self.running();
        let instance = running.as_ref().map_or(&self.instance, Postmaster::instance);
        let name = &self.config.superuser;
        let failed = |why| {
            let text =
                format!("cannot create pgtandem's roles in the running cluster as {name}: {why}");
            StepError::NotSo(text)
        };
        superuser::make_roles(instance, name, roles).await.map_err(failed)
    }

    fn roles(&self) -> Result<String, StepError> {
        let passwords = self.state.passwords.as_ref();
        let missing = || StepError::NotSo("the passwords of the roles are missing".to_owned());
        let mut sql = managed::roles(passwords.ok_or_else(missing)?);
        if let Some(name) = &self.config.dbname
            && name != "postgres"
        {
            // `CREATE DATABASE` has no `IF NOT EXISTS`. A new cluster does not have the database yet.
            if !self.is_existing_cluster() {
                sql += &managed::database(name);
            }
        }
        Ok(sql)
    }

    fn is_existing_cluster(&self) -> bool {
        self.running().is_some() || !self.state.rebuilding
    }

    /// Writes the managed file, the include line and the HBA block, and reloads if something has changed. Before
    /// that, new settings of the operator that the server rejects are removed again.
    pub(super) async fn configure(&mut self, file: &ManagedFile) -> Result<(), StepError> {
        self.bring_in().await?;
        let is_repaired = self.keep_files();
        self.know_own_settings();
        self.look_for_own_certificate();
        let Some(persisted) = self.persisted() else {
            return Err(StepError::NotYet("an assignment"));
        };
        let known = persisted.clone();
        let assignment = &known.assignment;
        let before = self.given();
        let after = self.settings_to_write(assignment, &before);
        let is_sealed = managed::is_sealed_standby(self, file);
        if !is_sealed && self.running().is_some() {
            self.seen.log.open();
        }
        let mut changed = self.write_files(&known, file, &after)?;
        if !self.check_settings(assignment, (&before, &after)).await {
            let kept = self.settings_to_write(assignment, &before);
            changed |= self.write_files(&known, file, &kept)?;
        }
        if is_sealed && self.running().is_some() {
            // Another node fetches WAL only from a server that is reported as running. An old session would hide that a
            // lock blocks all logins.
            self.session = None;
            self.await_mark();
        }
        // The files may be right again while the server still has the overriding value.
        if changed || is_repaired || self.seen.is_overridden {
            self.reload();
        }
        Ok(())
    }

    /// Copies the configuration of an adopted cluster into the data directory if it is elsewhere. A running server is
    /// restarted, since it would continue to read the old files.
    async fn bring_in(&mut self) -> Result<(), StepError> {
        if self.managed().is_some() {
            return Ok(());
        }
        let (dir, owner) = (&self.instance.data_dir, &self.instance.owner);
        let layout = disk(|| ConfigLayout::of(dir))?;
        layout.check(&self.instance).await?;
        // A running server reads these files only at its next start. If they cannot be written, it continues
        // unchanged.
        disk(|| layout.bring_in(dir, owner))?;
        disk(|| auto_conf::forget(dir, owner, auto_conf::is_of_recovery))?;
        if let Some(unit) = self.running().and_then(|server| unit::of(server.pid())) {
            self.take_over_from(&unit).await;
        }
        if layout.is_complete() {
            return Ok(());
        }
        tracing::info!(
            node.id = self.id.0,
            "copied the configuration of node {} into its data directory, from {}",
            self.id,
            layout.config.display()
        );
        self.stop(false).await?;
        disk(|| layout.take_over_start())?;
        Ok(())
    }

    /// Disables the systemd unit that has started the server: after a reboot, the keeper has to start it.
    async fn take_over_from(&self, unit: &str) {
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

    /// Returns whether anything has changed.
    fn write_files(
        &mut self,
        known: &PersistedState,
        file: &ManagedFile,
        given: &GivenSettings,
    ) -> Result<bool, StepError> {
        let config = managed::render(self, &known.assignment, file, given);
        let rules = managed::hba_rules(self, known, given);
        let (dir, owner) = (&self.instance.data_dir, &self.instance.owner);
        let is_sealed = managed::is_sealed_standby(self, file);
        let overrides =
            if is_sealed { auto_conf::is_against_seal } else { auto_conf::is_of_standby };
        let changed = disk(|| -> Result<bool, StepError> {
            managed::write_passfile(self)?;
            config::write_start_file(dir, owner)?;
            let written = [
                config.write(dir, owner)?,
                hba::apply(dir, &rules, owner)?,
                auto_conf::forget(dir, owner, overrides)?,
                config::ensure_included(dir, owner)?,
            ];
            Ok(written.contains(&WriteResult::Changed))
        })?;
        self.hba = Some(rules);
        Ok(changed)
    }
}
