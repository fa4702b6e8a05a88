//! The files that one host derives from the file of its cluster.

use super::cluster_file::{ClusterFile, MONITORS};
use crate::commands::haproxy;
use crate::text::host_port;
use shared::ids::{InvalidName, NodeName};

pub const KEEPER: &str = "etc/pgtandem/keeper.toml";
pub const SECRETS: &str = "etc/pgtandem/monitor-secrets";
const PGBACKREST: &str = "etc/pgtandem/pgbackrest.conf";
const SCHEDULES: &str = "backup-full = \"0 1 * * 0\"\nbackup-incremental = \"0 1 * * 1-6\"\nbackup-verify = \"0 4 * * 0\"\n";

pub struct HostFile {
    /// Below the root directory.
    pub path: &'static str,
    pub text: String,
    /// The user that may read it besides root.
    pub reader: Option<&'static str>,
    /// The program that reads it, whose package and unit have the same name.
    pub program: &'static str,
    /// The lines of the file in its package, without comments.
    packaged: &'static str,
}

impl HostFile {
    /// Whether this content is that of a program that was never configured.
    pub fn is_unused(&self, content: &str) -> bool {
        let mut lines = content
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        if self.program == "haproxy" {
            return !lines.any(|line| line.starts_with("bind"));
        }
        lines.all(|line| line == self.packaged)
    }
}

/// The name in a keeper's file, if it has the form that [`of`] gives.
pub fn node_name(content: &str) -> Option<String> {
    let number =
        content.lines().find_map(|line| line.strip_prefix("name = \"node")?.strip_suffix('"'))?;
    Some(format!("node{}", number.parse::<usize>().ok()?))
}

/// The name of the node on `host`, and its files.
pub fn of(cluster: &ClusterFile, host: &str) -> Result<(String, Vec<HostFile>), InvalidName> {
    let options = &cluster.options;
    let number = 1 + options.hosts.iter().take_while(|other| *other != host).count();
    let url = |host: &str| format!("https://{}", host_port(host, 7432));
    let peers = options.hosts.iter().take(MONITORS).map(|it| url(it)).collect::<Vec<_>>().join(",");
    let file = |path, program, text| HostFile { path, text, reader: None, program, packaged: "" };
    let toml = |path, program: &'static str, packaged: &'static str, lines: String| {
        let text =
            format!("# The keys are the long options of {program}-run(1).\n{packaged}\n{lines}");
        HostFile { packaged, ..file(path, program, text) }
    };
    let mut files = Vec::new();
    let mut monitor = format!(
        "name = \"mon{number}\"\nadvertise = \"{}\"\npeers = \"{peers}\"\nsecrets = \"/{SECRETS}\"\n",
        url(host)
    );
    let mut keeper = format!(
        "monitor = \"{peers}\"\nname = \"node{number}\"\nhost = \"{host}\"\njoin-token = \"{}\"\n",
        cluster.join_token
    );
    if host.contains(':') {
        monitor += "listen = \"[::]:7432\"\n";
    }
    if !options.pgbackrest.is_empty() {
        let lines = options.pgbackrest.join("\n");
        monitor += SCHEDULES;
        if !lines.contains("retention-full") {
            monitor += "backup-retention = 2\n";
        }
        keeper += &format!("pgbackrest-stanza = \"main\"\npgbackrest-config = \"/{PGBACKREST}\"\n");
        let fast = if lines.contains("start-fast") { "" } else { "start-fast=y\n" };
        files.push(HostFile {
            reader: Some("postgres"),
            ..file(PGBACKREST, "pgbackrest", format!("[global]\n{fast}{lines}\n"))
        });
    }
    if let Some(balancer) = &options.balancer {
        monitor += &format!("balancer = \"{balancer}\"\ntls-name = \"{}\"\n", balancer.host);
        let named = (1..)
            .zip(&options.hosts)
            .map(|(number, host)| Ok((format!("node{number}").parse()?, host.clone())));
        let nodes: Vec<(NodeName, _)> = named.collect::<Result<_, InvalidName>>()?;
        files.push(file(
            "etc/haproxy/haproxy.cfg",
            "haproxy",
            haproxy::of_new_nodes("default".parse()?, &nodes, balancer.port),
        ));
    }
    if number <= MONITORS {
        files.push(file(SECRETS, "pgtandem-monitor", format!("{}\n", cluster.monitor_secrets)));
        files.push(toml(
            "etc/pgtandem/monitor.toml",
            "pgtandem-monitor",
            "data-dir = \"/var/lib/pgtandem-monitor\"",
            monitor,
        ));
    }
    files.push(toml(KEEPER, "pgtandem-keeper", "pgdata = \"/var/lib/postgresql/tandem\"", keeper));
    Ok((format!("node{number}"), files))
}
