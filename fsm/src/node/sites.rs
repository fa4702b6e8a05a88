//! How a keeper declares the turn of its site in the archive, and whether a primary can serve in it
//! (docs/internals/safety.md, rule 22). The two sites need no connection: each reads what the other one has declared.
//!
//! - *A turn outlasts its end.* Each declaration names the last term in which its site has served. So a site that has
//!   missed a whole turn of the other one still finds that it was replaced, and its old turn no longer counts as open.
//! - *A missing file proves nothing.* Each beat repeats the declarations that its site knows, and each reading includes
//!   the beat of the other site. A reading counts only if it finds a beat or the newest known declaration, and a site
//!   writes its first beat only into such an archive. With the other site's beat, one readable repository is enough.
//! - *A turn that begins without the archive* has no lease and stores nothing until it is declared. It is not declared
//!   while the other site is active and its beat changes.
//! - *The timelines differ.* Of the numbers that rule 8 reserves, the first site uses 3, 7, 11 and so on, and the
//!   second one 5, 9, 13 and so on. So a site that is cut off can go on promoting nodes. A takeover without a handover
//!   leaves out 8 more numbers, since the lost site may have archived only some history files of its last elections.

use super::lease::TurnRight;
use crate::{Millis, with_drift};
use serde::{Deserialize, Serialize};
use shared::history::ServerHistory;
use shared::ids::{SiteTerm, TimelineId};
use shared::site::{
    ClaimResult, DeclaredTerm, OtherSite, SiteAssignment, SiteBeat, SiteNumber, SiteTerms,
};

/// How often a site without a lease reads the archive and writes its beat.
pub const INTERVAL_MS: u64 = 10_000;
/// An active site counts as lost after this many intervals without a new beat.
const SILENT_BEATS: u64 = 3;

/// The next step of a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimStep {
    /// Store this declaration, then read all declarations again.
    Declare(DeclaredTerm),
    /// The claim is complete.
    Done(ClaimResult),
}

/// Decides after the declarations have been read. `has_declared`: this keeper has stored the claim before it read them.
/// Each site stores its file before it reads the other one's, so two sites cannot both find nothing.
pub fn claim_step(
    site: SiteNumber,
    claim: &DeclaredTerm,
    read: &SiteTerms,
    has_declared: bool,
) -> ClaimStep {
    let (own, other) = (read.of(site), read.of(site.other()));
    let is_free = other.is_none_or(|other| other.term < claim.term)
        && own.is_none_or(|own| own.term < claim.term || own == claim);
    let done = |is_valid| ClaimStep::Done(ClaimResult { term: claim.term, is_valid });
    match is_free {
        true if has_declared => done(true),
        true => ClaimStep::Declare(claim.clone()),
        // Otherwise the other site would have to expect that this one serves.
        false if claim.active && own == Some(claim) => {
            let term = read.newest().next();
            ClaimStep::Declare(DeclaredTerm { term, active: false, ..claim.clone() })
        }
        // The other site may begin its turn as soon as the end of this one is stored.
        false => done(has_continued(site, claim, read)),
    }
}

/// Whether a claim ends a turn, is stored, and the other site has declared a later term.
pub fn has_continued(site: SiteNumber, claim: &DeclaredTerm, read: &SiteTerms) -> bool {
    !claim.active && read.of(site) == Some(claim) && read.newest() > claim.term
}

/// How long a claim waits between its declaration and the second reading. A site with a lease may have read the archive
/// just before the declaration was stored, and may serve until that lease ends. The clocks of two hosts drift apart by less
/// than a tenth.
pub fn wait_ms(site: SiteNumber, read: &SiteTerms, fenced: bool) -> u64 {
    if fenced {
        return 0;
    }
    read.open_turn(site.other()).and_then(|other| other.lease_ms).map_or(0, with_drift)
}

/// The right of a primary to serve in the turn of its site. `looked_at`: when the last reading began that was successful.
pub fn turn_right(
    assigned: &SiteAssignment,
    read: &SiteTerms,
    looked_at: Option<Millis>,
) -> TurnRight {
    let mut terms = assigned.terms.clone();
    terms.merge(read);
    let own = |terms: &SiteTerms| terms.of(assigned.number).map(|declared| declared.term);
    let known = own(&assigned.terms).max(assigned.claim.as_ref().map(|claim| claim.term));
    // This site may also have made a later declaration without this node.
    if terms.is_overtaken(assigned.number) || own(&terms) > known {
        return TurnRight::Over;
    }
    if assigned.is_undeclared {
        return TurnRight::Unlimited;
    }
    match terms.of(assigned.number).and_then(|declared| declared.lease_ms) {
        Some(lease_ms) => {
            let until = looked_at.map_or(Millis(0), |at| at.plus(lease_ms));
            TurnRight::Until { until, lease_ms }
        }
        None => TurnRight::Unlimited,
    }
}

