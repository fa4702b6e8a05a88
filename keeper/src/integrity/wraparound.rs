//! Names a wraparound of transaction IDs. No failover helps, since all nodes have the same ones.

use crate::clock;
use crate::server::LocalServer;
use fsm::Millis;

const INTERVAL_MS: u64 = 5000;
/// PostgreSQL begins to warn its clients at the same point.
const FEW_IDS: i64 = 37_000_000;

#[derive(Debug, Default)]
pub struct WraparoundWatch {
    asked_at: Option<Millis>,
    /// The oldest database, and the IDs that are left.
    oldest: Option<(String, i64)>,
}

impl WraparoundWatch {
    /// Only a primary is asked.
    pub async fn observe(&mut self, server: &LocalServer) {
        let now = clock::now();
        let is_early = self.asked_at.is_some_and(|at| now.since(at) < INTERVAL_MS);
        if is_early || server.written().is_none() {
            return;
        }
        let Some(session) = server.open_session() else { return };
        self.asked_at = Some(now);
        self.oldest = session.transaction_ids_left().await.ok();
    }

    pub fn is_exhausted(&self) -> bool {
        self.oldest.as_ref().is_some_and(|(_, left)| *left <= 0)
    }

    pub fn warning(&self) -> Option<String> {
        let (database, left) = self.oldest.as_ref().filter(|(_, left)| *left < FEW_IDS)?;
        let when =
            if *left > 0 { format!(" after {left} more transactions") } else { String::new() };
        Some(format!(
            "PostgreSQL refuses writes{when} to avoid a wraparound of transaction IDs: end old transactions, also prepared ones, drop unused replication slots, and run VACUUM in database {database}"
        ))
    }
}
