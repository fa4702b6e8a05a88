//! One request for all values of a cluster.
//!
//! What must hold: only the final state is checked, it is stored in one decision, and a repeated request changes nothing.

mod draft;
mod rule_order;

use super::{access_rules, values};
use crate::group::record::{DeclarationRecord, EventNote};
use crate::operations::context::{RequestContext, RequestReply};
use draft::RecordDraft;
use shared::api::{
    ApiError, ClusterDeclaration, DeclarationRequest, ErrorReason, OperationOutcome,
};
use shared::event::EventKind;
use shared::settings::{GroupSettings, NodeKey};
use std::sync::Arc;

/// Checks what needs no cluster. Returns the settings of a cluster that has only these.
pub fn check_declaration(wanted: &ClusterDeclaration) -> Result<GroupSettings, ApiError> {
    let mut settings = GroupSettings::default();
    for (key, value) in wanted.defaults.iter().chain(&wanted.settings) {
        values::set_setting(&mut settings, *key, value)?;
    }
    settings.validate().map_err(values::bad)?;
    access_rules::checked(&wanted.access_rules)?;
    let declared = |name: &str| wanted.nodes.iter().find(|(known, _)| known.as_str() == name);
    for (name, node) in &wanted.nodes {
        if let Some(key) = node.settings.keys().find(|key| values::default_of(**key).is_none()) {
            return Err(values::bad(format!("{key} of {name} cannot be declared")));
        }
        let mut upstream = node.settings.get(&NodeKey::ReplicateFrom);
        for _ in 0..wanted.nodes.len() {
            let Some(from) = upstream.filter(|from| *from != "none") else { break };
            let unknown =
                || values::bad(format!("replicate-from names {from}, which is none of the hosts"));
            let (from, next) = declared(from).ok_or_else(unknown)?;
            if from == name {
                return Err(draft::cycle(name));
            }
            upstream = next.settings.get(&NodeKey::ReplicateFrom);
        }
    }
    Ok(settings)
}

impl RequestContext<'_> {
    pub(super) fn declare(&self, request: &DeclarationRequest) -> Result<RequestReply, ApiError> {
        let record = self.group.record;
        let wanted = &request.declaration;
        let known = record.declared.as_deref().cloned();
        let known = known.or_else(|| request.former.clone().map(DeclarationRecord::first));
        if let Some(known) = &known {
            check_order(known, request)?;
        }
        let former = known.as_ref().map_or_default(|known| known.present.clone());
        let known = known.unwrap_or_else(|| DeclarationRecord::first(wanted.clone()));
        let known = self.remembering(known, wanted);
        let RecordDraft { mut next, mut notes, mut difference, .. } =
            RecordDraft::new(self, &former, wanted, &known.former_nodes)?;
        let former_nodes = known.former_nodes.iter().filter_map(|id| record.nodes.get(id));
        difference.former_nodes = former_nodes.map(|node| node.name.clone()).collect();
        difference.former_monitors.clone_from(&known.former_monitors);
        difference.monitor_turn.clone_from(&known.monitor_turn);
        next.declared = Some(Arc::new(known));
        difference.is_new = next != *record;
        let is_stored = difference.is_new && !request.dry_run;
        let reason = if is_stored { "applied a declaration" } else { "nothing was changed" };
        let mut result = self.result(0, OperationOutcome::Done, reason.to_owned());
        result.difference = Some(Box::new(difference));
        if !is_stored {
            return Ok(RequestReply::Already(result));
        }
        if notes.is_empty() {
            notes.push(EventNote::new(EventKind::Setting, "operator", reason));
        }
        Ok(RequestReply::Decided(Box::new(record.decide(next, notes, self.group.now)), result))
    }

    pub(super) fn monitor_turn(&self, host: &str, on: bool) -> Result<RequestReply, ApiError> {
        let mut next = self.group.record.clone();
        let known = next.declared.as_mut().filter(|known| known.present.monitors.contains(host));
        let known =
            known.ok_or_else(|| values::bad(format!("no monitor is declared on {host}")))?;
        let turn = &mut Arc::make_mut(known).monitor_turn;
        let verb = if on { "has taken" } else { "has returned" };
        let reason = format!("{host} {verb} the turn to restart or remove a monitor");
        if on == (turn.as_deref() == Some(host)) {
            return Ok(self.already(reason));
        }
        if let (true, Some(other)) = (on, &turn) {
            return Err(ApiError::new(ErrorReason::Busy, format!("it is the turn of {other}")));
        }
        *turn = on.then(|| host.to_owned());
        Ok(self.done(next, EventNote::new(EventKind::Monitor, "operator", reason)))
    }

    /// A member with a declared name at another address is being replaced, and does not leave.
    fn remembering(
        &self,
        mut known: DeclarationRecord,
        wanted: &ClusterDeclaration,
    ) -> DeclarationRecord {
        let has_host = |declaration: &ClusterDeclaration, host: &str| {
            declaration.nodes.values().any(|node| node.host == host)
        };
        let leaving = self.group.record.nodes.iter().filter(|(id, node)| {
            (known.former_nodes.contains(id) || has_host(&known.present, &node.host))
                && !has_host(wanted, &node.host)
                && !wanted.nodes.contains_key(&node.name)
        });
        known.former_nodes = leaving.map(|(id, _)| *id).collect();
        known.replace(wanted);
        known
    }
}

fn check_order(known: &DeclarationRecord, request: &DeclarationRequest) -> Result<(), ApiError> {
    if request.declaration.nodes.is_empty() && !known.present.nodes.is_empty() {
        return Err(values::bad("a file describes this cluster: use `pgtandem setup apply`"));
    }
    let taken_back = known.taken_back_by(&request.declaration);
    if taken_back.is_empty() || request.revert {
        return Ok(());
    }
    let message = format!(
        "this may be an older copy of the file, since it takes back later changes of {}: use the newest copy, or add --revert if you mean that",
        taken_back.join(", ")
    );
    Err(ApiError::new(ErrorReason::OlderDeclaration, message))
}
