//! Questions to the keeper of another member.

use crate::certificate::NodeCertificate;
use crate::identity;
use fsm::node::view::PersistedState;
use fsm::node::word::KeeperWord;
use net::keeper_call::{self, CertifiedKeeper, KeeperAnswer};
use postgres::hedged_request::hedge;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use shared::api::KeeperProcess;
use shared::goal::GroupMember;
use shared::ids::{Epoch, SystemIdentifier};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The limit for an answer.
pub const LIMIT: Duration = Duration::from_millis(500);

/// The parameter of `/liveness` with the address of a primary that needs a promise.
pub const PROMISE_FOR: &str = "promise_for";

/// The field of `/liveness` that is true while the upstream has no connection left for the keeper.
pub const LOCKED_OUT: &str = "locked_out";

/// The field `cluster` of `/liveness`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ClusterEpoch {
    pub system_identifier: SystemIdentifier,
    pub epoch: Epoch,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub word: Option<KeeperWord>,
}

/// The answer of a member that has this cluster. At the own address, only this process counts.
pub async fn cluster_of(
    member: &GroupMember,
    own: &PersistedState,
    certificate: Option<&NodeCertificate>,
) -> Option<ClusterEpoch> {
    let system = own.assignment.system_identifier?;
    let query = own
        .address_for_promises()
        .map(|rest| format!("?{PROMISE_FOR}={}", rest.replace('%', "%25")));
    // A shorter limit would multiply the handshakes of a keeper that is short of processor time.
    let limit = own.assignment.timers.lease().clamp(LIMIT, 3 * LIMIT);
    let answer = liveness(member, certificate, &query.unwrap_or_default(), limit).await.answer()?;
    if own.own == Some(member.id)
        && answer.header(KeeperProcess::HEADER) != Some(&identity::header())
    {
        return None;
    }
    let cluster = ClusterEpoch::deserialize(answer.json::<Value>()?.get("cluster")?).ok()?;
    (cluster.system_identifier == system).then_some(cluster)
}

/// The answer of the keeper of this very member to `/liveness`. That of another node counts as none.
pub async fn liveness(
    member: &GroupMember,
    certificate: Option<&NodeCertificate>,
    query: &str,
    limit: Duration,
) -> PeerContact<KeeperAnswer> {
    let certificate = if member.certified.keeper { certificate } else { None };
    let certified = certificate.map(|own| CertifiedKeeper {
        client: Arc::clone(own.client()),
        name: own.name_of(member.id),
    });
    let path = format!("/liveness{query}");
    let is_of_another = |answer: &KeeperAnswer| {
        let both = answer.header(KeeperProcess::HEADER).zip(identity::node());
        both.is_some_and(|(header, own)| {
            KeeperProcess::is_of_another(header, &own.formation, member.id)
        })
    };
    match reach(limit, || keeper_call::get(&member.rest, &path, certified.as_ref())).await {
        PeerContact::Answered(answer) if is_of_another(&answer) => PeerContact::Silent,
        contact @ (PeerContact::Answered(_) | PeerContact::Refused | PeerContact::Silent) => {
            contact
        }
    }
}

/// The result of a question to a server of another member.
#[derive(Debug)]
pub enum PeerContact<T> {
    Answered(T),
    Refused,
    Silent,
}

impl<T> PeerContact<T> {
    pub fn answer(self) -> Option<T> {
        match self {
            Self::Answered(answer) => Some(answer),
            Self::Refused | Self::Silent => None,
        }
    }

    /// The word for this result at `/peers/{id}`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Answered(_) => "answered",
            Self::Refused => "refused",
            Self::Silent => "silent",
        }
    }
}

/// Repeats a question until it is answered, or its connection is refused.
pub async fn reach<T, F: Future<Output = io::Result<T>>>(
    limit: Duration,
    ask: impl Fn() -> F,
) -> PeerContact<T> {
    let reached = hedge(limit, || async {
        match ask().await {
            Ok(answer) => Some(PeerContact::Answered(answer)),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                Some(PeerContact::Refused)
            }
            Err(_) => None,
        }
    });
    reached.await.unwrap_or(PeerContact::Silent)
}
