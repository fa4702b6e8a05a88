//! Detects a primary that runs with another `synchronous_standby_names` than the managed file has (rule 9).

use crate::node::{LocalNode, managed};
use fsm::node::SyncProgress;
use postgres::config::{self, ManagedConfig};
use postgres::session::SessionError;

const NAME: &str = "synchronous_standby_names";

impl LocalNode {
    /// `names` is the value of the server. Its source is queried only if it differs, since that query is slow. If it is
    /// the managed file, a reload is under way.
    pub(in crate::node) async fn check_sync_set(
        &mut self,
        managed: Option<&ManagedConfig>,
        names: &str,
    ) -> Result<(), SessionError> {
        let Some(found) = managed.filter(|found| found.setting(NAME) != Some(names)) else {
            return Ok(());
        };
        // With the blocking value in the file, the steps of rule 9 are still to come.
        if managed::read(found).spec.is_none() {
            return Ok(());
        }
        let source = self.session().await?.setting(NAME).await?.and_then(|row| row.source_file);
        if source.is_some_and(|file| file.ends_with(config::FILE)) {
            return Ok(());
        }
        tracing::warn!(node.id = self.id.0, "{NAME} was changed to '{names}' outside pgtandem");
        (self.seen.sync, self.seen.is_overridden) = (SyncProgress::Overridden, true);
        Ok(())
    }

    /// For the status.
    pub fn sync_set_warning(&self) -> Option<String> {
        self.seen.is_overridden.then(|| {
            format!(
                "{NAME} was changed outside pgtandem.conf, so commits may be on this node alone; the keeper is putting the sync set in force again"
            )
        })
    }
}