/// Whether the site with this turn has stopped writing beats. With a lease it writes two in each.
pub fn is_silent(turn: &DeclaredTerm, seen: &OtherSite) -> bool {
    seen.unchanged_ms >= SILENT_BEATS * turn.lease_ms.map_or(INTERVAL_MS, |ms| ms / 2)
}

/// The turn of the other site, if its beats do not show that it is lost. A turn that began without the archive must not
/// end that one: it may be a drill, and lacks what the archive has.
pub fn living_turn<'a>(
    site: SiteNumber,
    read: &'a SiteTerms,
    seen: Option<&OtherSite>,
) -> Option<&'a DeclaredTerm> {
    let turn = read.of(site.other())?;
    (read.is_active(site.other()) && !is_silent(turn, seen?)).then_some(turn)
}

/// The newest timeline that a declared turn of the other site has written. A copy of the cluster may have stored later
/// ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeclaredTimeline {
    /// The newest term of the other site at that time.
    pub term: SiteTerm,
    /// The timeline.
    pub timeline: TimelineId,
}

impl DeclaredTimeline {
    /// What the archive says; `None` if the beats cannot show it.
    pub fn read(other: SiteNumber, terms: &SiteTerms, beat: Option<&SiteBeat>) -> Option<Self> {
        let term = terms.of(other)?.term;
        let beat = beat.filter(|beat| !beat.is_first)?;
        let turn = beat.terms.as_ref().unwrap_or(terms).of(other);
        let mut ends = vec![terms.end()];
        if turn.is_some_and(|turn| turn.active && !is_replaced(turn.term, other, terms)) {
            ends.extend([beat.log, beat.archived]);
        }
        let timeline = ends.into_iter().flatten().map(|end| end.timeline).max()?;
        Some(Self { term, timeline })
    }

    /// The highest timeline that a standby cluster follows. A turn that was replaced may have used numbers that a later
    /// one skips, and PostgreSQL never leaves a skipped timeline once it has selected it.
    pub fn limit(self, other: SiteNumber, terms: &SiteTerms) -> TimelineId {
        match terms.end() {
            Some(end) if is_replaced(self.term, other, terms) => end.timeline,
            Some(_) | None => self.timeline,
        }
    }
}

/// The site whose beats name the timeline for this one. A read-only site follows whichever has the newest turn.
pub fn followed_site(site: &SiteAssignment, terms: &SiteTerms) -> SiteNumber {
    let rank = |number| {
        let term = terms.of(number)?.term;
        Some((terms.open_turn(number).is_some(), term))
    };
    let (own, other) = (site.number, site.number.other());
    if site.read_only && rank(own) > rank(other) { own } else { other }
}

/// The limit on timelines for a node without a [`DeclaredTimeline`]. `lacks_beats`: it has found none that shows one.
pub fn limit_by_terms(
    other: SiteNumber,
    terms: &SiteTerms,
    lacks_beats: bool,
) -> Option<TimelineId> {
    if lacks_beats && terms.open_turn(other).is_some() {
        return None;
    }
    // A site that is ending its first turn follows only the timelines of its own lineage.
    let own = terms.of(other.other()).map(|_| TimelineId(0));
    terms.end().map(|end| end.timeline).or(own)
}

/// Whether this site has served after that term of the other one.
fn is_replaced(term: SiteTerm, other: SiteNumber, terms: &SiteTerms) -> bool {
    terms.of(other.other()).is_some_and(|own| own.served > term)
}

/// Whether a lost site can have begun this timeline after its last beat. Each of its primaries has all archived WAL.
pub fn may_follow_beat(history: &ServerHistory, beat: &SiteBeat) -> bool {
    beat.archived.is_none_or(|end| history.timeline_at(end.lsn) == end.timeline)
}

/// The last beat of the other site, and for how long it was seen unchanged. Only time in which the archive has answered
/// counts: while it does not, the other site may be unable to write, too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeatWatch {
    /// The beat.
    pub beat: SiteBeat,
    /// The first of the readings that found it without an interruption.
    since: Millis,
    read_at: Millis,
}

