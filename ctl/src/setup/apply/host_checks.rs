//! The checks of the running host and of its programs, before the first change.

use super::file_changes::FilePlan;
use crate::failure::CommandFailure;
use crate::output;
use crate::setup::applied::AppliedRecord;
use crate::setup::cluster_file::{ClusterFile, ClusterOptions};
use crate::setup::host_files;
use crate::setup::host_service::HostService::{Haproxy, Keeper, Monitor};
use crate::setup::parameters::ParameterJudge;
use crate::setup::plan::facts::FormerManager;
use crate::setup::plan::node::NodeStart;
use crate::setup::{auto_failover, patroni, platform, preflight, takeover, unusable, virtual_ip};
use postgres::datadir::DataDir;
use postgres::sizing::HostSize;
use std::path::Path;

impl FilePlan {
    /// Returns what the operator should know.
    pub async fn check_host(
        &self,
        file: &ClusterFile,
        record: &AppliedRecord,
        start: NodeStart,
    ) -> Result<Vec<String>, CommandFailure> {
        let options = &file.options;
        preflight::check_programs(&self.files)?;
        if let (Some(config), Some(FormerManager::Patroni(..))) =
            (&options.patroni, &self.former_manager)
        {
            patroni::check_host(config, options, &self.host)?;
        }
        if self.services().contains(&Haproxy) {
            platform::check_haproxy(Path::new(platform::SELINUX))?;
        }
        // At once, since it may explain the waits that follow.
        if let Some(advice) = platform::firewall_advice(options, &self.host) {
            output::note(&advice);
        }
        preflight::check_pgbackrest(&options.pgbackrest).map_err(unusable)?;
        for (program, path) in
            [(Monitor, host_files::MONITOR_FILE), (Keeper, host_files::KEEPER_FILE)]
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
        notes.extend(self.check_node(file, record, node, start).await?);
        Ok(notes)
    }

    async fn check_node(
        &self,
        file: &ClusterFile,
        record: &AppliedRecord,
        node: &str,
        start: NodeStart,
    ) -> Result<Vec<String>, CommandFailure> {
        let (options, dir) = (&file.options, file.options.data_dir_on(&self.host));
        if self.outdates(Keeper) || self.is_new(Keeper) {
            preflight::check_stanza(file, node, &self.host)?;
        }
        match start {
            NodeStart::None => Ok(Vec::new()),
            NodeStart::Member => {
                if options.patroni.is_some() && !record.services.contains(&Keeper) {
                    takeover::check_no_former_node(&dir)?;
                }
                if self.outdates(Keeper) {
                    preflight::check_data(options, node, &[])?;
                }
                let notes = [
                    self.other_repository(),
                    self.other_environment(node),
                    size_hint(options, node),
                ];
                Ok(notes.into_iter().flatten().collect())
            }
            NodeStart::Adoption { has_primary } => {
                let notes = self.check_data(options, node)?;
                if self.former_manager.is_none() {
                    takeover::check_stopped(file, &dir, &self.host, has_primary)?;
                }
                Ok(notes)
            }
            NodeStart::Clone | NodeStart::Follower | NodeStart::Founder => {
                self.check_data(options, node)?;
                preflight::check_empty_node(file)?;
                if start == NodeStart::Follower {
                    preflight::check_outside(options, node).await?;
                }
                let sizes = (start == NodeStart::Founder).then(|| sizes(options, node));
                Ok(Vec::from_iter(sizes.map(|sizes| {
                    format!("if this host creates the cluster, it sets {sizes}; `parameters` in the file overrides them")
                })))
            }
        }
    }

    /// Rehearses the first start of the keeper.
    fn check_data(
        &self,
        options: &ClusterOptions,
        node: &str,
    ) -> Result<Vec<String>, CommandFailure> {
        let replaced: &[&str] =
            if matches!(self.former_manager, Some(FormerManager::AutoFailover(_))) {
                auto_failover::check_monitor_is_stopped(&options.data_dir_on(&self.host))?;
                auto_failover::NAMES
            } else if options.patroni.is_some() {
                &["patroni"]
            } else {
                &[]
            };
        let found = preflight::check_data(options, node, replaced)?;
        ParameterJudge::of(options, node).check_all(options, node).map_err(|why| {
            unusable(format!("nothing was changed, since PostgreSQL rejects the parameters: {why}"))
        })?;
        for difference in &found.differences {
            output::note(&format!("the keeper will {difference}"));
        }
        let note = "PostgreSQL on this host is restarted once: see `pgtandem-keeper check`";
        Ok(Vec::from_iter(found.needs_restart.then(|| note.to_owned())))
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

fn sizes(options: &ClusterOptions, node: &str) -> String {
    let wal_dir = options.waldir_of(node).unwrap_or_else(|| options.pgdata_of(node));
    let mut all = HostSize::measure(&wal_dir).parameters();
    all.retain(|(name, _)| !options.parameters.contains_key(*name));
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
