//! The checks of the running host and of its programs, before the first change.

use super::file_changes::FilePlan;
use crate::failure::CommandFailure;
use crate::output;
use crate::setup::applied::AppliedRecord;
use crate::setup::apply::ApplyOptions;
use crate::setup::cluster::LiveCluster;
use crate::setup::cluster_file::{ClusterFile, ClusterOptions};
use crate::setup::host_files::{self, KEEPER, MONITOR};
use crate::setup::plan::facts::{FormerManager, HostStage};
use crate::setup::{
    auto_failover, patroni, platform, preflight, refused, services, takeover, unusable, virtual_ip,
};
use postgres::datadir::DataDir;
use postgres::sizing::HostSize;
use shared::api::GroupStatus;
use std::path::Path;

impl FilePlan {
    /// Returns what the operator should know.
    pub async fn check_host(
        &self,
        given: &ApplyOptions,
        cluster: &LiveCluster<'_>,
        record: &AppliedRecord,
    ) -> Result<Vec<String>, CommandFailure> {
        let file = cluster.file;
        let options = &cluster.file.options;
        preflight::check_programs(&self.files)?;
        if let (Some(config), Some(FormerManager::Patroni(..))) =
            (&file.patroni, &self.former_manager)
        {
            patroni::check_host(config, options, &self.host)?;
        }
        if self.services().contains(&"haproxy") {
            platform::check_haproxy(Path::new(platform::SELINUX))?;
        }
        // At once, since it may explain the waits that follow.
        if let Some(advice) = platform::firewall_advice(options, &self.host) {
            output::note(&advice);
        }
        preflight::check_pgbackrest(&options.pgbackrest).map_err(unusable)?;
        for (program, path) in
            [(MONITOR, host_files::MONITOR_FILE), (KEEPER, host_files::KEEPER_FILE)]
        {
            if self.outdates(program) {
                preflight::check_options(&self.files, path).map_err(unusable)?;
            }
        }
        let Some(node) = &self.node else { return Ok(Vec::new()) };
        let mut notes = Vec::new();
        if let Some(before) = self.replaced(host_files::KEEPER_FILE) {
            notes.extend(virtual_ip::check(options, &self.host, before).await?);
        }
        notes.extend(self.check_node(given, cluster, record, node).await?);
        Ok(notes)
    }

    async fn check_node(
        &self,
        given: &ApplyOptions,
        cluster: &LiveCluster<'_>,
        record: &AppliedRecord,
        node: &str,
    ) -> Result<Vec<String>, CommandFailure> {
        let file = cluster.file;
        let options = &cluster.file.options;
        if self.outdates(KEEPER) || self.is_new(KEEPER) {
            preflight::check_stanza(file, node, &self.host)?;
        }
        if !self.is_new(KEEPER) {
            if file.patroni.is_some() && !record.services.contains(KEEPER) {
                takeover::check_no_former_node(&options.data_dir_on(&self.host))?;
            }
            if self.outdates(KEEPER) {
                preflight::check_data(options, node, &[])?;
            }
            return Ok(self
                .other_repository()
                .into_iter()
                .chain(self.other_environment(node))
                .chain(size_hint(options, node))
                .collect());
        }
        let has_lost_data = self.is_cloned && has_had_data(record);
        // It may be cloning.
        if services::state(KEEPER).runs() && !has_lost_data {
            return Ok(Vec::new());
        }
        let status = cluster.connect().await.ok().map(|(_, status)| status);
        let is_remembered = status.iter().flat_map(|it| &it.nodes).any(|it| it.host == self.host);
        let why = if record.stage == HostStage::Undone && (is_remembered || !self.is_new(MONITOR)) {
            format!(
                "`setup undo` has ended the keeper of this host: to begin again, stop the monitors, and delete {} and /{} on each host",
                host_files::MONITOR_DIR,
                host_files::SECRETS
            )
        } else if has_lost_data && !given.replace {
            format!(
                "the data of {node} are not in {}: mount their disk, or wait for a running clone; --replace clones them again",
                options.pgdata_of(node).display()
            )
        } else {
            return Ok(Vec::from_iter(
                self.check_new_node(given, file, node, status.as_ref()).await?,
            ));
        };
        Err(refused("exists", format!("nothing was changed, since {why}")))
    }

