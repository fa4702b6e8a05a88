//! Whether a node has what it needs to take over: the findings of its keeper, the logins of the other nodes, and the
//! comparison with the primary.
//!
//! A failed condition lowers the rank of a node and changes the prediction. It never excludes a node, since a primary
//! that lacks something is better than none.

use super::detector::NodeHealth;
use super::snapshot::GroupSnapshot;
use shared::ids::NodeId;
use shared::report::{FailedCondition, NodeReadiness, ReadyCondition, RuleDigest, ServerFeatures};
use std::collections::BTreeMap;

impl<'a> GroupSnapshot<'a> {
    /// `None` before the first report.
    pub(crate) fn readiness(&self, id: NodeId) -> Option<&'a NodeReadiness> {
        self.report(id)?.readiness.as_deref()
    }

    /// The conditions that a node does not meet.
    pub fn failed_conditions(&self, id: NodeId) -> Vec<FailedCondition> {
        // What a kept node has reported is about the old version.
        let Some(node) = self.node(id).filter(|_| !self.record.versions.keeps(id)) else {
            return Vec::new();
        };
        let mut failed = self.readiness(id).map_or_default(|it| it.failed.clone());
        for (from, error) in &node.failed_logins {
            failed.push(ReadyCondition::Logins.fails(format!(
                "{} cannot log in at {}:{}, and so could not follow it: {error}; check that address, the firewall and pg_hba.conf",
                self.record.name_of(*from),
                node.host,
                node.port
            )));
        }
        failed.extend(self.balancer_condition(id));
        if let Some((primary, theirs, own)) = self.features_beside_primary(id) {
            failed.extend(lacking_settings(&primary, theirs, own));
            failed.extend(lacking_rule(&primary, &theirs.rules, &own.rules));
        }
        failed
    }

    /// The first failed condition with which a node can be neither promoted nor attached to another primary.
    pub(crate) fn blocking_condition(&self, id: NodeId) -> Option<&'a FailedCondition> {
        let blocking = [
            ReadyCondition::Reload,
            ReadyCondition::Roles,
            ReadyCondition::State,
            ReadyCondition::Programs,
        ];
        let blocks = |it: &&FailedCondition| blocking.iter().any(|c| c.as_str() == it.condition);
        self.readiness(id)?.failed.iter().find(blocks)
    }

    /// What a node has lost of its databases. A copy of it would lack that too.
    pub(crate) fn lost_files(&self, id: NodeId) -> Option<&'a FailedCondition> {
        let failed = &self.readiness(id)?.failed;
        failed.iter().find(|it| it.condition == ReadyCondition::Files.as_str())
    }

    /// A warning about access rules that a standby has in addition to those of the primary.
    pub(crate) fn further_rule(&self, id: NodeId) -> Option<String> {
        let (primary, theirs, own) = self.features_beside_primary(id)?;
        if first_missing(&theirs.rules, &own.rules).is_some() {
            return None;
        }
        let line = first_missing(&own.rules, &theirs.rules)?;
        Some(format!(
            "its access rules differ from those of {primary}, which lacks line {line} of this node's pg_hba.conf; `pgtandem hba add` sets a rule on all nodes"
        ))
    }

    /// The name and the features of the primary, and the features of another node.
    fn features_beside_primary(
        &self,
        id: NodeId,
    ) -> Option<(String, &'a ServerFeatures, &'a ServerFeatures)> {
        let primary = self.record.primary.filter(|primary| *primary != id)?;
        let (theirs, own) = (self.readiness(primary)?, self.readiness(id)?);
        let (theirs, own) = (theirs.features.as_ref()?, own.features.as_ref()?);
        Some((self.record.name_of(primary), theirs, own))
    }

    /// The nodes that cannot log in at this one, with their errors. A failure begins to count only if the node was up
    /// during both attempts and is no overloaded primary. It counts until a login succeeds.
    pub(crate) fn failed_logins(&self, at: NodeId) -> BTreeMap<NodeId, String> {
        let failure = |from: NodeId| {
            let login = self.readiness(from)?.logins.iter().find(|login| login.at == at)?;
            let began = self.view.nodes.get(&from)?.reported_at.minus(login.age_ms);
            // A stream shows that both of its ends are up.
            let standby = if self.record.primary == Some(at) { from } else { at };
            let up_since = self.view.nodes.get(&standby)?.streaming_since;
            let was_up = up_since.is_some_and(|since| since < began)
                && self.health(at) == NodeHealth::Good
                && !self.is_overloaded_primary(at)
                && self.report(at)?.postgres.running;
            let is_known = self.node(at)?.failed_logins.contains_key(&from);
            ((was_up || is_known) && !self.is_dead(from)).then(|| (from, login.error.clone()))
        };
        self.ids().filter_map(failure).collect()
    }

    /// Whether the record lacks a change of the failed logins at this node.
    pub(crate) fn logins_have_changed(&self, at: NodeId) -> bool {
        let known = self.node(at).map(|node| node.failed_logins.keys());
        known.is_some_and(|known| !known.eq(self.failed_logins(at).keys()))
    }
}

fn lacking_settings(
    primary: &str,
    theirs: &ServerFeatures,
    own: &ServerFeatures,
) -> Option<FailedCondition> {
    let mut lacking = Vec::new();
    if theirs.decodes && !own.decodes {
        lacking.push("wal_level = logical".to_owned());
    }
    if theirs.archives && !own.archives {
        lacking.push("archive_mode".to_owned());
    }
    if own.read_only && !theirs.read_only {
        lacking.push("default_transaction_read_only = off".to_owned());
    }
    if own.workers < theirs.workers {
        lacking.push(format!("max_logical_replication_workers = {}", theirs.workers));
    }
    let libraries = theirs.preloads.iter().filter(|library| !own.preloads.contains(library));
    lacking.extend(libraries.map(|library| format!("{library} in shared_preload_libraries")));
    (!lacking.is_empty()).then(|| {
        ReadyCondition::Settings.fails(format!(
            "it runs without what {primary} has: {}; set that for all nodes with `pgtandem config`, and restart this one if that needs it",
            lacking.join(", ")
        ))
    })
}

fn lacking_rule(
    primary: &str,
    theirs: &[RuleDigest],
    own: &[RuleDigest],
) -> Option<FailedCondition> {
    let line = first_missing(theirs, own)?;
    Some(ReadyCondition::AccessRules.fails(format!(
        "it lacks the access rule in line {line} of pg_hba.conf on {primary}, or has it in another order, so it may reject applications as the primary; `pgtandem hba add` sets a rule on all nodes"
    )))
}

/// The line of the first of the `wanted` rules that `present` does not have in the same order. A repeated rule never
/// matches, so it does not count.
fn first_missing(wanted: &[RuleDigest], present: &[RuleDigest]) -> Option<u32> {
    let mut present = present.iter();
    let mut seen = std::collections::BTreeSet::new();
    let mut wanted = wanted.iter().filter(|rule| seen.insert(rule.1));
    wanted.find(|rule| !present.any(|own| own.1 == rule.1)).map(|rule| rule.0)
}
