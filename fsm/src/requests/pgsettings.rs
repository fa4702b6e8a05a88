//! Changes of PostgreSQL settings. Either all changes of a request are applied, or none.

use crate::group::record::{EventNote, NodeRecord};
use crate::operations::context::{RequestContext, RequestReply};
use crate::pgsettings::secrecy::shown;
use crate::pgsettings::{SettingRefusal, check, check_name};
use serde_json::json;
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::event::EventKind;
use shared::ids::{NodeId, NodeName, Revision};
use shared::pgsettings::{PostgresSettings, SettingCatalogue, SettingValues, is_required};
use std::collections::BTreeMap;

/// The most bytes of the names and values for the formation, or for one node. Each decision stores them all.
const MOST_BYTES: usize = 64 << 10;

/// The settings that an operator requests.
pub(super) struct SettingsRequest<'a> {
    pub(super) node: Option<&'a NodeName>,
    pub(super) changes: &'a BTreeMap<String, Option<String>>,
    pub(super) if_revision: Option<Revision>,
    pub(super) by: Option<&'a str>,
}

/// The node, if the request is for one node only.
type SettingScope<'a> = Option<(NodeId, &'a NodeRecord)>;

impl RequestContext<'_> {
    pub(super) fn configure(
        &self,
        asked_for: &SettingsRequest<'_>,
    ) -> Result<RequestReply, ApiError> {
        let place = asked_for.node.map(|name| self.named(name)).transpose()?;
        let present = &self.group.record.postgres;
        self.has_settings_of(asked_for.if_revision)?;
        let before = present.place(place.map(|(id, _)| id)).cloned().unwrap_or_default();
        let after = self.checked(&before, asked_for.changes)?;
        if after == before {
            return Ok(self.already("the settings are so already"));
        }
        check_size(&before, &after)?;
        let notes = notes(&before, &after, place, asked_for.by);
        let reason = notes.iter().map(|note| note.reason.as_str()).collect::<Vec<_>>().join("; ");
        let mut next = self.group.record.clone();
        next.postgres = changed(&self.group.record.postgres, place.map(|(id, _)| id), after);
        next.postgres.revision = self.next_settings_revision();
        let decision = self.group.record.decide(next, notes, self.group.now);
        Ok(RequestReply::Decided(
            Box::new(decision),
            self.result(0, OperationOutcome::Done, reason),
        ))
    }

    /// Refuses a request that is based on other settings than the present ones.
    pub(super) fn has_settings_of(&self, revision: Option<Revision>) -> Result<(), ApiError> {
        if revision.is_some_and(|known| known != self.group.record.postgres.revision) {
            let message =
                "the settings were changed by another request meanwhile; check them again";
            return Err(ApiError::new(ErrorReason::ChangedMeanwhile, message));
        }
        Ok(())
    }

    /// Either number may be the higher one if the monitor has lost its record.
    pub(super) fn next_settings_revision(&self) -> Revision {
        self.group.record.revision.max(self.group.record.postgres.revision).next()
    }

    /// The values for the formation or a node after the changes, or one line for each invalid change.
    pub(super) fn checked(
        &self,
        before: &SettingValues,
        changes: &BTreeMap<String, Option<String>>,
    ) -> Result<SettingValues, ApiError> {
        let catalogues = self.group.view.catalogues_in_use();
        let mut after = before.clone();
        let mut refusals: Vec<SettingRefusal> = Vec::new();
        for (name, value) in changes {
            match value {
                // A setting can always be removed, whatever settings the servers have.
                None => after.retain(|known, _| !known.eq_ignore_ascii_case(name)),
                Some(_) if catalogues.is_empty() => {
                    let message = "no keeper has reported yet which settings its server has; try again when a node runs";
                    return Err(ApiError::new(ErrorReason::NoCatalogue, message));
                }
                Some(value) => match check_all(&catalogues, name, value) {
                    Ok((name, value)) => {
                        after.retain(|known, _| !known.eq_ignore_ascii_case(&name));
                        after.insert(name, value);
                    }
                    Err(refusal) => refusals.push(refusal),
                },
            }
        }
        let Some(first) = refusals.first() else { return Ok(after) };
        let lines: Vec<_> = refusals.iter().map(|refusal| refusal.text.as_str()).collect();
        Err(ApiError::new(first.reason, lines.join("\n")))
    }
}

/// Settings that are beyond the limit already can still be reduced.
pub(super) fn check_size(before: &SettingValues, after: &SettingValues) -> Result<(), ApiError> {
    let size = |values: &SettingValues| -> usize {
        values.iter().map(|(name, value)| name.len() + value.len()).sum()
    };
    if size(after) <= MOST_BYTES.max(size(before)) {
        return Ok(());
    }
    let message = format!(
        "the settings would have {} kB, and at most {} kB are possible: put long values into postgresql.conf",
        size(after).div_ceil(1024),
        MOST_BYTES >> 10
    );
    Err(ApiError::new(ErrorReason::BadValue, message))
}

/// Nodes may run different versions, and the value must be valid for each.
fn check_all(
    catalogues: &[&SettingCatalogue],
    name: &str,
    value: &str,
) -> Result<(String, String), SettingRefusal> {
    let mut checked = (name.to_owned(), value.to_owned());
    for catalogue in catalogues {
        let name = check_name(catalogue, name)?;
        let value = check(catalogue, &name, value)?;
        checked = (name, value);
    }
    Ok(checked)
}

pub(super) fn changed(
    before: &PostgresSettings,
    node: Option<NodeId>,
    values: SettingValues,
) -> PostgresSettings {
    let mut next = before.clone();
    match node {
        None => next.formation = values,
        Some(id) if values.is_empty() => drop(next.nodes.remove(&id)),
        Some(id) => drop(next.nodes.insert(id, values)),
    }
    let gone = |name: &&str| is_required(name) && !next.names().contains(name);
    let released = before.names().into_iter().filter(gone).map(str::to_owned);
    next.released.extend(released.collect::<Vec<_>>());
    next
}

/// One event for each setting, with its old and new value.
pub(super) fn notes(
    before: &SettingValues,
    after: &SettingValues,
    place: SettingScope<'_>,
    by: Option<&str>,
) -> Vec<EventNote> {
    let mut names: Vec<_> = before.keys().chain(after.keys()).collect();
    names.sort();
    names.dedup();
    names
        .into_iter()
        .filter(|name| before.get(*name) != after.get(*name))
        .map(|name| note(name, (before.get(name), after.get(name)), place, by))
        .collect()
}

fn note(
    name: &str,
    (before, after): (Option<&String>, Option<&String>),
    place: SettingScope<'_>,
    by: Option<&str>,
) -> EventNote {
    let [before, after] = [before, after].map(|value| value.map(|it| shown(name, it)));
    let whose =
        place.map_or_else(|| "of all nodes".to_owned(), |(_, node)| format!("of {}", node.name));
    let word =
        |value: Option<&String>| value.map_or_else(|| "not set".to_owned(), |it| format!("'{it}'"));
    let who = by.map_or_default(|by| format!(", by {by}"));
    let reason = format!(
        "{name} {whose} is now {}, was {}{who}",
        word(after.as_ref()),
        word(before.as_ref())
    );
    let mut note = EventNote::new(EventKind::PostgresSetting, "operator", reason).evidence(json!({
        "name": name, "by": by, "before": before, "after": after,
    }));
    (note.from, note.to) = (before, after);
    match place {
        None => note,
        Some((id, _)) => note.about(id),
    }
}
