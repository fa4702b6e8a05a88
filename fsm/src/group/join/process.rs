//! Which keeper process represents a node. A restarted keeper, a node that has moved and a copy of its machine all
//! show the same identity.
//!
//! A lease is granted only to the process that the record names. Another process replaces it only if the former one
//! has ended or cannot hold a lease any more. The search for the former process needs the network and is done by the
//! monitor.
//!
//! Each process has a random id, and a number that is increased durably at each start. While the disk of the former
//! process does not answer, the other one only has to wait, since it may have that disk. The keeper of a single node
//! ends when its disk is gone, and any keeper ends once the monitor has accepted another process.

use super::refused;
use crate::group::record::{GroupRecord, NodeRecord};
use crate::group::snapshot::GroupSnapshot;
use crate::with_drift;
use shared::api::{ApiError, ErrorReason, JoinRequest, KeeperProcess};
use shared::ids::NodeId;
use shared::report::NodeReport;

/// What the monitor found at the recorded address of a node's keeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressOccupant {
    /// The process that wants to join: it was started at the address of the former one.
    Joining,
    /// Another keeper process of this node.
    Other,
    /// A program that names no keeper process, such as a proxy.
    Unnamed,
    /// No process of this node: the connection is refused, or the address belongs to another node.
    Nothing,
    /// PostgreSQL, but no keeper.
    Postgres,
    /// No answer in time.
    Silence,
}

/// Whether the record does not name the keeper process that sent the report, so that this one has to join first.
pub fn is_superseded(node: &NodeRecord, report: &NodeReport) -> bool {
    node.process.as_ref().is_none_or(|process| process.id != report.keeper)
}

/// The node whose keeper may be another process than the joining one, so that the monitor has to look for it first.
/// `None` if there is no such process.
pub fn former<'a>(
    record: &'a GroupRecord,
    request: &JoinRequest,
) -> Option<(NodeId, &'a NodeRecord)> {
    let identity = request.identity.as_ref()?;
    let node = record.nodes.get(&identity.node_id)?;
    let known = !node.secret.is_empty() && node.secret == identity.secret;
    let is_same = node.process.as_ref().is_some_and(|process| process.id == request.process.id);
    (known && !is_same).then_some((identity.node_id, node))
}

/// Whether the keeper runs at the recorded address.
fn is_at_home(node: &NodeRecord, request: &JoinRequest) -> bool {
    if request.unchanged {
        node.rest == super::rest_at(&request.rest, &request.host, &node.host)
    } else {
        node.rest == request.rest
    }
}

/// Whether this process can represent the node, given what was found at the node's address.
pub fn admit(
    group: &GroupSnapshot<'_>,
    request: &JoinRequest,
    found: AddressOccupant,
) -> Result<(), ApiError> {
    let Some((id, node)) = former(group.record, request) else { return Ok(()) };
    let accepted = node.process.as_ref();
    let joining = &request.process;
    // The accepted process began to use its address later than the joining one.
    if accepted.is_some_and(|accepted| joining.since < accepted.since) {
        return Err(copy(node, request, "has moved to"));
    }
    let last = LastContact::of(group, id, joining);
    let evidence = group.view.nodes.get(&id);
    let fresh_ms = evidence.map_or(group.timers.fresh_report_ms(), |it| it.fresh_ms(&group.timers));
    let reports = last.is_connected() && last.silent_ms <= fresh_ms;
    let may_hold_lease =
        last.silent_ms < with_drift(group.timers.lease_ms) || group.may_hold_promises(id);
    // The start number of a copied or restored machine may be one that the monitor has already seen.
    let is_next = accepted.is_none_or(|accepted| joining.start > accepted.start);
    let is_after = |accepted: &KeeperProcess| joining.after.as_ref() == Some(&accepted.id);
    // A firewall closes and refuses connections too, and the primary behind it still has its lease.
    let may_be_hidden = found == AddressOccupant::Nothing && group.record.primary == Some(id);
    let is_gone = !last.is_connected() && !may_be_hidden;
    let has_ended = is_next && (is_gone || accepted.is_some_and(is_after));
    // The disk of the former process may have been taken from it, and be the one of this process.
    let may_lack_disk = group.report(id).is_some_and(|report| report.silent_ms >= fresh_ms);
    let may_live = match found {
        AddressOccupant::Other if may_lack_disk => true,
        AddressOccupant::Other => return Err(copy(node, request, "runs at")),
        AddressOccupant::Unnamed if reports => return Err(copy(node, request, "runs at")),
        AddressOccupant::Postgres => true,
        AddressOccupant::Joining | AddressOccupant::Nothing => !has_ended && may_hold_lease,
        AddressOccupant::Unnamed => may_hold_lease,
        AddressOccupant::Silence if is_at_home(node, request) => may_hold_lease,
        AddressOccupant::Silence => !group.is_dead(id),
    };
    if may_live { Err(undecided(node, found)) } else { Ok(()) }
}

/// The last contact with the former process.
struct LastContact {
    /// Whether its connection was closed; `None` if it has not reported to this monitor process.
    closed: Option<bool>,
    silent_ms: u64,
}

impl LastContact {
    fn of(group: &GroupSnapshot<'_>, id: NodeId, joining: &KeeperProcess) -> Self {
        let view = group.view;
        let evidence = view.nodes.get(&id).filter(|evidence| {
            evidence.report.as_ref().is_some_and(|report| report.keeper != joining.id)
        });
        // The previous monitor process may have granted a lease shortly before this one started.
        let heard_at = evidence.map_or(view.watching_since, |evidence| evidence.reported_at);
        Self {
            closed: evidence.map(|evidence| evidence.closed),
            silent_ms: group.now.mono.since(heard_at.max(view.watching_since)),
        }
    }

    fn is_connected(&self) -> bool {
        self.closed == Some(false)
    }
}

fn copy(node: &NodeRecord, request: &JoinRequest, does: &str) -> ApiError {
    let message = format!(
        "this is a copy of {}, whose keeper {does} {}; to make a new node of it, choose another --name and remove the keeper's state directory",
        node.name, node.rest
    );
    refused(ErrorReason::Copy, message, &request.name)
}

fn undecided(node: &NodeRecord, found: AddressOccupant) -> ApiError {
    let what = match found {
        AddressOccupant::Postgres => {
            format!("PostgreSQL still answers at {}:{}", node.host, node.port)
        }
        AddressOccupant::Joining
        | AddressOccupant::Other
        | AddressOccupant::Unnamed
        | AddressOccupant::Nothing
        | AddressOccupant::Silence => format!("the keeper at {} may still run", node.rest),
    };
    let message = format!("{} cannot join from another process yet: {what}", node.name);
    refused(ErrorReason::Busy, message, &node.name)
}
