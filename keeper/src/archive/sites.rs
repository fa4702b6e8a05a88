//! The keeper's part in the turns of two sites (docs/internals/safety.md, rule 22): reads what both have declared in
//! the archive, declares what the monitor orders, and stops a primary whose site was replaced.

mod beats;
mod heartbeat;
mod last_read;
mod terms;
mod turn;

use super::condition::FailingWork;
use super::gate::{ArchiveGate, GateFacts};
use crate::clock;
use crate::engine::error::ArchiveError;
use fsm::Millis;
use fsm::node::lease::TurnRight;
use fsm::node::sites::{BeatWatch, INTERVAL_MS};
use heartbeat::HeartbeatWork;
use postgres::postmaster::ServerSignal;
use shared::ids::TimelineId;
use shared::site::{SiteAssignment, SiteReport};
use std::sync::Arc;
use std::time::Duration;
use terms::{RightWork, TermsWork};
use tokio::sync::watch;
use turn::TurnWork;

/// How often the archive is read without a lease.
const INTERVAL: Duration = Duration::from_millis(INTERVAL_MS);
/// The pause after a failure.
const PAUSE: Duration = Duration::from_secs(1);
/// So many failures in a row are reported. Single ones are usual with an object store.
const LASTING: u32 = 3;

/// An answer of the archive counts as recent for this time. PostgreSQL asks it every 3 seconds.
const RECENT_MS: u64 = 10_000;

/// What the keeper knows of the sites.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SiteKnowledge {
    report: SiteReport,
    /// The archive was read once, or has not answered in time.
    pub has_read: bool,
    /// Since when this site has been taking over.
    taking_over_since: Option<Millis>,
    /// When the last successful reading began.
    read_at: Option<Millis>,
    other: Option<BeatWatch>,
    /// The timeline of the site that has replaced this one, if history files before it have expired.
    unreachable_timeline: Option<TimelineId>,
    /// When this node last wrote a beat.
    beat_at: Option<Millis>,
    /// The file that this beat should have replaced.
    replaced: Option<Vec<u8>>,
}

impl SiteKnowledge {
    /// The part for the monitor. `nothing_at`: when the archive last had no segment for this node.
    pub fn report(&self, nothing_at: Option<Millis>) -> SiteReport {
        let now = clock::now();
        let since = self.taking_over_since.unwrap_or_else(|| now.minus(RECENT_MS));
        let other = self.other.as_ref().map(BeatWatch::report);
        let takes_over = self.taking_over_since.is_some();
        SiteReport {
            is_complete: nothing_at > Some(since),
            takes_over,
            other,
            ..self.report.clone()
        }
    }
}

/// A part of the work for the site. It depends on nothing else in the assignment, so other changes do not interrupt it.
trait SiteWork: PartialEq {
    /// The work that follows from these facts.
    fn of(facts: &GateFacts, site: &SiteAssignment) -> Self;

    /// Does it once. Returns the pause before the next time.
    async fn perform(&self, keeper: &SiteKeeper<'_>) -> Result<Duration, ArchiveError>;
}

fn work<W: SiteWork>(facts: Option<&GateFacts>) -> Option<W> {
    let facts = facts?;
    Some(W::of(facts, facts.persisted.assignment.site.as_deref()?))
}

/// Runs until the keeper ends.
pub(super) async fn run_loop(gate: Arc<ArchiveGate>, known: watch::Sender<SiteKnowledge>) {
    let terms = gate.condition.borrow().known.terms.clone();
    let read_at = last_read::load(&gate.state_dir);
    known.send_modify(|known| (known.report.terms, known.read_at) = (terms, read_at));
    let keeper = SiteKeeper { gate: &gate, known: &known };
    let mut facts = gate.facts.clone();
    let has_site = |facts: &Option<GateFacts>| {
        facts.as_ref().is_some_and(|facts| facts.persisted.assignment.site.is_some())
    };
    while facts.wait_for(has_site).await.is_ok() {
        // Slow work must not delay the next observation of the declarations, on which the lease depends.
        tokio::join!(
            keeper.run_loop::<TermsWork>(),
            keeper.run_loop::<RightWork>(),
            keeper.run_loop::<TurnWork>(),
            keeper.run_loop::<HeartbeatWork>()
        );
        gate.lease.update(|lease| lease.set_turn(TurnRight::Unlimited));
        gate.condition.send_modify(|condition| condition.sites.clear());
        known.send_replace(SiteKnowledge::default());
    }
}

/// What all parts of the work use.
struct SiteKeeper<'a> {
    gate: &'a ArchiveGate,
    known: &'a watch::Sender<SiteKnowledge>,
}

impl SiteKeeper<'_> {
    /// Does a part of the work again and again, and at once when it changes. Ends when there is no site.
    async fn run_loop<W: SiteWork>(&self) {
        let mut facts = self.gate.facts.clone();
        let mut failures = 0;
        loop {
            let present = work::<W>(facts.borrow_and_update().as_ref());
            let Some(present) = present else { return };
            let again_and_again = async {
                loop {
                    let done = present.perform(self).await;
                    let pause = *done.as_ref().unwrap_or(&PAUSE);
                    failures = if done.is_ok() { 0 } else { LASTING.min(failures + 1) };
                    self.note(std::any::type_name::<W>(), done.err(), failures);
                    tokio::time::sleep(pause).await;
                }
            };
            tokio::select! {
                () = again_and_again => {}
                changed = facts.wait_for(|facts| work(facts.as_ref()).as_ref() != Some(&present)) => {
                    if changed.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Logs the first of several failures, and reports them if they last.
    fn note(&self, part: &'static str, error: Option<ArchiveError>, failures: u32) {
        self.gate.condition.send_if_modified(|condition| {
            let before = condition.sites.remove(part);
            match error {
                Some(error) if failures == LASTING => {
                    condition
                        .sites
                        .insert(part, FailingWork::again(before.as_ref(), error.to_string()));
                }
                Some(error) if failures == 1 => tracing::warn!("{error}"),
                Some(_) | None => {}
            }
            before.as_ref() != condition.sites.get(part)
        });
    }

    /// Makes PostgreSQL look for new WAL now: the signal for a reload ends its wait for the archive.
    fn hurry(&self) {
        let running = self.gate.postmaster.borrow().clone();
        if let Some(Err(error)) = running.map(|running| running.signal(ServerSignal::Reload)) {
            tracing::debug!("cannot signal PostgreSQL: {error}");
        }
    }
}

/// The lease of the present turn, or of the one that is about to begin.
fn lease_ms(site: &SiteAssignment) -> Option<u64> {
    let own = site.claim.as_ref().or_else(|| site.terms.of(site.number));
    own.filter(|declared| declared.active)?.lease_ms
}

/// A site with a lease reads the archive four times within it.
fn interval(lease_ms: Option<u64>) -> Duration {
    lease_ms.map_or(INTERVAL, |ms| Duration::from_millis(ms / 4))
}
