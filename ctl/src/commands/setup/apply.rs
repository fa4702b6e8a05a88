//! Writes the files of this host, and starts its services.
//!
//! What must hold: all checks precede the first change, no configured file is lost, and no running node is restarted.

use super::cluster_file::ClusterFile;
use super::host_files::{self, HostFile, KEEPER};
use super::unusable;
use crate::exit::CommandExit;
use crate::failure::CommandFailure;
use postgres::durable;
use postgres::owner::SystemUser;
use program::causes::in_full;
use std::io::{self, ErrorKind};
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;

#[derive(Debug, clap::Args)]
pub struct ApplyOptions {
    /// The file from `pgtandem setup new`
    file: PathBuf,
    /// Which of its hosts this is [default: the one whose address it has]
    #[arg(long)]
    host: Option<String>,
    /// Also replaces files that are configured otherwise, and keeps a copy of each
    #[arg(long)]
    replace: bool,
    /// Only writes the files, below this directory
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
}

#[derive(Debug, Default, serde::Serialize)]
pub struct AppliedHost {
    node: String,
    written: Vec<String>,
    /// The copies of the files that were replaced.
    kept: Vec<String>,
    services: Vec<&'static str>,
}

impl ApplyOptions {
    pub fn apply(&self) -> Result<AppliedHost, CommandFailure> {
        let cluster = ClusterFile::read(&self.file)?;
        let (node, files) = host_files::of(&cluster, self.own_host(&cluster.options.hosts)?)
            .map_err(|error| unusable(error.to_string()))?;
        if self.root.is_none() {
            check_host(&files)?;
        }
        let secrets = self.root.as_deref().unwrap_or(Path::new("/")).join(host_files::SECRETS);
        if !["", &cluster.monitor_secrets].contains(&content(&secrets)?.trim()) {
            let message = format!(
                "this host belongs to another cluster: use the file of that one, or remove the host (docs/guides/remove.md) and delete {}",
                secrets.display()
            );
            return Err(CommandFailure::new(CommandExit::Refused, "exists", message));
        }
        let mut changes = Vec::new();
        for file in &files {
            let path = self.root.as_deref().unwrap_or(Path::new("/")).join(file.path);
            let before = content(&path)?;
            if before == file.text {
                continue;
            }
            changes.push((file, path, before));
        }
        self.check_changes(&node, &changes)?;
        let mut done = AppliedHost { node, ..AppliedHost::default() };
        for (file, path, before) in &changes {
            done.write(file, path, before).map_err(|error| {
                unusable(format!("cannot write {}: {}", path.display(), in_full(&error)))
            })?;
        }
        if self.root.is_none() {
            done.services =
                files.iter().map(|file| file.program).filter(|it| *it != "pgbackrest").collect();
            done.services.dedup();
            // Monitors and keepers wait for the other hosts.
            systemctl(&[&["enable", "--now", "--no-block"], done.services.as_slice()].concat())?;
            // A reload ends the sessions.
            if changes.iter().any(|(file, ..)| file.program == "haproxy") {
                systemctl(&["reload-or-restart", "haproxy"])?;
            }
        }
        Ok(done)
    }

    /// Each change is a file, its path and its former content.
    fn check_changes(
        &self,
        node: &str,
        changes: &[(&HostFile, PathBuf, String)],
    ) -> Result<(), CommandFailure> {
        let refused = |message| Err(CommandFailure::new(CommandExit::Refused, "exists", message));
        let keeper = changes.iter().find(|(file, ..)| file.path == KEEPER);
        if let Some(former) = keeper.and_then(|(.., before)| host_files::node_name(before))
            && former != node
        {
            return refused(format!(
                "this host is {former}, and the file makes it {node}: keep the order of hosts, and add new ones at the end"
            ));
        }
        let used = changes.iter().filter(|(file, _, before)| !file.is_unused(before));
        let used: Vec<_> = used.map(|(_, path, _)| path.display().to_string()).collect();
        if used.is_empty() || self.replace {
            return Ok(());
        }
        refused(format!(
            "nothing was changed, since these files are configured otherwise: {}; --replace replaces them, and keeps copies",
            used.join(", ")
        ))
    }

