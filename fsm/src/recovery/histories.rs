//! Machines that were set back together with their monitors continue an epoch that has ended (C39). Both histories may
//! have acknowledged commits then, so an operator chooses one.
//!
//! An election without accepted loss seals the old primary or one of any `required` of its standbys. So if a keeper has
//! accepted an epoch, while the primary of an earlier epoch is not sealed and `required` of its standbys still follow it,
//! machines were set back, and both sides may have acknowledged commits (C39). Unless the record has an epoch after
//! that earlier one, the quarantine continues until an operator drops one side. All its nodes are dropped: their logs
//! may part before the fork that the timelines show, and a rewind would not notice. While keepers contradict each other
//! in any other way, an operator can drop each of them.

use super::state::{MissingEvidence, RecoveredState, ReportingKeeper};
use crate::group::GroupSnapshot;
use shared::ids::{Epoch, NodeId};
use shared::report::DataState;
use std::collections::BTreeSet;

/// The nodes of each history.
pub(super) struct TwoHistories {
    /// The epoch that has ended, and its primary.
    continued: (Epoch, NodeId),
    earlier: BTreeSet<NodeId>,
    later: BTreeSet<NodeId>,
}

impl TwoHistories {
    /// Positions prove nothing here: a log that was set back has other records at the same ones.
    pub(super) fn find(state: &RecoveredState<'_>) -> Option<Self> {
        let epoch_of = |keeper: &ReportingKeeper<'_>| keeper.saved.assignment.epoch;
        // A record of a later epoch has decided how this one ended.
        let has_ended = |epoch| (state.record.epoch..state.newest.epoch).contains(&epoch);
        let mut keepers = state.keepers.values();
        let primary = keepers.find(|it| has_ended(epoch_of(it)) && can_acknowledge(state, it))?;
        let epoch = epoch_of(primary);
        let (earlier, later) = state
            .keepers
            .keys()
            .partition(|id| state.keepers.get(id).is_some_and(|it| epoch_of(it) <= epoch));
        Some(Self { continued: (epoch, primary.id), earlier, later })
    }

    pub(super) fn as_missing(&self, state: &RecoveredState<'_>) -> MissingEvidence {
        let (epoch, primary) = self.continued;
        let (earlier, later) = (state.names_of(&self.earlier), state.names_of(&self.later));
        let text = format!(
            "there are two histories, and each may have acknowledged commits: epoch {epoch} goes on with the primary {} (on {earlier}), although it has ended with epoch {} (on {later}). Were machines restored from snapshots? Choose the history to give up: `pgtandem drop node NAME --force` for one of its nodes drops all of them, and leaves their data on disk",
            state.name_of(primary),
            state.newest.epoch
        );
        MissingEvidence { code: "two_histories", nodes: &self.earlier | &self.later, text }
    }
}

/// Whether this is a primary with enough standbys that follow it. An election without accepted loss seals one of them.
fn can_acknowledge(state: &RecoveredState<'_>, primary: &ReportingKeeper<'_>) -> bool {
    let (saved, epoch) = (primary.saved, primary.saved.assignment.epoch);
    let follows = |id: &&NodeId| {
        let assignment = state.keepers.get(id).map(|keeper| &keeper.saved.assignment);
        assignment.is_some_and(|it| it.epoch == epoch && it.goal.upstream() == Some(primary.id))
    };
    let Some(spec) = saved.assignment.goal.spec() else { return false };
    saved.sealed.is_none()
        && saved.promoted.as_ref().is_some_and(|promoted| promoted.epoch == epoch)
        && matches!(primary.report.data, DataState::Present { .. })
        && spec.standbys.iter().filter(follows).count() >= spec.required
}

/// The nodes that are dropped if an operator gives up this one, which reports; `None` if nothing contradicts it. No node
/// of a history stays, since a rewind would not find where that history began.
pub(crate) fn given_up_with(group: &GroupSnapshot<'_>, id: NodeId) -> Option<BTreeSet<NodeId>> {
    match RecoveredState::merge(group) {
        Ok(state) => {
            let TwoHistories { earlier, later, .. } = TwoHistories::find(&state)?;
            [earlier, later].into_iter().find(|nodes| nodes.contains(&id))
        }
        Err(missing) => missing.iter().any(MissingEvidence::is_contradiction).then(|| [id].into()),
    }
}
