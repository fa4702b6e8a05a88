//! Observes the data directory: its contents, the control file and the timeline history.

use super::LocalServer;
use crate::clock;
use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use fsm::node::LocalData;
use postgres::control::ControlData;
use postgres::datadir::{DataDir, DirectoryContents};
use postgres::session::overview::ServerRole;
use postgres::timelines;
use shared::history::ServerHistory;
use shared::ids::TimelineId;
use shared::site::LogEnd;

/// How long an unreadable control file is not read again. Reading it starts a process.
const READ_AGAIN_MS: u64 = 500;

/// The files that an observation reads. They are read in one step: before each blocking access, the runtime moves all other
/// tasks of the thread to another thread.
#[derive(Debug)]
pub(super) struct DataFiles {
    contents: DirectoryContents,
    standby_signal: bool,
    /// According to the control file and `pg_wal`.
    pub(super) history: Option<ServerHistory>,
    /// The history of the timeline that a running primary writes.
    pub(super) written: Option<ServerHistory>,
}

impl LocalServer {
    /// Reads the files that an observation needs; `role` is the role of the running server.
    pub(super) async fn read_files(
        &mut self,
        local: &LocalMember,
        role: Option<&ServerRole>,
    ) -> DataFiles {
        let files = disk(|| self.data_files(local, role));
        if self.run.control.is_some() || !needs_history(local, &files.contents, role) {
            return files;
        }
        self.read_control().await;
        disk(|| self.data_files(local, role))
    }

    /// The control file as the last observation has used it. Reading it starts a process.
    pub async fn known_control(&self) -> Result<ControlData, StepError> {
        match &self.run.control {
            Some(control) => Ok(control.clone()),
            None => Ok(self.instance.control_data().await?),
        }
    }

    pub fn least_replayed(&self, local: &LocalMember) -> Option<LogEnd> {
        if !local.follows_archive() {
            return None;
        }
        let control = self.run.control.as_ref()?;
        Some(LogEnd { timeline: control.min_recovery_timeline?, lsn: control.min_recovery_end? })
    }

    pub(super) fn data(&mut self, local: &LocalMember, files: &DataFiles) -> LocalData {
        if local.state().rebuilding {
            return LocalData::Rebuilding;
        }
        match &files.contents {
            DirectoryContents::Missing | DirectoryContents::Empty => {
                self.notices.clear("data directory");
                return LocalData::Empty;
            }
            DirectoryContents::Unusable { reason: why } => return self.is_unusable(why),
            DirectoryContents::Cluster { .. } => {}
        }
        let control = self.run.control.clone();
        let (Some(history), Some(control)) = (files.history.clone(), control) else {
            let why = self.unreadable.as_ref().map(|(_, why)| why.clone());
            return self.is_unusable(&why.unwrap_or("cannot read its timeline history".into()));
        };
        self.notices.clear("data directory");
        LocalData::Present {
            system_identifier: control.system_identifier,
            standby_signal: files.standby_signal,
            history,
            // Set after the log was read.
            clean_end: None,
        }
    }

    /// A process has changed the control file.
    pub fn forget_control(&mut self) {
        self.run.control = None;
    }

    /// Blocks on the disk.
    fn data_files(&self, local: &LocalMember, role: Option<&ServerRole>) -> DataFiles {
        let dir = &self.instance.data_dir;
        let contents = dir.contents();
        let control =
            if needs_history(local, &contents, role) { self.run.control.as_ref() } else { None };
        let history = control.and_then(|control| {
            let history = timelines::own_history(dir, control);
            let failed = |error| tracing::warn!("cannot read the timeline history: {error}");
            history.map_err(failed).ok()
        });
        let written = match role {
            Some(ServerRole::Primary { timeline, .. }) => Some(read_history(dir, *timeline)),
            Some(ServerRole::Standby(_)) | None => None,
        };
        DataFiles { contents, standby_signal: dir.is_standby(), history, written }
    }

    async fn read_control(&mut self) {
        let now = clock::now();
        if self.unreadable.as_ref().is_some_and(|(at, _)| now.since(*at) < READ_AGAIN_MS) {
            return;
        }
        match self.instance.control_data().await {
            Ok(control) => {
                self.run.control = Some(control);
                self.unreadable = None;
            }
            Err(error) => {
                let text = error.to_string();
                if self.unreadable.as_ref().is_none_or(|(_, known)| *known != text) {
                    tracing::warn!("cannot read the control file: {text}");
                }
                self.unreadable = Some((now, text));
            }
        }
    }

    /// The data directory exists but cannot be used.
    fn is_unusable(&mut self, why: &str) -> LocalData {
        let text = format!("cannot use the data directory: {why}");
        self.notices.warn("data directory", text);
        LocalData::Unusable
    }
}

fn needs_history(
    local: &LocalMember,
    contents: &DirectoryContents,
    role: Option<&ServerRole>,
) -> bool {
    let is_cluster = matches!(contents, DirectoryContents::Cluster { .. });
    let is_standby = matches!(role, Some(ServerRole::Standby(_)));
    is_standby || is_cluster && !local.state().rebuilding
}

fn read_history(dir: &DataDir, timeline: TimelineId) -> ServerHistory {
    let path = dir.wal_dir().join(format!("{:08X}.history", timeline.0));
    let content = std::fs::read_to_string(path).unwrap_or_default();
    ServerHistory::parse(timeline, &content)
        .unwrap_or(ServerHistory { ancestors: Vec::new(), timeline })
}
