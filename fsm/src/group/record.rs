//! The durable record of a group (docs/internals/safety.md, rule 1). It is all that a monitor has after a restart.
//!
//! What the monitor observes of the nodes is in `view`.

mod application;
mod archive;
mod decision;
mod declarations;
mod leases;
mod node;
mod numbers;
mod operation;
mod other_monitor;
pub mod phase;
mod site;
mod standby_cluster;
mod standbys;
mod stored;
mod upgrade;

pub use application::PendingApplication;
pub use archive::{ArchiveRecord, TaskRecord};
pub use decision::{ActionOrigin, EventNote, GroupDecision};
pub use declarations::DeclarationRecord;
pub use node::NodeRecord;
pub use numbers::{SKIPPED_AT_START, SkippedNumbers};
pub use operation::{OperationKind, OperationRecord};
pub use other_monitor::OtherMonitor;
pub use phase::{ElectionKind, ElectionStage, ElectionState, GroupPhase, LossAccepted};
pub use site::SiteRecord;
pub use standby_cluster::{SiteTakeover, StandbyCluster};

use serde::{Deserialize, Serialize};
use shared::Timestamp;
use shared::api::{NodeIdentity, OperationResult, SiteKey};
use shared::goal::AssignmentVersion;
use shared::history::{Lineage, LineageEntry};
use shared::ids::{
    Epoch, FormationId, Gen, GroupId, NodeId, NodeName, Revision, SystemIdentifier, Ticket,
    TimelineId,
};
use shared::lsn::LogPosition;
use shared::pgsettings::PostgresSettings;
use shared::settings::GroupSettings;
use shared::spec::{InvalidSpec, SyncSpec};
use shared::upgrade::GroupVersions;
use std::collections::{BTreeMap, BTreeSet};

/// The durable state of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct GroupRecord {
    /// See `stored`.
    #[serde(skip_deserializing)]
    pub format: stored::RecordFormat,
    /// The formation.
    pub formation: FormationId,
    /// The group within it.
    pub group: GroupId,
    /// Raised by every decision. The store refuses a decision that was based on an older revision.
    pub revision: Revision,
    /// The election term (rule 2).
    pub ticket: Ticket,
    /// The newest epoch decided.
    pub epoch: Epoch,
    /// The primary of that epoch, or the node that is being promoted.
    pub primary: Option<NodeId>,
    /// The end of its log when it was elected; `None` for the first primary, and after an election by an earlier
    /// release.
    #[serde(default)]
    pub elected_at: Option<LogPosition>,
    /// Every spec that may be in force, oldest first.
    pub specs: Vec<SyncSpec>,
    /// The newest confirmed spec.
    pub confirmed: Option<Gen>,
    /// The generation that the next spec gets.
    pub next_generation: Gen,
    /// The epochs and their timelines.
    pub lineage: Lineage,
    /// The highest timeline number reserved or seen (rule 8).
    pub highest_timeline: TimelineId,
    /// The PostgreSQL cluster of this group.
    pub system_identifier: Option<SystemIdentifier>,
    /// The phase of the state machine.
    #[serde(flatten, with = "phase::stored")]
    pub phase: GroupPhase,
    /// The nodes.
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    /// The id that the next node gets.
    pub next_node: NodeId,
    /// The formation's settings.
    pub settings: GroupSettings,
    /// The PostgreSQL settings that the operator has set.
    #[serde(default)]
    pub postgres: PostgresSettings,
    /// The current operation.
    pub operation: Option<OperationRecord>,
    /// The most recently finished operations, oldest first.
    pub finished: Vec<OperationResult>,
    /// The id that the next operation gets.
    pub next_operation: u64,
    /// The id that the next event gets.
    pub next_event: u64,
    /// The record cannot be trusted: it is an old copy, or the empty record of a monitor that has lost its own. No
    /// assignment and no lease is based on it until [`crate::recovery`] has rebuilt it from the keepers' saved state
    /// (rule 14).
    #[serde(rename = "regressed")]
    pub quarantined: bool,
    /// The nodes that were dropped, with their secrets. Only these must stop permanently.
    #[serde(default)]
    pub dropped: BTreeMap<NodeId, String>,
    /// While this is set, nodes are promoted only at an operator's request.
    #[serde(default)]
    pub paused: Option<AutomationPause>,
    /// The longest lease from an earlier setting that a primary may still hold, in milliseconds; 0 if none is longer
    /// than the current setting.
    #[serde(default)]
    pub earlier_lease_ms: u64,
    /// The numbers that were skipped at the most recent starts of the monitor, oldest first (rule 18).
    #[serde(default)]
    pub skipped: Vec<SkippedNumbers>,
    /// Two standbys have been available at once. If no number is configured, each commit then waits for one standby,
    /// even if none is available.
    pub demands_standby: bool,
    /// The nodes that report to another monitor and have not reported to this one since.
    #[serde(default)]
    pub other_monitors: BTreeMap<NodeId, OtherMonitor>,
    /// Set if the group takes turns with one at another site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<SiteRecord>,
    /// Set once a keeper has reported an archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<Box<ArchiveRecord>>,
    /// See [`shared::report::MonitorRank::founded`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub founded: u64,
    /// The quarantine began with a rescue. The monitors that it replaced may still run, with the nodes that do not report.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rescued: bool,
    /// Set while the primary creates an application.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application: Option<Box<PendingApplication>>,
    /// Major upgrades.
    #[serde(default, skip_serializing_if = "GroupVersions::is_default")]
    pub versions: GroupVersions,
    /// Set once a declaration was applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared: Option<std::sync::Arc<DeclarationRecord>>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Automatic failover is switched off.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AutomationPause {
    /// When it was switched off.
    pub since: Timestamp,
    /// The rule that would begin an election without the pause, as long as its condition holds.
    pub withheld: Option<String>,
    /// The keepers leave their servers to another manager, so a primary that seems to have failed may still commit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_way_back: bool,
}

