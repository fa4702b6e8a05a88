//! The numbers in a report that both the keeper and the monitor export as metrics.

use super::NodeReport;

/// One sample.
#[derive(Clone, Copy, Debug)]
pub struct ReportGauge<'a> {
    /// Without the prefix of the program.
    pub name: &'static str,
    /// The description of its family.
    pub help: &'static str,
    /// Its name and value.
    pub label: Option<(&'static str, &'a str)>,
    /// In the unit of the name.
    pub value: u64,
}

impl NodeReport {
    /// What is unknown is left out.
    pub fn gauges(&self) -> Vec<ReportGauge<'_>> {
        let mut all = Vec::new();
        let mut add = |name, help, label, value: Option<u64>| {
            all.extend(value.map(|value| ReportGauge { name, help, label, value }));
        };
        let (end, replayed) = (self.postgres.lsn, self.postgres.replayed);
        add("wal_end_bytes", "The end of WAL on disk.", None, end.map(|lsn| lsn.0));
        add("wal_replayed_bytes", "The end of replayed WAL.", None, replayed.map(|lsn| lsn.0));
        let (bytes, ms) = self.replay().map(|replay| (replay.bytes, replay.ms)).unzip();
        add("replay_backlog_bytes", "WAL on disk that is not replayed yet.", None, bytes);
        let seconds = ms.flatten().map(|ms| ms / 1000);
        add("replay_backlog_seconds", "The estimated time to replay that WAL.", None, seconds);
        let warm = self.cache.map(|cache| u64::from(cache.percent));
        add("cache_warm_percent", "The share of the primary's cache in memory.", None, warm);
        let retained = end.zip(self.retained_from).map(|(end, from)| end.bytes_since(from));
        add("wal_retained_bytes", "WAL that replication slots retain.", None, retained);
        let end = self.certificate.as_ref().and_then(|it| it.ends_at.timestamp().try_into().ok());
        add("certificate_end_timestamp_seconds", "When the node's certificate ends.", None, end);
        for room in &self.room {
            let path = Some(("path", room.path.as_str()));
            add("disk_free_bytes", "Free space for PostgreSQL.", path, Some(room.free));
            add("disk_size_bytes", "The size of the file system.", path, Some(room.total));
        }
        let copy = self.step.as_ref().filter(|step| !step.is_replay());
        let (done, size) = copy.and_then(|step| step.progress).unzip();
        add("copy_done_bytes", "What the running copy or rewind has transferred.", None, done);
        add("copy_size_bytes", "The size of the running copy or rewind.", None, size);
        if let Some(archive) = &self.archive {
            let (files, age) = (Some(archive.waiting), Some(archive.oldest_ms.unwrap_or(0) / 1000));
            add("archive_waiting_files", "WAL files waiting to be archived.", None, files);
            add("archive_oldest_seconds", "Age of the oldest of these files.", None, age);
            let age = archive.backups.as_ref().map(|it| it.unarchived_ms.unwrap_or(0) / 1000);
            add(
                "unarchived_commit_seconds",
                "Age of the oldest commit that is not archived.",
                None,
                age,
            );
        }
        all
    }
}
