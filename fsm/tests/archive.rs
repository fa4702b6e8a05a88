//! Which WAL files can be archived and fetched: examples, and the properties on which a restore depends.

use fsm::node::archive::{
    ArchiveContext, ArchiveGet, ArchivePush, OnConflict, SegmentRange, WalFile, is_wanting,
    may_get, may_push, on_conflict,
};
use fsm::node::view::PersistedState;
use proptest::prelude::*;
use shared::goal::{Assignment, AssignmentVersion, NodeGoal, PendingCommands, StandbyUpstream};
use shared::history::{EpochStart, HistorySegment, Lineage, LineageEntry, ServerHistory};
use shared::ids::{Epoch, Gen, NodeId, Ticket, TimelineId};
use shared::lsn::Lsn;
use shared::pgsettings::NodeSettings;
use shared::report::{ArchivedLog, ArchivedUpTo, VerifiedPromotion};
use shared::settings::GroupSettings;
use shared::spec::SyncSpec;
use shared::state::NodeState;

const SIZE: u64 = 16 << 20;
const OWN: NodeId = NodeId(2);
const OTHERS: [NodeId; 2] = [NodeId(1), NodeId(3)];

/// The location `bytes` after the start of segment `number`.
fn at(number: u64, bytes: u64) -> Lsn {
    Lsn(number * SIZE + bytes)
}

fn range(timeline: u32, number: u64) -> SegmentRange {
    let (start, end) = (at(number, 0), at(number + 1, 0));
    SegmentRange { timeline: TimelineId(timeline), start, end }
}

fn segment(timeline: u32, number: u64) -> WalFile {
    WalFile::Segment(range(timeline, number))
}

fn history(timeline: u32) -> WalFile {
    WalFile::History(TimelineId(timeline))
}

fn entry(epoch: u64, timeline: u32, start: Option<(Option<u64>, Lsn)>) -> LineageEntry {
    let start = start.map(|(parent, lsn)| EpochStart { parent: parent.map(Epoch), lsn });
    LineageEntry { start, ..LineageEntry::reserved(Epoch(epoch), TimelineId(timeline)) }
}

/// The group began on timeline 2 of an older cluster. Epoch 2 (timeline 3) was never promoted. Epoch 3 (timeline 5)
/// left timeline 2 in the middle of segment 10, and epoch 4 (timeline 7) left timeline 5 in segment 20.
fn lineage() -> Lineage {
    Lineage(vec![
        entry(1, 2, Some((None, at(3, 5)))),
        entry(2, 3, None),
        entry(3, 5, Some((Some(1), at(10, 100)))),
        entry(4, 7, Some((Some(3), at(20, 100)))),
    ])
}

fn spec(required: usize) -> SyncSpec {
    let standbys = if required > 0 { OTHERS.into() } else { [].into() };
    SyncSpec { generation: Gen(7), epoch: Epoch(4), primary: OWN, required, standbys }
}

fn persisted(goal: NodeGoal) -> PersistedState {
    let promoted = VerifiedPromotion {
        epoch: Epoch(4),
        timeline: TimelineId(7),
        parent: Some(Epoch(3)),
        start: at(20, 100),
        ancestors: Vec::new(),
    };
    let promoted = matches!(goal, NodeGoal::Primary { .. }).then_some(promoted);
    let assignment = Assignment {
        versions: shared::upgrade::GroupVersions::default(),
        application: None,
        replay_delay_ms: None,
        archive: None,
        elected_at: None,
        order: AssignmentVersion { ticket: Ticket(12), generation: Gen(7) },
        epoch: Epoch(4),
        goal_state: NodeState::Primary,
        goal,
        members: Vec::new(),
        lineage: lineage(),
        system_identifier: None,
        timers: GroupSettings::default().timers(),
        may_stop: false,
        settings: NodeSettings::default(),
        orders: PendingCommands::default(),
        site: None,
        backup: None,
    };
    PersistedState { own: Some(OWN), promoted, ..PersistedState::of(assignment) }
}

fn primary() -> PersistedState {
    persisted(NodeGoal::Primary { timeline: Some(TimelineId(7)), spec: spec(1) })
}

fn standby() -> PersistedState {
    persisted(NodeGoal::Follow { upstream: StandbyUpstream::Primary { node: NodeId(1) } })
}

fn own_history() -> ServerHistory {
    let passed = |timeline, end| HistorySegment { timeline: TimelineId(timeline), end };
    let ancestors = vec![passed(1, at(3, 5)), passed(2, at(10, 100)), passed(5, at(20, 100))];
    ServerHistory { ancestors, timeline: TimelineId(7) }
}

