//! What operators read: the texts of [`crate::explain`], of keepers and of refusals, without the advice that cannot be
//! followed now. Each command in them is put, as printed, to the function that decides on requests.
//!
//! Advice is a clause of its own, after `;`, `:` or `, or`. Its first command counts; further ones are later steps.

use crate::explain;
use crate::group::GroupSnapshot;
use crate::requests::{self, RequestReply};
use shared::api::{ApiError, GroupExplanation, GroupReadiness, GroupStatus, OperatorAction};
use shared::ids::{NodeId, TimelineId};

const COMMAND: &str = "`pgtandem ";
const CLAUSE_STARTS: [&str; 3] = ["; ", ": ", ", or "];

/// See [`explain::status::status`].
pub fn status(group: &GroupSnapshot<'_>) -> GroupStatus {
    let mut status = explain::status::status(group);
    let blockers = status.operation.iter_mut().flat_map(|it| &mut it.blocked_by);
    check(group, blockers.map(|it| &mut it.text));
    check(group, status.summary.iter_mut().map(|it| &mut it.text));
    check(group, status.nodes.iter_mut().flat_map(|it| &mut it.warnings));
    check(group, &mut status.warnings);
    status
}

/// See [`explain::explain`].
pub fn explain(group: &GroupSnapshot<'_>, node: Option<NodeId>) -> GroupExplanation {
    let mut explained = explain::explain(group, node);
    check(group, &mut explained.sentences);
    check(group, explained.blocked_by.iter_mut().map(|it| &mut it.text));
    check(group, explained.wanting.iter_mut().map(|it| &mut it.text));
    explained
}

/// See [`explain::readiness`].
pub fn readiness(group: &GroupSnapshot<'_>, number: Option<u64>) -> GroupReadiness {
    let mut readiness = explain::readiness(group, number);
    check(group, readiness.failed.iter_mut().map(|it| &mut it.text));
    check(group, &mut readiness.warnings);
    readiness
}

/// See [`requests::apply`].
pub fn apply(group: &GroupSnapshot<'_>, action: &OperatorAction) -> Result<RequestReply, ApiError> {
    requests::apply(group, action).map_err(|mut refusal| {
        check(group, [&mut refusal.message]);
        refusal
    })
}

fn check<'a>(group: &GroupSnapshot<'a>, texts: impl IntoIterator<Item = &'a mut String>) {
    let is_refused = |command: &str| {
        action(command).is_some_and(|action| requests::apply(group, &action).is_err())
    };
    for text in texts.into_iter().filter(|text| text.contains(COMMAND)) {
        *text = without_advice(text, is_refused);
    }
}

fn without_advice(text: &str, is_refused: impl Fn(&str) -> bool) -> String {
    let (mut kept, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(COMMAND) {
        let (clause, later) = after.split_at(after.find([';', ')']).unwrap_or(after.len()));
        let start = CLAUSE_STARTS.iter().filter_map(|mark| before.rfind(mark)).max();
        match start {
            Some(start) if clause.split('`').next().is_some_and(&is_refused) => {
                kept += before.split_at(start).0;
            }
            Some(_) | None => kept.extend([before, COMMAND, clause]),
        }
        rest = later;
    }
    kept + rest
}

/// The request of a command to this group. `None` for one that only reads, has a placeholder for a node or an address,
/// or may be meant for the other site.
fn action(command: &str) -> Option<OperatorAction> {
    let (options, words): (Vec<_>, Vec<_>) =
        command.split(' ').partition(|it| it.starts_with("--"));
    let [allow_data_loss, fenced, force] =
        ["--allow-data-loss", "--fenced", "--force"].map(|option| options.contains(&option));
    if words.iter().any(|word| ["NAME", "NODE", "ADDRESS"].contains(word)) {
        return None;
    }
    Some(match *words.as_slice() {
        ["failover"] => OperatorAction::Failover { allow_data_loss, fenced },
        ["switchover"] => OperatorAction::Switchover { to: None },
        ["promote", node] => OperatorAction::Promote { node: node.parse().ok()? },
        ["restart", node] => OperatorAction::Restart { node: node.parse().ok()? },
        ["reinit", node] => OperatorAction::Reinit { node: node.parse().ok()? },
        ["drop", "node", node] => {
            OperatorAction::Drop { node: node.parse().ok()?, force, destroy: false, fenced }
        }
        ["maintenance", "off", node] => OperatorAction::Maintenance {
            node: node.parse().ok()?,
            on: false,
            allow_failover: false,
        },
        ["set", "node", node, key, value] => OperatorAction::SetNode {
            node: node.parse().ok()?,
            key: key.to_owned(),
            value: value.to_owned(),
        },
        ["set", "formation", key, value] => {
            OperatorAction::SetFormation { key: key.to_owned(), value: value.to_owned(), force }
        }
        ["accept", "timeline", number, reason] => OperatorAction::AcceptTimeline {
            timeline: TimelineId(number.parse().ok()?),
            reason: reason.to_owned(),
            fenced,
        },
        ["upgrade", "finish"] => OperatorAction::FinishUpgrade,
        ["upgrade", "rollback"] => OperatorAction::RollBackUpgrade { allow_data_loss },
        ["site", "start"] => OperatorAction::StartSite,
        ["cancel"] => OperatorAction::Cancel { id: None },
        ["cancel", id] => OperatorAction::Cancel { id: Some(id.parse().ok()?) },
        ["pause"] => OperatorAction::Pause,
        ["resume"] if force => OperatorAction::WayBack { on: false },
        ["resume"] => OperatorAction::Resume,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_refused_advice_is_left_out() {
        for (text, expected) in [
            ("a is dead; start it, or run `pgtandem pause`", "a is dead; start it"),
            (
                "none (a: off; `pgtandem pause` helps; b: off; `pgtandem pause` too)",
                "none (a: off; b: off)",
            ),
            ("a: `pgtandem pause` helps; `pgtandem resume` too", "a; `pgtandem resume` too"),
            (
                "a; `pgtandem resume`, then `pgtandem pause`",
                "a; `pgtandem resume`, then `pgtandem pause`",
            ),
            ("the last `pgtandem pause` has failed", "the last `pgtandem pause` has failed"),
        ] {
            assert_eq!(without_advice(text, |command| command == "pause"), expected);
        }
    }
}
