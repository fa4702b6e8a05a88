//! The files that one host derives from the file of its cluster.
//!
//! What must hold: the lasting lines depend on nothing else, and each release recognises those of the earlier ones.

use super::cluster_file::{
    ClusterFile, ClusterOptions, NodeTable, OptionTable, PGDATA, monitor_url,
};
use super::host_service::HostService;
pub use super::host_service::{KEEPER, MONITOR};
use crate::commands::haproxy;
use crate::text::host_port;
use postgres::datadir::DataDir;
use postgres::layout;
use shared::settings::{FormationKey, NodeKey};
use std::collections::BTreeMap;
use std::path::PathBuf;

pub const KEEPER_FILE: &str = "etc/pgtandem/keeper.toml";
pub const MONITOR_FILE: &str = "etc/pgtandem/monitor.toml";
pub const HAPROXY_FILE: &str = "etc/haproxy/haproxy.cfg";
pub const SITE_KEY: &str = "etc/pgtandem/site-key";
pub const SECRETS: &str = "etc/pgtandem/monitor-secrets";
pub const PGBACKREST: &str = "etc/pgtandem/pgbackrest.conf";
/// Where pgBackRest looks by default; the second file counts only without the first.
pub const PGBACKREST_DEFAULTS: [&str; 2] =
    ["etc/pgbackrest/pgbackrest.conf", "etc/pgbackrest.conf"];
pub const MONITOR_DIR: &str = "/var/lib/pgtandem-monitor";
/// The file with the variables of a program, and the addition to its unit. All users can read a unit.
pub const KEEPER_ENVIRONMENT: [&str; 2] = [
    "etc/pgtandem/keeper.variables",
    "etc/systemd/system/pgtandem-keeper.service.d/pgtandem-setup.conf",
];
const MONITOR_ENVIRONMENT: [&str; 2] = [
    "etc/pgtandem/monitor.variables",
    "etc/systemd/system/pgtandem-monitor.service.d/pgtandem-setup.conf",
];

/// What follows this line stays as it is once the program has its data.
const FIRST_START: &str = "\n# Only for the first start.\n";

pub struct HostFile {
    /// Below the root directory.
    pub path: &'static str,
    pub lasting: String,
    first_start: String,
    /// The user that may read it besides root.
    pub reader: Option<&'static str>,
    /// The program that reads it, whose package and unit have the same name.
    pub program: &'static str,
    /// The lines of the file in its package, without comments.
    packaged: String,
}

impl HostFile {
    fn new(path: &'static str, program: &'static str, lasting: String) -> Self {
        let (first_start, packaged) = (String::new(), String::new());
        Self { path, lasting, first_start, reader: None, program, packaged }
    }

    /// `None` for a file of pgBackRest.
    pub fn service(&self) -> Option<HostService> {
        HostService::ALL.into_iter().find(|service| service.name() == self.program)
    }

    /// Whether this content is that of a program that was never configured.
    pub fn is_unused(&self, content: &str) -> bool {
        let mut lines = content
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        if self.program == "haproxy" {
            return !lines.any(|line| line.starts_with("bind"));
        }
        lines.all(|line| self.packaged.lines().any(|it| it == line))
    }

    /// Whether these are its lasting lines, or those of 0.3.0, which kept no record of what it wrote.
    pub fn is_derived(&self, lasting: &str) -> bool {
        let is_new = |line: &&str| {
            [
                "hard-stop-after",
                haproxy::running::SPARE,
                "    stats socket ",
                "    description ",
                "# After a reload",
                ":stale/",
                "txn.node",
                "unset-var",
                "an overloaded node",
            ]
            .iter()
            .any(|it| line.contains(it))
        };
        let sections =
            self.lasting.split_inclusive("\n\n").filter(|it| !it.contains("/replica?stale"));
        let earlier = sections.flat_map(str::lines).filter(|it| !is_new(it)).map(|line| {
            line.replace("&sessions", "").replace("?sessions", "").replace(
                "else to the primary; else to any standby",
                "if there are none, to the primary",
            )
        });
        lasting == self.lasting || earlier.eq(lasting.lines())
    }

    /// The content that replaces `before`.
    pub fn text(&self, before: &str, has_started: bool) -> String {
        let kept = before.split_once(FIRST_START).map_or("", |it| it.1);
        let mut lines = table(if has_started { kept } else { &self.first_start });
        let lasting = table(&self.lasting);
        let count = lines.len();
        lines.retain(|key, _| !lasting.contains_key(key));
        let lines =
            if has_started && lines.len() == count { kept.to_owned() } else { lines.to_string() };
        match lines.as_str() {
            "" => self.lasting.clone(),
            lines => format!("{}{FIRST_START}{lines}", self.lasting),
        }
    }
}

/// The content of a file without the lines for the first start.
pub fn lasting(content: &str) -> &str {
    content.split_once(FIRST_START).map_or(content, |it| it.0)
}

/// The options in a file that [`of`] has given; none if it is no TOML.
pub fn table(content: &str) -> toml::Table {
    content.parse().unwrap_or_default()
}

