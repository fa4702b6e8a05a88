//! The services of this host, as they run. Any user can give a process a name, so only the main process of a unit counts.

use crate::setup::services;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, Default)]
pub struct ServiceProcess {
    pub unit: String,
    /// Those after the program.
    pub arguments: Vec<String>,
    pub variables: BTreeMap<String, String>,
    pub directory: PathBuf,
}

/// The processes of a program, which may be a script.
pub fn ids_of(program: &str) -> Vec<i32> {
    postgres::process::all().filter(|pid| runs(*pid, program)).collect()
}

pub fn runs(pid: i32, program: &str) -> bool {
    arguments_of(pid, program).is_some()
}

impl ServiceProcess {
    pub fn read(pid: i32, program: &str) -> Option<Self> {
        let unit = postgres::unit::of_process(pid)?;
        if services::property(&unit, "MainPID") != pid.to_string() {
            return None;
        }
        let pair = |entry: &String| {
            entry.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
        };
        Some(Self {
            unit,
            arguments: arguments_of(pid, program)?,
            variables: words(pid, "environ").iter().filter_map(pair).collect(),
            directory: fs::read_link(format!("/proc/{pid}/cwd")).ok()?,
        })
    }

    /// The Patroni with this configuration, or else one that has only variables.
    pub fn of_patroni(config: &Path) -> Option<Self> {
        let config = config.canonicalize().ok()?;
        let all = ids_of("patroni").into_iter().filter_map(|pid| Self::read(pid, "patroni"));
        let has_it = |own: &Self| {
            own.arguments.iter().any(|word| {
                own.directory.join(word).canonicalize().is_ok_and(|path| path == config)
            })
        };
        all.filter(|own| own.arguments.is_empty() || has_it(own))
            .max_by_key(|own| own.arguments.len())
    }
}

fn arguments_of(pid: i32, program: &str) -> Option<Vec<String>> {
    let mut all = words(pid, "cmdline");
    let first = all.first()?;
    let depth = if first.contains("python") { 3 } else { 1 + usize::from(first.ends_with("sh")) };
    let is_it = |word: &String| word.trim_end_matches(".py").rsplit('/').next() == Some(program);
    let position = all.iter().take(depth).position(is_it)?;
    Some(all.split_off(position + 1))
}

fn words(pid: i32, file: &str) -> Vec<String> {
    let bytes = fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect()
}
