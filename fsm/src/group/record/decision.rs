//! A decision: a new record, with the events that explain it.

use super::GroupRecord;
use crate::Now;
use serde::{Deserialize, Serialize};
use shared::event::{EventKind, GroupEvent};
use shared::ids::{NodeId, TimelineId};
use shared::line::one_line;
use shared::lsn::Lsn;

/// A new record and its events, stored in one transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupDecision {
    /// The new record. Its revision is one above that of the old one.
    pub record: GroupRecord,
    /// The events that explain the change.
    pub events: Vec<GroupEvent>,
}

/// Who requested an action.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ActionOrigin {
    /// The name that the operator has given.
    pub by: Option<String>,
    /// How the monitor knows the operator, such as by a token.
    pub via: Option<String>,
}

impl GroupDecision {
    /// Adds to each event who requested the change.
    pub fn requested_by(&mut self, origin: &ActionOrigin) {
        for event in &mut self.events {
            let serde_json::Value::Object(evidence) = &mut event.evidence else { continue };
            for (name, value) in [("by", &origin.by), ("via", &origin.via)] {
                if let Some(value) = value {
                    evidence.insert(name.to_owned(), value.clone().into());
                }
            }
        }
    }
}

/// An event that has no id yet.
#[derive(Clone, Debug)]
pub struct EventNote {
    /// See [`GroupEvent::kind`].
    pub kind: EventKind,
    /// The rule that caused it.
    pub rule: String,
    /// The affected node.
    pub node: Option<NodeId>,
    /// The old value.
    pub from: Option<String>,
    /// The new value.
    pub to: Option<String>,
    /// The affected timeline, if any.
    pub timeline: Option<TimelineId>,
    /// The affected location, if any.
    pub lsn: Option<Lsn>,
    /// The reason, as a sentence.
    pub reason: String,
    /// The facts on which the decision is based.
    pub evidence: serde_json::Value,
}

impl EventNote {
    /// A note with only a reason.
    pub fn new(kind: EventKind, rule: &str, reason: impl Into<String>) -> Self {
        Self {
            kind,
            rule: rule.to_owned(),
            node: None,
            from: None,
            to: None,
            timeline: None,
            lsn: None,
            reason: reason.into(),
            evidence: serde_json::Value::Object(serde_json::Map::new()),
        }
    }

    /// Sets the affected node.
    #[must_use]
    pub fn about(self, node: NodeId) -> Self {
        Self { node: Some(node), ..self }
    }

    /// Sets the old and the new value.
    #[must_use]
    pub fn change(self, from: impl Into<String>, to: impl Into<String>) -> Self {
        Self { from: Some(from.into()), to: Some(to.into()), ..self }
    }

    /// Adds the facts.
    #[must_use]
    pub fn evidence(self, evidence: serde_json::Value) -> Self {
        Self { evidence, ..self }
    }
}

impl GroupRecord {
    /// Makes the decision that replaces this record by `next`, with the events of `notes`.
    pub(crate) fn decide(&self, mut next: Self, notes: Vec<EventNote>, now: Now) -> GroupDecision {
        next.revision = self.revision.next();
        next.keep_lease_of(self);
        next.keep_only_a_member();
        let mut events = Vec::with_capacity(notes.len());
        for note in notes {
            let named =
                note.node.and_then(|id| next.nodes.get(&id).or_else(|| self.nodes.get(&id)));
            events.push(GroupEvent {
                id: next.next_event,
                at: now.wall,
                formation: next.formation.clone(),
                group: next.group,
                node: named.map(|node| node.name.clone()),
                node_id: note.node,
                epoch: next.epoch,
                kind: note.kind.as_str().to_owned(),
                rule: note.rule,
                from: note.from.map(one_line),
                to: note.to.map(one_line),
                timeline: note.timeline,
                lsn: note.lsn,
                reason: one_line(note.reason),
                evidence: note.evidence,
            });
            next.next_event += 1;
        }
        GroupDecision { record: next, events }
    }

    /// The first decision of a monitor process. It raises the ticket (rule 2), so that the assignments of this
    /// process cannot be confused with those of an earlier one, nor with decisions that the store has lost (rule 18).
    pub fn monitor_started(&self, now: Now) -> GroupDecision {
        let mut next = self.clone();
        next.skip_numbers();
        next.choose_again();
        let note = EventNote::new(EventKind::Monitor, "monitor-started", "the monitor was started");
        let note = note.change(self.ticket.to_string(), next.ticket.to_string());
        self.decide(next, vec![note], now)
    }

    /// The decision of `pgtandem-monitor rescue`: later decisions may be missing, so the record is rebuilt from the
    /// keepers' saved state (rule 14). `None` if there is no keeper.
    pub fn rescued(&self, now: Now) -> Option<GroupDecision> {
        if self.nodes.is_empty() {
            return None;
        }
        let reason = "the monitor was rescued: it decides nothing until the keepers have sent their saved state";
        let note = EventNote::new(EventKind::Monitor, "monitor-rescued", reason);
        let next = Self { quarantined: true, is_rescued: true, ..self.clone() };
        Some(self.decide(next.founded_after(self.founded, now.wall), vec![note], now))
    }
}