    fn own_host<'a>(&self, hosts: &'a [String]) -> Result<&'a str, CommandFailure> {
        let is_own = |host: &&String| {
            self.host
                .as_ref()
                .map_or_else(|| UdpSocket::bind((host.as_str(), 0)).is_ok(), |given| given == *host)
        };
        match hosts.iter().filter(is_own).collect::<Vec<_>>()[..] {
            [own] => Ok(own),
            _ => Err(CommandFailure::bad_value(format!(
                "cannot tell which host this is: give --host with one of {}",
                hosts.join(", ")
            ))),
        }
    }
}

impl AppliedHost {
    pub fn describe(&self) -> String {
        let mut lines = vec![format!("this host is {}", self.node)];
        lines.extend(self.written.iter().map(|path| format!("wrote {path}")));
        if !self.kept.is_empty() {
            lines.push(format!("kept the former files as {}; a running monitor or keeper reads its file only when it is restarted, and `balancer` and the schedules of an existing cluster change only by `pgtandem set formation`", self.kept.join(", ")));
        }
        if self.written.is_empty() {
            lines.push("its files are up to date".to_owned());
        } else if !self.services.is_empty() {
            lines.push(format!("started {}", self.services.join(", ")));
            lines.push(
                "the cluster forms once the first three hosts are set up: see `pgtandem status`"
                    .to_owned(),
            );
        }
        lines.join("\n")
    }

    fn write(&mut self, file: &HostFile, path: &Path, before: &str) -> io::Result<()> {
        std::fs::create_dir_all(path.parent().unwrap_or(path))?;
        let owner = file
            .reader
            .and_then(|name| SystemUser::by_name(name).ok())
            .unwrap_or_else(SystemUser::current);
        let write = |path: &Path, text: &str| {
            durable::write(path, text.as_bytes(), 0o600, &owner).map_err(io::Error::other)
        };
        if !file.is_unused(before) {
            let copy =
                format!("{}.{}", path.display(), chrono::Utc::now().format("%Y%m%dT%H%M%S%.3f"));
            write(Path::new(&copy), before)?;
            self.kept.push(copy);
        }
        write(path, &file.text)?;
        self.written.push(path.display().to_string());
        Ok(())
    }
}

/// Empty if the file is missing.
fn content(path: &Path) -> Result<String, CommandFailure> {
    match program::input::read(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(unusable(format!("cannot read {}: {error}", path.display())))
        }
        read => Ok(String::from_utf8_lossy(&read.unwrap_or_default()).into_owned()),
    }
}

fn check_host(files: &[HostFile]) -> Result<(), CommandFailure> {
    if SystemUser::current().uid != 0 || !Path::new("/run/systemd/system").is_dir() {
        return Err(unusable(
            "this needs root on a host with systemd; --root DIR only writes the files",
        ));
    }
    for file in files {
        let dirs = ["/usr/bin", "/usr/sbin", "/usr/local/bin", "/usr/local/sbin"];
        if !dirs.iter().any(|dir| Path::new(dir).join(file.program).exists()) {
            return Err(unusable(format!("{} is missing: install its package", file.program)));
        }
        let is_new_node =
            file.path == KEEPER && file.is_unused(&content(&Path::new("/").join(KEEPER))?);
        if is_new_node && TcpListener::bind("0.0.0.0:5432").is_err() {
            let message = "port 5432 is in use: stop that PostgreSQL with `systemctl disable --now postgresql`, or adopt it (docs/start/adopt.md)";
            return Err(CommandFailure::new(CommandExit::Refused, "port_in_use", message));
        }
    }
    Ok(())
}

fn systemctl(arguments: &[&str]) -> Result<(), CommandFailure> {
    let why = match Command::new("systemctl").arg("--quiet").args(arguments).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().replace('\n', " "),
        Err(error) => error.to_string(),
    };
    Err(unusable(format!(
        "the files are written, but `systemctl {}` failed: {why}",
        arguments.join(" ")
    )))
}
