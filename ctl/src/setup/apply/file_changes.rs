//! The changes of this host's files.
//!
//! What must hold: no file that the operator has configured is lost.

use super::ApplyOptions;
use crate::config::state_dir;
use crate::failure::CommandFailure;
use crate::output;
use crate::setup::applied::{AppliedRecord, content};
use crate::setup::cluster_file::{ClusterFile, ClusterOptions};
use crate::setup::host_files::{
    self, HAPROXY_FILE, HostFile, KEEPER, KEEPER_FILE, MONITOR, lasting,
};
use crate::setup::plan::facts::{FormerManager, HostStage};
use crate::setup::{auto_failover, refused, services, takeover, unusable};
use postgres::datadir::DataDir;
use postgres::durable;
use postgres::owner::SystemUser;
use program::causes::in_full;
use program::interfaces;
use shared::host::HostAndPort;
use std::io;
use std::net::ToSocketAddrs as _;
use std::path::{Path, PathBuf};

pub struct FilePlan {
    pub host: String,
    pub node: Option<String>,
    pub former_manager: Option<FormerManager>,
    /// The stage once the files are written.
    pub stage: HostStage,
    /// The node has no data.
    pub is_cloned: bool,
    pub files: Vec<HostFile>,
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

impl FilePlan {
    pub fn new(
        given: &ApplyOptions,
        file: &ClusterFile,
        record: &AppliedRecord,
    ) -> Result<Self, CommandFailure> {
        let (options, root) = (&file.options, given.root());
        let host = own_host(given.host.as_deref(), options, record)?;
        let node = options.node_on(&host);
        let below_root = |path: PathBuf| root.join(path.strip_prefix("/").unwrap_or(&path));
        let exists = |path| below_root(path).exists();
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
        let former_manager =
            patroni_unit.map(|unit| FormerManager::Patroni(unit, None)).or_else(|| {
                dir.as_ref().and_then(auto_failover::unit).map(FormerManager::AutoFailover)
            });
        let is_cloned =
            node.as_ref().is_some_and(|it| !exists(options.pgdata_of(it).join("PG_VERSION")));
        let is_tidy = matches!(record.stage, HostStage::Empty | HostStage::Member)
            && former_manager.is_none();
        let stage = if node.is_some() && options.adopt && !is_cloned && !is_tidy {
            HostStage::Adopting
        } else if new.contains(&KEEPER) {
            HostStage::Empty
        } else {
            HostStage::Member
        };
        let port = match &node {
            Some(node) if new.contains(&KEEPER) => host_files::unnamed_port(options, node),
            Some(node) => announced_port(&below_root(state_dir(&options.pgdata_of(node)))),
            None => None,
        };
        let plan = Self { host, node, former_manager, stage, is_cloned, files, changes, new };
        plan.check_changes(given, port, has_node)?;
        plan.check_port(options, port).map(|()| plan)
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
        let options = |text: &str| {
            let mut options = host_files::table(text);
            options.retain(|key, _| key != "peers" || self.is_new(program));
            options
        };
        let differs = |change: &FileChange| {
            !change.path.ends_with(host_files::MONITOR_FILE)
                || options(&change.before) != options(&change.text)
        };
        self.changes.iter().any(|change| change.program == program && differs(change))
    }

    /// The former content of a file that changes.
    pub fn replaced(&self, path: &str) -> Option<&str> {
        self.changes
            .iter()
            .find(|change| change.path.ends_with(path))
            .map(|change| change.before.as_str())
    }

    /// Returns the copies of the operator's files.
    pub fn write(
        &self,
        root: &Path,
        record: &mut AppliedRecord,
    ) -> Result<Vec<String>, CommandFailure> {
        record.host.clone_from(&self.host);
        record.stage = self.stage;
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

    /// The files of HAProxy and pgBackRest have one port for all nodes. The keeper's own calls of pgBackRest do not use it.
    fn check_port(
        &self,
        options: &ClusterOptions,
        port: Option<u16>,
    ) -> Result<(), CommandFailure> {
        let usual = options.ports().0;
        let Some(found) = port.filter(|port| *port != usual) else { return Ok(()) };
        let conflict = |client: &str| {
            format!(
                "PostgreSQL on this host has the port {found}, and {client} would connect to {usual}: write the port of all nodes into the file, such as `port = {found}`"
            )
        };
        if options.balancer.is_some() {
            // A fault that is there already must not prevent other changes, such as the replacement of a dead host.
            let has_fault = |before: &str| before.contains(&format!(":{usual} "));
            if self.is_new(KEEPER) || !self.replaced(HAPROXY_FILE).is_none_or(has_fault) {
                let message = format!("nothing was changed, since {}", conflict("HAProxy"));
                return Err(refused("cannot_adopt", message));
            }
            output::note(&format!("warning: {}", conflict("HAProxy")));
        } else if !options.pgbackrest.is_empty() {
            output::note(&format!("warning: {}", conflict("`pgbackrest` by hand")));
        }
        Ok(())
    }

    fn check_changes(
        &self,
        given: &ApplyOptions,
        port: Option<u16>,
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
            let rest_port = |text: &str| {
                let address = host_files::value_in(text, "rest-listen");
                address.and_then(|it| Some(HostAndPort::of_listener(&it)?.1)).unwrap_or(8008)
            };
            let named = |text: &str| host_files::table(text).get("port")?.as_integer();
            let before = named(&keeper.before);
            let after = named(&keeper.text);
            let present = port.map(i64::from).or(before).unwrap_or(5432);
            let has_other_port = (before != after && after.unwrap_or(5432) != present)
                || rest_port(&keeper.before) != rest_port(&keeper.text);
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
        let is_unit = durable::parent(&self.path).extension().is_some_and(|end| end == "d");
        let mode = if is_unit { 0o644 } else { 0o600 };
        let write = |path: &Path, text: &str| {
            durable::write(path, text.as_bytes(), mode, &owner).map_err(io::Error::other)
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
    let has_address = |host: &str| {
        (host, 0).to_socket_addrs().is_ok_and(|mut all| all.any(|it| interfaces::is_own(it.ip())))
    };
    let is_own = |host: &str| given.map_or_else(|| has_address(host), |it| it == host);
    let hosts = Vec::from_iter(options.all_hosts());
    let own: Vec<_> = hosts.iter().filter(|host| is_own(host)).collect();
    match own[..] {
        [own] => Ok((*own).to_owned()),
        [] if !record.host.is_empty() && is_own(&record.host) => Ok(record.host.clone()),
        _ => Err(CommandFailure::bad_value(format!(
            "cannot tell which host this is: give --host with one of {}",
            hosts.join(", ")
        ))),
    }
}

/// The port of a node that has run. Its keeper stays on it unless its file names another.
fn announced_port(state_dir: &Path) -> Option<u16> {
    let state = std::fs::read(state_dir.join("keeper.json")).ok()?;
    let state: serde_json::Value = serde_json::from_slice(&state).ok()?;
    state.pointer("/announced/port")?.as_u64()?.try_into().ok()
}
