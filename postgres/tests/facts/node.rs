//! A server: its changing settings, its processes, and frequent queries.

use crate::harness::{
    LIMIT, SUPERUSER, SealSigns, clone, configure, connect, eventually, source, start, stop,
};
use crate::stage::POLL;
use postgres::instance::ServerInstance;
use postgres::postmaster::{Postmaster, ServerSignal};
use postgres::session::primary::WalsenderRow;
use postgres::session::{PostgresSession, SessionTarget};
use shared::ids::NodeId;
use shared::lsn::Lsn;
use std::collections::BTreeMap;

/// A node of a group: a server with a member name.
pub struct FactNode {
    pub id: NodeId,
    pub instance: ServerInstance,
    pub server: Postmaster,
    settings: BTreeMap<String, String>,
}

impl FactNode {
    /// Starts an instance with these settings.
    pub async fn begin(id: NodeId, instance: ServerInstance, settings: &[(&str, &str)]) -> Self {
        let settings = owned(settings);
        write(&instance, &settings);
        let server = start(&instance).await;
        Self { id, instance, server, settings }
    }

    /// Copies `upstream` and starts the copy as its standby.
    pub async fn copy(id: NodeId, instance: ServerInstance, upstream: &Self) -> Self {
        let name = id.application_name();
        clone(&upstream.instance, &instance, &name, "").await;
        let conninfo = source(&upstream.instance).conninfo(&name, &[]);
        Self::begin(id, instance, &[("primary_conninfo", &conninfo)]).await
    }

    /// The name of its walreceiver, which is used in the specs.
    pub fn name(&self) -> String {
        self.id.application_name()
    }

    /// The target for connections.
    pub fn target(&self) -> SessionTarget {
        SessionTarget::socket(&self.instance, SUPERUSER, "postgres")
    }

    /// A new connection.
    pub async fn connect(&self) -> PostgresSession {
        with_tables(connect(&self.instance).await).await
    }

    /// Changes only the file.
    pub fn write(&mut self, settings: &[(&str, &str)]) {
        self.settings.extend(owned(settings));
        write(&self.instance, &self.settings);
    }

    /// Changes the file, reloads, and waits until a new connection shows the change. Every process was signalled by
    /// then, but need not have reloaded. Times have the setting's own unit.
    pub async fn apply(&mut self, settings: &[(&str, &str)]) {
        self.write(settings);
        self.server.signal(ServerSignal::Reload).unwrap();
        for (name, value) in settings {
            eventually("a new connection shows the file", async || {
                let shown = self.connect().await.setting(name).await.unwrap().unwrap().value;
                if shown == *value { Ok(()) } else { Err(format!("{name} = '{shown}'")) }
            })
            .await;
        }
    }

    /// [`Self::apply`] for the sync spec.
    pub async fn apply_spec(&mut self, spec: &str) {
        self.apply(&[("synchronous_standby_names", spec)]).await;
    }

    /// Makes it follow `upstream` through a slot, only in its file.
    pub fn follow(&mut self, upstream: &Self, slot: &str) {
        let conninfo = source(&upstream.instance).conninfo(&self.name(), &[]);
        self.write(&[("primary_conninfo", &conninfo), ("primary_slot_name", slot)]);
    }

    pub async fn start(&mut self) {
        self.server = start(&self.instance).await;
    }

    pub async fn stop(&self, signal: ServerSignal) {
        stop(&self.server, signal).await;
    }

    /// Promotes it and waits for the end of recovery.
    pub async fn promote(&self) {
        let session = self.connect().await;
        self.server.promote().await.unwrap();
        eventually("the promotion", async || {
            let recovery = session.recovery().await.unwrap();
            if recovery.in_recovery { Err("in recovery".to_owned()) } else { Ok(()) }
        })
        .await;
    }

    /// The flush position of a primary.
    pub async fn flushed(&self) -> Lsn {
        self.connect().await.flush_lsn().await.unwrap()
    }

    /// The flush position of its walreceiver.
    pub async fn received(&self) -> Option<Lsn> {
        self.connect().await.recovery().await.unwrap().receive_lsn
    }

    /// Waits until `standby` streams and has flushed all present WAL.
    pub async fn streams_to(&self, standby: &Self) {
        let end = self.flushed().await;
        self.sees(standby, "all flushed", |row| {
            row.state == "streaming" && row.flush_lsn.is_some_and(|flushed| flushed >= end)
        })
        .await;
    }

    /// The row of a standby in `pg_stat_replication`, if there is exactly one.
    pub async fn walsender_of(&self, standby: &Self) -> Option<WalsenderRow> {
        let mut rows = self.connect().await.replication().await.unwrap();
        rows.retain(|row| row.application_name == standby.name());
        if rows.len() == 1 { rows.pop() } else { None }
    }

    /// Waits until the row of a standby meets a condition.
    pub async fn sees(
        &self,
        standby: &Self,
        what: &str,
        wanted: impl Fn(&WalsenderRow) -> bool,
    ) -> WalsenderRow {
        eventually(what, async || match self.walsender_of(standby).await {
            Some(row) if wanted(&row) => Ok(row),
            other => Err(format!("{other:?}")),
        })
        .await
    }

    /// Waits until all signs of a seal are present, and returns the position.
    pub async fn sealed(&self) -> Lsn {
        eventually("the signs of the seal", async || {
            let signs = self.seal_signs().await;
            signs.sealed_position().ok_or(format!("{signs:?}"))
        })
        .await
    }

    /// The signs of a seal on a new connection.
    pub async fn seal_signs(&self) -> SealSigns {
        SealSigns::of(&self.instance).await
    }

    /// Waits until its startup process waits for `event`.
    pub async fn startup_waits_for(&self, event: &str) {
        eventually("what the startup process waits for", async || {
            let found = self.connect().await.recovery().await.unwrap().startup_wait_event;
            if found.as_deref() == Some(event) { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    }

    /// Waits until its log contains this text, in English since the cluster's locale is C.
    pub async fn logs(&self, text: &str) {
        let limit = std::time::Instant::now() + LIMIT;
        while !std::fs::read_to_string(&self.instance.log_path).unwrap().contains(text) {
            assert!(std::time::Instant::now() < limit, "the log does not say '{text}'");
            tokio::time::sleep(POLL).await;
        }
    }
}

fn owned(settings: &[(&str, &str)]) -> BTreeMap<String, String> {
    settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn write(instance: &ServerInstance, settings: &BTreeMap<String, String>) {
    let mut pairs: Vec<(&str, &str)> =
        settings.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    // No fact depends on a power failure, and other tests use the same disk.
    pairs.push(("fsync", "off"));
    configure(instance, &pairs);
}

/// The keeper's sessions see only the catalog, and the facts create tables.
pub async fn with_tables(session: PostgresSession) -> PostgresSession {
    session.execute("SET search_path = public").await.unwrap();
    session
}
