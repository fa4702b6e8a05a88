//! Changes of the access rules for all nodes. They share the revision of the PostgreSQL settings.

use crate::group::record::{EventNote, PendingApplication};
use crate::operations::context::{RequestContext, RequestReply};
use crate::pgsettings::access_rules::{MOST_RULES, application_rules, check_rule, rules_of};
use crate::pgsettings::secrecy::shown_rule;
use serde_json::json;
use shared::api::{ApiError, ErrorReason, OperationOutcome};
use shared::application::ApplicationLogin;
use shared::event::EventKind;
use shared::ids::Revision;

impl RequestContext<'_> {
    pub(super) fn set_access_rules(
        &self,
        rules: &[String],
        if_revision: Option<Revision>,
        by: Option<&str>,
    ) -> Result<RequestReply, ApiError> {
        self.has_settings_of(if_revision)?;
        let (before, after) = (&self.group.record.postgres.hba, checked(rules)?);
        if after == *before {
            return Ok(self.already("the access rules are so already"));
        }
        let note = note(before, &after, by);
        let mut next = self.group.record.clone();
        next.postgres.hba = after;
        next.postgres.revision = self.next_settings_revision();
        Ok(self.done(next, note))
    }

    /// Whichever node is the primary creates the role and the database.
    pub(super) fn create_application(
        &self,
        login: &ApplicationLogin,
        from: &[String],
    ) -> Result<RequestReply, ApiError> {
        let (record, bad) =
            (self.group.record, |why: String| ApiError::new(ErrorReason::BadValue, why));
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "+/=$:".contains(c);
        if !login
            .verifier
            .strip_prefix("SCRAM-SHA-256$")
            .is_some_and(|rest| rest.len() < 256 && rest.chars().all(is_plain))
        {
            return Err(bad("the verifier is not one of SCRAM-SHA-256".to_owned()));
        }
        self.has_primary()?;
        let primary = record.primary.ok_or_else(crate::operations::context::no_primary_yet)?;
        let has_tls = self.group.node(primary).is_some_and(|node| node.certified.postgres);
        // The default would widen the access that an existing role has.
        let has_rules = login.must_exist || !rules_of(&record.postgres.hba, &login.user).is_empty();
        let rules = if from.is_empty() && has_rules {
            Vec::new()
        } else {
            application_rules(login, from, has_tls).map_err(bad)?
        };
        checked(&[record.postgres.hba.as_slice(), &rules].concat())?;
        if let Some(id) = record.application.as_ref().map(|other| other.accepted.id) {
            let message = format!(
                "operation {id} (app create) is in progress; `pgtandem cancel {id}` ends it"
            );
            return Err(ApiError::new(ErrorReason::Busy, message));
        }
        let (id, mut next) = (record.next_operation, record.clone());
        let reason = if login.must_exist {
            format!("changing the password of the role {}", login.user)
        } else {
            format!("creating the role {} and the database {}", login.user, login.database)
        };
        let accepted = self.result(id, OperationOutcome::Accepted, reason.clone());
        next.application =
            Some(Box::new(PendingApplication { accepted, login: login.clone(), rules }));
        next.next_operation += 1;
        Ok(self.continued(next, id, EventNote::new(EventKind::Operation, "operator", reason)))
    }
}

pub(super) fn checked(rules: &[String]) -> Result<Vec<String>, ApiError> {
    let bad = |message| ApiError::new(ErrorReason::BadValue, message);
    if rules.len() > MOST_RULES {
        return Err(bad(format!(
            "at most {MOST_RULES} rules are possible: use networks and groups"
        )));
    }
    let check = |(number, rule): (usize, &String)| {
        check_rule(rule).map_err(|why| bad(format!("rule {number}: {why}")))
    };
    (1..).zip(rules).map(check).collect()
}

pub(super) fn note(before: &[String], after: &[String], by: Option<&str>) -> EventNote {
    let only_in = |word: &str, one: &[String], other: &[String]| -> Vec<_> {
        let rules = one.iter().filter(|rule| !other.contains(rule));
        rules.map(|rule| format!("{word} '{}'", shown_rule(rule))).collect()
    };
    let changes = [only_in("added", after, before), only_in("removed", before, after)].concat();
    let changes = if changes.is_empty() { "reordered".to_owned() } else { changes.join(", ") };
    let who = by.map_or_default(|by| format!(", by {by}"));
    let reason = format!("access rules of all nodes: {changes}{who}");
    let [before, after] =
        [before, after].map(|rules| rules.iter().map(|it| shown_rule(it)).collect::<Vec<_>>());
    EventNote::new(EventKind::PostgresSetting, "operator", reason)
        .evidence(json!({ "name": "hba", "by": by, "before": before, "after": after }))
}
