//! What a monitor has applied, in short. Raft assumes that no disk goes back. A majority that is restored from snapshots
//! commits other entries at the same indexes, even under the same terms (docs/internals/safety.md, rule 18).
//!
//! Each monitor keeps the first and the last index of the newest 64 terms that it has applied, with a hash of each
//! term's first entries. Monitors compare these before they exchange votes or entries. If they contradict each other,
//! neither takes a message of the other.

use super::{EntryBatch, EntryId};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// Two histories can be compared unless one has had more leaders since they parted.
const MOST_TERMS: usize = 64;

/// The newest terms of which a monitor has applied entries, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct LogHistory(Vec<AppliedTerm>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct AppliedTerm {
    /// The first row of its leader.
    elected: EntryId,
    /// The index of its last applied row.
    until: u64,
    /// A hash of its first entries, which contain the time of the take-over.
    mark: Option<String>,
}

impl LogHistory {
    pub(crate) fn begin_term(&mut self, elected: EntryId) {
        self.0.push(AppliedTerm { elected, until: elected.index, mark: None });
        self.0.drain(..self.0.len().saturating_sub(MOST_TERMS));
    }

    /// Adds a later row of the newest term.
    pub(crate) fn add(&mut self, row: EntryId, batch: Option<&EntryBatch>) {
        let Some(term) = self.0.last_mut() else { return };
        term.until = row.index;
        if let (None, Some(batch)) = (&term.mark, batch) {
            let hash = Sha256::digest(batch.entries.concat());
            term.mark = hash.get(..8).map(hex::encode);
        }
    }

    /// Whether the two have applied different rows at one index.
    pub(crate) fn contradicts(&self, other: &Self) -> bool {
        self.0.iter().any(|own| other.0.iter().any(|term| own.contradicts(term)))
    }
}

impl AppliedTerm {
    fn contradicts(&self, other: &Self) -> bool {
        let overlap = self.elected.index <= other.until && other.elected.index <= self.until;
        let marks = self.mark.as_ref().zip(other.mark.as_ref());
        overlap && (self.elected != other.elected || marks.is_some_and(|(own, other)| own != other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::replica::LeaderTerm;

    /// Each term has its number, and the text of each of its entries.
    fn history(terms: &[(u64, &str)]) -> LogHistory {
        let (mut history, mut indexes) = (LogHistory::default(), 1..);
        for (term, entries) in terms {
            let by = LeaderTerm { term: *term, leader: 1 };
            history.begin_term(EntryId { by, index: indexes.next().unwrap() });
            for entry in entries.chars() {
                let batch = EntryBatch { schema: 0, entries: vec![entry.to_string()] };
                history.add(EntryId { by, index: indexes.next().unwrap() }, Some(&batch));
            }
        }
        history
    }

    #[test]
    fn only_a_prefix_agrees() {
        let day = history(&[(1, "ab"), (2, "cd"), (3, "e")]);
        let differs = |terms| {
            assert_eq!(day.contradicts(&history(terms)), history(terms).contradicts(&day));
            day.contradicts(&history(terms))
        };
        assert!(!differs(&[]) && !differs(&[(1, "a")]) && !differs(&[(1, "ab"), (2, "")]));
        assert!(differs(&[(1, "a"), (2, "")]), "an earlier election");
        assert!(differs(&[(1, "ab"), (3, "c")]), "another term");
        assert!(differs(&[(1, "ab"), (2, "x")]), "the same term with other entries");
        assert!(differs(&[(1, "ab"), (2, "cdx")]), "a term that goes on");
    }
}
