//! A shell in which a test types the commands of a page of the manual, and no others.

use super::binaries;
use super::cluster::TestCluster;
use super::monitor::ClusterMonitor;
use super::process::command;
use super::programs::prefer_quick_initdb;
use anyhow::{Context as _, Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The shell of an administrator. At first it is that of a machine without any program of the cluster.
#[derive(Debug)]
pub struct ManualShell {
    page: String,
    dir: PathBuf,
    variables: BTreeMap<String, String>,
    /// What the words of the manual stand for.
    values: BTreeMap<String, String>,
    typed: BTreeSet<String>,
}

impl ManualShell {
    /// For a page below `docs`. The addresses 10.0.0.11 to 10.0.0.13 are those of the monitors, as is 10.0.0.10 of the first.
    pub fn open(cluster: &TestCluster, page: &str) -> Result<Self> {
        let page = std::fs::read_to_string(
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(page),
        )?;
        let dir = cluster.sandbox().dir("shell")?;
        let mut shell = Self {
            page,
            dir,
            variables: BTreeMap::new(),
            values: BTreeMap::new(),
            typed: BTreeSet::new(),
        };
        shell.find_monitors(cluster);
        Ok(shell)
    }

    /// Takes the present addresses of the monitors.
    pub fn find_monitors(&mut self, cluster: &TestCluster) {
        let first = cluster.monitors().take(1);
        for (monitor, number) in first.chain(cluster.monitors()).zip(10..) {
            self.let_be(&format!("https://10.0.0.{number}:7432"), &monitor.url());
        }
    }

    /// Gives a placeholder its value.
    pub fn let_be(&mut self, placeholder: &str, value: &str) {
        self.values.insert(placeholder.to_owned(), value.to_owned());
    }

    /// Continues as root on the host of a monitor, or elsewhere.
    pub fn go_to(&mut self, monitor: Option<&ClusterMonitor>) -> Result<()> {
        self.variables.clear();
        let Some(monitor) = monitor else { return Ok(()) };
        let (file, dir) = (self.dir.join("monitor.toml"), monitor.data_dir().display().to_string());
        std::fs::write(&file, format!("data-dir = '{dir}'\n"))?;
        self.let_be("DIR", &dir);
        self.variables.insert("PGTANDEM_CONFIG".to_owned(), file.display().to_string());
        Ok(())
    }

    /// The content of a file in the working directory.
    pub fn read(&self, name: &str) -> Result<String> {
        Ok(std::fs::read_to_string(self.dir.join(name))?.trim().to_owned())
    }

    /// Types `export NAME=...`.
    pub fn export(&mut self, line: &str, value: &str) -> Result<()> {
        self.note(line)?;
        let name = line.trim_start_matches("export ").split('=').next().unwrap_or_default();
        self.variables.insert(name.to_owned(), value.to_owned());
        Ok(())
    }

    /// Types a command that must succeed, and returns its output.
    pub async fn run(&mut self, line: &str) -> Result<String> {
        self.run_with(line, "").await
    }

    /// The same with an answer to its question.
    pub async fn run_with(&mut self, line: &str, input: &str) -> Result<String> {
        let (mut command, answer) = (self.command(line)?, self.dir.join("input"));
        std::fs::write(&answer, input)?;
        command.stdin(std::fs::File::open(answer)?);
        let output = tokio::process::Command::from(command).kill_on_drop(true).output().await?;
        ensure!(output.status.success(), "{line}: {output:?}");
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    /// Types the command that runs a monitor. What the hosts of a test share is set by variables.
    pub fn start(&mut self, monitor: &ClusterMonitor, line: &str) -> Result<()> {
        self.let_be("DIR", &monitor.data_dir().display().to_string());
        let mut command = self.command(line)?;
        command.env_remove("PGTANDEM_CONFIG").env("PGTANDEM_LISTEN", monitor.address().to_string());
        command.env("PGTANDEM_NAME", monitor.name()).env("PGTANDEM_NODE_TIMEOUT", "10s");
        monitor.start_as(command)
    }

    /// Checks that each example in these sections was typed.
    pub fn has_typed_all(&self, is_meant: impl Fn(&str) -> bool) -> Result<()> {
        let mut section = "";
        for line in self.page.replace(" \\\n      ", " ").lines() {
            section = line.strip_prefix("## ").unwrap_or(section);
            let Some(example) = line.strip_prefix("    ") else { continue };
            let example =
                example.trim_start_matches("$ ").split(" #").next().unwrap_or_default().trim();
            let is_command =
                ["pgtandem", "PGTANDEM", "export"].iter().any(|it| example.starts_with(it));
            ensure!(
                !is_command || !is_meant(section) || self.typed.contains(example),
                "no test types '{example}'"
            );
        }
        Ok(())
    }

    fn note(&mut self, line: &str) -> Result<()> {
        let words: Vec<_> = self.page.split_whitespace().filter(|word| *word != "\\").collect();
        ensure!(words.join(" ").contains(line), "the manual does not say '{line}'");
        self.typed.insert(line.to_owned());
        Ok(())
    }

    /// A value may contain another placeholder, which stays.
    fn fill_in(&self, line: &str) -> String {
        let found =
            self.values.iter().filter_map(|(it, value)| Some((line.split_once(it)?, value)));
        match found.min_by_key(|((before, _), _)| before.len()) {
            Some(((before, after), value)) => format!("{before}{value}{}", self.fill_in(after)),
            None => line.to_owned(),
        }
    }

    fn command(&mut self, line: &str) -> Result<Command> {
        self.note(line)?;
        let line = self.fill_in(line);
        let programs = binaries::ours("pgtandem")?;
        let mut shell = command("sh".as_ref());
        prefer_quick_initdb(&mut shell)?;
        let set = shell
            .get_envs()
            .find(|(name, _)| *name == "PATH")
            .and_then(|(_, it)| it.map(ToOwned::to_owned));
        let path = set.or_else(|| std::env::var_os("PATH")).unwrap_or_default();
        let path =
            format!("{}:{}", programs.parent().context("no directory")?.display(), path.display());
        shell
            .args(["-c", &format!("exec env {line}")])
            .current_dir(&self.dir)
            .envs(&self.variables);
        shell.env("PATH", path).env("XDG_CONFIG_HOME", &self.dir);
        Ok(shell)
    }
}
