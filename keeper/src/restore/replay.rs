//! Replays archived WAL in a restored copy, promotes it at its target, and stops it.

use super::origin::ReplayCourse;
use super::server::CopyServer;
use super::{CopyPurpose, RestoreError, RestoreJob};
use crate::auto_conf;
use crate::disk::disk_in_task;
use crate::engine::{self, ArchiveCall, quoted};
use crate::limits::LONGEST_STOP;
use postgres::datadir::DirectoryContents;
use postgres::instance::ServerInstance;
use postgres::postmaster::ServerSignal;
use postgres::{durable, environment, process, timelines};
use shared::backup::RestoreTarget;
use shared::history::ServerHistory;
use shared::ids::TimelineId;
use shared::lsn::Lsn;
use std::path::{Path, PathBuf};
use std::time::Duration;

const REPLAYING: &[&str] = &[
    // Its first segments are kept for the archive.
    "archive_mode=on",
    "autovacuum=off",
    "hot_standby=off",
    "ssl=off",
    "unix_socket_permissions=0700",
    "ident_file=/dev/null",
    "recovery_min_apply_delay=0",
    "recovery_target_action=promote",
    // An empty value also resets the other targets, so these come first.
    "recovery_target=",
    "recovery_target_lsn=",
    "recovery_target_name=",
    "recovery_target_time=",
    "recovery_target_xid=",
];

/// Debian keeps the configuration outside the data directory, and so outside its backups.
const MISSING_FILES: [(&str, &str); 3] =
    [("postgresql.conf", ""), ("pg_ident.conf", ""), ("pg_hba.conf", "local all all peer\n")];

/// The copy records these in its WAL, and the node and its standbys would need at least as much.
const LIMITS: [&str; 3] = ["max_connections", "max_wal_senders", "max_locks_per_transaction"];

