//! The configuration file. Unless it is named `pgtandem.toml`, it may belong to a keeper or the monitor, whose keys are
//! ignored.

use clap::builder::FalseyValueParser;
use client::MonitorUrl;
use program::file::{self, OtherKeys};
use program::logging::LogFormat;
use serde::Deserialize;
use shared::api::NodeIdentity;
use shared::ids::FormationId;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

const OWN: &str = "pgtandem.toml";
/// The files of this host that may name a monitor.
const OF_HOST: [&str; 3] = [OWN, "keeper.toml", "monitor.toml"];

/// What a file can set.
#[derive(Debug, Default, clap::Args)]
pub struct CommandFile {
    /// As on the command line.
    #[command(flatten)]
    pub common: CommonArgs,
    /// What a monitor's own file calls its address.
    #[arg(long, value_delimiter = ',')]
    advertise: Vec<MonitorUrl>,
    /// The data directory of a monitor on this host.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// The directories of a keeper on this host.
    #[arg(long)]
    pgdata: Option<PathBuf>,
    #[arg(long)]
    state_dir: Option<PathBuf>,
    #[arg(long)]
    socket_dir: Option<PathBuf>,
}

/// The directories of the services on this host.
#[derive(Debug)]
pub struct HostPlaces {
    pub pgdata: Option<PathBuf>,
    pub state_dir: Option<PathBuf>,
    pub of_monitor: Option<PathBuf>,
}

/// What a keeper has stored about its node. Only root and the owner of the cluster can read it.
#[derive(Debug, Deserialize)]
pub struct StoredNode {
    /// The identity, with which the status can be read.
    pub identity: Option<NodeIdentity>,
    /// The certificate (PEM) by which the monitor is recognized.
    #[serde(default)]
    pub authority: Option<String>,
    /// The URLs of all monitors.
    #[serde(default)]
    monitors: Vec<String>,
    /// From the keeper's file.
    #[serde(skip)]
    pub state_dir: PathBuf,
    #[serde(skip)]
    pub socket_dir: Option<PathBuf>,
}

impl StoredNode {
    /// Adds the other monitors. A token for HTTPS is never sent without it.
    pub fn add_monitors(&self, given: &mut Vec<MonitorUrl>) {
        let listed: Vec<MonitorUrl> =
            self.monitors.iter().filter_map(|url| url.parse().ok()).collect();
        if !listed.is_empty() && listed.iter().all(MonitorUrl::is_https) {
            *given = given.iter().map(MonitorUrl::as_https).collect();
        }
        let is_secure = given.iter().any(MonitorUrl::is_https);
        for url in listed {
            let url = if is_secure { url.as_https() } else { url };
            if !given.contains(&url) {
                given.push(url);
            }
        }
    }
}

impl CommandFile {
    /// Reads a file, or returns the error in one line.
    pub fn read(path: &Path) -> Result<Self, String> {
        let is_own = path.file_name().is_some_and(|name| name == OWN);
        file::read(path, if is_own { OtherKeys::Rejected } else { OtherKeys::Skipped })
    }

    /// The node of a keeper that has its options in the environment, as in a container. Its identity is only for the
    /// monitors of that environment.
    pub fn node_of_environment(monitors: &[MonitorUrl]) -> Option<StoredNode> {
        let named = client::parse_monitor_urls(&std::env::var("PGTANDEM_MONITOR").ok()?).ok()?;
        if named != monitors {
            return None;
        }
        let path = |name| std::env::var_os(name).map(PathBuf::from);
        let (pgdata, state_dir) = (path("PGTANDEM_PGDATA"), path("PGTANDEM_STATE_DIR"));
        Self { pgdata, state_dir, socket_dir: path("PGTANDEM_SOCKET_DIR"), ..Self::default() }
            .node()
    }

    /// From the environment, or from these files. Each line is read alone, so that a mistake in another one hides nothing.
    pub fn places(paths: &[PathBuf]) -> HostPlaces {
        let lines = |text: &str| {
            Ok(text.lines().flat_map(|line| file::parse(line, OtherKeys::Skipped)).collect())
        };
        let files: Vec<Self> =
            paths.iter().flat_map(|path| file::read_as::<Vec<_>>(path, lines)).flatten().collect();
        let find = |variable, key: fn(&Self) -> Option<PathBuf>| {
            std::env::var_os(variable).map(PathBuf::from).or_else(|| files.iter().find_map(key))
        };
        let pgdata = find("PGTANDEM_PGDATA", |file| file.pgdata.clone());
        let given = find("PGTANDEM_STATE_DIR", |file| file.state_dir.clone());
        HostPlaces {
            state_dir: given.or_else(|| pgdata.as_deref().map(state_dir)),
            pgdata,
            of_monitor: find("PGTANDEM_DATA_DIR", |file| file.data_dir.clone()),
        }
    }

