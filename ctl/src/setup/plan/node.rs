//! How the node of a host begins, and whether it may.

use super::facts::{HostData, HostFacts, HostService, HostStage, ServiceFacts};
use crate::failure::CommandFailure;
use crate::setup::cluster_file::ClusterOptions;
use crate::setup::host_files::{MONITOR_DIR, SECRETS};
use crate::setup::{refused, unusable};

/// Each way to begin has checks of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NodeStart {
    /// The host has no node, or its keeper is getting the first data.
    None,
    Member,
    Adoption {
        has_primary: bool,
    },
    Clone,
    /// As a standby of the outside primary.
    Follower,
    /// It may create the cluster.
    Founder,
}

pub fn start(options: &ClusterOptions, facts: &HostFacts) -> Result<NodeStart, CommandFailure> {
    let Some(keeper) = facts.service(HostService::Keeper) else { return Ok(NodeStart::None) };
    if !keeper.is_new {
        return Ok(NodeStart::Member);
    }
    let has_data = facts.files.data != HostData::None;
    let has_lost_data = !has_data && has_had_data(facts, keeper);
    if keeper.state.runs() && !has_lost_data {
        return Ok(NodeStart::None);
    }
    let cluster = facts.cluster.as_ref().ok();
    let is_remembered = cluster.is_some_and(|cluster| cluster.node_on(&facts.host).is_some());
    let has_monitor = facts.service(HostService::Monitor).is_some_and(|monitor| !monitor.is_new);
    let has_primary = cluster.is_some_and(|cluster| cluster.epoch.0 > 0);
    let node = options.node_on(&facts.host).unwrap_or_default();
    let why = if facts.past.stage == HostStage::Undone && (is_remembered || has_monitor) {
        format!(
            "`setup undo` has ended the keeper of this host: to begin again, stop the monitors, and delete {MONITOR_DIR} and /{SECRETS} on each host"
        )
    } else if has_lost_data && !facts.past.may_be_cloned {
        format!(
            "the data of {node} are not in {}: mount their disk, or wait for a running clone; --replace clones them again",
            options.pgdata_of(&node).display()
        )
    } else if has_data {
        return Ok(NodeStart::Adoption { has_primary });
    } else if options.follow.is_some() && cluster.is_none_or(|cluster| cluster.primary.is_none()) {
        return Ok(NodeStart::Follower);
    } else {
        return Ok(if has_primary { NodeStart::Clone } else { NodeStart::Founder });
    };
    Err(refused("exists", format!("nothing was changed, since {why}")))
}

/// Refuses an empty cluster where the operator may mean an existing one.
pub fn check_founder(options: &ClusterOptions, facts: &HostFacts) -> Result<(), CommandFailure> {
    if options.adopt {
        let node = options.node_on(&facts.host).unwrap_or_default();
        return Err(unusable(format!(
            "{} has no cluster to adopt: mount it, or set pgdata in [nodes.{node}]",
            options.pgdata_of(&node).display()
        )));
    }
    let Some(used) = &facts.past.other_cluster else { return Ok(()) };
    let message = format!(
        "nothing was changed, since {0} has a cluster with data: adopt it with `setup new --adopt --pgdata {0}`, or start an empty one with --beside-existing",
        used.display()
    );
    Err(refused("exists", message))
}

/// The first hosts of a new cluster get their data after their `apply` has ended. Their mark lasts until a reboot.
fn has_had_data(facts: &HostFacts, keeper: &ServiceFacts) -> bool {
    match facts.past.stage {
        HostStage::Adopting | HostStage::Member => true,
        HostStage::Empty => facts.past.has_had_keeper && keeper.mark.is_none(),
        HostStage::Untouched | HostStage::Undone => false,
    }
}
