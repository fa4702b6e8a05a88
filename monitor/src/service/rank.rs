//! Monitors that were set back or replaced answer no keeper of a group once one has told them of later monitors
//! (docs/internals/safety.md, rule 20).
//!
//! Each answer has a *rank*: when the record was last rescued or adopted, then the index of the last change of the
//! monitors. A keeper stores the highest, sends it with each call, and ignores answers of a lower one. `attach` resets
//! it. A leader that gets a higher rank from a member answers no keeper of that group. A rescued monitor also keeps the
//! identities of the former members, and tells them to end when they call it.
//!
//! C42 (P2): one monitor is rescued, and A and B are given up. The other two monitors return with A and B, and A
//! acknowledges commits. Prevented by rule 20: ranks, and `--fenced`.

use super::MonitorService;
use crate::group::GroupHandle;
use shared::api::{ApiError, ErrorReason, NodeIdentity};
use shared::report::MonitorRank;

const WAY_OUT: &str = "so this monitor is an old copy, or was replaced by a rescue. Start it on an empty directory with --join; if no other monitor is left, use 'pgtandem-monitor rescue'";

impl MonitorService {
    pub(crate) fn rank(&self, group: &GroupHandle) -> MonitorRank {
        MonitorRank { founded: group.founded(), members: self.leadership.members_since() }
    }

    /// Why this monitor answers no keeper of the group.
    pub(super) fn outranked(&self, group: &GroupHandle) -> Option<String> {
        let (own, higher) = (Some(self.rank(group)), group.higher_ranks().lock());
        let (name, _) = higher.values().find(|(_, rank)| *rank > own)?;
        Some(format!("{name} has reported to later monitors, {WAY_OUT}"))
    }

    /// Refuses a keeper's call if it, or an earlier one of any node, has a higher rank. A follower refuses none, since
    /// it may not have applied the newest entries.
    pub(crate) async fn check_rank(
        &self,
        group: &GroupHandle,
        caller: Option<&NodeIdentity>,
        rank: Option<MonitorRank>,
    ) -> Result<(), ApiError> {
        if self.leadership.period().is_none() {
            return Ok(());
        }
        let is_higher = rank > Some(self.rank(group));
        if is_higher && self.may_be_lost(group).await? {
            return Ok(());
        }
        let is_urgent =
            |it: &&NodeIdentity| is_higher || group.higher_ranks().lock().contains_key(&it.node_id);
        if let Some(caller) = caller.filter(is_urgent)
            && let Some(name) = group.member(caller).await?
        {
            let mut higher = group.higher_ranks().lock();
            if !is_higher {
                higher.remove(&caller.node_id);
            } else if higher.insert(caller.node_id, (name.clone(), rank)).is_none() {
                tracing::warn!("{name} has reported to later monitors, {WAY_OUT}");
            }
        }
        let of_caller =
            || is_higher.then(|| format!("this node has reported to later monitors, {WAY_OUT}"));
        match self.outranked(group).or_else(of_caller) {
            Some(why) => Err(ApiError::new(ErrorReason::Outranked, why)),
            None => Ok(()),
        }
    }
}