    /// The command's own file on this host, if this user may read it.
    pub fn own() -> Result<Self, String> {
        let path = file::of_host(OWN).filter(|path| std::fs::File::open(path).is_ok());
        path.map_or_else(|| Ok(Self::default()), |path| Self::read(&path))
    }

    /// The first file of this host that names a monitor. If there is none, the error of the first invalid file, if
    /// any.
    pub fn of_host() -> Result<Self, String> {
        let mut unusable = None;
        for path in OF_HOST.into_iter().filter_map(file::of_host) {
            match Self::read(&path) {
                Ok(file) if !file.monitors().is_empty() || file.socket().is_some() => {
                    let monitor = file::of_host("monitor.toml").and_then(|it| Self::read(&it).ok());
                    return Ok(file.beside(monitor.unwrap_or_default()));
                }
                Ok(_) => {}
                Err(why) => unusable = unusable.or(Some(why)),
            }
        }
        unusable.map_or_else(|| Ok(Self::default()), Err)
    }

    /// Adds the directory of the monitor on this host to another file, unless that monitor is of another cluster.
    fn beside(mut self, monitor: Self) -> Self {
        let mut known = self.monitors().to_vec();
        if let Some(node) = self.node() {
            node.add_monitors(&mut known);
        }
        let is_known = |url: &MonitorUrl| known.iter().any(|it| it.as_https() == url.as_https());
        if self.data_dir.is_none() && monitor.advertise.iter().any(is_known) {
            self.data_dir = monitor.data_dir;
        }
        self
    }

    /// The socket of a monitor on this host, if this user may use it.
    pub fn socket(&self) -> Option<PathBuf> {
        let socket = self.data_dir.as_ref()?.join("api.socket");
        UnixStream::connect(&socket).is_ok().then_some(socket)
    }

    /// The node on this host, if this user may read its keeper's state.
    pub fn node(&self) -> Option<StoredNode> {
        let directory = self.state_dir.clone().or_else(|| self.pgdata.as_deref().map(state_dir))?;
        let stored =
            serde_json::from_slice(&std::fs::read(directory.join("keeper.json")).ok()?).ok()?;
        let server = self
            .pgdata
            .as_ref()
            .and_then(|dir| std::fs::read_to_string(dir.join("postmaster.pid")).ok());
        let in_use = server.and_then(|text| postgres::pidfile::PidFile::parse(&text)?.socket_dir);
        Some(StoredNode {
            state_dir: directory,
            socket_dir: in_use.or_else(|| self.socket_dir.clone()),
            ..stored
        })
    }

    /// The monitors that the file names.
    pub fn monitors(&self) -> &[MonitorUrl] {
        if self.common.monitor.is_empty() { &self.advertise } else { &self.common.monitor }
    }
}

/// The default of a keeper's state directory.
pub fn state_dir(pgdata: &Path) -> PathBuf {
    let mut name = pgdata.file_name().unwrap_or_default().to_owned();
    name.push(".pgtandem");
    pgdata.with_file_name(name)
}

