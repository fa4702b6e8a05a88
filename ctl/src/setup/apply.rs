//! Makes this host match the file of its cluster: first its files, then its services, then what the monitors store.

mod file_changes;
mod host_checks;
mod task;

use super::applied::AppliedRecord;
use super::cluster_file::ClusterFile;
use super::host_service::HostService;
use super::plan::files;
use super::{rounds, secrets, services, unusable};
use crate::failure::CommandFailure;
use file_changes::FilePlan;
use std::path::{Path, PathBuf};
use task::ApplyTask;

#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "flags")]
pub struct ApplyOptions {
    /// The file from `pgtandem setup new`
    file: PathBuf,
    /// Which of its hosts this is [default: the one whose address it has]
    #[arg(long)]
    host: Option<String>,
    /// Checks the host and shows the changes, but makes none
    #[arg(long)]
    dry_run: bool,
    /// Also replaces files that are configured otherwise, and keeps a copy of each; clones a node whose data are gone
    #[arg(long)]
    replace: bool,
    /// Accepts a file that takes later changes back, as an older copy does
    #[arg(long)]
    revert: bool,
    /// Starts a new cluster although this host has another one with data
    #[arg(long)]
    beside_existing: bool,
    /// Only writes the files, below this directory
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
    /// Maximum time to wait without progress
    #[arg(long, env = "PGTANDEM_TIMEOUT", value_name = "SECONDS", default_value_t = 300)]
    timeout: u64,
}

/// What was done, or with `--dry-run` what would be done.
#[derive(Debug, Default, serde::Serialize)]
pub struct AppliedHost {
    node: String,
    dry_run: bool,
    changed: bool,
    /// The node and the monitor of the host were seen to work.
    works: bool,
    written: Vec<String>,
    /// The copies of the files that were replaced.
    kept: Vec<String>,
    services: Vec<HostService>,
    /// Those of services and of the cluster.
    changes: Vec<String>,
    notes: Vec<String>,
}

impl ApplyOptions {
    pub async fn apply(&self) -> Result<AppliedHost, CommandFailure> {
        let file = ClusterFile::read(&self.file)?;
        file.options
            .check_parameter_names()
            .map_err(|why| unusable(format!("cannot use {}: {why}", self.file.display())))?;
        secrets::check_identity(self.root(), &file).await?;
        let mut record = AppliedRecord::read(self.root())?;
        let plan = FilePlan::new(self, &file, &record)?;
        let mut done = AppliedHost {
            node: plan.node.clone().unwrap_or_else(|| plan.host.clone()),
            dry_run: self.dry_run,
            written: plan.paths(),
            ..AppliedHost::default()
        };
        if self.root.is_none() {
            services::check_host()?;
            record.end_old_trials();
            done.services = plan.services();
            let notes =
                rounds::run(&mut ApplyTask::new(self, &file, &plan, record, &mut done)?).await?;
            done.notes.extend(notes);
            done.changes.dedup();
        } else {
            files::check(&file.options, &plan.host, &plan.facts, None)?;
            let conflict = files::port_conflict(&file.options, &plan.facts);
            done.notes.extend(conflict.map(|text| format!("warning: {text}")));
            if !self.dry_run {
                done.kept = plan.write(self.root(), &mut record)?;
            }
        }
        done.changed = !done.written.is_empty() || !done.changes.is_empty();
        Ok(done)
    }

    fn root(&self) -> &Path {
        self.root.as_deref().unwrap_or(Path::new("/"))
    }
}

impl AppliedHost {
    pub fn describe(&self) -> String {
        let mut lines = vec![format!("this host is {}", self.node)];
        let (write, make) =
            if self.dry_run { ("would write", "would") } else { ("wrote", "done:") };
        lines.extend(self.written.iter().map(|path| format!("{write} {path}")));
        if !self.kept.is_empty() {
            lines.push(format!("kept the former files as {}", self.kept.join(", ")));
        }
        if self.written.is_empty() {
            lines.push("its files are up to date".to_owned());
        }
        lines.extend(self.changes.iter().map(|text| format!("{make} {text}")));
        [lines, self.notes.clone()].concat().join("\n")
    }
}
