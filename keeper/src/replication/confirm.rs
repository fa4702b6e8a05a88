//! Rule 10: the upstream confirms its role, before this node takes anything from it.

use crate::error::StepError;
use crate::limits::SQL_LIMIT;
use crate::member::LocalMember;
use postgres::session::PostgresSession;
use shared::goal::GroupMember;
use shared::ids::NodeId;
use std::time::Duration;
use tokio::time::Instant;

/// How long and how often a primary without a free connection is tried. Its keeper frees some twice a second.
pub const FULL_TIMEOUT: Duration = Duration::from_secs(1);

pub const TRY_AGAIN: Duration = Duration::from_millis(10);

/// A connection to the upstream, which has confirmed that it is the running primary of the assigned epoch (rule 10).
pub async fn confirm_upstream(
    local: &LocalMember,
    upstream: NodeId,
) -> Result<PostgresSession, StepError> {
    let session = connect(local, upstream).await?;
    confirm_primary(local, &session, upstream).await?;
    Ok(session)
}

/// The upstream confirms that it has the role which the goal names.
pub async fn confirm(
    local: &LocalMember,
    session: &PostgresSession,
    upstream: NodeId,
) -> Result<(), StepError> {
    if local.follows_standby()? {
        confirm_standby(local, session, upstream).await
    } else {
        confirm_primary(local, session, upstream).await
    }
}

async fn confirm_primary(
    local: &LocalMember,
    session: &PostgresSession,
    upstream: NodeId,
) -> Result<(), StepError> {
    let (assignment, member) = (local.assignment()?, member(local, upstream)?);
    let expected = assignment.lineage.entry(assignment.epoch).map(|entry| entry.timeline);
    // Fails during recovery: `pg_current_wal_insert_lsn()` works only on a primary.
    let timeline = session.current_timeline().await?;
    if Some(timeline) != expected {
        return Err(StepError::NotSo(format!(
            "{} writes timeline {timeline}, which does not belong to epoch {}",
            member.name, assignment.epoch
        )));
    }
    Ok(())
}

/// The upstream confirms that it is a standby, and that it streams from the primary of the assigned epoch through
/// its own admission. Its log is then a prefix of the same history (rule 10).
pub async fn confirm_standby(
    local: &LocalMember,
    session: &PostgresSession,
    upstream: NodeId,
) -> Result<(), StepError> {
    let (assignment, member) = (local.assignment()?, member(local, upstream)?);
    let found = session.stream().await?;
    let system = found.system_identifier;
    if let Some(own) = assignment.system_identifier.filter(|own| *own != system) {
        return Err(StepError::NotSo(format!(
            "{} belongs to another cluster: its system identifier is {system}, this node's is {own}",
            member.name
        )));
    }
    if !found.in_recovery {
        return Err(StepError::NotSo(format!("{} is no longer a standby", member.name)));
    }
    let timeline = assignment.lineage.entry(assignment.epoch).map(|entry| entry.timeline);
    let slot = upstream.admission_slot(member.admission);
    let expected = timeline.map(|timeline| (slot, timeline));
    if expected.is_none() || found.receives != expected {
        return Err(StepError::NotYet("the upstream's own stream from the primary"));
    }
    Ok(())
}

/// A connection to a member that has confirmed nothing yet.
pub async fn connect(local: &LocalMember, upstream: NodeId) -> Result<PostgresSession, StepError> {
    let (target, began) = (local.replicator_at(member(local, upstream)?), Instant::now());
    loop {
        match PostgresSession::connect(&target, SQL_LIMIT).await {
            Err(error) if error.is_full() && began.elapsed() < FULL_TIMEOUT => {
                tokio::time::sleep(TRY_AGAIN).await;
            }
            outcome => return Ok(outcome?),
        }
    }
}

fn member(local: &LocalMember, id: NodeId) -> Result<&GroupMember, StepError> {
    let member = local.assignment()?.member(id);
    member.ok_or_else(|| StepError::NotSo(format!("node {id} is not in the cluster")))
}
