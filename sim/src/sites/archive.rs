//! The archive of two sites. Its files arrive late, and expire.

use crate::log::DiskLog;
use crate::machine::SimMachine;
use shared::ids::SiteTerm;
use shared::site::{
    DeclaredTerm, LogEnd, OtherSite, SiteAssignment, SiteBeat, SiteNumber, SiteTerms,
};
use std::collections::BTreeMap;

/// The declarations, the beats, and the newest log of each timeline.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedArchive {
    pub(super) terms: BTreeMap<(SiteTerm, SiteNumber), DeclaredTerm>,
    pub(super) beats: BTreeMap<SiteNumber, SiteTerms>,
    /// Stored later than the keeper expects: the call has failed, and the file arrives.
    pub(super) late: Vec<(SiteNumber, DeclaredTerm)>,
    pub(super) logs: Vec<DiskLog>,
    pub(super) now: u64,
    /// The last beat of each site with a position, and its time.
    positions: BTreeMap<SiteNumber, (SiteBeat, u64)>,
}

impl SharedArchive {
    /// The declarations that a site finds.
    pub(super) fn read(&self, reader: SiteNumber) -> SiteTerms {
        let mut terms = self.beats.get(&reader.other()).cloned().unwrap_or_default();
        for ((_, site), declared) in &self.terms {
            terms.learn(*site, declared);
        }
        terms
    }

    /// Whether a keeper that knows these declarations recognizes it.
    pub(super) fn is_shared(&self, known: &SiteTerms) -> bool {
        !self.beats.is_empty()
            || known.newest_file().is_none_or(|file| self.terms.contains_key(&file))
    }

    /// Stores the beat of a site, and returns that of the other one.
    pub(super) fn exchange_beats(
        &mut self,
        site: &SiteAssignment,
        log: LogEnd,
    ) -> Option<OtherSite> {
        let beat = SiteBeat {
            site: site.name.clone(),
            at: shared::Timestamp::default(),
            log: Some(log),
            archived: None,
            hosts: Vec::new(),
            terms: None,
            is_first: false,
            restores: Vec::new(),
            unable: None,
        };
        self.positions.insert(site.number, (beat, self.now));
        let (beat, at) = self.positions.get(&site.number.other())?.clone();
        Some(OtherSite { beat, unchanged_ms: self.now - at })
    }

    pub(super) fn store(&mut self, site: SiteNumber, declared: DeclaredTerm) {
        self.terms.entry((declared.term, site)).or_insert(declared);
    }

    pub(super) fn store_log(&mut self, log: DiskLog) {
        match self.logs.iter_mut().find(|known| known.timeline() == log.timeline()) {
            Some(known) if known.records().len() < log.records().len() => *known = log,
            Some(_) => {}
            None => self.logs.push(log),
        }
    }

    /// What PostgreSQL would replay next on this machine: the newest timeline that continues its log.
    pub(super) fn next_for(&self, machine: &SimMachine) -> Option<DiskLog> {
        let continues = |log: &&DiskLog| machine.log.can_follow(log);
        let logs =
            self.logs.iter().filter(|log| machine.log.records().is_empty() || continues(log));
        logs.max_by_key(|log| log.timeline()).cloned()
    }
}
