//! The change to HTTPS, and the replacement of the authority. Both wait for all keepers, so that none is ever without
//! a way to reach and verify its monitor.

use super::MonitorService;
use crate::error::store_failed;
use crate::https::HttpsUse;
use crate::store::{RecordStore, StoreEntry, StoreError};
use shared::api::ApiError;
use shared::ids::{FormationId, NodeId, NodeName};
use shared::report::ServedCertificate;

/// Whether a node is meant, according to the certificate that it has reported.
type NodeFilter = fn(&MonitorService, &FormationId, NodeId, Option<&ServedCertificate>) -> bool;

impl MonitorService {
    /// Continues with the stored use of HTTPS. A new `https://` address is only offered to the keepers of an existing
    /// cluster, which still use plain HTTP.
    pub(super) async fn open_https(&self, store: &RecordStore) -> Result<(), StoreError> {
        let stored = store.https_use().await?;
        let present = match stored {
            Some(HttpsUse::Possible) | None if self.https.is_advertised() => {
                if store.load().await?.iter().any(|group| !group.record.nodes.is_empty()) {
                    HttpsUse::Offered
                } else {
                    HttpsUse::Required
                }
            }
            Some(stored) => stored,
            None => HttpsUse::Possible,
        };
        if Some(present) != stored {
            store.set_https_use(present).await?;
        }
        Ok(())
    }

    /// Ends plain HTTP once all keepers use HTTPS. Returns the names of those that do not yet.
    pub async fn require_https(&self) -> Result<Vec<NodeName>, ApiError> {
        let store = self.store()?;
        let failed = |error: StoreError| store_failed(&error);
        if self.https.present() == HttpsUse::Required {
            return Ok(Vec::new());
        }
        if self.https.present() == HttpsUse::Possible {
            store.set_https_use(HttpsUse::Offered).await.map_err(failed)?;
            self.https.set(HttpsUse::Offered);
        }
        let uses_http: NodeFilter =
            |service, formation, id, _| !service.https.is_secure(formation, id);
        let waiting = self.nodes_with(uses_http).await?;
        if waiting.is_empty() {
            store.set_https_use(HttpsUse::Required).await.map_err(failed)?;
            self.https.set(HttpsUse::Required);
            tracing::info!("plain HTTP is only for health checks: all keepers use HTTPS");
        }
        Ok(waiting)
    }

    /// Begins to replace the authority, unless that has begun. Returns the names of the nodes that do not have a
    /// certificate of the new one yet.
    pub async fn replace_authority(&self) -> Result<Vec<NodeName>, ApiError> {
        let store = self.store()?;
        let _replacing = self.replacing.lock().await;
        if !self.certificate.is_being_replaced() {
            // With one of these, a thief would join and get the new key.
            self.access.revoke_those_of_monitors(store).await?;
            let replaced = async {
                store.add_authority().await?;
                self.certificate.open(store).await
            };
            replaced.await.map_err(|error: StoreError| store_failed(&error))?;
            tracing::info!("the CA is being replaced: all nodes get new certificates");
        }
        self.with_former_authority().await
    }

    /// Ends the trust in the former authority, unless a node still needs it. Returns the names of these nodes.
    pub async fn end_former_authority(&self) -> Result<Vec<NodeName>, ApiError> {
        let store = self.store()?;
        let _replacing = self.replacing.lock().await;
        if self.certificate.is_being_replaced() {
            let waiting = self.with_former_authority().await?;
            if !waiting.is_empty() {
                return Ok(waiting);
            }
            let removed = async {
                store.apply(&StoreEntry::FormerAuthoritiesRemoved).await?;
                self.certificate.open(store).await
            };
            removed.await.map_err(|error: StoreError| store_failed(&error))?;
            tracing::info!("the former CA is trusted no longer");
        }
        Ok(Vec::new())
    }

    /// The nodes and monitors that still need the former authority.
    async fn with_former_authority(&self) -> Result<Vec<NodeName>, ApiError> {
        let nodes = self.nodes_with(Self::trusts_others).await?;
        Ok([nodes, self.monitors_with_former_authority()].concat())
    }

    /// Whether a node trusts other authorities than it should.
    fn trusts_others(&self, _: &FormationId, _: NodeId, found: Option<&ServedCertificate>) -> bool {
        found.is_none_or(|found| found.authorities != self.certificate.fingerprints())
    }

    async fn nodes_with(&self, is_meant: NodeFilter) -> Result<Vec<NodeName>, ApiError> {
        let mut names = Vec::new();
        for (formation, group) in self.groups()? {
            let nodes: Vec<_> = group
                .inspect(|group| {
                    let certificate = |id| group.report(id).and_then(|it| it.certificate.clone());
                    let nodes = group.record.nodes.iter();
                    nodes.map(|(id, node)| (*id, node.name.clone(), certificate(*id))).collect()
                })
                .await?;
            let meant = nodes
                .into_iter()
                .filter(|(id, _, found)| is_meant(self, &formation, *id, found.as_ref()));
            names.extend(meant.map(|(_, name, _)| name));
        }
        Ok(names)
    }
}
