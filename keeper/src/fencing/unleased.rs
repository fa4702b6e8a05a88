//! A primary that runs while its new keeper joins. The guard does not run yet, and with `max-data-loss` the monitors may be
//! waiting for the end of the last keeper's lease (docs/internals/safety.md, rule 13).

use super::guard::{self, LeaseGuard};
use crate::certificate::{CertificateHolder, NodeCertificate};
use crate::disk::disk;
use crate::options::config::KeeperConfig;
use crate::pgconfig::managed;
use crate::state::KeeperState;
use crate::{clock, peer};
use fsm::Millis;
use fsm::node::lease::needs_standbys;
use fsm::node::view::PersistedState;
use fsm::node::word::MemberWords;
use postgres::config::ManagedConfig;
use postgres::instance::ServerInstance;
use postgres::postmaster::Postmaster;
use std::sync::Arc;
use std::time::Duration;

/// A lease divided by this number is how long it serves without an answer.
const GRACE_SHARE: u32 = 8;

const EXPIRED: &str = "the lease has expired with the last keeper";

#[derive(Debug)]
pub struct UnleasedPrimary {
    postmaster: Postmaster,
    own: PersistedState,
    certificate: Option<Arc<NodeCertificate>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrimaryAfterJoin {
    Unchanged,
    /// No monitor has answered, and no member is promoted until then.
    Promised(Millis),
    Stopped,
}

impl PrimaryAfterJoin {
    pub fn pass_to(self, guard: &LeaseGuard) {
        match self {
            Self::Unchanged => {}
            Self::Promised(until) => guard.update(|lease| lease.add_promises(Some(until))),
            Self::Stopped => guard.count_fence(),
        }
    }
}

impl UnleasedPrimary {
    /// `None` if no election relies on the end of this node's lease.
    pub async fn find(
        config: &KeeperConfig,
        instance: &ServerInstance,
        state: &KeeperState,
    ) -> Option<Self> {
        let persisted = state.persisted.as_ref()?;
        if state.right.waiver != fsm::node::stored_right::LeaseWaiver::None
            || !persisted.is_primary()
            || !persisted.is_replaced_after_lease()
        {
            return None;
        }
        let postmaster = Postmaster::adopt(instance).await.ok()??;
        let place = (config.state_dir.clone(), instance.owner.clone());
        let holder = disk(|| CertificateHolder::open(place, &config.formation));
        let certificate = holder.watch().borrow().clone();
        Some(Self { postmaster, own: persisted.clone(), certificate })
    }

    pub fn lease(&self) -> Duration {
        self.own.assignment.timers.lease()
    }

    /// Asks the other keepers (rule 33). Its own word is not needed yet, since a copy of its machine has no running server.
    pub async fn promised_until(&self) -> Option<Millis> {
        let mut others = self.own.clone();
        others.assignment.members.retain(|member| Some(member.id) != self.own.own);
        let asked = clock::now();
        let questions = others.assignment.members.iter().map(async |member| {
            let found = peer::cluster_of(member, &self.own, self.certificate.as_deref()).await?;
            Some((member.id, found.word?))
        });
        let mut words = MemberWords::default();
        for (from, word) in futures::future::join_all(questions).await.into_iter().flatten() {
            words.record(&self.own, from, word, asked);
        }
        words.promised_until(&others).filter(|until| clock::now() < *until)
    }

    /// Suspends it while the answer to a call is late, so a slow monitor costs no session.
    pub async fn hold_during<T>(
        &self,
        call: impl Future<Output = T>,
        may_continue: impl FnOnce(&T) -> bool,
    ) -> T {
        let mut call = std::pin::pin!(call);
        if let Ok(result) = tokio::time::timeout(self.lease() / GRACE_SHARE, &mut call).await {
            return result;
        }
        let suspension = self.postmaster.suspend();
        match &suspension {
            Ok(_) => tracing::info!("PostgreSQL is suspended until a monitor answers"),
            Err(error) => tracing::warn!("cannot suspend PostgreSQL: {error}"),
        }
        let result = call.await;
        if may_continue(&result)
            && let Err(error) = self.postmaster.resume()
        {
            tracing::warn!("cannot resume PostgreSQL: {error}");
        }
        result
    }

    pub async fn stop(&self) {
        guard::fence(&self.postmaster, EXPIRED).await;
    }
}

/// Stops a primary that the last keeper has left suspended, if it could commit alone. It may have been replaced since.
pub async fn stop_if_left_suspended(instance: &ServerInstance, state: &KeeperState) {
    let can_be_replaced = state.persisted.as_ref().is_some_and(|persisted| {
        persisted.promoted.is_some() && persisted.assignment.members.len() > 1
    });
    if !can_be_replaced || disk(|| instance.data_dir.is_standby()) {
        return;
    }
    let Ok(Some(postmaster)) = Postmaster::adopt(instance).await else { return };
    let file = disk(|| ManagedConfig::read(&instance.data_dir)).ok().flatten();
    let spec = file.and_then(|file| managed::read(&file).spec);
    // One session that an operator has suspended is no reason.
    let is_suspended =
        postgres::process::stands_still(postmaster.pid()) && postmaster.is_suspended();
    if is_suspended && !needs_standbys(spec.as_ref()) {
        guard::fence(&postmaster, EXPIRED).await;
    }
}
