//! The standbys that commits waited for before the adoption. They get their keepers after the primary, so its first spec
//! is asynchronous. Until the next one, commits wait for as many standbys as before, under their old names or their new
//! ones. That is stricter than the monitor's record, so no election relies on it.

use super::LocalMember;
use postgres::session::primary::WalsenderRow;
use serde::{Deserialize, Serialize};
use shared::ids::Epoch;
use shared::spec::SyncSpec;

/// The standbys that were connected and could confirm commits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedSync {
    /// It ends with this epoch at the latest.
    pub epoch: Epoch,
    pub required: usize,
    pub names: Vec<String>,
}

impl LocalMember {
    /// `None` once the operator has accepted asynchronous commits.
    pub fn adopted_sync(&self) -> Option<&AdoptedSync> {
        let (adopted, assignment) = (self.state().adopted_sync.as_ref()?, self.assignment().ok()?);
        let is_accepted = assignment.backup.as_ref().is_some_and(|it| {
            it.settings.number_sync_standbys == Some(0) || it.settings.max_data_loss.is_some()
        });
        (adopted.epoch == assignment.epoch && !is_accepted).then_some(adopted)
    }

    /// The value of `synchronous_standby_names` under this spec.
    pub fn sync_setting(&self, spec: &SyncSpec) -> String {
        let (Some(adopted), true) = (self.adopted_sync(), spec.is_asynchronous()) else {
            return spec.setting();
        };
        let backup = self.assignment().ok().and_then(|it| it.backup.as_ref());
        let nodes = backup.into_iter().flat_map(|it| &it.nodes);
        let members = nodes
            .filter(|(id, node)| **id != self.id() && node.preferences.replication_quorum)
            .map(|(id, _)| id.application_name());
        let former = adopted.names.iter().map(|name| format!("\"{}\"", name.replace('"', "\"\"")));
        let names: Vec<_> = former.chain(members).collect();
        format!("ANY {} ({})", adopted.required, names.join(", "))
    }
}

impl AdoptedSync {
    pub fn is_met_by(&self, senders: &[WalsenderRow]) -> bool {
        let confirms = |it: &&WalsenderRow| it.state == "streaming" && it.sync_priority > 0;
        senders.iter().filter(confirms).count() >= self.required
    }

    pub fn warning(&self) -> String {
        format!(
            "as before the adoption, commits wait for {} of {} or of the new standbys, and there is no automatic failover: start the keepers of the standbys, or end that wait with `pgtandem set formation number-sync-standbys 0`",
            self.required,
            self.names.join(", ")
        )
    }
}
