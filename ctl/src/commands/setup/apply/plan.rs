//! The changes of this host's files, and the checks before them.

use super::ApplyOptions;
use crate::commands::setup::applied::{AppliedRecord, content};
use crate::commands::setup::cluster_file::{ClusterFile, ClusterOptions};
use crate::commands::setup::host_files::{self, HostFile, KEEPER, KEEPER_FILE, MONITOR, lasting};
use crate::commands::setup::waiting::LiveCluster;
use crate::commands::setup::{formation, preflight, refused, services, takeover, unusable};
use crate::config::state_dir;
use crate::failure::CommandFailure;
use postgres::datadir::DataDir;
use postgres::durable;
use postgres::owner::SystemUser;
use postgres::sizing::HostSize;
use program::causes::in_full;
use std::collections::BTreeSet;
use std::io;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};

pub struct HostPlan {
    pub host: String,
    pub node: Option<String>,
    /// The unit that the keeper replaces.
    pub patroni_unit: Option<String>,
    /// The node has had no other manager.
    is_cloned: bool,
    /// All hosts of the file.
    hosts: BTreeSet<String>,
    files: Vec<HostFile>,
    changes: Vec<FileChange>,
    /// The programs that have no data yet.
    new: Vec<&'static str>,
}

struct FileChange {
    path: PathBuf,
    program: &'static str,
    reader: Option<&'static str>,
    before: String,
    text: String,
    /// The operator has written it.
    is_foreign: bool,
}

impl HostPlan {
    pub fn new(
        given: &ApplyOptions,
        file: &ClusterFile,
        record: &AppliedRecord,
    ) -> Result<Self, CommandFailure> {
        let (options, root) = (&file.options, given.root());
        let host = own_host(given.host.as_deref(), options, record)?;
        check_secrets(root, file)?;
        let node = options.node_on(&host);
        let exists = |path: PathBuf| root.join(path.strip_prefix("/").unwrap_or(&path)).exists();
        let has_node = |pgdata: PathBuf| {
            exists(pgdata.join("PG_VERSION")) && exists(state_dir(&pgdata).join("keeper.json"))
        };
        let has_data = [
            (
                MONITOR,
                exists(Path::new(host_files::MONITOR_DIR).join("pgdata"))
                    && !services::is_joining(MONITOR),
            ),
            (KEEPER, node.as_ref().is_some_and(|node| has_node(options.pgdata_of(node)))),
        ];
        let new: Vec<_> = has_data.into_iter().filter(|it| !it.1).map(|it| it.0).collect();
        let (files, mut changes) = (host_files::of(file, &host).map_err(unusable)?, Vec::new());
        for file in &files {
            let path = root.join(file.path);
            let before = content(&path)?;
            let is_own = |text: &str| {
                file.is_unused(text)
                    || lasting(text) == file.lasting
                    || record.has_content(lasting(text))
            };
            let (text, is_foreign) =
                (file.text(&before, !new.contains(&file.program)), !is_own(&before));
            // pgBackRest's own commands keep the operator's configuration.
            let [default, older] = host_files::PGBACKREST_DEFAULTS;
            let is_left =
                file.path == default && (is_foreign || !is_own(&content(&root.join(older))?));
            if text != before && !is_left {
                changes.push(FileChange {
                    path,
                    program: file.program,
                    reader: file.reader,
                    before,
                    text,
                    is_foreign,
                });
            }
        }
        let takes_over = file.patroni.is_some() && new.contains(&KEEPER) && given.root.is_none();
        let dir =
            node.as_ref().filter(|_| takes_over).map(|it| DataDir::new(options.pgdata_of(it)));
        let patroni_unit = dir.as_ref().map(takeover::patroni_unit).transpose()?.flatten();
        let is_cloned =
            node.as_ref().is_some_and(|it| !exists(options.pgdata_of(it).join("PG_VERSION")));
        let hosts = options.all_hosts().into_iter().map(str::to_owned).collect();
        let plan = Self { host, node, patroni_unit, is_cloned, hosts, files, changes, new };
        plan.check_changes(given, has_node).map(|()| plan)
    }

