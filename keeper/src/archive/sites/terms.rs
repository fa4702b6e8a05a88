//! Reads what both sites have declared. The right of the primary to serve depends on it.

use super::{PAUSE, SiteKeeper, SiteWork, interval, last_read, lease_ms};
use crate::archive::direct;
use crate::archive::gate::GateFacts;
use crate::clock;
use crate::engine::error::ArchiveError;

use fsm::node::lease::TurnRight;
use fsm::node::sites::turn_right;
use shared::ids::SiteTerm;
use shared::site::{DeclaredTerm, SiteAssignment, SiteBeat, SiteNumber, SiteTerms};
use std::time::Duration;

/// How long reading may take. A primary that starts waits for the first answer of the archive, but does not depend on it.
const READ_LIMIT: Duration = Duration::from_secs(5);

/// Reading the declarations.
#[derive(Debug, PartialEq)]
pub(super) struct TermsWork {
    number: SiteNumber,
    question: Option<u64>,
    /// The lease of the present turn.
    lease_ms: Option<u64>,
}

impl SiteWork for TermsWork {
    fn of(_: &GateFacts, site: &SiteAssignment) -> Self {
        Self { number: site.number, question: site.question, lease_ms: lease_ms(site) }
    }

    async fn perform(&self, keeper: &SiteKeeper<'_>) -> Result<Duration, ArchiveError> {
        let pause = self.pause(keeper);
        if !pause.is_zero() {
            return Ok(pause);
        }
        if self.question.is_some() {
            keeper.hurry();
        }
        let read = tokio::time::timeout(READ_LIMIT, keeper.read_terms(self.number)).await;
        let read = read.unwrap_or(Err(ArchiveError::Timeout));
        keeper.known.send_if_modified(|known| {
            let before = (known.has_read, known.report.answered);
            known.has_read = true;
            if read.is_ok() {
                known.report.answered = self.question;
            }
            before != (known.has_read, known.report.answered)
        });
        keeper.obey();
        // Reading may take longer than the interval.
        read.map(|()| self.pause(keeper).max(PAUSE))
    }
}

/// Obeying what the monitor knows and has ordered, between two readings of the archive.
#[derive(Debug, PartialEq)]
pub(super) struct RightWork {
    terms: SiteTerms,
    claim: Option<SiteTerm>,
    is_undeclared: bool,
}

impl SiteWork for RightWork {
    fn of(_: &GateFacts, site: &SiteAssignment) -> Self {
        let claim = site.claim.as_ref().map(|claim| claim.term);
        Self { terms: site.terms.clone(), claim, is_undeclared: site.is_undeclared }
    }

    async fn perform(&self, keeper: &SiteKeeper<'_>) -> Result<Duration, ArchiveError> {
        keeper.obey();
        Ok(interval(None))
    }
}

impl TermsWork {
    /// How long the last reading is new enough.
    fn pause(&self, keeper: &SiteKeeper<'_>) -> Duration {
        let known = keeper.known.borrow();
        let is_answered = self.question.is_none_or(|asked| known.report.answered == Some(asked));
        if !known.has_read || !is_answered {
            return Duration::ZERO;
        }
        let Some(at) = known.read_at else {
            return Duration::ZERO;
        };
        interval(self.lease_ms).saturating_sub(Duration::from_millis(clock::now().since(at)))
    }
}

