//! The file that describes a new cluster.

use super::unusable;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use net::secrets::{MonitorSecrets, NewSecrets};
use program::file::{self, OtherKeys};
use serde_json::json;
use shared::balancer::BalancerAddress;
use shared::host::HostAddress;
use std::collections::BTreeSet;
use std::path::Path;

/// The first hosts also run a monitor.
pub const MONITORS: usize = 3;

#[derive(Debug, clap::Args)]
pub struct ClusterOptions {
    /// The addresses or names of the data hosts, separated by commas. The first three also run a monitor
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = host)]
    pub hosts: Vec<String>,
    /// Runs HAProxy on each host, which applications reach by this name. The next port is for reads [default port: 5000]
    #[arg(long, value_name = "HOST[:PORT]")]
    pub balancer: Option<BalancerAddress>,
    /// Takes backups with pgBackRest, with this line of its configuration, such as repo1-path=/mnt/backups; may be given
    /// several times
    #[arg(long, value_name = "OPTION=VALUE", value_parser = option, hide_env_values = true)]
    pub pgbackrest: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub struct ClusterFile {
    #[command(flatten)]
    pub options: ClusterOptions,
    #[arg(long, default_value = "", hide_env_values = true)]
    pub join_token: String,
    #[arg(long, default_value = "", hide_env_values = true)]
    pub monitor_secrets: String,
}

fn host(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    if HostAddress::parse(text).is_none() || text.contains('%') {
        return Err("it is neither a host name nor an address");
    }
    if text == "localhost" {
        return Err("the other hosts cannot reach it by that name");
    }
    Ok(text.to_owned())
}

fn option(text: &str) -> Result<String, &'static str> {
    match text.split_once('=') {
        Some((key, value)) if key.trim().ends_with("-path") && !value.trim().starts_with('/') => {
            Err("a path must begin with /")
        }
        Some((key, value)) if !text.contains(char::is_control) => {
            Ok(format!("{}={}", key.trim().trim_start_matches('-'), value.trim()))
        }
        Some(_) | None => Err("write one option like repo1-path=/mnt/backups"),
    }
}

impl ClusterOptions {
    pub fn create(&self, path: &Path) -> Result<(), CommandFailure> {
        self.check().map_err(CommandFailure::bad_value)?;
        if path.symlink_metadata().is_ok() {
            let message = format!(
                "{} exists, and a cluster may depend on its secrets: edit it, or choose another file",
                path.display()
            );
            return Err(CommandFailure::new(CommandExit::Refused, "exists", message));
        }
        let new = NewSecrets::create().map_err(|error| unusable(error.to_string()))?;
        let text = format!(
            include_str!("cluster.txt"),
            hosts = json!(self.hosts),
            balancer = self.balancer.as_ref().map_or_else(
                || "#balancer = \"db.example.org:5000\"".to_owned(),
                |it| format!("balancer = \"{it}\"")
            ),
            pgbackrest = json!(self.pgbackrest),
            join_token = new.join_token,
            monitor_secrets = json!(new.monitors),
        );
        crate::user_file::create(path, text.as_bytes(), 0o600)
            .map_err(|error| unusable(format!("cannot write {}: {}", path.display(), error.kind())))
    }

    fn check(&self) -> Result<(), &'static str> {
        if self.hosts.len() < MONITORS
            || self.hosts.iter().collect::<BTreeSet<_>>().len() < self.hosts.len()
        {
            return Err(
                "hosts must name three or more hosts, each once; docs/start/install.md has other layouts",
            );
        }
        // pgBackRest ignores a misspelt option, and would use a directory of each host.
        let is_place = |option: &String| {
            let key = option.strip_prefix("repo").map(|it| it.trim_start_matches(char::is_numeric));
            key.is_some_and(|it| {
                ["-path=", "-host=", "-type="].iter().any(|key| it.starts_with(key))
            })
        };
        if !self.pgbackrest.is_empty() && !self.pgbackrest.iter().any(is_place) {
            return Err(
                "the options of pgBackRest name no repository: give repo1-path, repo1-host or repo1-type",
            );
        }
        let ports = self.balancer.iter().flat_map(|it| [it.port, it.port.wrapping_add(1)]);
        if ports.into_iter().any(|port| [0, 5432, 7432, 8008].contains(&port)) {
            return Err(
                "the balancer needs its port and the next one, and the hosts use 5432, 7432 and 8008: choose another",
            );
        }
        Ok(())
    }
}

impl ClusterFile {
    pub fn read(path: &Path) -> Result<Self, CommandFailure> {
        let read: Self = file::read(path, OtherKeys::Rejected).map_err(unusable)?;
        let wrong = |why| unusable(format!("cannot use {}: {why}", path.display()));
        let secrets = MonitorSecrets::parse(read.monitor_secrets.as_bytes());
        if secrets.is_none_or(|it| it.join_token.sha256 != net::token::hash(&read.join_token)) {
            return Err(wrong(
                "its secrets are not as `pgtandem setup new` wrote them; copy the file again",
            ));
        }
        read.options.check().map_err(wrong)?;
        Ok(read)
    }
}
