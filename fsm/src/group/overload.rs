//! A server whose sessions compete for the processors is slow. It has not failed, and no firewall is in its way.

use super::snapshot::GroupSnapshot;
use shared::ids::NodeId;

/// The cause and the remedy.
pub(crate) const OVERLOAD: &str = "far more of its sessions compute than it has processors; look for slow queries in pg_stat_activity, or use fewer connections";

impl GroupSnapshot<'_> {
    pub(crate) fn is_overloaded(&self, id: NodeId) -> bool {
        let Some(report) = self.report(id) else { return false };
        report.failed.is_none()
            && report.service.as_ref().is_some_and(|service| service.is_overloaded)
    }
}
