//! History files of timelines that the log of a standby has not reached. PostgreSQL takes the last one as the target of
//! its recovery. It requests that timeline from any upstream, and a promotion names it as the parent, wherever the log ends.

use super::{
    TimelinesError, WalFiles, history_file, history_path, own_history, read_history, short_segment,
};
use crate::control::ControlData;
use crate::datadir::DataDir;
use crate::durable;
use shared::history::ServerHistory;
use shared::ids::TimelineId;

/// The files that PostgreSQL finds after the timeline of its log.
#[derive(Debug)]
pub struct UnreachedTimelines {
    /// With those of placeholders.
    ids: Vec<TimelineId>,
    histories: Vec<ServerHistory>,
}

impl UnreachedTimelines {
    /// Blocks on the disk.
    pub fn find(dir: &DataDir, control: &ControlData) -> Result<Self, TimelinesError> {
        // Listed first: a promotion that creates its history file meanwhile has made that timeline the log's own.
        let files = WalFiles::read(&dir.wal_dir())?.histories;
        let own = own_history(dir, control)?.timeline;
        let later = (own.0..=u32::MAX).skip(1).map(TimelineId);
        let ids: Vec<_> = later.take_while(|id| files.contains_key(id)).collect();
        let mut histories = Vec::new();
        for id in &ids {
            let text = read_history(dir, *id)?;
            // Neither a placeholder nor an invalid file can be the target of a running server.
            if !text.is_empty() {
                histories.extend(ServerHistory::parse(*id, &text));
            }
        }
        Ok(Self { ids, histories })
    }

    /// Each of these may be the target, depending on when PostgreSQL has found it.
    pub fn histories(&self) -> &[ServerHistory] {
        &self.histories
    }

    /// The server must be stopped. Blocks on the disk.
    pub fn remove(&self, dir: &DataDir, control: &ControlData) -> Result<(), TimelinesError> {
        short_segment::remove(dir, control)?;
        for id in self.ids.iter().rev() {
            // A placeholder gets this name. It must not be archived while it is empty, and must be once it is filled.
            for status in ["ready", "done"] {
                let mark = format!("archive_status/{}.{status}", history_file(*id));
                durable::remove(&dir.wal_dir().join(mark))?;
            }
            durable::remove(&history_path(dir, *id))?;
        }
        Ok(())
    }
}