impl AutomationPause {
    pub(crate) fn begin(since: Timestamp) -> Self {
        Self { since, withheld: None, is_way_back: false }
    }
}

/// A record that violates an invariant, because of a damaged store or a bug.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRecord {
    /// An invalid spec.
    #[error("spec generation {generation}: {source}")]
    Spec {
        /// Its generation.
        generation: Gen,
        /// The violated condition.
        source: InvalidSpec,
    },
    /// The generations are not in order.
    #[error("spec generations are not rising below {0}")]
    Generations(Gen),
    /// The phase needs a primary, and the record has none.
    #[error("phase {0} without a primary")]
    NoPrimary(&'static str),
    /// A spec belongs to an epoch that has not begun.
    #[error("spec of epoch {0}, which has not been decided")]
    FutureEpoch(Epoch),
    /// Two lineage entries have the same timeline or epoch.
    #[error("timeline {0} stands twice in the lineage")]
    Lineage(TimelineId),
}

impl GroupRecord {
    /// The record of a group without nodes.
    pub fn new(formation: FormationId, group: GroupId, settings: GroupSettings) -> Self {
        Self {
            format: stored::RecordFormat::default(),
            formation,
            group,
            revision: Revision(1),
            ticket: Ticket(0),
            epoch: Epoch(0),
            primary: None,
            elected_at: None,
            specs: Vec::new(),
            confirmed: None,
            next_generation: Gen(1),
            lineage: Lineage::default(),
            highest_timeline: TimelineId(0),
            system_identifier: None,
            phase: GroupPhase::Forming,
            nodes: BTreeMap::new(),
            next_node: NodeId(1),
            settings,
            postgres: PostgresSettings::default(),
            operation: None,
            finished: Vec::new(),
            next_operation: 1,
            next_event: 1,
            quarantined: false,
            dropped: BTreeMap::new(),
            paused: None,
            earlier_lease_ms: 0,
            skipped: Vec::new(),
            demands_standby: false,
            other_monitors: BTreeMap::new(),
            site: None,
            archive: None,
            application: None,
            founded: 0,
            is_rescued: false,
            versions: GroupVersions::default(),
            declared: None,
        }
    }

    /// The record of a standby cluster without nodes, at the site `name`.
    #[must_use]
    pub fn following(self, name: String, key: &SiteKey) -> Self {
        let (number, terms) = (key.number.other(), key.terms.clone());
        Self {
            system_identifier: Some(key.system_identifier),
            phase: GroupPhase::Following(StandbyCluster::of(key.site.clone())),
            site: Some(SiteRecord { name, number, terms, ..SiteRecord::default() }),
            ..self
        }
    }

    /// Set if the group replays the archive of another cluster.
    pub fn standby_cluster(&self) -> Option<&StandbyCluster> {
        if let GroupPhase::Following(cluster) = &self.phase { Some(cluster) } else { None }
    }

    pub(crate) fn standby_cluster_mut(&mut self) -> Option<&mut StandbyCluster> {
        if let GroupPhase::Following(cluster) = &mut self.phase { Some(cluster) } else { None }
    }

    /// Whether it does.
    pub fn is_following(&self) -> bool {
        self.standby_cluster().is_some()
    }

    /// Whether its primary is one that pgtandem does not manage (rule 31).
    pub fn follows_outside(&self) -> bool {
        self.standby_cluster().is_some_and(|cluster| cluster.is_outside)
    }

    /// Whether `setup undo` has begun.
    pub fn is_on_way_back(&self) -> bool {
        self.paused.as_ref().is_some_and(|pause| pause.is_way_back)
    }

    /// The record of a group whose record was lost. It stays in quarantine until enough keepers have reported.
    pub fn lost(formation: FormationId, group: GroupId, settings: GroupSettings) -> Self {
        Self { quarantined: true, ..Self::new(formation, group, settings) }
    }

    /// Raises the record's rank above `earlier`, and by the time above that of any other record made before.
    #[must_use]
    pub fn founded_after(self, earlier: u64, now: Timestamp) -> Self {
        let now = u64::try_from(now.timestamp_millis()).unwrap_or_default();
        Self { founded: now.max(earlier.saturating_add(1)), ..self }
    }

