//! A candidate may have the history file of a lost primary, and none of its WAL (docs/internals/safety.md, rule 8). Only a
//! restart without that file makes PostgreSQL give up that timeline.
//!
//! A standby gets the history file of a new primary before its WAL, and PostgreSQL then keeps that timeline as its
//! target. If the group does not continue it, the standby could not stream, and its promotion would name a wrong
//! parent. So the keeper restarts it without that file: before a fetch or a promotion, or when it does not stream. That
//! repeats its replay since the last restart point. A first segment that ends before the fork is no WAL of that
//! timeline. It would hide the rest of its parent's segment, so it counts for no position, and each start removes it.

use crate::disk::disk;
use crate::error::StepError;
use crate::member::LocalMember;
use crate::server::LocalServer;
use fsm::node::ManagedFile;
use fsm::node::standby::is_known;
use postgres::timelines::empty::EmptyTimeline;
use postgres::timelines::unreached::UnreachedTimelines;
use shared::goal::NodeGoal;
use shared::history::ServerHistory;

/// If this file lets a candidate fetch WAL, its target must be in the history of that WAL.
pub async fn before_fetch(
    local: &LocalMember,
    server: &mut LocalServer,
    file: &ManagedFile,
) -> Result<(), StepError> {
    let Some(NodeGoal::FastForward { target, .. }) = local.goal() else { return Ok(()) };
    if file.upstream.is_none() {
        return Ok(());
    }
    let lineage = &local.assignment()?.lineage;
    let is_continued = |history: &ServerHistory| is_known(lineage, history, target.epoch);
    give_up_unless(server, is_continued).await?;
    let control = server.known_control().await?;
    let own = disk(|| postgres::timelines::own_history(&server.instance().data_dir, &control))?;
    if is_continued(&own) { Ok(()) } else { give_up_empty(server).await }
}

/// The parent of the new timeline must be that of the elected log.
pub async fn before_promotion(server: &mut LocalServer) -> Result<(), StepError> {
    give_up_unless(server, |_| false).await
}

/// Removes the timeline of a promotion that was interrupted before its first record. No source has it, and pg_rewind
/// finds nothing to do in it.
pub async fn give_up_empty(server: &mut LocalServer) -> Result<(), StepError> {
    let Some(end) = server.log().end().lsn() else { return Ok(()) };
    let control = server.instance().control_data().await?;
    let dir = server.instance().data_dir.clone();
    let Some(empty) = disk(|| EmptyTimeline::find(&dir, &control, end)) else { return Ok(()) };
    tracing::info!("restarting PostgreSQL without timeline {}, of which it has no record", empty.0);
    server.stop_immediately().await?;
    // A promotion that has continued until the stop has changed the control file.
    if server.instance().control_data().await? == control {
        disk(|| empty.remove(&dir, &control))?;
    }
    Err(StepError::NotYet("the restart"))
}

async fn give_up_unless(
    server: &mut LocalServer,
    fits: impl Fn(&ServerHistory) -> bool,
) -> Result<(), StepError> {
    let control = server.known_control().await?;
    let dir = server.instance().data_dir.clone();
    let unreached = disk(|| UnreachedTimelines::find(&dir, &control))?;
    let Some(wrong) = unreached.histories().iter().find(|history| !fits(history)) else {
        return Ok(());
    };
    tracing::info!(
        "restarting PostgreSQL: it waits for timeline {}, which the cluster does not continue",
        wrong.timeline
    );
    server.stop_immediately().await?;
    disk(|| unreached.remove(&dir, &control))?;
    Err(StepError::NotYet("the restart"))
}
