//! Why the monitor rejects a request: the code for programs, with the exit code of the operator's command. This table
//! is the only list of both.

use super::ApiError;
use crate::ids::NodeName;

macro_rules! reasons {
    ($($(#[doc = $doc:literal])* $variant:ident => $word:literal, $code:literal;)*) => {
        /// Why a request is rejected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ErrorReason {
            $($(#[doc = $doc])* $variant,)*
        }

        impl ErrorReason {
            /// All reasons.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The code for programs: [`ApiError::reason`].
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $word,)* }
            }

            /// The exit code of the operator's command: [`ApiError::code`].
            pub fn code(self) -> u8 {
                match self { $(Self::$variant => $code,)* }
            }
        }
    };
}

reasons! {
    /// A value that cannot be used.
    BadValue => "bad_value", 1;
    /// There is no formation of this name.
    UnknownFormation => "unknown_formation", 1;
    /// There is no node of this name.
    UnknownNode => "unknown_node", 1;
    /// There is no monitor of this name.
    UnknownMonitor => "unknown_monitor", 1;
    /// There is no setting of this name.
    UnknownSetting => "unknown_setting", 1;
    /// There is no such path.
    UnknownPath => "unknown_path", 1;
    /// The path does not take this method.
    UnknownMethod => "unknown_method", 1;
    /// There is no such operation.
    UnknownOperation => "unknown_operation", 1;
    /// There is no such token.
    UnknownToken => "unknown_token", 1;
    /// An Idempotency-Key was used for another request.
    KeyReused => "key_reused", 1;
    /// The monitor has no such formation, and a keeper says that it is part of it.
    LostFormation => "unknown_formation", 3;
    /// pgtandem sets this setting itself.
    ManagedSetting => "managed_setting", 3;
    /// More than one node is on the timeline.
    AmbiguousTimeline => "ambiguous_timeline", 3;
    /// The node's secret is missing or wrong.
    BadSecret => "bad_secret", 3;
    /// The join token is missing or wrong.
    BadToken => "bad_token", 3;
    /// A request that needs a token has none.
    LoginRequired => "login_required", 3;
    /// The token has expired.
    ExpiredToken => "expired_token", 3;
    /// The token's role does not permit the request.
    Forbidden => "forbidden", 3;
    /// The monitor accepts this request only over HTTPS.
    HttpsRequired => "https_required", 3;
    /// A node that is dropped by force destroys nothing.
    ByForce => "by_force", 3;
    /// The keeper is a copy of another one.
    Copy => "copy", 3;
    /// Standbys would stream from each other.
    Cycle => "cycle", 3;
    /// The node was dropped.
    Dropped => "dropped", 3;
    /// Another keeper process reports for the node.
    Duplicate => "duplicate", 3;
    /// Another node has this address.
    DuplicateAddress => "duplicate_address", 3;
    /// Another node has this name.
    DuplicateName => "duplicate_name", 3;
    /// There is one of this name already.
    Exists => "exists", 3;
    /// The formation has nodes.
    HasNodes => "has_nodes", 3;
    /// The node is in maintenance.
    InMaintenance => "in_maintenance", 3;
    /// The node is being dropped.
    IsDropping => "is_dropping", 3;
    /// The timeline is the group's.
    IsKnown => "is_known", 3;
    /// The monitor is the leader.
    IsLeader => "is_leader", 3;
    /// The node is the primary.
    IsPrimary => "is_primary", 3;
    /// A node cannot replicate from itself.
    Itself => "itself", 3;
    /// The monitor never knew this node.
    NeverKnown => "unknown_node", 3;
    /// No standby can take over.
    NoCandidate => "no_candidate", 3;
    /// The group has no primary.
    NoPrimary => "no_primary", 3;
    /// The group has no other site to take turns with.
    NoSite => "no_site", 3;
    /// The WAL archive is missing, or fails.
    NoArchive => "no_archive", 3;
    /// No backup can be restored to the target.
    NoBackup => "no_backup", 3;
    /// The group cannot be upgraded, or has no upgrade to finish or to roll back.
    NoUpgrade => "no_upgrade", 3;
    /// The request would give up commits, which the operator has not accepted.
    WouldLoseData => "would_lose_data", 3;
    /// The operation can no longer be cancelled.
    TooLate => "too_late", 3;
    /// The other site may be serving.
    SiteIsActive => "site_is_active", 3;
    /// The standby cluster only serves reads, and takes no turns.
    SiteIsReadOnly => "site_is_read_only", 3;
    /// The node is dead.
    NodeIsDead => "node_is_dead", 3;
    /// The node reports.
    NodeIsReporting => "node_is_heard", 3;
    /// The node cannot become the primary.
    NotACandidate => "not_a_candidate", 3;
    /// The data directory holds another cluster.
    OtherCluster => "other_cluster", 3;
    /// A keeper that is needed does not report.
    NotReporting => "not_reporting", 3;
    /// A node reports to another monitor.
    OtherMonitor => "other_monitor", 3;
    /// Monitor and keeper are of releases that do not work together.
    Protocol => "protocol", 3;
    /// The monitor decides nothing before the keepers have reported what they know.
    Quarantine => "quarantine", 3;
    /// The remaining monitors would tolerate no loss, or have no majority.
    TooFewMonitors => "too_few_monitors", 3;
    /// Commits would have too few standbys to wait for.
    TooFewStandbys => "too_few_standbys", 3;
    /// The declaration takes later changes back.
    OlderDeclaration => "older_declaration", 3;
    /// Clients may verify a name that the certificates would lose.
    NameInUse => "name_in_use", 3;
    /// There is no such timeline to accept.
    UnknownTimeline => "unknown_timeline", 3;
    /// Another operation or an election is in progress.
    Busy => "busy", 6;
    /// The member whose place a keeper wants may still run, or the group may need its data.
    NotReplaceable => "not_replaceable", 6;
    /// Another request changed the settings.
    ChangedMeanwhile => "changed_meanwhile", 6;
    /// No keeper has reported yet which settings its server has.
    NoCatalogue => "no_catalogue", 6;
    /// This monitor has no data, and waits for the caller to found the set.
    Empty => "empty", 6;
    /// No monitor leads, since no majority of them is connected.
    NoQuorum => "no_quorum", 6;
    /// This monitor does not lead.
    NotLeader => "not_leader", 6;
    /// No node can join or report before the monitor has left quarantine.
    NotInQuarantine => "quarantine", 6;
    /// A keeper has reported to later monitors than these.
    Outranked => "outranked", 6;
    /// The monitor's database is unavailable.
    StoreUnavailable => "store_away", 6;
    /// The monitor is starting or stopping.
    Unavailable => "unavailable", 6;
    /// A bug.
    Internal => "internal", 8;
}

impl ApiError {
    /// The header of a request with the operator's name.
    pub const USER_HEADER: &str = "pgtandem-user";
    /// The header of an answer that may be out of date, with the reason.
    pub const WARNING_HEADER: &str = "pgtandem-warning";

    /// An error that concerns no particular node.
    pub fn new(reason: ErrorReason, message: impl Into<String>) -> Self {
        Self::about(reason, message, &[])
    }

    /// An error that concerns some nodes.
    pub fn about(reason: ErrorReason, message: impl Into<String>, nodes: &[&NodeName]) -> Self {
        Self {
            code: reason.code(),
            reason: reason.as_str().to_owned(),
            message: message.into(),
            nodes: nodes.iter().copied().cloned().collect(),
        }
    }

    /// Whether the error has this reason.
    pub fn is(&self, reason: ErrorReason) -> bool {
        self.code == reason.code() && self.reason == reason.as_str()
    }
}
