//! A standby that cannot become consistent without an upstream.
//!
//! A rewound server may need WAL from its source before it accepts connections. If the primary or the admission changes
//! before that, its log has to be proved again (docs/internals/safety.md, rule 10), which needs a server that accepts
//! connections. PostgreSQL would wait for ever. So the data counts as broken, and a copy replaces it. So it does if
//! WAL was deleted. In an election the node reports that it has failed, so that nothing waits for it.

use crate::clock;
use crate::disk::disk_in_task;
use crate::member::LocalMember;
use crate::server::LocalServer;
use fsm::Millis;
use fsm::node::{ManagedFile, PostmasterState};
use postgres::instance::ServerInstance;
use postgres::timelines;
use postgres::wal::WalFiles;
use program::tasks::{OwnedTask, spawn_owned};
use shared::goal::NodeGoal;

/// Most servers accept connections within this time, so their WAL is not read.
const TIMEOUT_MS: u64 = 3000;

/// The check of one start.
#[derive(Debug, Default)]
pub enum ConsistencyCheck {
    #[default]
    NotNeeded,
    WaitingSince(Millis),
    Reading(OwnedTask<Option<bool>>),
    LacksWal,
    Done,
}

impl ConsistencyCheck {
    /// The server is stopped only if it follows a primary, so that there is a source for the copy.
    pub async fn poll(
        &mut self,
        local: &LocalMember,
        server: &mut LocalServer,
        file: &ManagedFile,
        process: PostmasterState,
    ) {
        let goal = local.goal();
        let gets_no_wal = matches!(goal, Some(NodeGoal::Follow { .. } | NodeGoal::Seal { .. }))
            && process == PostmasterState::Starting
            && file.upstream.is_none()
            && !file.restore;
        let now = clock::now();
        *self = match std::mem::take(self) {
            _ if !gets_no_wal => Self::NotNeeded,
            Self::NotNeeded => Self::WaitingSince(now),
            Self::WaitingSince(since) if now.since(since) >= TIMEOUT_MS => {
                let instance = server.instance().clone();
                Self::Reading(spawn_owned(async move { ends_before_consistency(instance).await }))
            }
            Self::Reading(task) if task.is_finished() => {
                if matches!(task.await, Ok(Some(true))) {
                    tracing::warn!(
                        node.id = local.id().0,
                        "the local WAL ends before PostgreSQL is consistent: this node needs a new copy"
                    );
                    Self::LacksWal
                } else {
                    Self::Done
                }
            }
            same @ (Self::WaitingSince(_) | Self::Reading(_) | Self::LacksWal | Self::Done) => same,
        };
        if matches!(self, Self::LacksWal) {
            server.record_missing_wal(local);
        }
    }
}

/// Whether the WAL files end before the position at which a standby becomes consistent; `None` if that is unknown.
async fn ends_before_consistency(instance: ServerInstance) -> Option<bool> {
    let control = instance.control_data().await.ok()?;
    let needed = control.min_recovery_end?;
    disk_in_task(move || {
        let dir = &instance.data_dir;
        let history = timelines::own_history(dir, &control).ok()?;
        let extent = WalFiles { dir, control: &control, history: &history }.extent(None).ok()?;
        Some(extent.is_none_or(|extent| extent.end < needed))
    })
    .await
}