fn archived(timeline: u32, end: Lsn) -> ArchivedLog {
    let segment = Some(ArchivedUpTo { timeline: TimelineId(timeline), end });
    ArchivedLog { segment, history: Some(TimelineId(timeline)), all_histories: None }
}

/// A state in which the primary can archive everything.
fn context<'a>(
    persisted: &'a PersistedState,
    spec: &'a SyncSpec,
    flushed: &'a [(NodeId, Lsn)],
    history: &'a ServerHistory,
) -> ArchiveContext<'a> {
    ArchiveContext {
        persisted,
        serves: true,
        in_force: Some(spec),
        flushed,
        history: Some(history),
        archived: ArchivedLog::default(),
        rebuilding: false,
        stopping: false,
        empty: false,
    }
}

fn is_kept(push: ArchivePush) -> bool {
    matches!(push, ArchivePush::Keep(_))
}

fn is_forgotten(push: ArchivePush) -> bool {
    matches!(push, ArchivePush::Forget(_))
}

#[test]
fn a_conflicting_file_is_skipped_only_if_no_restore_needs_it() {
    let of = |file| on_conflict(&primary(), file);
    for file in [WalFile::Partial(range(5, 20)), WalFile::Backup(range(7, 20)), history(5)] {
        assert_eq!(of(file), OnConflict::LeaveOut, "{file:?}");
    }
    for file in [segment(5, 19), segment(7, 20), history(7)] {
        assert_eq!(of(file), OnConflict::Report, "{file:?}");
    }
}

#[test]
fn names() {
    let parse = |name: &str| WalFile::parse(name, SIZE);
    assert_eq!(parse("000000070000000000000014"), Some(segment(7, 20)));
    assert_eq!(parse("000000070000000100000000"), Some(segment(7, 256)));
    assert_eq!(parse("000000050000000000000014.partial"), Some(WalFile::Partial(range(5, 20))));
    let backup = "000000070000000000000014.00000028.backup";
    assert_eq!(parse(backup), Some(WalFile::Backup(range(7, 20))));
    assert_eq!(parse("0000000A.history"), Some(history(10)));
    for name in [
        "",
        "0000000A",
        "A.history",
        "+000000A.history",
        "00000007000000000000001",
        "000000070000000000000100",
        "000000070000000000000014.backup",
        "000000070000000000000014.28.backup",
        "00000007000000000000001G",
        "0000000700000000000000é",
        "../000000070000000000000014",
    ] {
        assert_eq!(parse(name), None, "{name}");
    }
    assert_eq!(WalFile::parse("000000070000000000000014", 0), None);
}

#[test]
fn a_primary_stores_what_its_sync_set_has() {
    let (persisted, history) = (primary(), own_history());
    let has = |lsn| [(OTHERS[0], lsn), (OTHERS[1], at(0, 0))];
    let push = |required, flushed: &[_]| {
        let spec = spec(required);
        may_push(&context(&persisted, &spec, flushed, &history), segment(7, 30))
    };
    assert!(is_kept(push(1, &[])));
    assert!(is_kept(push(1, &has(at(30, SIZE - 1)))));
    assert_eq!(push(1, &has(at(31, 0))), ArchivePush::Store);
    assert!(is_kept(push(2, &has(at(31, 0)))));
    assert_eq!(push(2, &OTHERS.map(|id| (id, at(31, 0)))), ArchivePush::Store);
    assert!(is_kept(push(1, &[(NodeId(9), at(40, 0))])), "no member of the sync set");
    assert_eq!(push(0, &[]), ArchivePush::Store, "asynchronous: the right alone");
}

#[test]
fn only_the_confirmed_primary_stores() {
    let (spec, history, flushed) = (spec(1), own_history(), OTHERS.map(|id| (id, at(99, 0))));
    let push = |persisted: &PersistedState, change: &dyn Fn(&mut ArchiveContext<'_>)| {
        let mut context = context(persisted, &spec, &flushed, &history);
        change(&mut context);
        may_push(&context, segment(7, 30))
    };
    assert_eq!(push(&primary(), &|_| ()), ArchivePush::Store);
    assert!(is_kept(push(&primary(), &|context| context.serves = false)));
    assert!(is_kept(push(&primary(), &|context| context.in_force = None)));
    assert_eq!(push(&primary(), &|context| context.stopping = true), ArchivePush::Leave);
    assert!(is_kept(push(&standby(), &|_| ())));
    let sealed = PersistedState { sealed: Some(Ticket(12)), ..primary() };
    assert!(is_kept(push(&sealed, &|_| ())));
    let unpromoted = PersistedState { promoted: None, ..primary() };
    assert!(is_kept(push(&unpromoted, &|_| ())), "its keeper has not verified the promotion");
    let mut unconfirmed = primary();
    unconfirmed.assignment.lineage.0[3].start = None;
    assert!(is_kept(push(&unconfirmed, &|_| ())), "the monitor has not heard of the promotion");
}

