//! Rule 10: the admission slot of this node on its upstream.

use super::compare::check_end_of_log;
use super::confirm::{confirm_standby, confirmed};
use crate::error::StepError;
use crate::member::LocalMember;
use crate::pgconfig::managed::has_upstream;
use crate::server::LocalServer;
use fsm::node::view::ProvenAdmission;
use shared::ids::{NodeId, Ticket};

/// Rule 10: after the log was verified, creates the admission slot for this node and drops older ones.
pub async fn admit(
    local: &mut LocalMember,
    server: &mut LocalServer,
    upstream: NodeId,
    admission: Ticket,
) -> Result<(), StepError> {
    let session = confirmed(local, upstream).await?;
    let name = local.id().admission_slot(admission);
    if !local.state().rebuilding && has_upstream(server) {
        // It connects as soon as the slot exists.
        check_end_of_log(local, server, &session).await?;
    }
    if session.slots().await?.iter().any(|slot| slot.name == name && slot.is_lost()) {
        session.drop_slot(&name).await?;
    }
    session.create_slot(&name, true).await?;
    if local.follows_standby()? {
        // The upstream may have been promoted before the slot existed. It has then already dropped older slots,
        // and this slot would admit a log that was not compared with its new WAL.
        confirm_standby(local, &session, upstream).await?;
    }
    // The log of a copy is a prefix of the primary's by the way it was made, and has no established end yet.
    if !local.state().rebuilding {
        check_end_of_log(local, server, &session).await?;
    }
    let epoch = local.assignment()?.epoch;
    local.persist(|state| {
        state.rebuilding = false;
        if let Some(persisted) = &mut state.persisted {
            persisted.admitted = Some(ProvenAdmission { upstream, epoch, admission });
            persisted.restored = false;
        }
    })?;
    Ok(())
}