    pub fn paths(&self) -> Vec<String> {
        self.changes.iter().map(|it| it.path.display().to_string()).collect()
    }

    /// In the order of their start.
    pub fn services(&self) -> Vec<&'static str> {
        let mut all: Vec<_> =
            self.files.iter().map(|it| it.program).filter(|it| *it != "pgbackrest").collect();
        all.dedup();
        all
    }

    pub fn is_new(&self, program: &str) -> bool {
        self.new.contains(&program)
    }

    pub fn outdates(&self, program: &str) -> bool {
        self.changes.iter().any(|it| it.program == program)
    }

    /// Returns what the operator should know.
    pub async fn check_host(
        &self,
        given: &ApplyOptions,
        cluster: &LiveCluster<'_>,
        record: &AppliedRecord,
    ) -> Result<Vec<String>, CommandFailure> {
        let (file, options) = (cluster.file, &cluster.file.options);
        services::check_host()?;
        preflight::check_programs(&self.files)?;
        preflight::check_pgbackrest(&options.pgbackrest).map_err(unusable)?;
        let status = cluster.connect().await.ok().map(|it| it.1);
        status.iter().try_for_each(|status| formation::check_names(file, status))?;
        let Some(node) = &self.node else { return Ok(Vec::new()) };
        let dir = DataDir::new(options.pgdata_of(node));
        if !self.is_new(KEEPER) {
            return Ok(self
                .other_repository()
                .into_iter()
                .chain(size_hint(options, node))
                .collect());
        }
        let is_remembered = status.iter().flat_map(|it| &it.nodes).any(|it| it.host == self.host);
        if record.is_undone && (is_remembered || !self.is_new(MONITOR)) {
            let message = format!(
                "nothing was changed, since `setup undo` has ended the keeper of this host: to begin again, stop the monitors, and delete {} on each host",
                host_files::MONITOR_DIR
            );
            return Err(refused("exists", message));
        }
        // It may be cloning.
        if ["active", "activating"].contains(&services::state(KEEPER).as_str()) {
            return Ok(Vec::new());
        }
        let needs_restart = preflight::check_data(options, node, file.patroni.is_some())?;
        if dir.major().is_some() {
            let note = "PostgreSQL on this host is restarted once: see `pgtandem-keeper check`";
            return Ok(Vec::from_iter(needs_restart.then(|| note.to_owned())));
        }
        preflight::check_empty_node(file, node)?;
        if status.is_some_and(|it| it.epoch.0 > 0) {
            return Ok(Vec::new());
        }
        if options.adopt {
            let dir = dir.path().display();
            return Err(unusable(format!(
                "{dir} has no cluster to adopt: mount it, or add \"{node}.pgdata=DIR\" to nodes"
            )));
        }
        if let Some(used) = preflight::used_cluster().filter(|_| !given.beside_existing) {
            let message = format!(
                "nothing was changed, since {0} has a cluster with data: adopt it with `setup new --adopt --pgdata {0}`, or start an empty one with --beside-existing",
                used.display()
            );
            return Err(refused("exists", message));
        }
        Ok(vec![format!(
            "if this host creates the cluster, it sets {}; `parameters` in the file overrides them",
            sizes(options, node)
        )])
    }

    /// Returns the copies of the operator's files.
    pub fn write(
        &self,
        root: &Path,
        record: &mut AppliedRecord,
    ) -> Result<Vec<String>, CommandFailure> {
        record.host.clone_from(&self.host);
        record.is_tidied |= self.is_cloned;
        record.is_undone = false;
        record.hosts.extend(self.hosts.iter().cloned());
        for file in &self.files {
            record.add_content(&file.lasting);
        }
        record
            .outdated
            .extend(self.services().into_iter().filter(|it| self.outdates(it)).map(str::to_owned));
        record.write(root)?;
        let write = |change: &FileChange| {
            let failed = |error| {
                unusable(format!("cannot write {}: {}", change.path.display(), in_full(&error)))
            };
            change.write().map_err(failed).transpose()
        };
        self.changes.iter().filter_map(write).collect()
    }

    fn check_changes(
        &self,
        given: &ApplyOptions,
        has_node: impl Fn(PathBuf) -> bool,
    ) -> Result<(), CommandFailure> {
        if let Some(keeper) = self.changes.iter().find(|it| it.path.ends_with(KEEPER_FILE)) {
            let differs = |key| {
                let former = host_files::value_in(&keeper.before, key)?;
                (Some(&former) != host_files::value_in(&keeper.text, key).as_ref())
                    .then_some(former)
            };
            if let Some(former) =
                differs("name").filter(|it| !keeper.is_foreign || it.starts_with("node"))
            {
                let (node, host) = (self.node.as_deref().unwrap_or_default(), &self.host);
                let message = format!(
                    "this host is {former}, and the file makes it {node}: keep the order of hosts, or write it as \"{former}={host}\""
                );
                return Err(refused("exists", message));
            }
            if let Some(former) =
                differs("pgdata").filter(|it| has_node(it.into()) && self.is_new(KEEPER))
            {
                let message = format!(
                    "the data of this host are in {former}, and the file names another directory: stop the keeper, and move them there together with {former}.pgtandem"
                );
                return Err(refused("exists", message));
            }
        }
        let foreign: Vec<_> = self
            .changes
            .iter()
            .filter(|it| it.is_foreign)
            .map(|it| it.path.display().to_string())
            .collect();
        if foreign.is_empty() || given.replace {
            return Ok(());
        }
        let message = format!(
            "nothing was changed, since these files are configured otherwise: {}; --replace replaces them, and keeps copies",
            foreign.join(", ")
        );
        Err(refused("exists", message))
    }

    /// An empty repository may be one that is not mounted, so the operator has to confirm it.
    fn other_repository(&self) -> Option<String> {
        let change = self.changes.iter().find(|it| it.path.ends_with(host_files::PGBACKREST))?;
        let note =
            "if this is another repository, run `pgtandem accept archive` once all hosts have it";
        (!change.before.is_empty()).then(|| note.to_owned())
    }
}

