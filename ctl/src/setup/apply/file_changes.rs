//! Compares the files of this host with those that it should have, and writes them.

use super::ApplyOptions;
use crate::config::state_dir;
use crate::failure::CommandFailure;
use crate::setup::applied::{AppliedRecord, content};
use crate::setup::cluster_file::{ClusterFile, ClusterOptions};
use crate::setup::host_files::{self, HAPROXY_FILE, HostFile, KEEPER_FILE, MONITOR, lasting};
use crate::setup::plan::facts::{
    FileFacts, FormerManager, HostData, HostService, HostStage, KeeperFileChange, KeeperPlaces,
};
use crate::setup::plan::files;
use crate::setup::{auto_failover, services, takeover, unusable};
use postgres::config::ManagedConfig;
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
    pub files: Vec<HostFile>,
    pub facts: FileFacts,
    changes: Vec<FileChange>,
    /// The services that have no data yet.
    new: Vec<HostService>,
}

struct FileChange {
    path: PathBuf,
    service: HostService,
    /// The service reads it only at its start or at a reload.
    needs_reload: bool,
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
        let dir = node.as_ref().map(|node| DataDir::new(options.pgdata_of(node)));
        let data = dir.as_ref().map_or_default(|dir| data_in(root, dir.path()));
        let has_monitor = below(root, host_files::MONITOR_DIR.as_ref()).join("pgdata").exists()
            && !services::is_joining(MONITOR);
        let mut new = Vec::from_iter((!has_monitor).then_some(HostService::Monitor));
        new.extend((data != HostData::Node).then_some(HostService::Keeper));
        let (files, mut changes) = (host_files::of(file, &host).map_err(unusable)?, Vec::new());
        for file in &files {
            let has_started = file.service().is_none_or(|service| !new.contains(&service));
            changes.extend(FileChange::of(file, root, record, has_started)?);
        }
        let takes_over = options.adopt && data != HostData::Node && given.root.is_none();
        let adopted = dir.as_ref().filter(|_| takes_over);
        let of_patroni = adopted.filter(|_| options.patroni.is_some());
        let patroni_unit = of_patroni.map(takeover::patroni_unit).transpose()?.flatten();
        let former_manager = patroni_unit
            .map(|unit| FormerManager::Patroni(unit, None))
            .or_else(|| adopted.and_then(auto_failover::unit).map(FormerManager::AutoFailover));
        let port = node.as_ref().and_then(|node| match data {
            HostData::Node => managed_port(&below(root, &options.pgdata_of(node))),
            HostData::None | HostData::Unmanaged => host_files::unnamed_port(options, node),
        });
        let change_of = |path| changes.iter().find(|change| change.path.ends_with(path));
        let foreign = changes.iter().filter(|change| change.is_foreign && !given.replace);
        let facts = FileFacts {
            data,
            port,
            foreign: foreign.map(|change| change.path.display().to_string()).collect(),
            keeper: change_of(KEEPER_FILE).map(|change| change.of_keeper(root)),
            haproxy_gets_port: change_of(HAPROXY_FILE)
                .is_some_and(|change| !change.before.contains(&format!(":{} ", options.ports().0))),
        };
        let stage = files::stage(options.adopt, record.stage, data, former_manager.is_some());
        Ok(Self { host, node, former_manager, stage, files, facts, changes, new })
    }

    pub fn paths(&self) -> Vec<String> {
        self.changes.iter().map(|it| it.path.display().to_string()).collect()
    }

    /// In the order of their start.
    pub fn services(&self) -> Vec<HostService> {
        let mut all: Vec<_> = self.files.iter().filter_map(HostFile::service).collect();
        all.dedup();
        all
    }

    pub fn is_new(&self, service: HostService) -> bool {
        self.new.contains(&service)
    }

    /// A running monitor has its name and its peers from its log. Its restart could cost the majority while a dead one is
    /// replaced.
    pub fn outdates(&self, service: HostService) -> bool {
        let options = |text: &str| {
            let mut options = host_files::table(text);
            options.retain(|key, _| !["name", "peers"].contains(&key) || self.is_new(service));
            options
        };
        let differs = |change: &FileChange| {
            !change.path.ends_with(host_files::MONITOR_FILE)
                || options(&change.before) != options(&change.text)
        };
        self.changes
            .iter()
            .any(|change| change.service == service && change.needs_reload && differs(change))
    }

    /// The former content of a file that changes.
    pub fn replaced(&self, path: &str) -> Option<&str> {
        self.changes
            .iter()
            .find(|change| change.path.ends_with(path))
            .map(|change| change.before.as_str())
    }

    /// Records the files with which a service works, unless earlier ones are still on record.
    pub fn remember(&self, service: HostService, record: &mut AppliedRecord) {
        let former = record.former_files.entry(service).or_default();
        for change in self.changes.iter().filter(|change| change.service == service) {
            former.entry(change.path.clone()).or_insert_with(|| change.before.clone());
        }
    }

    /// Puts those files back.
    pub fn restore(
        &self,
        service: HostService,
        record: &mut AppliedRecord,
    ) -> Result<(), CommandFailure> {
        for (path, text) in record.former_files.get(&service).into_iter().flatten() {
            let file = self.files.iter().find(|file| path.ends_with(file.path));
            let restored = match file.and_then(|file| file.reader) {
                _ if text.is_empty() => durable::remove(path).map(drop).map_err(io::Error::other),
                reader => write_file(path, text, reader),
            };
            restored.map_err(|error| unwritable(path, &error))?;
        }
        record.former_files.remove(&service);
        record.outdated.remove(&service);
        Ok(())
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
        record.outdated.extend(self.services().into_iter().filter(|it| self.outdates(*it)));
        record.write(root)?;
        let write = |change: &FileChange| {
            change.write().map_err(|error| unwritable(&change.path, &error)).transpose()
        };
        self.changes.iter().filter_map(write).collect()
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
        Ok((text != before && !is_left).then_some(Self {
            path,
            // The keeper runs pgBackRest.
            service: file.service().unwrap_or(HostService::Keeper),
            needs_reload: file.service().is_some(),
            reader: file.reader,
            before,
            text,
            is_foreign,
        }))
    }

    fn of_keeper(&self, root: &Path) -> KeeperFileChange {
        let [before, after] = [&self.before, &self.text].map(|text| {
            let listener = host_files::value_in(text, "rest-listen");
            let port = host_files::table(text).get("port").and_then(toml::Value::as_integer);
            KeeperPlaces {
                name: host_files::value_in(text, "name"),
                pgdata: host_files::value_in(text, "pgdata"),
                port: port.and_then(|port| port.try_into().ok()),
                rest_port: listener
                    .and_then(|it| Some(HostAndPort::of_listener(&it)?.1))
                    .unwrap_or(8008),
            }
        });
        let former_data = before.pgdata.as_ref().map(|dir| data_in(root, dir.as_ref()));
        let has_former_node = former_data == Some(HostData::Node);
        KeeperFileChange { is_foreign: self.is_foreign, before, after, has_former_node }
    }

    /// Returns the path of the copy, if one was needed.
    fn write(&self) -> io::Result<Option<String>> {
        let now = chrono::Utc::now().format("%Y%m%dT%H%M%S%.3f");
        let copy = self.is_foreign.then(|| format!("{}.{now}", self.path.display()));
        if let Some(copy) = &copy {
            write_file(Path::new(copy), &self.before, self.reader)?;
        }
        write_file(&self.path, &self.text, self.reader)?;
        Ok(copy)
    }
}

