//! Mutations: rules that can be switched off, to verify that the checks detect it. They change the simulation, never
//! `fsm`.
//!
//! `stale-view` loses no commit, even in thousands of walks. An old seal or confirmation is still true, and keepers
//! reject a record that was set back, so that it is rebuilt from their state (rule 14). The checks still report it:
//! without a lost record there must be no quarantine.
//!
//! `decides-unsealed`, `gives-up-unsealed` and `continues-old-epoch` lose no commit in thousands of walks either:
//! `pg_upgrade` logs no commit, and the system identifier alone keeps the versions apart. These conditions keep true
//! what rules 3 and 5 assume of seals and epochs.

pub mod monitor;
mod upgrade;

/// A rule that is switched off, or a known bug that is reintroduced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mutation {
    /// No mutation.
    #[default]
    None,
    /// Elections do not check whether the witnesses cover the specs (rule 5).
    IgnoreCovers,
    /// A decision drops the specs of older epochs (rule 6).
    DropInherited,
    /// Elections use only the confirmed spec and ignore pending ones (rule 1).
    IgnorePending,
    /// A keeper that restarts has lost its newest assignment, and its seal (rule 3, C2).
    ForgetSeal,
    /// A seal counts in every later election, even if it no longer holds (rule 5, C1).
    OldSeals,
    /// Every node that reports is a witness, sealed or not (rule 5).
    Unsealed,
    /// A seal by reload is reported before its signs have appeared (rule 3, C19).
    EarlySeal,
    /// All witnesses are treated as if they had the same position (rule 5).
    NoPositions,
    /// A timeline of no epoch is ranked by its number (rule 4).
    NumberedPositions,
    /// A node connects without the proof of rule 10 (C5).
    NoPrefixCheck,
    /// Copies are made from any running node (rule 10, C15).
    CloneFromAny,
    /// A promotion uses the timeline number after the node's own (rule 8, C6).
    PlainTimelines,
    /// Late answers are accepted in any order (rule 2, C3).
    Unordered,
    /// Generations are not compared, only the contents of specs (rule 9, C4).
    NoGenerations,
    /// A keeper without state accepts an answer to an earlier process (rule 2, C17).
    NoNonce,
    /// The blocking step of rule 9 is skipped (C7).
    NoBlocking,
    /// The signs of rule 9 are skipped (C7, C8).
    NoSigns,
    /// The change to an asynchronous spec does not wait for the probe commit (rule 9, C18).
    NoProbe,
    /// The barrier of rule 9 is skipped.
    NoBarrier,
    /// A connected standby counts as having passed the barrier (rule 9).
    CountConnected,
    /// A promoted node acknowledges commits from the start (rule 7).
    PromotesOpen,
    /// A primary whose lease has ended continues (rule 12).
    NoLease,
    /// A keeper without an answer from the monitor starts its primary and lets it run (rule 13, C14).
    StartsAlone,
    /// With accepted data loss, the monitor does not wait for the end of leases (rule 12).
    NoLeaseWait,
    /// Only its own members can cover a spec of an older epoch (rule 5, C9).
    OwnWitnesses,
    /// A node that has left the path of the newest epoch is no witness. That path begins at the position of its primary
    /// when it was elected (rule 5, C10).
    OnPathOnly,
    /// A spec is not changed again before the last change is confirmed (rule 9, C11).
    OnePending,
    /// A primary without data counts as alive (rule 11, C16).
    EmptyIsAlive,
    /// Data loss is accepted even if the old primary's standbys could still acknowledge commits for it (rule 12, C13,
    /// C14).
    Unfenced,
    /// The monitor decides on an older record, and overwrites the current one (rule 1).
    StaleView,
    /// The monitor ignores keepers that report higher numbers than the record (rule 14).
    OldRecord,
    /// A fenced primary does not follow any other goal.
    FencedStays,
    /// A dropped node promotes itself.
    DroppedPromotes,
    /// With two nodes, a candidate priority of 0 is ignored (rule 5).
    ZeroPriority,
    /// The monitor replaces primaries even during a pause.
    NoPause,
    /// A keeper ignores one-shot commands.
    IgnoresOrders,
    /// A keeper reports one-shot commands as done without carrying them out.
    SaysDone,
    /// If a standby becomes the primary, the nodes that streamed from it continue with their old admission (rules 9 and
    /// 10, C20).
    KeepsOldSlots,
    /// A node that streams from a standby can be in the sync set (rule 10).
    CountsCascaded,
    /// A node restored from a backup is a witness at once (rule 11).
    TrustsBackups,
    /// A node gives up its data when a clone begins (rule 11).
    ClonesInPlace,
    /// A node is promoted although it was promoted outside pgtandem since its election (rule 7).
    PromotesStrays,
    /// A keeper accepts the lease of an answer whose assignment it rejects as older (rule 15, C24).
    LeaseOfRefused,
    /// A monitor that starts assumes that the previous process granted the same leases as it would itself (rule 17,
    /// C27, C28).
    ForgetsLeases,
    /// A monitor whose store has lost its last decisions uses their numbers again (rule 18, C29).
    ReusesNumbers,
    /// A log counts as a prefix because of its end, without a check of its contents (rule 19, C30).
    TrustsForeignLogs,
    /// The known position of a node is discarded when its log ends before it (rule 11, C31).
    ForgetsPositions,
    /// A copy of a keeper's state is accepted like the original (rule 20, C32).
    TakesTwins,
    /// A monitor makes decisions about nodes that are attached to another one (rule 20, C33).
    IgnoresOtherMonitors,
    /// A proposal that the monitor has given up is applied to whatever record it finds (rule 16, C25).
    AppliesAnyRevision,
    /// Keepers get the assignments of a decision whose outcome is open (rule 16).
    TellsBeforeCommit,
    /// A leader answers reports without the acknowledgement of a majority (C21, C22, C23).
    AnswersUnproven,
    /// A new leader decides before it has applied its whole log (C26).
    LeadsUnapplied,
    /// A new leader takes its predecessor's answers for those of a monitor with another record.
    MistakesPredecessor,
    /// A new leader has only the positions of logs that were reported to itself.
    OwnPositions,
    /// A standby is a witness only after its replay, and is restarted if that takes longer than a limit (rules 3 and 4,
    /// C35).
    RestartsSlowReplay,
    /// A returning primary starts if the monitor does not answer in time (rule 11, C36).
    ReturnsOnTimeout,
    /// A standby that was down follows its stored assignment without the word of all members (rule 33, C74).
    FollowsUnconfirmed,
    /// A node is promoted while the former primary commits by its promise (rule 33, C76).
    BreaksPromise,
    /// A keeper does not report that another program has changed `synchronous_standby_names` (rule 9, C37).
    HidesOverride,
    /// A timeline counts as that of an epoch because it has the same number and start (rule 8, C38).
    TrustsNumbers,
    /// A keeper without state takes the place of a member, whatever only that member has (rule 25, C48).
    ReplacesAny,
    /// A standby that has crashed gets the new catalogs without a clean stop (rule 26).
    AssemblesCrashed,
    /// A standby gets the new catalogs wherever its log ends (rule 26).
    AssemblesAnyLog,
    /// A node with the data of another version is treated like any other (rule 26).
    MixesVersions,
    /// A node is elected while the primary converts its data, and the upgrade continues (rule 26).
    ElectsInUpgrade,
    /// A rollback elects a node that lacks the end of the old log (rule 26).
    RollsBackShort,
    /// A node gives up its old data as soon as the new ones are complete (rule 26).
    SwitchesEarly,
    /// A keeper that starts deletes new data whose package is not assigned yet (rule 26).
    DiscardsConverted,
    /// The version changes as soon as the primary has converted its data (rule 26).
    DecidesAlone,
    /// The decision of an upgrade keeps the ticket (rule 26).
    DecidesUnsealed,
    /// An upgrade that is given up keeps the ticket (rule 26).
    GivesUpUnsealed,
    /// The epoch of the new version continues the old one (rule 26).
    ContinuesOldEpoch,
    /// A rollback does not ask whether commits may be given up (rule 26).
    RollsBackUnasked,
    /// A primary stays as long as one of its processes answers (rule 27).
    JudgesProcesses,
    /// A former primary without a keeper is left running (rule 27).
    LeavesFormerPrimary,
    /// A node with slow storage has failed, whatever the storage of the others does (rule 27).
    SlowIsFailed,
    /// A seal does not end the keeper's own receiver (rule 29, C58).
    SealsBesideReceiver,
    /// The position of a node lacks what the keeper's receiver has stored (rule 29, C59).
    ForgetsReceived,
    /// The keeper's receiver confirms WAL before it is on disk (rule 29, C60).
    ConfirmsUnflushed,
    /// PostgreSQL's receiver streams beside the keeper's, through another slot (rule 29, C61).
    ReceivesTwice,
    /// A keeper does not compare the fork of its promotion with the position that won the election (rule 7, C66).
    TrustsPromotion,
}

