//! What is known of a node's log, and the events that change it (docs/internals/safety.md, rules 10, 11 and 19).

use serde::{Deserialize, Serialize};
use shared::goal::{Assignment, NodeGoal};
use shared::ids::{Epoch, NodeId, Ticket};
use shared::lsn::{LogPosition, Lsn};

/// What is known of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogTrust {
    /// The admission under which this node's log was proved to be a prefix of its upstream's.
    admitted: Option<ProvenAdmission>,
    /// The position of the primary when this node gave up its data for a copy, which may be older. Every commit that
    /// was acknowledged with this node's help is at or before it. Until the log reaches it, the node is no witness
    /// (rule 11).
    #[serde(rename = "owes", default)]
    min_position: Option<LogPosition>,
    /// Its WAL comes from the archive, and has not been proved to be a prefix of the primary's log since.
    #[serde(default)]
    restored: bool,
    /// Whether the whole log is known to be the group's.
    #[serde(default)]
    proof: LogProof,
    /// Up to where its log is known to have been acknowledged (rule 19).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    acknowledged: Option<LogPosition>,
    /// The node has joined with this log, and it is not proved yet. Another tool may have acknowledged its commits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_brought: bool,
    /// The data were taken back from a clone, which is to be made again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    awaits_copy: bool,
}

/// Whether the log up to its end is known to be the group's. Only then does its position say what the node has, since
/// another log may have the same numbers and file names (rule 4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogProof {
    /// It was copied from the group, or compared with it, and has been watched since.
    #[default]
    Proven,
    /// Another server has written to it, or may have. Its contents must be compared with the primary's.
    Pending,
    /// Its contents differ from the primary's, or can no longer be compared.
    Refuted,
    /// It was proved, and the primary has other records or fewer: it is from before that primary was set back.
    Contradicted,
}

/// A proof of rule 10.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProvenAdmission {
    /// The upstream.
    pub upstream: NodeId,
    /// Its epoch.
    pub epoch: Epoch,
    /// The ticket in the slot's name.
    pub admission: Ticket,
}

/// What a keeper has done to its log, or has found out about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// The node has joined with data.
    Joined,
    /// The same with data of which this was known under a former membership.
    Rejoined(LogTrust),
    /// A copy, a rewind or a new version replaces it.
    CopyBegun {
        /// The position of the primary, if the copy may be older.
        min_position: Option<LogPosition>,
    },
    /// A clone is made beside it, and it stays whole until the next event.
    SetAside {
        /// The position of the primary.
        min_position: LogPosition,
    },
    /// That clone is abandoned.
    TakenBack,
    /// It comes from a backup, or continues with WAL from the archive.
    Restored,
    /// It may get WAL that does not come from the archive.
    OtherWal,
    /// It gets WAL in an election, which does not come through its admission.
    Fetching,
    /// It ends here, and is the primary's as far as the history of the epoch includes it.
    Matched(LogPosition),
    /// A comparison with the upstream has failed.
    Differed(LogDifference),
    /// Its upstream has admitted it.
    Admitted(ProvenAdmission),
    /// The group has acknowledged it up to here.
    Acknowledged(LogPosition),
    /// It is the group's log from now on.
    Promoted,
    /// Another server may have written to it.
    RanUnwatched,
}

/// How a log fails a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogDifference {
    /// The upstream has less of its timeline.
    Longer,
    /// The upstream has other records at the same positions.
    OtherRecords,
    /// One of them lacks the part to compare.
    Unknown,
}

impl LogTrust {
    /// The admission under which it was proved to be a prefix of its upstream's.
    pub fn admitted(&self) -> Option<ProvenAdmission> {
        self.admitted
    }

    /// Before this position the node is no witness.
    pub fn min_position(&self) -> Option<LogPosition> {
        self.min_position
    }

    /// Whether its WAL comes from the archive, and is not compared yet.
    pub fn is_restored(&self) -> bool {
        self.restored
    }

    /// Whether it is known to be the group's.
    pub fn proof(&self) -> LogProof {
        self.proof
    }

    pub(crate) fn acknowledged(&self) -> Option<LogPosition> {
        self.acknowledged
    }

    pub(crate) fn is_brought(&self) -> bool {
        self.is_brought
    }

    pub(crate) fn awaits_copy(&self) -> bool {
        self.awaits_copy
    }

    pub(super) fn apply(&mut self, event: LogEvent, assignment: &Assignment) {
        match event {
            LogEvent::Joined => {
                *self = Self { proof: LogProof::Pending, is_brought: true, ..Self::default() };
            }
            LogEvent::Rejoined(Self { proof, acknowledged, is_brought, .. }) => {
                *self = Self { proof, acknowledged, is_brought, ..Self::default() };
                self.doubt();
            }
            LogEvent::CopyBegun { min_position } => {
                *self =
                    Self { min_position: min_position.or(self.min_position), ..Self::default() };
            }
            LogEvent::SetAside { min_position } => {
                *self = Self { min_position: Some(min_position), ..Self::default() };
            }
            LogEvent::TakenBack => self.awaits_copy = true,
            LogEvent::Restored => (self.admitted, self.restored) = (None, true),
            LogEvent::OtherWal => self.restored = false,
            LogEvent::Fetching => self.admitted = None,
            // Another tool, or a server by itself, may have acknowledged what follows the fork.
            LogEvent::Matched(end)
                if self.is_brought && assignment.lineage.shared_part(end) != end =>
            {
                self.proof = LogProof::Contradicted;
            }
            LogEvent::Matched(end) => {
                (self.proof, self.is_brought) = (LogProof::Proven, false);
                // What follows the fork was not compared, so the log has no position until it was rewound.
                if assignment.lineage.shared_part(end) != end {
                    let start = LogPosition { epoch: assignment.epoch, lsn: Lsn(0) };
                    self.min_position = self.min_position.max(Some(start));
                }
            }
            LogEvent::Differed(how) => self.proof = self.proof_after(how, &assignment.goal),
            LogEvent::Admitted(admission) => {
                (self.admitted, self.restored) = (Some(admission), false);
            }
            LogEvent::Acknowledged(position) => self.acknowledged = Some(position),
            LogEvent::Promoted => {
                (self.admitted, self.proof, self.is_brought) = (None, LogProof::Proven, false);
                self.awaits_copy = false;
            }
            LogEvent::RanUnwatched => self.doubt(),
        }
    }

    fn doubt(&mut self) {
        // An operator may start a contradicted log by hand, to save its rows.
        if self.proof != LogProof::Contradicted {
            self.proof = LogProof::Pending;
        }
        self.admitted = None;
    }

    fn proof_after(&self, how: LogDifference, goal: &NodeGoal) -> LogProof {
        use LogDifference::{Longer, OtherRecords, Unknown};
        // If a standby differs, the standby may be the wrong one.
        if matches!(goal, NodeGoal::Follow { upstream } if upstream.is_standby()) {
            return self.proof;
        }
        match (self.proof, how) {
            // A timeline from an archive may be that of a promotion by hand. It is compared when the primary has passed it.
            (LogProof::Proven, Longer) if self.restored => LogProof::Proven,
            // Any other proven log came from a primary, which was set back since (C40).
            (LogProof::Proven, Longer | OtherRecords) if !self.restored => LogProof::Contradicted,
            (LogProof::Pending, Longer | OtherRecords) if self.is_brought => LogProof::Contradicted,
            (LogProof::Contradicted, _) => LogProof::Contradicted,
            (_, Longer | OtherRecords | Unknown) => LogProof::Refuted,
        }
    }
}