    /// Why the record is in quarantine.
    pub fn quarantine(&self) -> Option<&'static str> {
        let why = if self.epoch == Epoch(0) {
            "this monitor has no record of the cluster"
        } else if self.is_rescued {
            "this monitor was rescued, and may lack later decisions"
        } else {
            "this monitor's database is an old copy: keepers know later decisions"
        };
        self.quarantined.then_some(why)
    }

    /// Checks the invariants, both before a record is stored and after it is read.
    pub fn validate(&self) -> Result<(), InvalidRecord> {
        let mut last = None;
        for spec in &self.specs {
            spec.validate()
                .map_err(|source| InvalidRecord::Spec { generation: spec.generation, source })?;
            if last.is_some_and(|last| last >= spec.generation)
                || spec.generation >= self.next_generation
            {
                return Err(InvalidRecord::Generations(self.next_generation));
            }
            if spec.epoch > self.epoch {
                return Err(InvalidRecord::FutureEpoch(spec.epoch));
            }
            last = Some(spec.generation);
        }
        match self.phase {
            GroupPhase::Serving | GroupPhase::Promoting if self.primary.is_none() => {
                return Err(InvalidRecord::NoPrimary(self.phase.stored_name()));
            }
            GroupPhase::Forming
            | GroupPhase::Following(_)
            | GroupPhase::Serving
            | GroupPhase::Promoting
            | GroupPhase::Electing(_)
            | GroupPhase::Forwarding { .. } => {}
        }
        let mut timelines = BTreeSet::new();
        for entry in &self.lineage.0 {
            if !timelines.insert(entry.timeline) {
                return Err(InvalidRecord::Lineage(entry.timeline));
            }
        }
        Ok(())
    }

    /// The version of the assignments that are based on this record.
    pub fn order(&self) -> AssignmentVersion {
        AssignmentVersion {
            ticket: self.ticket,
            generation: self.newest_spec().map_or(Gen(0), |s| s.generation),
        }
    }

    /// The newest spec.
    pub fn newest_spec(&self) -> Option<&SyncSpec> {
        self.specs.last()
    }

    /// The newest spec that is known to be in force.
    pub fn confirmed_spec(&self) -> Option<&SyncSpec> {
        self.specs.iter().find(|spec| Some(spec.generation) == self.confirmed)
    }

    /// Whether the current primary has applied a sync spec. Before that it acknowledges no commit.
    pub fn has_taken_writes(&self) -> bool {
        let is_confirmed = |spec: &SyncSpec| Some(spec.generation) == self.confirmed;
        self.specs.iter().any(|spec| spec.epoch == self.epoch && is_confirmed(spec))
    }

    /// Whether the newest spec is known to be in force.
    pub fn is_sync_settled(&self) -> bool {
        self.newest_spec().is_some_and(|spec| self.confirmed == Some(spec.generation))
    }

    /// A node's name, or its id if it has left.
    pub fn name_of(&self, id: NodeId) -> String {
        self.nodes.get(&id).map_or_else(|| format!("node {id}"), |node| node.name.to_string())
    }

    /// The names of nodes, for use in a sentence.
    pub fn names_of(&self, ids: &BTreeSet<NodeId>) -> String {
        let names: Vec<_> = ids.iter().map(|id| self.name_of(*id)).collect();
        names.join(", ")
    }

    /// A spec with node names instead of `application_name`s.
    pub fn describe_spec(&self, spec: &SyncSpec) -> String {
        if spec.is_asynchronous() {
            return "asynchronous".to_owned();
        }
        format!("ANY {} ({})", spec.required, self.names_of(&spec.standbys))
    }

    /// The primary's name.
    pub fn primary_name(&self) -> Option<NodeName> {
        self.primary.and_then(|id| self.nodes.get(&id)).map(|node| node.name.clone())
    }

    /// The node with this name.
    pub fn node_named(&self, name: &NodeName) -> Option<(NodeId, &NodeRecord)> {
        self.nodes.iter().find(|(_, node)| node.name == *name).map(|(id, node)| (*id, node))
    }

    /// The identity that the node's keeper must prove.
    pub fn identity_of(&self, id: NodeId) -> Option<NodeIdentity> {
        let secret = self.nodes.get(&id)?.secret.clone();
        Some(NodeIdentity { formation: self.formation.clone(), node_id: id, secret })
    }

    /// The lineage entry of the newest epoch.
    pub fn present_timeline(&self) -> Option<&LineageEntry> {
        self.lineage.entry(self.epoch)
    }

    /// Whether the primary is the first of the group, so that no other node can have its data.
    pub fn is_first_epoch(&self) -> bool {
        self.lineage.0.first().is_some_and(|first| first.epoch == self.epoch)
    }

    /// Raises the ticket above both `ticket` and the current one. Seals carry the ticket of their election, so a
    /// running election chooses again.
    pub(crate) fn raise_ticket_above(&mut self, ticket: Ticket) {
        self.ticket = self.ticket.max(ticket).next();
        self.choose_again();
    }

    /// Makes an election choose again if it had already chosen a candidate.
    pub(crate) fn choose_again(&mut self) {
        if let GroupPhase::Forwarding { election, .. } = &self.phase {
            self.phase = GroupPhase::Electing(election.clone());
        }
    }
}