#[test]
fn files_outside_the_history_are_not_stored() {
    let (persisted, history_here) = (primary(), own_history());
    let (spec, flushed) = (spec(1), OTHERS.map(|id| (id, at(99, 0))));
    let context = context(&persisted, &spec, &flushed, &history_here);
    let push = |file| may_push(&context, file);
    for file in [
        segment(1, 1),
        segment(2, 9),
        segment(5, 19),
        WalFile::Partial(range(2, 10)),
        WalFile::Partial(range(5, 20)),
        WalFile::Backup(range(7, 30)),
        history(2),
        history(5),
        history(7),
    ] {
        assert_eq!(push(file), ArchivePush::Store, "{file:?}");
    }
    for file in [
        segment(1, 3),
        segment(2, 10),
        segment(5, 20),
        segment(3, 10),
        segment(6, 12),
        WalFile::Partial(range(2, 9)),
        WalFile::Partial(range(7, 30)),
        WalFile::Backup(range(3, 10)),
        history(3),
        history(9),
    ] {
        assert!(is_forgotten(push(file)), "{file:?}");
    }
    // If a busy server does not answer, the only copy of a file must be kept.
    let unheard = ArchiveContext { history: None, ..context.clone() };
    for file in [segment(1, 1), history(1)] {
        assert!(is_kept(may_push(&unheard, file)), "{file:?}");
    }
    let placeholder = ArchiveContext { empty: true, ..context };
    assert!(is_forgotten(may_push(&placeholder, history(7))));
}

#[test]
fn a_standby_keeps_files_that_may_not_be_archived() {
    let (persisted, history_here, spec) = (standby(), own_history(), spec(1));
    let push = |archived, file| {
        let context = ArchiveContext { archived, ..context(&persisted, &spec, &[], &history_here) };
        may_push(&context, file)
    };
    let nothing = ArchivedLog::default();
    assert!(is_kept(push(nothing, segment(5, 19))));
    assert!(is_kept(push(nothing, history(7))));
    assert!(is_forgotten(push(nothing, segment(5, 20))), "left from another life");
    assert!(is_forgotten(push(nothing, WalFile::Partial(range(5, 20)))));
    let known = archived(5, at(16, 0));
    assert!(is_forgotten(push(known, segment(5, 15))));
    assert!(is_kept(push(known, segment(5, 16))));
    assert!(is_forgotten(push(known, segment(2, 9))), "of the timeline before");
    assert!(is_kept(push(known, segment(7, 20))), "of the one after");
    assert!(is_forgotten(push(known, history(5))));
    assert!(is_kept(push(known, history(7))));
}

#[test]
fn a_standby_gets_the_history_of_its_group() {
    let (history_here, spec) = (own_history(), spec(1));
    let get = |persisted: &PersistedState, file| {
        may_get(&context(persisted, &spec, &[], &history_here), file)
    };
    let follower = standby();
    for file in
        [segment(1, 1), segment(2, 9), segment(5, 19), segment(7, 40), history(5), history(7)]
    {
        assert_eq!(get(&follower, file), ArchiveGet::Fetch, "{file:?}");
    }
    for file in [segment(2, 10), segment(3, 10), segment(9, 1), history(3), history(8)] {
        assert!(matches!(get(&follower, file), ArchiveGet::Absent(_)), "{file:?}");
    }
    let released = PersistedState { sealed: Some(Ticket(12)), ..standby() };
    assert_eq!(get(&released, segment(5, 19)), ArchiveGet::Fetch, "until there is another ticket");
    let sealed = persisted(NodeGoal::Seal { drain: false });
    assert!(matches!(get(&sealed, segment(5, 19)), ArchiveGet::Absent(_)));
    let rewinding =
        ArchiveContext { rebuilding: true, ..context(&sealed, &spec, &[], &history_here) };
    assert_eq!(may_get(&rewinding, segment(5, 19)), ArchiveGet::Fetch);
    // A promotion that the monitor has not recorded yet changes nothing.
    let mut unconfirmed = standby();
    unconfirmed.assignment.lineage.0[3].start = None;
    assert!(matches!(get(&unconfirmed, history(7)), ArchiveGet::Absent(_)));
    assert_eq!(get(&unconfirmed, segment(5, 20)), ArchiveGet::Fetch);
}