fn write_file(path: &Path, text: &str, reader: Option<&str>) -> io::Result<()> {
    std::fs::create_dir_all(durable::parent(path))?;
    let owner = reader.and_then(|name| SystemUser::by_name(name).ok());
    let owner = owner.unwrap_or_else(SystemUser::current);
    let is_unit = durable::parent(path).extension().is_some_and(|end| end == "d");
    let mode = if is_unit { 0o644 } else { 0o600 };
    durable::write(path, text.as_bytes(), mode, &owner).map(drop).map_err(io::Error::other)
}

fn unwritable(path: &Path, error: &io::Error) -> CommandFailure {
    unusable(format!("cannot write {}: {}", path.display(), in_full(error)))
}

fn below(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

fn data_in(root: &Path, pgdata: &Path) -> HostData {
    let paths = [pgdata.join("PG_VERSION"), state_dir(pgdata).join("keeper.json")];
    match paths.map(|path| below(root, &path).exists()) {
        [false, _] => HostData::None,
        [true, false] => HostData::Unmanaged,
        [true, true] => HostData::Node,
    }
}

/// The port of a node that has run. Its keeper stays on it unless its file names another.
fn managed_port(pgdata: &Path) -> Option<u16> {
    ManagedConfig::read(&DataDir::new(pgdata)).ok()??.setting("port")?.parse().ok()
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
