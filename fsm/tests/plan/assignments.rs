//! The possible assignments of a node: each goal, in the epochs in which it differs.

use super::{NEW, OWN, UPSTREAM};
use shared::goal::{self, Assignment, AssignmentVersion, GroupMember, NodeGoal, PendingCommands};
use shared::history::{EpochStart, Lineage, LineageEntry};
use shared::ids::{Epoch, Gen, NodeId, Ticket, TimelineId};
use shared::lsn::{LogPosition, Lsn};
use shared::pgsettings::NodeSettings;
use shared::settings::GroupSettings;
use shared::spec::SyncSpec;
use shared::state::NodeState;
use sim::node::SYSTEM;

pub fn goals() -> Vec<Assignment> {
    let follow =
        || NodeGoal::Follow { upstream: goal::StandbyUpstream::Primary { node: UPSTREAM } };
    let cascade = || NodeGoal::Follow {
        upstream: goal::StandbyUpstream::Standby { node: UPSTREAM, primary: NodeId(3) },
    };
    let target = |lsn| LogPosition { epoch: Epoch(2), lsn: Lsn(lsn) };
    let source = UPSTREAM;
    vec![
        assignment(NodeGoal::Wait, 2),
        assignment(NodeGoal::Primary { timeline: None, spec: spec(7, 1) }, 1),
        assignment(NodeGoal::Primary { timeline: Some(NEW), spec: spec(7, 3) }, 3),
        assignment(follow(), 2),
        assignment(follow(), 3),
        assignment(cascade(), 2),
        assignment(cascade(), 3),
        assignment(NodeGoal::Seal { drain: false }, 2),
        assignment(NodeGoal::Seal { drain: true }, 2),
        assignment(NodeGoal::FastForward { source, target: target(800) }, 2),
        assignment(NodeGoal::FastForward { source, target: target(550) }, 2),
        assignment(NodeGoal::FollowArchive { leader: None }, 2),
        assignment(NodeGoal::FollowArchive { leader: Some(UPSTREAM) }, 2),
        assignment(NodeGoal::Maintenance, 2),
        assignment(NodeGoal::Dropped, 2),
    ]
}

/// An assignment of a goal in an epoch.
pub fn assignment(goal: NodeGoal, epoch: u64) -> Assignment {
    let founding = epoch == 1;
    let lineage = if founding { Lineage(lineage().0[..1].to_vec()) } else { lineage() };
    Assignment {
        versions: shared::upgrade::GroupVersions::default(),
        application: None,
        replay_delay_ms: None,
        archive: None,
        elected_at: None,
        order: AssignmentVersion { ticket: Ticket(12), generation: Gen(7) },
        epoch: Epoch(epoch),
        goal_state: NodeState::Secondary,
        goal,
        members: vec![member(UPSTREAM), member(OWN)],
        lineage,
        system_identifier: if founding { None } else { Some(SYSTEM) },
        timers: GroupSettings::default().timers(),
        may_stop: false,
        settings: NodeSettings::default(),
        orders: PendingCommands::default(),
        site: None,
        backup: None,
    }
}

pub fn lineage() -> Lineage {
    let entry = |epoch, timeline, start: Option<(Option<u64>, u64)>| LineageEntry {
        start: start.map(|(parent, lsn)| EpochStart { parent: parent.map(Epoch), lsn: Lsn(lsn) }),
        ..LineageEntry::reserved(Epoch(epoch), TimelineId(timeline))
    };
    Lineage(vec![
        entry(1, 1, Some((None, 0))),
        entry(2, 3, Some((Some(1), 500))),
        entry(3, NEW.0, None),
    ])
}

fn member(id: NodeId) -> GroupMember {
    GroupMember {
        id,
        name: format!("n{id}").parse().unwrap(),
        host: format!("host-{id}"),
        port: 5432,
        rest: format!("host-{id}:6432"),
        admission: Ticket(9),
        certified: goal::CertifiedServers::default(),
    }
}

pub fn spec(generation: u64, epoch: u64) -> SyncSpec {
    SyncSpec {
        generation: Gen(generation),
        epoch: Epoch(epoch),
        primary: OWN,
        required: 1,
        standbys: [UPSTREAM].into(),
    }
}
