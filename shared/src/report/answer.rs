//! The monitor's answer to a report.

use super::{ArchivedLog, Lease, MonitorRank, OwnArchiver};
use crate::api::{NeededTokens, RolePasswords};
use crate::goal::Assignment;
use crate::ids::{NodeId, Revision};
use crate::lsn::{LogPosition, Lsn};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The answer to a report.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[expect(clippy::struct_excessive_bools, reason = "independent fields of a message")]
pub struct ReportAnswer<A = Arc<Assignment>> {
    /// The report's nonce.
    pub nonce: u64,
    /// The record's revision from which the assignment was made.
    pub revision: Revision,
    /// The node's assignment.
    pub assignment: A,
    /// The primary's lease, from the time at which the report was sent (rule 12); `None`: not granted.
    pub lease: Option<Lease>,
    /// Up to which location each member has flushed the WAL, for their retention slots.
    pub flushed: Vec<(NodeId, Lsn)>,
    /// Up to where the sync set has the log, so that every later primary must have it (rule 19).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<LogPosition>,
    /// The end of a returning primary's log is not confirmed yet (rule 11).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_standbys: bool,
    /// The silent primary is not replaced, since the loss is unknown (rule 33).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_primary: bool,
    /// The members of the sync set in force.
    #[serde(default)]
    pub sync_members: Vec<NodeId>,
    /// The monitor's new URLs, if they have changed.
    pub monitors: Vec<String>,
    /// One URL of each monitor, if there are several. The keeper sends each report to all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub report_to: Vec<String>,
    /// The certificate (PEM) of the monitor's authority, together with its URLs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
    /// The node's certificate is out of date: its keeper should request a new one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub renews_certificate: bool,
    /// The monitor lacks the list of settings of this version of PostgreSQL: the next report should contain it.
    #[serde(default)]
    pub wants_catalogue: bool,
    /// What the primary has archived: the other nodes need not retain it.
    #[serde(default)]
    pub archived: ArchivedLog,
    /// What the primary has archived with the operator's own `archive_command`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archiver: Option<OwnArchiver>,
    /// While the node streams, it should report at the stretched interval.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stretches: bool,
    /// The physical slots of other programs that every node should have, with their positions; `None`: unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots: Option<Vec<(String, Lsn)>>,
    /// The number of the newest request to check the conditions of a failover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<u64>,
    /// The rank of the monitors that answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub monitor_rank: Option<MonitorRank>,
    /// Which clients need a token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_tokens: Option<NeededTokens>,
    /// The passwords of the roles, if the keeper has others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passwords: Option<Box<RolePasswords>>,
}

impl ReportAnswer {
    /// Whether this was decided before the other. Two calls may be in progress, and their answers may arrive in
    /// either order.
    pub fn is_older_than(&self, other: &Self) -> bool {
        (self.assignment.order, self.revision) < (other.assignment.order, other.revision)
    }
}

impl<A> ReportAnswer<A> {
    /// The same answer with another form of its assignment.
    pub fn with<B>(self, assignment: B) -> ReportAnswer<B> {
        ReportAnswer {
            assignment,
            nonce: self.nonce,
            revision: self.revision,
            lease: self.lease,
            flushed: self.flushed,
            awaits_standbys: self.awaits_standbys,
            keeps_primary: self.keeps_primary,
            acknowledged: self.acknowledged,
            sync_members: self.sync_members,
            monitors: self.monitors,
            report_to: self.report_to,
            authority: self.authority,
            renews_certificate: self.renews_certificate,
            wants_catalogue: self.wants_catalogue,
            archived: self.archived,
            stretches: self.stretches,
            slots: self.slots,
            archiver: self.archiver,
            check: self.check,
            monitor_rank: self.monitor_rank,
            needed_tokens: self.needed_tokens,
            passwords: self.passwords,
        }
    }
}