    async fn check_new_node(
        &self,
        given: &ApplyOptions,
        file: &ClusterFile,
        node: &str,
        status: Option<&GroupStatus>,
    ) -> Result<Option<String>, CommandFailure> {
        let (options, has_primary) = (&file.options, status.is_some_and(|it| it.epoch.0 > 0));
        let dir = DataDir::new(options.pgdata_of(node));
        let replaced: &[&str] =
            if matches!(self.former_manager, Some(FormerManager::AutoFailover(_))) {
                auto_failover::check_monitor_is_stopped(&dir)?;
                auto_failover::NAMES
            } else if file.patroni.is_some() {
                &["patroni"]
            } else {
                &[]
            };
        let needs_restart = preflight::check_data(options, node, replaced)?;
        if dir.major().is_some() {
            if self.former_manager.is_none() {
                takeover::check_stopped(file, &dir, &self.host, has_primary)?;
            }
            let note = "PostgreSQL on this host is restarted once: see `pgtandem-keeper check`";
            return Ok(needs_restart.then(|| note.to_owned()));
        }
        preflight::check_empty_node(file, node)?;
        if options.follow.is_some() && status.is_none_or(|it| it.primary.is_none()) {
            return preflight::check_outside(options, node).await.map(|()| None);
        }
        if has_primary {
            return Ok(None);
        }
        if options.adopt {
            let dir = dir.path().display();
            return Err(unusable(format!(
                "{dir} has no cluster to adopt: mount it, or set pgdata in [nodes.{node}]"
            )));
        }
        if let Some(used) = preflight::used_cluster().filter(|_| !given.beside_existing) {
            let message = format!(
                "nothing was changed, since {0} has a cluster with data: adopt it with `setup new --adopt --pgdata {0}`, or start an empty one with --beside-existing",
                used.display()
            );
            return Err(refused("exists", message));
        }
        let sizes = sizes(options, node);
        Ok(Some(format!(
            "if this host creates the cluster, it sets {sizes}; `parameters` in the file overrides them"
        )))
    }

    fn other_environment(&self, node: &str) -> Option<String> {
        self.replaced(host_files::KEEPER_ENVIRONMENT[0])?;
        Some(format!("PostgreSQL itself gets the new environment with `pgtandem restart {node}`"))
    }

    /// An empty repository may be one that is not mounted, so the operator has to confirm it.
    fn other_repository(&self) -> Option<String> {
        let before = self.replaced(host_files::PGBACKREST)?;
        let note =
            "if this is another repository, run `pgtandem accept archive` once all hosts have it";
        (!before.is_empty()).then(|| note.to_owned())
    }
}

/// The first hosts of a new cluster get their data after their `apply` has ended. Their mark lasts until a reboot.
fn has_had_data(record: &AppliedRecord) -> bool {
    match record.stage {
        HostStage::Adopting | HostStage::Member => true,
        HostStage::Empty => {
            record.services.contains(KEEPER) && services::join_mark(KEEPER).is_none()
        }
        HostStage::Untouched | HostStage::Undone => false,
    }
}

fn sizes(options: &ClusterOptions, node: &str) -> String {
    let wal_dir = options.waldir_of(node).unwrap_or_else(|| options.pgdata_of(node));
    let mut all = HostSize::measure(&wal_dir).parameters();
    all.retain(|(name, _)| options.parameters.iter().all(|it| it.0 != *name));
    all.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(", ")
}

/// For an existing cluster that still has the size of initdb.
fn size_hint(options: &ClusterOptions, node: &str) -> Option<String> {
    const NAME: &str = "shared_buffers";
    let dir = DataDir::new(options.pgdata_of(node));
    let is_set = postgres::config::ManagedConfig::read(&dir).ok()??.setting(NAME).is_some();
    let sizes = sizes(options, node);
    let is_small = !is_set && postgres::layout::setting(&dir, NAME)? == "128MB";
    (is_small && sizes.starts_with(NAME) && !sizes.starts_with("shared_buffers=128MB"))
        .then(|| format!("hint: {NAME} is 128MB; `parameters` for this host could be {sizes}"))
}
