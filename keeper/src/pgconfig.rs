//! The configuration of the local PostgreSQL: the managed file, the access rules, the operator's settings, and TLS.

mod access;
mod addresses;
mod adopted;
pub mod archiving;
pub(crate) mod encryption;
pub mod files;
mod given;
pub(crate) mod hold;
pub(crate) mod inherited;
pub(crate) mod managed;
pub(crate) mod settings;
mod validity;
pub(crate) mod write;

use crate::member::LocalMember;
use crate::scope::ScopedValue;
use crate::server::observe::ServerFacts;
use crate::server::{LocalServer, ServerScopes};
use fsm::Millis;
use fsm::node::access::ClientAccess;
use fsm::node::{LocalData, ManagedFile, PostmasterState};
use given::GivenSettings;
use managed::FileSources;
use postgres::config::ManagedConfig;
use postgres::session::overview::ServerRole;
use shared::goal::NodeGoal;
use shared::report::ServerFeatures;

#[derive(Debug)]
pub struct ServerConfiguration {
    /// The HBA rules that were last written.
    hba: Option<Vec<String>>,
    /// The access in the managed file, or the one that is to be written there.
    access: ClientAccess,
    start: ScopedValue<access::StartAccess>,
    hold: hold::CommitHold,
    settings: settings::SettingsApplier,
    encryption: encryption::ServerEncryption,
    files: ScopedValue<files::FileWatch>,
    /// When the server last checked the files, and its `pg_conf_load_time()` then.
    checked: ScopedValue<Option<(Millis, String)>>,
    /// This run of the server was compared with the one that was adopted.
    is_compared: ScopedValue<bool>,
    /// They stay until the next server has answered: an election may restart it.
    features: ScopedValue<Option<ServerFeatures>>,
    /// The server has had a sync set from outside pgtandem, and no barrier has been passed since.
    is_overridden: ScopedValue<bool>,
}

impl ServerConfiguration {
    pub fn new(scopes: &ServerScopes) -> Self {
        Self {
            hba: None,
            access: ClientAccess::Open,
            start: scopes.run.value(),
            hold: hold::CommitHold::new(&scopes.run),
            settings: settings::SettingsApplier::new(&scopes.run),
            encryption: encryption::ServerEncryption::default(),
            files: scopes.data.value(),
            checked: scopes.run.value(),
            is_compared: scopes.run.value(),
            features: scopes.data.value(),
            is_overridden: scopes.run.value(),
        }
    }

    pub fn settings(&self) -> &settings::SettingsApplier {
        &self.settings
    }

    pub fn encryption(&self) -> &encryption::ServerEncryption {
        &self.encryption
    }

    pub fn features(&self) -> Option<&ServerFeatures> {
        self.features.as_ref()
    }

    pub fn is_overridden(&self) -> bool {
        *self.is_overridden
    }

    pub fn set_overridden(&mut self, is_overridden: bool) {
        *self.is_overridden = is_overridden;
    }

    /// Whether this process has written the files of the present data directory.
    pub fn is_written(&self) -> bool {
        self.hba.is_some()
    }

    /// The data directory was replaced.
    pub fn forget_written(&mut self) {
        self.hba = None;
    }

    /// Reads what the managed file depends on, and compares it with the file that was found.
    pub async fn observe(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        managed: Option<&ManagedConfig>,
        found: &ServerFacts,
    ) -> ManagedFile {
        let is_stopped = found.process == PostmasterState::Stopped;
        if is_stopped
            && matches!(found.data, LocalData::Present { .. })
            && !server.awaits_failover(local)
        {
            self.read_settings_from_files(local, server).await;
        }
        self.encryption.observe(local, server, managed, found.state.is_some()).await;
        self.access = managed.map_or_default(access::read);
        if let Some(managed) = managed {
            self.ensure_own_settings(server);
            self.maintain_hold(local, server, managed, found).await;
        }
        let lacks_stream = match found.answers.overview.as_ref().map(|overview| &overview.role) {
            Some(ServerRole::Standby(standby)) => standby.receiver.is_none(),
            Some(ServerRole::Primary { .. }) => false,
            None => true,
        };
        addresses::refresh(local, lacks_stream);
        self.file_in(local, server, managed)
    }

    async fn maintain_hold(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        managed: &ManagedConfig,
        found: &ServerFacts,
    ) {
        let is_left_alone =
            matches!(local.goal(), None | Some(NodeGoal::Maintenance | NodeGoal::Dropped));
        let has_data = matches!(found.data, LocalData::Present { .. }) && !local.state().rebuilding;
        if is_left_alone || !has_data {
            return;
        }
        let given = GivenSettings::read(managed);
        // A library that the operator has taken out of an included file may be why no login succeeds.
        if found.state.is_none() && !hold::own_libraries(&given, &self.files.own).is_empty() {
            self.read_own_settings(server);
        }
        let own = hold::own_libraries(&given, &self.files.own);
        self.hold.maintain(local, server, found.process, &own).await;
    }

    fn sources<'a>(&'a self, local: &'a LocalMember, server: &'a LocalServer) -> FileSources<'a> {
        FileSources {
            local,
            instance: server.instance(),
            encryption: &self.encryption,
            own: &self.files.own,
            access: self.access,
        }
    }

    /// The content of the managed file, and whether it is up to date.
    fn file_in(
        &self,
        local: &LocalMember,
        server: &LocalServer,
        managed: Option<&ManagedConfig>,
    ) -> ManagedFile {
        let unwritten = ManagedFile { upstream: None, spec: None, current: false, restore: false };
        let Some(found) = managed else { return unwritten };
        let file = managed::read(found);
        let current = local.persisted().is_some_and(|persisted| {
            let given =
                self.settings_to_write(server, &persisted.assignment, &GivenSettings::read(found));
            managed::render(self.sources(local, server), &persisted.assignment, &file, &given)
                == *found
                && self.hba
                    == Some(managed::hba_rules(self.sources(local, server), persisted, &given))
        });
        ManagedFile { current, ..file }
    }
}