impl BeatWatch {
    /// After a reading. If the one before is more than a lease ago, the archive has hung meanwhile.
    pub fn after(before: Option<Self>, beat: SiteBeat, lease_ms: Option<u64>, now: Millis) -> Self {
        let continues = |before: &Self| {
            before.beat == beat && lease_ms.is_none_or(|ms| now.since(before.read_at) < ms)
        };
        let since = before.filter(continues).map_or(now, |before| before.since);
        Self { beat, since, read_at: now }
    }

    /// A call of the archive has failed.
    pub fn interrupt(&mut self, now: Millis) {
        (self.since, self.read_at) = (now, now);
    }

    /// The part for the monitor.
    pub fn report(&self) -> OtherSite {
        OtherSite { beat: self.beat.clone(), unchanged_ms: self.read_at.since(self.since) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quick_takeover_does_not_void_the_end_of_a_turn() {
        let text = r#"{"first": {"term": 2, "site": "a", "active": false}, "second": {"term": 3, "site": "b", "active": true}}"#;
        let read: SiteTerms = serde_json::from_str(text).unwrap();
        let claim = read.first.clone().unwrap();
        let valid = ClaimStep::Done(ClaimResult { term: claim.term, is_valid: true });
        assert_eq!(claim_step(SiteNumber::First, &claim, &read, true), valid);
    }

    #[test]
    fn a_timeline_of_a_replaced_turn_is_not_followed() {
        use serde_json::{from_value, json};
        let turn = |term| json!({"term": term, "site": "a", "active": true});
        let end = |timeline| json!({"timeline": timeline, "lsn": "0/A0000A0"});
        let beat = |term, timeline| -> SiteBeat {
            let (at, terms) = (shared::Timestamp::default(), json!({"first": turn(term)}));
            from_value(
                json!({"site": "a", "at": at, "hosts": [], "log": end(timeline), "terms": terms}),
            )
            .unwrap()
        };
        let read =
            |terms, beat| DeclaredTimeline::read(SiteNumber::First, terms, Some(&beat)).unwrap();
        let early: SiteTerms = from_value(json!({"first": turn(1)})).unwrap();
        let lost = read(&early, beat(1, 15));
        assert_eq!(lost.limit(SiteNumber::First, &early), TimelineId(15));

        let ended = json!({"term": 3, "site": "b", "active": false, "served": 2, "end": end(13)});
        let late: SiteTerms = from_value(json!({"first": turn(4), "second": ended})).unwrap();
        for (known, limit) in
            [(lost, 13), (read(&late, beat(1, 15)), 13), (read(&late, beat(4, 23)), 23)]
        {
            assert_eq!(known.max(lost).limit(SiteNumber::First, &late), TimelineId(limit));
        }
    }

    #[test]
    fn no_timeline_follows_a_turn_before_the_next_one_is_declared() {
        let ended = r#""first": {"term": 2, "site": "a", "active": false, "end": {"timeline": 1, "lsn": "0/A0"}}"#;
        let limit = |more, lacks_beats| {
            let terms = serde_json::from_str(&format!("{{{ended}{more}}}")).unwrap();
            limit_by_terms(SiteNumber::Second, &terms, lacks_beats)
        };
        let next = r#", "second": {"term": 3, "site": "b", "active": true}"#;
        assert_eq!([limit("", true), limit(next, false)], [Some(TimelineId(1)); 2]);
        assert_eq!(limit(next, true), None);
        let ending = serde_json::from_str(r#"{"first": {"term": 1, "site": "a", "active": true}}"#);
        assert_eq!(
            limit_by_terms(SiteNumber::Second, &ending.unwrap(), false),
            Some(TimelineId(0))
        );
    }

    #[test]
    fn silence_counts_only_while_the_archive_answers() {
        let (site, at) = ("tokyo".to_owned(), shared::Timestamp::default());
        let beat = SiteBeat {
            restores: Vec::new(),
            unable: None,
            site,
            at,
            log: None,
            archived: None,
            terms: None,
            is_first: false,
            hosts: Vec::new(),
        };
        let read = |before, at| BeatWatch::after(before, beat.clone(), Some(10_000), Millis(at));
        let mut watch = read(Some(read(None, 1000)), 4000);
        assert_eq!(watch.report().unchanged_ms, 3000);
        assert_eq!(read(Some(watch.clone()), 34_000).report().unchanged_ms, 0, "it has hung");
        watch.interrupt(Millis(5000));
        assert_eq!(read(Some(watch), 6000).report().unchanged_ms, 1000);
    }
}
