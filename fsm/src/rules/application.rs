//! The end of `pgtandem app create`.

use super::{RuleChange, RuleContext};
use crate::pgsettings::access_rules::{is_same_rule, rules_of};
use shared::api::OperationOutcome;
use shared::backup::TaskProgress;
use shared::event::EventKind;

/// The access rules come last, so that a failed request admits no existing role.
pub(super) fn application_done(context: &RuleContext<'_>) -> Option<RuleChange> {
    let (group, record) = (&context.group, context.group.record);
    let pending = record.application.as_ref()?;
    let reported =
        record.primary.and_then(|id| group.report(id)?.readiness.as_ref()?.application.as_ref());
    let mut next = record.clone();
    let (outcome, reason) =
        match reported.filter(|it| it.id == pending.accepted.id).map(|it| &it.progress) {
            Some(TaskProgress::Done { text, .. }) => {
                for rule in &pending.rules {
                    if !next.postgres.hba.iter().any(|known| is_same_rule(known, rule)) {
                        next.postgres.hba.push(rule.clone());
                        next.postgres.revision =
                            record.revision.max(record.postgres.revision).next();
                    }
                }
                match rules_of(&next.postgres.hba, &pending.login.user).join(", ") {
                    own if own.is_empty() => (OperationOutcome::Done, text.clone()),
                    own => (OperationOutcome::Done, format!("{text}; its access rules: {own}")),
                }
            }
            Some(TaskProgress::Failed { text }) => (OperationOutcome::Failed, text.clone()),
            None if record.is_following() => {
                (OperationOutcome::Failed, "this site is no longer the active one".to_owned())
            }
            Some(TaskProgress::Running { .. }) | None => return None,
        };
    next.end_application(outcome, &reason, group.now);
    let evidence = serde_json::json!({ "id": pending.accepted.id, "outcome": outcome });
    Some(RuleChange {
        next,
        notes: vec![context.note(EventKind::Operation, reason).evidence(evidence)],
    })
}