/// One of them that is a text.
pub fn value_in(content: &str, key: &str) -> Option<String> {
    table(content).get(key)?.as_str().map(str::to_owned)
}

/// The stanza of pgBackRest that the keepers use, and its configuration.
pub fn stanza(cluster: &ClusterFile) -> (Option<&str>, Option<PathBuf>) {
    if cluster.options.pgbackrest.is_empty() {
        return (
            cluster.options.pgbackrest_stanza.as_deref(),
            cluster.options.pgbackrest_config.clone(),
        );
    }
    (Some("main"), Some(format!("/{PGBACKREST}").into()))
}

/// The files of a host; none if the cluster does not have it.
pub fn of(cluster: &ClusterFile, host: &str) -> Result<Vec<HostFile>, String> {
    let (options, mut files) = (&cluster.options, Vec::new());
    let node = options.node_on(host);
    if let Some(node) = &node {
        files.extend(pgbackrest(options, node));
        if let Some(balancer) = &options.balancer {
            let timers = options.group_settings()?.timers();
            let text =
                haproxy::of_new_nodes(&options.members(), options.ports(), balancer.port, &timers);
            let text = text.map_err(|error| error.to_string())?;
            files.push(HostFile::new(HAPROXY_FILE, "haproxy", text));
        }
    }
    if options.monitor_hosts().contains(&host) {
        files.push(HostFile::new(SECRETS, MONITOR, format!("{}\n", cluster.secrets.of_monitors())));
        files.push(monitor(cluster, host, node.as_deref()));
        files.extend(
            cluster.secrets.site_key.clone().map(|key| HostFile::new(SITE_KEY, MONITOR, key)),
        );
        files.extend(environment(options, host, MONITOR, MONITOR_ENVIRONMENT));
    }
    if let Some(node) = &node {
        files.push(keeper(cluster, host, node));
        files.extend(environment(options, host, KEEPER, KEEPER_ENVIRONMENT));
    }
    Ok(files)
}