#[test]
fn a_copy_includes_earlier_files_that_are_not_archived() {
    let wants = |file| is_wanting(file, &own_history(), at(15, 1000));
    for file in [segment(1, 2), segment(2, 9), segment(5, 14), history(2), history(5), history(7)] {
        assert!(wants(file), "{file:?}");
    }
    for file in [
        segment(5, 15),
        segment(5, 16),
        segment(2, 10),
        segment(3, 9),
        WalFile::Partial(range(2, 10)),
        WalFile::Backup(range(5, 12)),
        history(3),
        history(8),
    ] {
        assert!(!wants(file), "{file:?}");
    }
}

fn file() -> impl Strategy<Value = WalFile> {
    let ranges = (1u32..9, 0u64..40).prop_map(|(timeline, number)| range(timeline, number));
    let ranges = ranges.prop_filter("a timeline is written from where it began on", |it| {
        let history = own_history();
        let began = |own: &TimelineId| match own.0 {
            2 => Some(history.ancestors[0].end),
            5 => Some(history.ancestors[1].end),
            7 => Some(history.ancestors[2].end),
            _ => None,
        };
        began(&it.timeline).is_none_or(|began| it.end > began)
    });
    prop_oneof![
        ranges.clone().prop_map(WalFile::Segment),
        ranges.clone().prop_map(WalFile::Partial),
        ranges.prop_map(WalFile::Backup),
        (1u32..9).prop_map(|timeline| WalFile::History(TimelineId(timeline))),
    ]
}

proptest! {
    #[test]
    fn damaged_file_names_are_ignored_or_whole_segments(
        name in damage::near(&[
            "00000002000000000000000A",
            "0000000200000001000000FF.partial",
            "00000002000000000000000A.00000028.backup",
        ]),
        bits in 20..=30_u32,
    ) {
        let size = 1 << bits;
        if let Some(WalFile::Segment(it) | WalFile::Partial(it) | WalFile::Backup(it)) =
            WalFile::parse(&name, size)
        {
            prop_assert_eq!((it.start.0 % size, it.end.bytes_since(it.start)), (0, size));
        }
    }

    /// Only the confirmed primary with a valid lease stores files. It stores nothing that its sync set lacks, and
    /// nothing that could break a restore of a later epoch.
    #[test]
    fn nothing_is_stored_that_a_later_primary_might_lack(
        file in file(),
        ends in prop::array::uniform2(0u64..41),
        required in 0usize..3,
        flags in any::<[bool; 6]>(),
    ) {
        let [is_primary, serves, known, in_force, sealed, stopping] = flags;
        let mut persisted = if is_primary { primary() } else { standby() };
        persisted.sealed = sealed.then_some(Ticket(12));
        let (spec, history_here) = (spec(required), own_history());
        let flushed = [(OTHERS[0], at(ends[0], 0)), (OTHERS[1], at(ends[1], 0))];
        let archived = if known { archived(7, at(ends[0], 0)) } else { ArchivedLog::default() };
        let context = ArchiveContext {
            serves,
            in_force: in_force.then_some(&spec),
            archived,
            stopping,
            ..context(&persisted, &spec, &flushed, &history_here)
        };
        let verdict = may_push(&context, file);
        if verdict == ArchivePush::Store {
            prop_assert!(is_primary && serves && !sealed && !stopping);
            if let WalFile::Segment(it) = file {
                prop_assert!(in_force);
                let holders = ends.iter().filter(|end| at(**end, 0) >= it.end).count();
                prop_assert!(required == 0 || holders >= required);
                let timeline = own_history().timeline_at(it.end);
                prop_assert_eq!(timeline, it.timeline, "where the log of the primary goes through");
            }
        }
        // A standby removes a part of the history only after it is stored.
        if let (WalFile::Segment(it), false, ArchivePush::Forget(_)) = (file, is_primary, verdict) {
            let ours = own_history().timeline_at(it.end) == it.timeline;
            prop_assert!(!ours || known && it.end <= at(ends[0], 0) || known && it.timeline.0 < 7);
        }
    }
}