impl RestoreJob<'_> {
    /// Returns the history of the copy, and clauses with the time of its last commit and with what was turned off.
    pub(super) async fn replay(
        &self,
        course: &ReplayCourse,
    ) -> Result<(ServerHistory, String), RestoreError> {
        let copy = &self.copy.instance;
        self.check_files()?;
        self.prepare_files().map_err(RestoreError::of)?;
        if let Some((history, onto)) = self.history.zip(self.onto) {
            timelines::place_placeholders(&copy.data_dir, history.timeline, onto, &copy.owner)
                .map_err(RestoreError::of)?;
        }
        // The record of a new tablespace has the path of the node's own files.
        self.copy
            .allow_tablespaces(self.copy.purpose == CopyPurpose::NewGroup)
            .map_err(RestoreError::of)?;
        let archived = self.archived_end(course).await?;
        let (server, mut last_commit) = self.promoted_server().await?;
        if let Some(sql) = &self.sql {
            self.ask("postgres", sql).await?;
        }
        let turned_off = self.turn_off_neighbours().await?;
        let invalid = self.invalid_databases().await;
        server.0.stop(&[(ServerSignal::FastStop, LONGEST_STOP)]).await.map_err(RestoreError::of)?;
        let control = copy.control_data().await.map_err(RestoreError::of)?;
        let written = timelines::own_history(&copy.data_dir, &control).map_err(RestoreError::of)?;
        let history = fsm::backups::up_to_fork(&written);
        if let Some(end) = self.missed_end(archived, &written, control.wal_segment_size).await? {
            return Err(self.short_of(end, history.start(), &last_commit, &server.log().await));
        }
        let checked = self.check_drops(&invalid, &history, control.wal_segment_size).await;
        self.remove_spool().await?;
        last_commit += &(checked? + &turned_off);
        // An adoption would take the access rules of this server from there.
        durable::remove(&copy.data_dir.join("postmaster.opts")).map_err(RestoreError::of)?;
        write_history(copy, &history).map_err(RestoreError::of)?;
        Ok((history, last_commit))
    }

    /// Also returns a clause with the time of the last commit.
    async fn promoted_server(&self) -> Result<(CopyServer, String), RestoreError> {
        let (copy, show) =
            (&self.copy.instance, |file: &str| (self.show)(format!("replaying {file}")));
        let mut server = CopyServer::start(copy, self.settings(self.target).await).await?;
        let mut is_ready = server.becomes_ready(show).await;
        let log = server.log().await;
        let after = |text| log.lines().find_map(|line| Some(line.split_once(text)?.1));
        let last = after("transaction was at log time ");
        let last_commit = last.map_or_default(|time| format!("; the last commit is of {time}"));
        if log.contains("recovery ended before configured recovery target") {
            // PostgreSQL recognises a time only by a later commit.
            match after("redo done at ").and_then(|rest| rest.split(' ').next()?.parse().ok()) {
                Some(record) if self.is_complete(record).await => {
                    let mut settings = self.settings(&RestoreTarget::Lsn(record)).await;
                    settings.push("recovery_target_inclusive=on".to_owned());
                    server = CopyServer::start(copy, settings).await?;
                    is_ready = server.becomes_ready(show).await;
                }
                Some(_) | None => {
                    return Err(RestoreError::NotReached(self.target.clone(), last_commit));
                }
            }
        }
        if is_ready {
            return Ok((server, last_commit));
        } else if let Some((before, _)) = log.split_once(" for Tablespace/CREATE")
            && self.history.is_some()
        {
            let lsn = before.rsplit(' ').next().unwrap_or_default();
            return Err(RestoreError::Other(format!(
                "the replay of a new tablespace at {lsn} would write into that of this node. `pgtandem restore --to-lsn {lsn}` stops before it; for later states take a new backup, or restore as a new cluster on other hosts"
            )));
        }
        Err(server.failure().await)
    }

    /// Whether a replay whose last record begins here has all commits up to the target.
    async fn is_complete(&self, record: Lsn) -> bool {
        if *self.target == RestoreTarget::Lsn(Lsn(record.0 + 1)) {
            return true;
        }
        let RestoreTarget::Time(time) = self.target else { return false };
        let Ok(control) = self.copy.instance.control_data().await else { return false };
        let size = control.wal_segment_size;
        let end = if self.history.is_some() {
            self.complete_at
        } else {
            self.end_of_source(*time, size).await
        };
        end.is_some_and(|end| end.0 <= (record.0 + 1).next_multiple_of(size))
    }

    async fn remove_spool(&self) -> Result<(), RestoreError> {
        let dir = self.copy.instance.data_dir.clone();
        process::end_tools_on(dir.path(), Duration::ZERO).await;
        disk_in_task(move || durable::remove_tree(&dir.join(engine::SPOOL)))
            .await
            .map_err(RestoreError::of)
    }

    fn check_files(&self) -> Result<(), RestoreError> {
        let ServerInstance { data_dir, owner, programs, .. } = &self.copy.instance;
        if data_dir.wal_dir().is_symlink() {
            return Err(RestoreError::Other(
                "pg_wal of the backup is a link; it must be a directory".to_owned(),
            ));
        }
        durable::create_dir(&data_dir.wal_dir(), 0o700, owner).map_err(RestoreError::of)?;
        let own = programs.version().map_err(RestoreError::of)?.major;
        Err(RestoreError::Other(match data_dir.contents() {
            DirectoryContents::Cluster { major } if major == own => return Ok(()),
            DirectoryContents::Cluster { major } => {
                format!(
                    "the backup is of PostgreSQL {major}, and the programs are of {own}: name others with --bin-dir"
                )
            }
            DirectoryContents::Unusable { reason } => {
                format!("the backup is not a cluster: {reason}")
            }
            DirectoryContents::Missing | DirectoryContents::Empty => {
                "the backup is empty".to_owned()
            }
        }))
    }

    fn prepare_files(&self) -> Result<(), durable::DurableError> {
        let ServerInstance { data_dir, owner, .. } = &self.copy.instance;
        for (name, text) in MISSING_FILES.iter().filter(|(name, _)| !data_dir.join(name).exists()) {
            data_dir.write(name, text.as_bytes(), owner)?;
        }
        // No backup has the variables, and a preloaded library may need them.
        if let Ok(content) = std::fs::read(self.copy.node.data_dir.join(environment::FILE)) {
            environment::write(&self.copy.instance, &content)?;
        }
        durable::remove(&data_dir.join("postmaster.pid"))?;
        data_dir.clear_standby()?;
        data_dir.write("recovery.signal", b"", owner)?;
        auto_conf::forget(data_dir, owner, auto_conf::is_of_recovery)?;
        // Only the owner can reach the socket.
        durable::write(&self.file("hba"), b"local all all trust\n", 0o600, owner)?;
        durable::write(&self.file("sh"), self.fetch_script().as_bytes(), 0o600, owner).map(drop)
    }

    /// A file in the state directory.
    pub(super) fn file(&self, extension: &str) -> PathBuf {
        self.copy.instance.log_path.with_extension(extension)
    }

    /// Takes the arguments `%f %p`. PostgreSQL would end its replay at an error of the archive, and promote. After a code
    /// above 125 it fails instead.
    fn fetch_script(&self) -> String {
        let (file, path) = ("\u{1}", "\u{2}");
        let server = engine::server(&self.copy.instance, Path::new("/dev/null"));
        let line_of = |call: ArchiveCall| {
            let call = call.in_repository(self.repository);
            let variables = call.environment.iter().map(|(name, value)| format!("{name}={value}"));
            let words = variables.chain([call.program.clone()]).chain(call.arguments.clone());
            let words: Vec<_> =
                words.map(|word| format!("'{}'", word.replace('\'', r"'\''"))).collect();
            words.join(" ").replace(file, "'\"$1\"'").replace(path, "'\"$2\"'")
        };
        let line = line_of(self.source.archive.get(&server, file, path));
        let ahead = self.source.archive.get_ahead(&server, file, path).map(line_of);
        let ahead =
            ahead.map_or_default(|it| format!("case $1 in *.*) ;; *) env {it} && exit 0; esac\n"));
        format!(
            "{ahead}for pause in 0 1 2 4 8 16; do\n  sleep $pause\n  env {line}\n  code=$?\n  [ $code -le 1 ] && exit $code\ndone\nexit 200\n"
        )
    }

    async fn settings(&self, target: &RestoreTarget) -> Vec<String> {
        let mut settings: Vec<_> = REPLAYING.iter().map(|it| (*it).to_owned()).collect();
        let own = self.copy.instance.control_data().await.ok().map(|control| control.timeline);
        let timeline = match self.timeline {
            None => "latest".to_owned(),
            // A number needs its history file, which an adopted server may lack.
            Some(timeline) if Some(timeline) == own => "current".to_owned(),
            Some(timeline) => timeline.to_string(),
        };
        for name in LIMITS {
            // The node may have no data.
            settings
                .extend(self.node().configured(name).await.map(|value| format!("{name}={value}")));
        }
        settings.extend([
            format!("hba_file={}", self.file("hba").display()),
            format!("restore_command=/bin/sh {} %f %p", quoted(&self.file("sh"))),
            format!("recovery_target_timeline={timeline}"),
            format!("recovery_target_inclusive={}", !matches!(target, RestoreTarget::Lsn(_))),
        ]);
        settings.extend(match target {
            RestoreTarget::Latest => None,
            RestoreTarget::Time(_) => Some(format!("recovery_target_time={target}")),
            RestoreTarget::Lsn(lsn) => Some(format!("recovery_target_lsn={lsn}")),
            RestoreTarget::Name(name) => Some(format!("recovery_target_name={name}")),
        });
        settings
    }
}

/// Standbys fetch a history file for each number up to the present one.
fn write_history(
    copy: &ServerInstance,
    history: &ServerHistory,
) -> Result<(), timelines::TimelinesError> {
    let mut text = String::new();
    for segment in &history.ancestors {
        text += &format!("{}\t{}\trestored\n", segment.timeline, segment.end);
    }
    timelines::write_histories(
        &copy.data_dir,
        TimelineId(1),
        (history.timeline, &text),
        &copy.owner,
    )
}