/// Without variables both files are empty, and so are not created.
fn environment(
    options: &ClusterOptions,
    host: &str,
    program: &'static str,
    [path, unit]: [&'static str; 2],
) -> [HostFile; 2] {
    let mut text = String::new();
    for (name, values) in options.table_on(OptionTable::Environment, host) {
        for value in values {
            text += &format!("{name}=\"{}\"\n", value.replace('\\', r"\\").replace('"', "\\\""));
        }
    }
    let addition = if text.is_empty() {
        String::new()
    } else {
        format!("[Service]\nEnvironmentFile=/{path}\n")
    };
    [HostFile::new(path, program, text), HostFile::new(unit, program, addition)]
}

/// The keeper's file, and the same with the stanza for pgBackRest's own commands.
fn pgbackrest(options: &ClusterOptions, node: &str) -> Vec<HostFile> {
    if options.pgbackrest.is_empty() {
        return Vec::new();
    }
    let lines = pgbackrest_lines(&options.pgbackrest);
    let fast = if lines.contains("start-fast") { "" } else { "start-fast=y\n" };
    let global = format!("[global]\n{fast}{lines}\n");
    let (pgdata, port) = (options.pgdata_of(node), options.ports().0);
    let stanza = format!("{global}\n[main]\npg1-path={}\npg1-port={port}\n", pgdata.display());
    let file = |path, text| HostFile {
        reader: Some("postgres"),
        packaged: "[global]\nrepo1-path=/var/lib/pgbackrest".to_owned(),
        ..HostFile::new(path, "pgbackrest", text)
    };
    vec![file(PGBACKREST, global), file(PGBACKREST_DEFAULTS[0], stanza)]
}

pub fn pgbackrest_lines(options: &[(String, String)]) -> String {
    options.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join("\n")
}

fn monitor(cluster: &ClusterFile, host: &str, node: Option<&str>) -> HostFile {
    let options = &cluster.options;
    let name = match node.map(|it| (it, it.strip_prefix("node"))) {
        Some((_, Some(number))) if number.parse::<u32>().is_ok() => format!("mon{number}"),
        Some((node, _)) => node.to_owned(),
        None => format!("mon-{host}").replace(':', "-").chars().take(63).collect(),
    };
    let packaged = line("data-dir", Some(MONITOR_DIR));
    let mut lines = vec![
        packaged.clone(),
        line("name", Some(name)),
        line("advertise", Some(monitor_url(host))),
        line("peers", Some(peers(options))),
        line("secrets", Some(format!("/{SECRETS}"))),
        line("listen", host.contains(':').then_some("[::]:7432")),
    ];
    let setting = |(key, value): &(FormationKey, String)| match value.parse::<u32>() {
        Ok(number) => line(key.as_str(), Some(number)),
        Err(_) => line(key.as_str(), Some(value)),
    };
    // The file of 0.3.0 has no line for the verification.
    let (verify, implied): (Vec<_>, Vec<_>) =
        options.implied_settings().into_iter().partition(|it| it.0 == FormationKey::BackupVerify);
    lines.extend(implied.iter().map(setting));
    lines.push(line("tls-name", options.balancer.as_ref().map(|it| &it.host)));
    lines.push(line("zone", node.and_then(|node| options.setting_of(node, NodeKey::Zone))));
    lines
        .push(line("site-key", cluster.secrets.site_key.is_some().then(|| format!("/{SITE_KEY}"))));
    let given = options.settings.clone().into_iter().filter(|(_, value)| value != "default");
    let mut first = BTreeMap::from([(FormationKey::FirstNodes, options.hosts.len().to_string())]);
    first.extend(verify.into_iter().chain(given));
    let first_start = first.into_iter().map(|given| setting(&given)).collect();
    let mut own = options.table_on(OptionTable::Monitor, host);
    if let Some(names) = own.get_mut("tls-name") {
        names.extend(options.balancer.iter().map(|balancer| balancer.host.clone()));
    }
    HostFile { first_start, packaged, ..options_file(MONITOR_FILE, MONITOR, &lines, &own) }
}

fn keeper(cluster: &ClusterFile, host: &str, node: &str) -> HostFile {
    let options = &cluster.options;
    let everywhere = if host.contains(':') { "::" } else { "0.0.0.0" };
    let (stanza, config) = stanza(cluster);
    let of_node = options.node(node).map_or_default(NodeTable::of_keeper);
    let lines = [
        line("pgdata", Some(options.pgdata_of(node))),
        line("monitor", Some(peers(options))),
        line("name", Some(node)),
        line("host", Some(host)),
        line("join-token", Some(&cluster.secrets.join_token)),
        line("pgbackrest-stanza", stanza),
        line("pgbackrest-config", config),
        line("waldir", options.waldir_of(node)),
        line("bin-dir", options.bin_dir_of(node)),
        line("port", options.port),
        line("rest-listen", options.rest_port.map(|port| host_port(everywhere, port))),
        line("superuser", options.superuser.as_ref()),
        line("serve-reads", of_node.get("serve-reads")),
        line("follow", options.follow.as_ref()),
        line("virtual-ip", options.virtual_ip.map(|ip| ip.to_string())),
    ];
    let mut first_start = [NodeKey::CandidatePriority, NodeKey::ReplicationQuorum, NodeKey::Zone]
        .map(|key| line(key.as_str(), options.setting_of(node, key)))
        .concat();
    // Otherwise a new node takes the port of the last start by hand, where HAProxy and pgBackRest do not connect.
    if unnamed_port(options, node).is_none() {
        first_start += &line("port", Some(options.ports().0));
    }
    if options.adopt {
        // With the keeper's defaults, the running server would wait for a restart.
        let present = |name| layout::setting(&DataDir::new(options.pgdata_of(node)), name);
        first_start +=
            &line("listen-addresses", present("listen_addresses").filter(|it| it != "localhost"));
        if let Some(list) = present("unix_socket_directories").filter(|list| !list.is_empty()) {
            let is_one = list.starts_with('/') && !list.contains(',');
            first_start +=
                &line(if is_one { "socket-dir" } else { "socket-directories" }, Some(list));
        }
    } else {
        let parameters = options.parameters.iter().map(|(name, value)| format!("{name}={value}"));
        let parameters = Some(parameters.collect::<Vec<_>>()).filter(|it| !it.is_empty());
        first_start += &line("locale", options.locale.as_ref());
        first_start += &line("encoding", options.encoding.as_ref());
        first_start += &line("size-for-host", Some(true));
        first_start += &line("first-parameter", parameters);
    }
    let packaged = line("pgdata", Some(PGDATA));
    let mut own = options.table_on(OptionTable::Keeper, host);
    own.retain(|key, _| !of_node.contains_key(key));
    HostFile { first_start, packaged, ..options_file(KEEPER_FILE, KEEPER, &lines, &own) }
}

/// The port of the cluster that this node adopts, if the file names none and it is not the default.
pub fn unnamed_port(options: &ClusterOptions, node: &str) -> Option<u16> {
    if !options.adopt || options.port.is_some() {
        return None;
    }
    let found = layout::port(&DataDir::new(options.pgdata_of(node)))?;
    (found != options.ports().0).then_some(found)
}

/// The operator's `own` options replace derived ones.
fn options_file(
    path: &'static str,
    program: &'static str,
    lines: &[String],
    own: &BTreeMap<&str, Vec<String>>,
) -> HostFile {
    let mut text = format!("# The keys are the long options of {program}-run(1).\n");
    text.extend(
        lines
            .iter()
            .filter(|line| table(line).keys().all(|key| !own.contains_key(key.as_str())))
            .cloned(),
    );
    text.extend(own.iter().map(|(key, values)| match values.as_slice() {
        [one] => line(key, Some(one)),
        _ => line(key, Some(values)),
    }));
    HostFile::new(path, program, text)
}

fn peers(options: &ClusterOptions) -> String {
    options.monitor_hosts().into_iter().map(monitor_url).collect::<Vec<_>>().join(",")
}

/// A line of TOML; empty without a value.
pub fn line(key: &str, value: Option<impl serde::Serialize>) -> String {
    toml::to_string(&BTreeMap::from([(key, value)])).unwrap_or_default()
}
