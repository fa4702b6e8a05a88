//! Whether the files of a host may change as the file of its cluster says.
//!
//! What must hold: no file that the operator has configured is lost, and no node loses its name, its ports or its data.

use super::facts::{FileFacts, HostData, HostStage, KeeperFileChange};
use crate::failure::CommandFailure;
use crate::setup::cluster_file::ClusterOptions;
use crate::setup::refused;

/// The stage of a host once its files are written.
pub fn stage(adopts: bool, recorded: HostStage, data: HostData, has_manager: bool) -> HostStage {
    let is_tidy = matches!(recorded, HostStage::Empty | HostStage::Member) && !has_manager;
    match data {
        HostData::Unmanaged | HostData::Node if adopts && !is_tidy => HostStage::Adopting,
        HostData::None | HostData::Unmanaged => HostStage::Empty,
        HostData::Node => HostStage::Member,
    }
}

/// `known_name` is the name that the running cluster has for this host.
pub fn check(
    options: &ClusterOptions,
    host: &str,
    facts: &FileFacts,
    known_name: Option<&str>,
) -> Result<(), CommandFailure> {
    if let Some(keeper) = &facts.keeper {
        let wrong = other_name(keeper, host, known_name).or_else(|| other_places(keeper, facts));
        wrong.map_or(Ok(()), |message| Err(refused("exists", message)))?;
    }
    if !facts.foreign.is_empty() {
        let message = format!(
            "nothing was changed, since these files are configured otherwise: {}; --replace replaces them, and keeps copies. If an earlier release has written them, apply its unchanged file first",
            facts.foreign.join(", ")
        );
        return Err(refused("exists", message));
    }
    // A fault that is there already must not prevent other changes, such as the replacement of a dead host.
    let is_new = facts.data != HostData::Node || facts.haproxy_gets_port;
    match port_conflict(options, facts).filter(|_| options.balancer.is_some() && is_new) {
        Some(why) => Err(refused("cannot_adopt", format!("nothing was changed, since {why}"))),
        None => Ok(()),
    }
}

/// The files of HAProxy and pgBackRest have one port for all nodes. The keeper's own calls of pgBackRest do not use it.
pub fn port_conflict(options: &ClusterOptions, facts: &FileFacts) -> Option<String> {
    let usual = options.ports().0;
    let found = facts.port.filter(|port| *port != usual)?;
    let by_hand = (!options.pgbackrest.is_empty()).then_some("`pgbackrest` by hand");
    let client = options.balancer.as_ref().map(|_| "HAProxy").or(by_hand)?;
    Some(format!(
        "PostgreSQL on this host has the port {found}, and {client} would connect to {usual}: write the port of all nodes into the file, such as `port = {found}`"
    ))
}

/// The file follows a node that `pgtandem set node` has renamed, but renames none itself.
fn other_name(keeper: &KeeperFileChange, host: &str, known_name: Option<&str>) -> Option<String> {
    let (former, node) = (keeper.before.name.as_ref()?, keeper.after.name.as_deref());
    let is_own = !keeper.is_foreign || former.starts_with("node");
    let is_renamed = known_name.is_some() && known_name == node;
    (is_own && Some(former.as_str()) != node && !is_renamed).then(|| {
        let (name, node) = (known_name.unwrap_or(former), node.unwrap_or_default());
        format!(
            "this host is {name}, and the file makes it {node}: keep the order of hosts, or write it as \"{name}={host}\"; `pgtandem set node {name} name {node}` renames it"
        )
    })
}

fn other_places(keeper: &KeeperFileChange, facts: &FileFacts) -> Option<String> {
    let KeeperFileChange { before, after, .. } = keeper;
    if facts.data != HostData::Node {
        let former = before.pgdata.as_ref().filter(|_| keeper.has_former_node)?;
        return Some(format!(
            "the data of this host are in {former}, and the file names another directory: stop the keeper, and move them there together with {former}.pgtandem"
        ));
    }
    let present = facts.port.or(before.port).unwrap_or(5432);
    let has_other_port = before.port != after.port && after.port.unwrap_or(5432) != present
        || before.rest_port != after.rest_port;
    (has_other_port && !keeper.is_foreign).then(|| {
        "the ports of a running cluster cannot be changed by its file: put port and rest-port back"
            .to_owned()
    })
}
