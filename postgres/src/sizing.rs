//! The parameters of a new cluster that has its host to itself. All functions block on the disk.

use procfs::{Current as _, Meminfo};
use std::fs;
use std::path::Path;

const MB: u64 = 1 << 20;

/// What PostgreSQL may use of a host or a container.
#[derive(Clone, Copy, Debug)]
pub struct HostSize {
    memory_mb: u64,
    cores: u64,
    /// The file system of the WAL.
    disk_mb: u64,
}

impl HostSize {
    /// The directory of the WAL need not exist yet.
    pub fn measure(wal_dir: &Path) -> Self {
        let memory =
            Meminfo::current().map(|info| info.mem_total).into_iter().chain(memory_limit()).min();
        let disk = wal_dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok());
        let cores = std::thread::available_parallelism().ok();
        Self {
            memory_mb: memory.unwrap_or_default() / MB,
            cores: cores.and_then(|it| it.get().try_into().ok()).unwrap_or(1),
            disk_mb: disk.map_or(0, |it| it.f_blocks.saturating_mul(it.f_frsize) / MB),
        }
    }

    /// Names and values. More WAL between checkpoints would make crash recovery and rewinds longer.
    pub fn parameters(self) -> Vec<(&'static str, String)> {
        let Self { memory_mb, cores, disk_mb } = self;
        let size = |mb: u64| format!("{mb}MB");
        vec![
            ("shared_buffers", size((memory_mb / 4).max(128))),
            ("effective_cache_size", size((memory_mb / 4 * 3).max(128))),
            ("maintenance_work_mem", size((memory_mb / 16).clamp(64, 2048))),
            ("work_mem", size((memory_mb / 1024).clamp(4, 64))),
            ("max_wal_size", size((disk_mb / 20).clamp(1024, 8192))),
            ("max_worker_processes", cores.max(8).to_string()),
            ("max_parallel_workers", cores.to_string()),
            ("max_parallel_workers_per_gather", (cores / 2).clamp(1, 4).to_string()),
        ]
    }
}

/// The memory that programs can get without swapping, in bytes.
pub fn available_memory() -> Option<u64> {
    Meminfo::current().ok()?.mem_available
}

/// The lowest limit of this process's cgroups, in bytes.
pub fn memory_limit() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let files = Path::new(own).ancestors().map(|group| group.join("memory.max"));
    let limit = |file| fs::read_to_string(Path::new("/sys/fs/cgroup").join(file)).ok();
    let limits = files.chain(["memory/memory.limit_in_bytes".into()]).filter_map(limit);
    limits.filter_map(|text| text.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_host_keeps_the_defaults_and_a_large_one_has_limits() {
        let values = |memory_mb, cores, disk_mb| {
            let parameters = HostSize { memory_mb, cores, disk_mb }.parameters();
            parameters.into_iter().map(|it| it.1).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(values(512, 1, 8000), "128MB 384MB 64MB 4MB 1024MB 8 1 1");
        assert_eq!(values(24_576, 8, 100_000), "6144MB 18432MB 1536MB 24MB 5000MB 8 8 4");
        assert_eq!(values(1 << 20, 96, 1 << 24), "262144MB 786432MB 2048MB 64MB 8192MB 96 96 4");
    }
}
