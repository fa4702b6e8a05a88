//! The nodes and the settings of a rebuilt record, from the last assignments of the keepers.

use super::state::RecoveredState;
use crate::Now;
use crate::group::record::{ArchiveRecord, AutomationPause, GroupRecord, NodeRecord, SiteRecord};
use shared::goal::{CascadeState, GroupMember, NodeGoal, NodePolicy, PendingCommands};
use shared::ids::NodeId;
use shared::settings::NodePreferences;
use shared::state::NodeState;

/// Restores the operators' settings, as far as a keeper has saved them.
pub(super) fn restore_settings(next: &mut GroupRecord, state: &RecoveredState<'_>, now: Now) {
    let Some(backup) = &state.newest.backup else {
        // A keeper that was upgraded without a monitor may still have an assignment of 0.1.0, with only the timers.
        next.settings = next.settings.with_timers(&state.newest.timers);
        next.demands_standby = state.members.len() > 2;
        return;
    };
    next.settings = backup.settings.clone();
    next.postgres = backup.postgres.clone();
    next.demands_standby = backup.demands_standby;
    // A change of the site that was under way is cancelled together with its operation.
    next.site = state.newest.site.as_ref().map(|site| SiteRecord {
        name: site.name.clone(),
        number: site.number,
        terms: site.terms.clone(),
        claim: None,
        automatic: site.automatic,
        read_only: site.read_only,
        is_undeclared: site.is_undeclared,
        is_shut_down: site.is_shut_down,
        invited: None,
        link: site.link.clone(),
    });
    next.archive = state.newest.archive.as_ref().map(|archive| {
        let (owner, restores) = (archive.owner.clone(), archive.restores.clone());
        Box::new(ArchiveRecord {
            owner,
            restores,
            gap: archive.gap,
            failed_tests: archive.failed_tests.clone(),
            version_changes: archive.version_changes.clone(),
            ..ArchiveRecord::default()
        })
    });
    next.next_node = next.next_node.max(backup.next_node);
    if backup.paused {
        let pause = next.paused.get_or_insert_with(|| AutomationPause::begin(now.wall));
        pause.is_way_back |= backup.is_way_back;
    } else {
        next.paused = None;
    }
}

/// Restores all members with their ids, names and admissions, so that their connections continue.
pub(super) fn restore_nodes(next: &mut GroupRecord, state: &RecoveredState<'_>) {
    for id in &state.dropped {
        let secret = state.record.nodes.get(id).map(|node| node.secret.clone());
        next.dropped.insert(*id, secret.unwrap_or_default());
    }
    next.nodes.clear();
    for (id, member) in &state.members {
        if let Some(node) = restored_node(state, *id, *member) {
            next.nodes.insert(*id, node);
            next.next_node = next.next_node.max(id.next());
        }
    }
}

fn restored_node(
    state: &RecoveredState<'_>,
    id: NodeId,
    member: Option<&GroupMember>,
) -> Option<NodeRecord> {
    let known = state.record.nodes.get(&id);
    let mut node = known.cloned().or_else(|| member.map(absent_node))?;
    let keeper = state.keepers.get(&id);
    node.absent = keeper.is_none() && !state.stateless.contains(&id);
    if let Some(member) = member {
        node.admission = member.admission;
        // The name that the node itself has just reported is newer.
        if node.joined.is_none() {
            node.name.clone_from(&member.name);
            node.host.clone_from(&member.host);
            node.port = member.port;
            node.rest.clone_from(&member.rest);
        }
    }
    let policy = state.newest.backup.as_ref().and_then(|backup| backup.nodes.get(&id));
    let goal = keeper.map(|keeper| &keeper.saved.assignment.goal);
    match policy {
        Some(policy) => restore_policy(&mut node, policy),
        None => node.maintenance |= goal == Some(&NodeGoal::Maintenance),
    }
    if let Some(keeper) = keeper {
        // One-shot commands are cancelled together with their operation.
        let PendingCommands { destroy, .. } = keeper.saved.assignment.orders;
        node.orders = PendingCommands { destroy, ..PendingCommands::default() };
    }
    // A node that the primary does not have in its assignment yet must wait.
    let waits = keeper.is_none_or(|_| goal == Some(&NodeGoal::Wait)) && !node.absent;
    node.joined = waits.then_some(state.record.revision.next());
    Some(node)
}

fn restore_policy(node: &mut NodeRecord, policy: &NodePolicy) {
    let reported = std::mem::replace(&mut node.preferences, policy.preferences.clone());
    node.preferences.zone = node.preferences.zone.take().or(reported.zone);
    node.maintenance = policy.maintenance;
    node.dropping = policy.dropping;
    node.cascade = policy.cascade;
}

/// A node that is known only from other nodes.
fn absent_node(member: &GroupMember) -> NodeRecord {
    NodeRecord {
        name: member.name.clone(),
        host: member.host.clone(),
        port: member.port,
        rest: member.rest.clone(),
        preferences: NodePreferences::default(),
        secret: String::new(),
        absent: true,
        admission: member.admission,
        joined: None,
        process: None,
        stateless_keeper: None,
        maintenance: false,
        dropping: false,
        cascade: CascadeState::default(),
        certified: member.certified,
        orders: PendingCommands::default(),
        failed_logins: [].into(),
        last_repair: None,
        kept: None,
        reported_state: NodeState::Init,
        state_changed_at: None,
    }
}
