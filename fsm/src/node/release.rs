//! Whether `setup undo` may release a server: leave it running without its keeper, with the configuration that it has now.
//!
//! What must hold: no step is left that only the keeper would take, and no other site relies on the keeper to stop it.
//! The keepers of all releases store and report these facts.

use super::view::PersistedState;
use crate::replaceable::Replaceability;
use shared::goal::{Assignment, NodeGoal};
use shared::report::NodeReport;
use shared::state::NodeState;

/// What is known of a server on its host.
#[derive(Clone, Copy, Debug)]
pub struct ReleaseFacts<'a> {
    /// The keeper's stored state.
    pub persisted: Option<&'a PersistedState>,
    /// The keeper's newest report; `None` if no keeper runs.
    pub report: Option<&'a NodeReport>,
    /// What the server does by its files.
    pub role: ConfiguredRole,
    /// A standby has to stream: its upstream is known to run, and no other manager would connect it.
    pub needs_stream: bool,
}

/// What a server does as long as its files stay as they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfiguredRole {
    /// It does not run.
    Stopped,
    /// A primary that acknowledges no commit.
    BlockedPrimary,
    /// A primary with a sync set.
    Primary,
    /// A standby without an upstream, as beside the keeper's WAL receiver.
    SealedStandby,
    /// A standby with an upstream.
    Standby,
}

/// Why a server still needs its keeper. The texts are for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReleaseObstacle {
    /// The other site relies on the lease of this one.
    #[error(
        "the other site may take over after the lease of this site, and only the keeper would stop this primary then: run `pgtandem site promote --lease none` first"
    )]
    SiteLease,
    /// There is no server.
    #[error("PostgreSQL does not run")]
    Stopped,
    /// The server does not have a lasting role.
    #[error("the node is changing its role")]
    RoleChange,
    /// Commits could wait for ever.
    #[error("the primary is changing its sync set")]
    SyncChange,
    /// The standby could stay without WAL.
    #[error("PostgreSQL does not stream from its upstream yet")]
    NoStream,
}

impl ReleaseFacts<'_> {
    /// Succeeds only for a settled server.
    pub fn check(&self) -> Result<(), ReleaseObstacle> {
        let Some(persisted) = self.persisted else { return self.role.check() };
        let assignment = &persisted.assignment;
        check_assignment(assignment)?;
        match &assignment.goal {
            // It is the operator's already.
            NodeGoal::Maintenance => Ok(()),
            NodeGoal::Primary { spec, .. } => {
                self.check_role(assignment, ConfiguredRole::Primary)?;
                self.check_report(ReleaseObstacle::SyncChange, |report| {
                    report.in_force.is_some_and(|in_force| in_force.generation == spec.generation)
                })
            }
            NodeGoal::Wait | NodeGoal::Follow { .. } | NodeGoal::FollowArchive { .. } => {
                self.check_role(assignment, ConfiguredRole::Standby)?;
                self.check_report(ReleaseObstacle::NoStream, |report| {
                    report.streaming && report.state == NodeState::Secondary || !self.needs_stream
                })
            }
            NodeGoal::Seal { .. } | NodeGoal::FastForward { .. } | NodeGoal::Dropped => {
                Err(ReleaseObstacle::RoleChange)
            }
        }
    }

    fn check_role(
        &self,
        assignment: &Assignment,
        wanted: ConfiguredRole,
    ) -> Result<(), ReleaseObstacle> {
        self.role.check()?;
        if self.role != wanted {
            return Err(ReleaseObstacle::RoleChange);
        }
        self.check_report(ReleaseObstacle::RoleChange, |report| {
            !report.leaving
                && report.accepted.is_some_and(|accepted| accepted.order == assignment.order)
        })
    }

    fn check_report(
        &self,
        obstacle: ReleaseObstacle,
        is_settled: impl FnOnce(&NodeReport) -> bool,
    ) -> Result<(), ReleaseObstacle> {
        if self.report.is_none_or(is_settled) { Ok(()) } else { Err(obstacle) }
    }
}

impl ConfiguredRole {
    fn check(self) -> Result<(), ReleaseObstacle> {
        match self {
            Self::Primary | Self::Standby => Ok(()),
            Self::Stopped => Err(ReleaseObstacle::Stopped),
            Self::BlockedPrimary => Err(ReleaseObstacle::SyncChange),
            Self::SealedStandby => Err(ReleaseObstacle::NoStream),
        }
    }
}

/// The part of [`ReleaseFacts::check`] that no wait changes.
pub fn check_assignment(assignment: &Assignment) -> Result<(), ReleaseObstacle> {
    let Some(spec) = assignment.goal.spec() else { return Ok(()) };
    check_irreplaceable(Replaceability::of_assignment(assignment, Some(spec)))
}

/// The monitors hold no election on the way back, but they cannot hold back another site.
pub(crate) fn check_irreplaceable(primary: Replaceability) -> Result<(), ReleaseObstacle> {
    let Replaceability { by_other_site, by_seals: _, after_lease: _ } = primary;
    if by_other_site { Err(ReleaseObstacle::SiteLease) } else { Ok(()) }
}
