//! The changes of this host's files.

mod host_checks;

use super::ApplyOptions;
use crate::commands::setup::applied::{AppliedRecord, content};
use crate::commands::setup::cluster_file::{ClusterFile, ClusterOptions};
use crate::commands::setup::host_files::{self, HostFile, KEEPER, KEEPER_FILE, MONITOR, lasting};
use crate::commands::setup::{auto_failover, refused, services, takeover, unusable};
use crate::config::state_dir;
use crate::failure::CommandFailure;
use postgres::datadir::DataDir;
use postgres::durable;
use postgres::owner::SystemUser;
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
    /// The same for pg_auto_failover.
    pub auto_failover_unit: Option<String>,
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
            changes.extend(FileChange::of(file, root, record, !new.contains(&file.program))?);
        }
        let takes_over = options.adopt && new.contains(&KEEPER) && given.root.is_none();
        let dir =
            node.as_ref().filter(|_| takes_over).map(|it| DataDir::new(options.pgdata_of(it)));
        let of_patroni = dir.as_ref().filter(|_| file.patroni.is_some());
        let patroni_unit = of_patroni.map(takeover::patroni_unit).transpose()?.flatten();
        let auto_failover_unit = dir.as_ref().and_then(auto_failover::unit);
        let is_cloned =
            node.as_ref().is_some_and(|it| !exists(options.pgdata_of(it).join("PG_VERSION")));
        let hosts = options.all_hosts().into_iter().map(str::to_owned).collect();
        let plan = Self {
            host,
            node,
            patroni_unit,
            auto_failover_unit,
            is_cloned,
            hosts,
            files,
            changes,
            new,
        };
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

    /// A running monitor has its peers from its log. Its restart could cost the majority while a dead one is replaced.
    pub fn outdates(&self, program: &str) -> bool {
        let counts = |line: &&str| !line.starts_with("peers = ");
        let differs =
            |it: &FileChange| !it.before.lines().filter(counts).eq(it.text.lines().filter(counts));
        self.changes.iter().any(|it| it.program == program && differs(it))
    }

    /// Returns the copies of the operator's files.
    pub fn write(
        &self,
        root: &Path,
        record: &mut AppliedRecord,
    ) -> Result<Vec<String>, CommandFailure> {
        record.host.clone_from(&self.host);
        record.is_tidied = self.is_cloned || record.is_tidied && self.patroni_unit.is_none();
        record.is_undone = false;
        record.has_had_data = self.node.is_some() && !self.is_new(KEEPER);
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
            let port = host_files::text_in;
            let has_other_port = ["port", "rest-listen"]
                .iter()
                .any(|key| port(&keeper.before, key) != port(&keeper.text, key));
            if has_other_port && !keeper.is_foreign && !self.is_new(KEEPER) {
                return Err(refused(
                    "exists",
                    "the ports of a running cluster cannot be changed by its file: put port and rest-port back",
                ));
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
            "nothing was changed, since these files are configured otherwise: {}; --replace replaces them, and keeps copies. If an earlier release has written them, apply its unchanged file first",
            foreign.join(", ")
        );
        Err(refused("exists", message))
    }
}

impl FileChange {
    /// `None` if the file stays as it is.
    fn of(
        file: &HostFile,
        root: &Path,
        record: &AppliedRecord,
        has_started: bool,
    ) -> Result<Option<Self>, CommandFailure> {
        let path = root.join(file.path);
        let before = content(&path)?;
        let is_own = |text: &str| {
            file.is_unused(text)
                || file.is_derived(lasting(text))
                || record.has_content(lasting(text))
        };
        let (text, is_foreign) = (file.text(&before, has_started), !is_own(&before));
        // pgBackRest's own commands keep the operator's configuration.
        let [default, older] = host_files::PGBACKREST_DEFAULTS;
        let is_left = file.path == default && (is_foreign || !is_own(&content(&root.join(older))?));
        let (program, reader) = (file.program, file.reader);
        Ok((text != before && !is_left).then_some(Self {
            path,
            program,
            reader,
            before,
            text,
            is_foreign,
        }))
    }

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
