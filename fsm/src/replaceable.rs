//! Whether a primary can be replaced without its consent (docs/internals/safety.md, rule 32). An election that has no
//! seal of the primary asks this, and so does everything that lets a primary serve without its lease or its keeper.
//!
//! Not here: an operator who accepts a loss, or states that the primary is fenced.

use crate::group::GroupRecord;
use crate::node::view::PersistedState;
use shared::goal::Assignment;
use shared::settings::GroupSettings;
use shared::site::DeclaredTerm;
use shared::size::ByteSize;
use shared::spec::SyncSpec;

/// The ways in which another server can become the primary, although this one has not reported its seal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replaceability {
    /// By an election that seals its standbys. It acknowledges no commit afterwards, even if it keeps running.
    pub by_seals: bool,
    /// By an election after its lease, which may lose so much. Only its keeper ends its commits.
    pub after_lease: Option<ByteSize>,
    /// By the other site, after the lease of its turn. Only its keeper ends its commits.
    pub by_other_site: bool,
}

impl Replaceability {
    /// As the monitor has it.
    pub fn of_record(record: &GroupRecord) -> Self {
        let turns =
            record.site.iter().flat_map(|site| [site.terms.of(site.number), site.claim.as_ref()]);
        Self::of(&record.specs, Some(&record.settings), turns.flatten())
    }

    /// As the keeper of a primary has it, whose commits wait by this spec.
    pub fn of_assignment(assignment: &Assignment, spec: Option<&SyncSpec>) -> Self {
        let has_others = assignment.members.len() > 1;
        let backup = if has_others { assignment.backup.as_deref() } else { None };
        let sites = assignment.site.iter();
        let turns = sites.flat_map(|site| [site.terms.of(site.number), site.claim.as_ref()]);
        Self::of(spec, backup.map(|backup| &backup.settings), turns.flatten())
    }

    fn of<'a>(
        specs: impl IntoIterator<Item = &'a SyncSpec>,
        settings: Option<&GroupSettings>,
        mut turns: impl Iterator<Item = &'a DeclaredTerm>,
    ) -> Self {
        Self {
            by_seals: !specs.into_iter().any(SyncSpec::is_asynchronous),
            after_lease: settings.and_then(|settings| settings.max_data_loss),
            by_other_site: turns.any(|turn| turn.active && turn.lease_ms.is_some()),
        }
    }
}

impl PersistedState {
    /// Whether this is a primary that the monitors replace if it only stops reporting, and that would continue to commit
    /// without its lease.
    pub fn is_replaced_after_lease(&self) -> bool {
        let spec = self.assignment.goal.spec();
        spec.is_some()
            && Replaceability::of_assignment(&self.assignment, spec).after_lease.is_some()
    }
}
