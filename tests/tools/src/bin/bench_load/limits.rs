//! Limits a simulated host, by control groups of version 1.

use crate::node::BenchNode;
use anyhow::Result;
use rustix::fs::{Advice, fadvise, major, minor};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

const ROOT: &str = "/sys/fs/cgroup";
const READS_PER_SECOND: u64 = 3000;
const BYTES_PER_SECOND: u64 = 125_000_000;

/// Dropping it releases the processes.
pub struct HostLimits {
    groups: Vec<PathBuf>,
}

impl Drop for HostLimits {
    fn drop(&mut self) {
        for group in &self.groups {
            for pid in fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default().lines() {
                // It may have ended.
                drop(fs::write(group.with_file_name("cgroup.procs"), pid));
            }
            drop(fs::remove_dir(group));
        }
    }
}

impl HostLimits {
    pub fn are_possible() -> bool {
        ["blkio", "cpu", "memory"]
            .iter()
            .all(|controller| Path::new(ROOT).join(controller).is_dir())
    }

    /// An equal share of the processors. Otherwise a thousand sessions of one host would hold up all other hosts.
    pub fn fair_share(node: &BenchNode) -> Result<Self> {
        let mut limits = Self { groups: Vec::new() };
        if Self::are_possible() {
            limits.add("cpu", node)?;
        }
        limits.apply(node);
        Ok(limits)
    }

    /// The reads of a common cloud volume, and so much memory.
    pub fn slow_disk(node: &BenchNode, memory: Option<&str>) -> Result<Self> {
        let mut limits = Self { groups: Vec::new() };
        let device = fs::metadata(&node.pgdata)?.dev();
        let disk = format!("{}:{}", major(device), minor(device));
        let group = limits.add("blkio", node)?;
        for (unit, most) in [("iops", READS_PER_SECOND), ("bps", BYTES_PER_SECOND)] {
            let file = group.join(format!("blkio.throttle.read_{unit}_device"));
            fs::write(file, format!("{disk} {most}"))?;
        }
        if let Some(memory) = memory {
            fs::write(limits.add("memory", node)?.join("memory.limit_in_bytes"), memory)?;
        }
        Ok(limits)
    }

    /// Limits the processes that the host has now, and their children.
    pub fn apply(&self, node: &BenchNode) {
        for pid in node.host.processes() {
            for group in &self.groups {
                // It may have ended.
                drop(fs::write(group.join("cgroup.procs"), pid.to_string()));
            }
        }
    }

    fn add(&mut self, controller: &str, node: &BenchNode) -> Result<PathBuf> {
        let name = format!("pgtandem-bench-{}-{}", std::process::id(), node.name);
        let group = Path::new(ROOT).join(controller).join(name);
        // That of the previous cluster stays if a process was still ending in it.
        fs::create_dir_all(&group)?;
        self.groups.push(group.clone());
        Ok(group)
    }
}

/// Removes a node's tables from the page cache, which a simulated host keeps while it is off.
pub fn forget_pages(node: &BenchNode) -> Result<()> {
    for database in fs::read_dir(node.pgdata.join("base"))? {
        for entry in fs::read_dir(database?.path())? {
            let file = File::open(entry?.path())?;
            file.sync_data()?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}
