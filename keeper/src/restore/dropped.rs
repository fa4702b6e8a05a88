//! `DROP DATABASE` marks the database as invalid and removes its files before it commits. A replay to a time stops only
//! at the next commit, and so passes both.

use super::{RestoreError, RestoreJob};
use crate::disk::disk_in_task;
use crate::engine::{self, SPOOL, call};
use crate::roles::{self, superuser};
use postgres::wal::{WalMark, marks_in};
use postgres::{durable, segment};
use shared::backup::RestoreTarget;
use shared::history::ServerHistory;
use shared::lsn::Lsn;
use std::path::Path;

/// The statement waits for a checkpoint. A database that was marked even earlier is left from an interrupted one.
const MOST_SEGMENTS: usize = 256;

#[derive(Debug)]
pub(super) struct InvalidDatabase {
    name: String,
    mark: WalMark,
}

impl RestoreJob<'_> {
    /// Those in the running copy that the node no longer has.
    pub(super) async fn invalid_databases(&self) -> Vec<InvalidDatabase> {
        if *self.target == RestoreTarget::Latest {
            return Vec::new();
        }
        let sql = "SELECT oid, translate(ctid::text, ',()', '|'), quote_ident(datname) FROM pg_database WHERE datconnlimit = -2";
        let copy = &self.copy.instance;
        let rows = match superuser::run(copy, roles::KEEPER, "postgres", sql).await {
            Ok(rows) => rows,
            // The backup may be from before pgtandem.
            Err(_) => superuser::run(copy, "postgres", "template1", sql).await.unwrap_or_default(),
        };
        let database = |line: &str| {
            let mut fields = line.splitn(4, '|');
            let is_gone = !self.node().data_dir.join("base").join(fields.next()?).exists();
            let mark =
                WalMark::DatabaseRow(fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
            is_gone.then_some(InvalidDatabase { name: fields.next()?.to_owned(), mark })
        };
        rows.lines().filter_map(database).collect()
    }

    /// Searches the replayed WAL backwards for the start of their drop. Returns a clause for the result if it is not there.
    pub(super) async fn check_drops(
        &self,
        invalid: &[InvalidDatabase],
        history: &ServerHistory,
        size: u64,
    ) -> Result<String, RestoreError> {
        let (end, mut ancestors) = (history.start(), history.ancestors.clone());
        let (Some(first), Some(parent)) = (invalid.first(), ancestors.pop()) else {
            return Ok(String::new());
        };
        // The last segment may have been archived only as the first one of a later timeline.
        let replayed = self
            .history
            .map_or(ServerHistory { ancestors, timeline: parent.timeline }, |it| it.timelines());
        let mut commits = 0;
        for number in (1..end.0.div_ceil(size)).rev().take(MOST_SEGMENTS) {
            let Some(marks) = self.marks_at(&replayed, Lsn(number * size), size).await else {
                break;
            };
            for (lsn, mark) in marks.into_iter().rev().filter(|(lsn, _)| *lsn < end) {
                commits += u64::from(matches!(mark, WalMark::Commit(_)));
                match invalid.iter().find(|it| it.mark == mark) {
                    Some(database) if commits == 0 => {
                        return Err(RestoreError::PassedDrop(database.name.clone(), lsn));
                    }
                    Some(InvalidDatabase { name, .. }) => {
                        return Err(RestoreError::Other(format!(
                            "the target is within DROP DATABASE {name}, which leaves it invalid: the position {lsn} is before that statement, and {commits} commits earlier; restore to it with --to-lsn"
                        )));
                    }
                    None => {}
                }
            }
        }
        Ok(format!("; warning: database {} is invalid there, since its drop had begun", first.name))
    }

    /// Fetches a segment. The one after it is kept from the last call, for a record that continues there.
    async fn marks_at(
        &self,
        history: &ServerHistory,
        start: Lsn,
        size: u64,
    ) -> Option<Vec<(Lsn, WalMark)>> {
        let copy = &self.copy.instance;
        let dir = copy.data_dir.join(SPOOL);
        durable::create_dir(&dir, 0o700, &copy.owner).ok()?;
        let [name, next] = [start.0, start.0 + size]
            .map(|at| segment::name(history.timeline_at(Lsn(at + size)), Lsn(at), size));
        let server = engine::server(copy, Path::new("/dev/null"));
        let get = self.source.archive.get(&server, &name, &dir.join(&name).display().to_string());
        let mut command = get.command(&copy.owner);
        let fetch = command.current_dir(copy.data_dir.path()).kill_on_drop(true).output();
        tokio::time::timeout(call::limit(size), fetch).await.ok()?.ok()?;
        let history = history.clone();
        disk_in_task(move || {
            let marks = marks_in(&dir, &history, start, size);
            drop(std::fs::remove_file(dir.join(next)));
            marks.ok()
        })
        .await
    }
}