impl FileChange {
    /// Returns the path of the copy, if one was needed.
    fn write(&self) -> io::Result<Option<String>> {
        std::fs::create_dir_all(durable::parent(&self.path))?;
        let owner = self.reader.and_then(|name| SystemUser::by_name(name).ok());
        let owner = owner.unwrap_or_else(SystemUser::current);
        let write = |path: &Path, text: &str| {
            durable::write(path, text.as_bytes(), 0o600, &owner).map_err(io::Error::other)
        };
        let now = chrono::Utc::now().format("%Y%m%dT%H%M%S%.3f");
        let copy = self.is_foreign.then(|| format!("{}.{now}", self.path.display()));
        if let Some(copy) = &copy {
            write(Path::new(copy), &self.before)?;
        }
        write(&self.path, &self.text)?;
        Ok(copy)
    }
}

/// It may be one that was removed from the file.
fn own_host(
    given: Option<&str>,
    options: &ClusterOptions,
    record: &AppliedRecord,
) -> Result<String, CommandFailure> {
    let is_own =
        |host: &str| given.map_or_else(|| UdpSocket::bind((host, 0)).is_ok(), |it| it == host);
    let hosts = Vec::from_iter(options.all_hosts());
    match hosts.iter().filter(|host| is_own(host)).collect::<Vec<_>>()[..] {
        [own] => Ok((*own).to_owned()),
        [] if !record.host.is_empty() && is_own(&record.host) => Ok(record.host.clone()),
        _ => Err(CommandFailure::bad_value(format!(
            "cannot tell which host this is: give --host with one of {}",
            hosts.join(", ")
        ))),
    }
}

fn check_secrets(root: &Path, file: &ClusterFile) -> Result<(), CommandFailure> {
    let secrets = root.join(host_files::SECRETS);
    if ["", &file.monitor_secrets].contains(&content(&secrets)?.trim()) {
        return Ok(());
    }
    let message = format!(
        "this host belongs to another cluster: use the file of that one, or remove the host (docs/guides/remove.md) and delete {}",
        secrets.display()
    );
    Err(refused("exists", message))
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