impl Mutation {
    /// All mutations, and `None`.
    pub const ALL: [Self; 83] = [
        Self::None,
        Self::IgnoreCovers,
        Self::DropInherited,
        Self::IgnorePending,
        Self::ForgetSeal,
        Self::OldSeals,
        Self::Unsealed,
        Self::EarlySeal,
        Self::NoPositions,
        Self::NumberedPositions,
        Self::NoPrefixCheck,
        Self::CloneFromAny,
        Self::PlainTimelines,
        Self::Unordered,
        Self::NoGenerations,
        Self::NoNonce,
        Self::NoBlocking,
        Self::NoSigns,
        Self::NoProbe,
        Self::NoBarrier,
        Self::CountConnected,
        Self::PromotesOpen,
        Self::NoLease,
        Self::StartsAlone,
        Self::NoLeaseWait,
        Self::OwnWitnesses,
        Self::OnPathOnly,
        Self::OnePending,
        Self::EmptyIsAlive,
        Self::Unfenced,
        Self::StaleView,
        Self::OldRecord,
        Self::FencedStays,
        Self::DroppedPromotes,
        Self::ZeroPriority,
        Self::NoPause,
        Self::IgnoresOrders,
        Self::SaysDone,
        Self::KeepsOldSlots,
        Self::CountsCascaded,
        Self::TrustsBackups,
        Self::ClonesInPlace,
        Self::PromotesStrays,
        Self::LeaseOfRefused,
        Self::ForgetsLeases,
        Self::ReusesNumbers,
        Self::TrustsForeignLogs,
        Self::ForgetsPositions,
        Self::TakesTwins,
        Self::IgnoresOtherMonitors,
        Self::AppliesAnyRevision,
        Self::TellsBeforeCommit,
        Self::AnswersUnproven,
        Self::LeadsUnapplied,
        Self::MistakesPredecessor,
        Self::OwnPositions,
        Self::RestartsSlowReplay,
        Self::ReturnsOnTimeout,
        Self::FollowsUnconfirmed,
        Self::BreaksPromise,
        Self::HidesOverride,
        Self::TrustsNumbers,
        Self::ReplacesAny,
        Self::AssemblesCrashed,
        Self::AssemblesAnyLog,
        Self::MixesVersions,
        Self::ElectsInUpgrade,
        Self::RollsBackShort,
        Self::SwitchesEarly,
        Self::DiscardsConverted,
        Self::DecidesAlone,
        Self::DecidesUnsealed,
        Self::GivesUpUnsealed,
        Self::ContinuesOldEpoch,
        Self::RollsBackUnasked,
        Self::JudgesProcesses,
        Self::LeavesFormerPrimary,
        Self::SlowIsFailed,
        Self::SealsBesideReceiver,
        Self::ForgetsReceived,
        Self::ConfirmsUnflushed,
        Self::ReceivesTwice,
        Self::TrustsPromotion,
    ];
}

/// An unknown name of a mutation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not one of {names}", names = Mutation::ALL.map(|m| m.to_string()).join(", "))]
pub struct InvalidMutation(String);

/// The name as in the source, in lower case with hyphens: `ignore-covers`.
impl std::fmt::Display for Mutation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let words = format!("{self:?}");
        for (index, letter) in words.char_indices() {
            if letter.is_uppercase() && index > 0 {
                f.write_str("-")?;
            }
            write!(f, "{}", letter.to_ascii_lowercase())?;
        }
        Ok(())
    }
}

impl std::str::FromStr for Mutation {
    type Err = InvalidMutation;

    fn from_str(text: &str) -> Result<Self, InvalidMutation> {
        let named = Self::ALL.into_iter().find(|mutation| mutation.to_string() == text);
        named.ok_or_else(|| InvalidMutation(text.to_owned()))
    }
}
