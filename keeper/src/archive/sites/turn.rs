//! Begins and ends the turn of the site, as the monitor orders.

use super::{INTERVAL, SiteKeeper, SiteKnowledge, SiteWork};
use crate::archive::gate::GateFacts;
use crate::archive::{direct, final_wal};
use crate::clock;
use crate::engine::error::ArchiveError;
use fsm::node::sites::{BeatWatch, ClaimStep, claim_step, living_turn, wait_ms};
use shared::site::{DeclaredTerm, LogEnd, SiteAssignment, SiteNumber};
use std::time::Duration;

/// A reading of the archive counts as recent for this time.
const RECENT_MS: u64 = 1000;

/// A change of the turn.
#[derive(Debug, PartialEq)]
pub(super) struct TurnWork {
    number: SiteNumber,
    /// The whole log up to here has to be stored.
    ends_at: Option<LogEnd>,
    claim: Option<DeclaredTerm>,
    /// The claim does not wait for the lease of the other site.
    fenced: bool,
    /// The site serves already, and the archive may be a new one.
    is_undeclared: bool,
}

impl SiteWork for TurnWork {
    fn of(facts: &GateFacts, site: &SiteAssignment) -> Self {
        Self {
            number: site.number,
            ends_at: if site.hands_over { facts.ends_at } else { None },
            claim: site.claim.clone(),
            fenced: site.fenced,
            is_undeclared: site.is_undeclared,
        }
    }

    async fn perform(&self, keeper: &SiteKeeper<'_>) -> Result<Duration, ArchiveError> {
        keeper.known.send_modify(|known| {
            if self.claim.is_none() {
                known.report.declared = None;
            }
            if self.ends_at.is_none() {
                known.report.stored = None;
            }
        });
        if let Some(end) = self.ends_at
            && keeper.known.borrow().report.stored != Some(end)
        {
            final_wal::store(keeper.gate, end).await?;
            keeper.known.send_modify(|known| known.report.stored = Some(end));
        }
        if let Some(claim) = &self.claim {
            self.declare(keeper, claim).await?;
        }
        Ok(INTERVAL)
    }
}

impl TurnWork {
    async fn check_other_is_lost(&self, keeper: &SiteKeeper<'_>) -> Result<(), ArchiveError> {
        if !keeper.read_with_beat(self.number).await? {
            // That may have been an error.
            keeper.read_beat(self.number.other()).await?;
        }
        let known = keeper.known.borrow();
        let seen = known.other.as_ref().map(BeatWatch::report);
        let Some(turn) = living_turn(self.number, &known.report.terms, seen.as_ref()) else {
            return Ok(());
        };
        Err(ArchiveError::OtherSiteActive(turn.site.clone()))
    }

    async fn declare(
        &self,
        keeper: &SiteKeeper<'_>,
        claim: &DeclaredTerm,
    ) -> Result<(), ArchiveError> {
        let is_done = |known: &SiteKnowledge| {
            known.report.declared.is_some_and(|result| result.term == claim.term)
        };
        let read_at = keeper.known.borrow().read_at;
        // Before a turn begins, the monitor has asked for an observation.
        let mut has_read = read_at.is_some_and(|at| clock::now().since(at) < RECENT_MS);
        let mut has_declared = false;
        while !is_done(&keeper.known.borrow()) {
            if has_declared {
                keeper.read_pair(claim.term).await?;
            } else if self.is_undeclared {
                self.check_other_is_lost(keeper).await?;
            } else if !std::mem::take(&mut has_read) {
                keeper.read_terms(self.number).await?;
            }
            let terms = keeper.known.borrow().report.terms.clone();
            match claim_step(self.number, claim, &terms, has_declared) {
                ClaimStep::Declare(declared) => {
                    let file = DeclaredTerm::file(declared.term, self.number);
                    let text = serde_json::to_vec(&declared)?;
                    direct::store(keeper.gate, &file, text).await?;
                    has_declared = declared == *claim;
                    let wait = wait_ms(self.number, &terms, self.fenced);
                    tokio::time::sleep(Duration::from_millis(wait)).await;
                }
                ClaimStep::Done(result) => {
                    keeper.known.send_modify(|known| known.report.declared = Some(result));
                }
            }
        }
        Ok(())
    }
}