/// The options that every command takes.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Common options")]
pub struct CommonArgs {
    /// URLs of the monitor, separated by commas
    #[arg(
        long,
        global = true,
        env = "PGTANDEM_MONITOR",
        value_name = "URL[,URL]",
        value_delimiter = ','
    )]
    pub monitor: Vec<MonitorUrl>,
    /// The cluster [default: default]
    #[arg(long, global = true, env = "PGTANDEM_FORMATION", value_name = "NAME")]
    pub formation: Option<FormationId>,
    /// Prints JSON, errors included
    #[arg(long, global = true, env = "PGTANDEM_JSON", value_parser = FalseyValueParser::new())]
    pub json: bool,
    /// Prints every event while an operation runs, not only its steps
    #[arg(long, global = true, env = "PGTANDEM_VERBOSE", value_parser = FalseyValueParser::new())]
    pub verbose: bool,
    /// Format of the logs on standard error [default: text]
    #[arg(long, global = true, env = "PGTANDEM_LOG_FORMAT", value_name = "FORMAT")]
    pub log_format: Option<LogFormat>,
    /// A TOML file with the keys monitor, formation, json, verbose and log-format, or a keeper's file [default: pgtandem.toml,
    /// keeper.toml or monitor.toml in /etc/pgtandem, unless --monitor is given]
    #[arg(long, global = true, env = "PGTANDEM_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> CommandFile {
        file::parse(text, OtherKeys::Skipped).unwrap()
    }

    fn monitors(text: &str) -> Vec<String> {
        file(text).monitors().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn takes_its_keys_from_a_keepers_file() {
        let text = "monitor = 'm1, m2:7000'\nformation = 'f'\npgdata = '/d'\n[x]\ny = 1";
        assert_eq!(monitors(text), ["http://m1:7432", "http://m2:7000"]);
        assert_eq!(file(text).common.formation.unwrap().as_str(), "f");
        assert_eq!(monitors("monitor = ['m1', 'm2']").len(), 2);
    }

    #[test]
    fn a_monitors_own_file_names_it() {
        let text = "data-dir = '/d'\nadvertise = 'http://10.0.0.10:7432'\n";
        assert_eq!(monitors(text), ["http://10.0.0.10:7432"]);
    }

    #[test]
    fn the_example_of_the_file_is_valid() {
        let text = file::uncommented(include_str!("../../deploy/etc/pgtandem.toml"));
        assert_eq!(monitors(&text), ["https://10.0.0.10:7432"]);
    }

    #[test]
    fn root_can_read_the_status_as_the_node_of_its_host() {
        let dir = tempfile::tempdir().unwrap();
        let pgdata = dir.path().join("data");
        let text = format!("pgdata = '{}'", pgdata.display());
        assert!(file(&text).node().is_none(), "the node has not joined yet");
        let state = include_str!("../../tests/released/6a19d26/node1/keeper.json");
        std::fs::create_dir(dir.path().join("data.pgtandem")).unwrap();
        std::fs::write(dir.path().join("data.pgtandem/keeper.json"), state).unwrap();
        let node = file(&text).node().unwrap();
        assert!(node.identity.is_some() && node.authority.is_none());
    }

    #[test]
    fn a_data_host_knows_all_monitors_and_uses_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let state = r#"{"identity": null, "monitors": ["https://m1:7432", "http://m2:7432"]}"#;
        std::fs::write(dir.path().join("keeper.json"), state).unwrap();
        let text = format!(
            "monitor = 'https://m1'\npgdata = '/d'\nstate-dir = '{}'",
            dir.path().display()
        );
        let mut all = file(&text).monitors().to_vec();
        file(&text).node().unwrap().add_monitors(&mut all);
        assert_eq!(all, ["https://m1".parse().unwrap(), "https://m2".parse().unwrap()]);
        let beside =
            |url| file(&text).beside(file(&format!("data-dir = '/m'\nadvertise = '{url}'")));
        assert_eq!(beside("https://m2").data_dir, Some("/m".into()));
        assert_eq!(beside("https://of-another-cluster").data_dir, None);
        let monitor = file("data-dir = '/m'\nadvertise = 'https://m1'");
        assert_eq!(file("monitor = 'm1'").beside(monitor).data_dir, Some("/m".into()));
    }

    #[test]
    fn a_misspelt_key_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        for (name, key) in [(OWN, "cluster"), ("staging.toml", "formaton"), ("a.toml", "Formation")]
        {
            let path = dir.path().join(name);
            std::fs::write(&path, format!("{key} = 'staging'")).unwrap();
            assert!(CommandFile::read(&path).unwrap_err().contains(key));
        }
        let pasted = file::parse::<CommandFile>("formation\u{a0}= 'a'", OtherKeys::Skipped);
        assert!(pasted.unwrap_err().contains("no-break space"));
    }

    #[test]
    fn bad_values_are_found() {
        for text in ["monitor = 'ftp://m1'", "formation = 'not valid'"] {
            assert!(file::parse::<CommandFile>(text, OtherKeys::Skipped).is_err(), "{text}");
        }
    }
}