impl SiteKeeper<'_> {
    /// Limits the right of the primary to serve. If the turn is over, the guard stops it at once.
    fn obey(&self) {
        let facts = self.gate.facts.borrow();
        let assigned = facts.as_ref().and_then(|facts| facts.persisted.assignment.site.as_deref());
        let known = self.known.borrow();
        let turn = assigned.map_or(TurnRight::Unlimited, |site: &SiteAssignment| {
            turn_right(site, &known.report.terms, known.read_at)
        });
        self.gate.lease.update(|lease| lease.set_turn(turn));
    }

    /// Reads all new declarations. The lease of this site begins again with that.
    pub(super) async fn read_terms(&self, own: SiteNumber) -> Result<(), ArchiveError> {
        let began = clock::now();
        if !self.read_with_beat(own).await? {
            self.check_is_shared(own).await?;
        }
        last_read::save(&self.gate.state_dir, began);
        self.known.send_if_modified(|known| {
            known.read_at = known.read_at.max(Some(began));
            false
        });
        Ok(())
    }

    /// Reads the declarations in their files and in the beat of the other site. Returns whether that beat has any.
    pub(super) async fn read_with_beat(&self, own: SiteNumber) -> Result<bool, ArchiveError> {
        let (mut read, beat) = tokio::join!(self.read_upwards(), self.read_beat(own.other()));
        let Some(terms) = beat.ok().flatten().and_then(|beat| beat.terms) else {
            return read.map(|()| false);
        };
        let before = self.terms();
        self.learn(&terms).await;
        if self.terms() != before {
            read = self.read_upwards().await;
        }
        match read {
            // The other site stores its declarations in each repository in which it stores its beat.
            Err(ArchiveError::PartlyRead(_)) => Ok(true),
            read => read.map(|()| true),
        }
    }

    /// A missing declaration proves nothing in an archive that was emptied or exchanged.
    pub(super) async fn check_is_shared(&self, own: SiteNumber) -> Result<(), ArchiveError> {
        let Some((term, site)) = self.terms().newest_file() else { return Ok(()) };
        let file = DeclaredTerm::file(term, site);
        if direct::fetch(self.gate, &file).await?.is_some() {
            return Ok(());
        }
        // Only the beat of the other site would show a takeover now, so an error must not pass for its absence.
        if let Some(terms) = self.read_beat(own.other()).await?.and_then(|beat| beat.terms) {
            self.learn(&terms).await;
        }
        if direct::fetch(self.gate, &SiteBeat::file(own)).await?.is_some() {
            return Ok(());
        }
        Err(ArchiveError::NotShared(file))
    }

    /// Reads from the first unknown term on, until neither site has declared a term.
    async fn read_upwards(&self) -> Result<(), ArchiveError> {
        let known = self.terms();
        // Two void turns can end with the same term, and only one of these files may have existed at the last reading.
        let is_behind = |site| {
            known.is_active(site) && known.of(site).is_some_and(|it| it.term < known.newest())
        };
        if is_behind(SiteNumber::First) || is_behind(SiteNumber::Second) {
            self.read_pair(known.newest()).await?;
        }
        let mut term = known.newest().next();
        while self.read_pair(term).await? {
            term = term.next();
        }
        Ok(())
    }

    /// Reads what both sites have declared for a term. Returns whether there is anything.
    pub(super) async fn read_pair(&self, term: SiteTerm) -> Result<bool, ArchiveError> {
        let [first, second] = [SiteNumber::First, SiteNumber::Second];
        let found = tokio::join!(self.read_term(term, first), self.read_term(term, second));
        let (mut terms, mut errors) = (SiteTerms::default(), Vec::new());
        for (site, declared) in [(first, found.0), (second, found.1)] {
            match declared {
                Ok(Some(declared)) => terms.learn(site, &declared),
                Ok(None) => {}
                Err(error) => errors.push(error),
            }
        }
        let has_found = terms != SiteTerms::default();
        let worst = errors.into_iter().min_by_key(ArchiveError::is_partly_read);
        if worst.as_ref().is_none_or(ArchiveError::is_partly_read) {
            self.learn(&terms).await;
        }
        match worst {
            // Later terms are still to be read.
            Some(error) if has_found => {
                Err(ArchiveError::cannot(format!("read term {term}"), error))
            }
            Some(error) => Err(error),
            None => Ok(has_found),
        }
    }

    /// The observations and a claim read beside each other, so this adds to what is known, and replaces nothing.
    async fn learn(&self, found: &SiteTerms) {
        let mut terms = self.terms();
        terms.merge(found);
        if self.known.borrow().report.terms != terms {
            self.known.send_modify(|known| known.report.terms.merge(&terms));
            self.gate.remember(|known| known.terms.merge(&terms)).await;
        }
    }

    /// Everything that this keeper and the monitor know.
    pub(super) fn terms(&self) -> SiteTerms {
        let mut terms = self.known.borrow().report.terms.clone();
        let facts = self.gate.facts.borrow();
        let assigned = facts.as_ref().and_then(|facts| facts.persisted.assignment.site.as_deref());
        if let Some(site) = assigned {
            terms.merge(&site.terms);
        }
        terms
    }

    async fn read_term(
        &self,
        term: SiteTerm,
        site: SiteNumber,
    ) -> Result<Option<DeclaredTerm>, ArchiveError> {
        let file = DeclaredTerm::file(term, site);
        let Some(text) = direct::fetch(self.gate, &file).await? else { return Ok(None) };
        let declared = serde_json::from_slice(&text);
        declared.map(Some).map_err(|error| ArchiveError::Damaged(file, error))
    }
}
