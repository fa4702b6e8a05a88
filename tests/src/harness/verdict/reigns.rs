//! Checks that two servers have never acknowledged commits at the same time.
//!
//! Clients only have the times of their requests and answers. An acknowledgement that was on its way when another
//! server was promoted is no error: the commit is in the WAL that the other one was promoted with
//! (C12). It is an error if an attempt *began* after an acknowledgement of a later reign, and
//! was acknowledged by an earlier one.

use crate::harness::history::{ServerReign, WorkloadHistory};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// The start of the newest attempt and the first answer of a reign.
#[derive(Clone, Copy, Debug)]
struct ReignSpan {
    first_answer: Instant,
    last_start: Instant,
}

/// Which of two reigns is the later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReignOrder {
    /// That with the higher timeline.
    Timelines,
    /// That which acknowledged its first write later. A site that takes over knows only the archived timelines.
    FirstAnswers,
    /// Neither: an operator has called a site fenced that was not, or the test compares them itself.
    Overlapping,
}

/// Compares every reign with all later ones.
pub fn check(history: &WorkloadHistory, order: ReignOrder) -> Vec<String> {
    check_fenced(history, order, &BTreeSet::new())
}

/// The same, but the `unfenced` reigns may continue beside later ones.
pub fn check_fenced(
    history: &WorkloadHistory,
    order: ReignOrder,
    unfenced: &BTreeSet<ServerReign>,
) -> Vec<String> {
    let mut spans: Vec<_> = spans(history).into_iter().collect();
    match order {
        ReignOrder::Timelines => {}
        ReignOrder::FirstAnswers => spans.sort_by_key(|(_, span)| span.first_answer),
        ReignOrder::Overlapping => return Vec::new(),
    }
    let mut wrong = Vec::new();
    for (place, (early, early_span)) in spans.iter().enumerate() {
        for (late, late_span) in spans.iter().skip(place + 1) {
            if order == ReignOrder::Timelines && early.timeline == late.timeline {
                wrong.push(format!("two servers had the same timeline: {early:?} and {late:?}"));
            }
            if early_span.last_start > late_span.first_answer && !unfenced.contains(early) {
                let overlap = early_span.last_start.duration_since(late_span.first_answer);
                wrong.push(format!(
                    "{early:?} acknowledged a write that began {overlap:?} after {late:?} had \
                     acknowledged one"
                ));
            }
        }
    }
    wrong
}

fn spans(history: &WorkloadHistory) -> BTreeMap<ServerReign, ReignSpan> {
    let mut spans = BTreeMap::new();
    for (started, ended, reign) in history.answers() {
        let fresh = ReignSpan { first_answer: ended, last_start: started };
        let span = spans.entry(reign).or_insert(fresh);
        span.first_answer = span.first_answer.min(ended);
        span.last_start = span.last_start.max(started);
    }
    spans
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::history::made_up::AttemptLog;

    fn reigns(acknowledged: &[((u64, u64), u32, u16)]) -> Vec<String> {
        ordered(acknowledged, ReignOrder::Timelines)
    }

    fn ordered(acknowledged: &[((u64, u64), u32, u16)], order: ReignOrder) -> Vec<String> {
        let mut log = AttemptLog::new();
        for (id, (span, timeline, port)) in (1..).zip(acknowledged) {
            log = log.ack(id, *span, *timeline, *port);
        }
        check(&log.until(1000), order)
    }

    #[test]
    fn one_after_the_other_is_fine() {
        let there_and_back = [((0, 1), 1, 1), ((2, 3), 3, 2), ((4, 5), 5, 1), ((6, 7), 5, 1)];
        assert_eq!(reigns(&there_and_back), Vec::<String>::new());
    }

    #[test]
    fn an_answer_on_its_way_is_fine() {
        assert_eq!(reigns(&[((0, 50), 1, 1), ((20, 30), 3, 2)]), Vec::<String>::new());
    }

    #[test]
    fn overlapping_reigns_are_seen() {
        let wrong = reigns(&[((0, 1), 1, 1), ((20, 30), 3, 2), ((31, 35), 1, 1)]);
        assert_eq!(wrong.len(), 1, "{wrong:?}");
        // Also if the old one writes only once more, much later.
        assert_eq!(reigns(&[((20, 30), 3, 2), ((40, 50), 3, 2), ((900, 901), 1, 1)]).len(), 1);
    }

    #[test]
    fn another_site_may_have_a_lower_timeline_but_may_not_overlap() {
        let taken_over = [((0, 1), 9, 1), ((20, 30), 3, 2)];
        assert_eq!(ordered(&taken_over, ReignOrder::FirstAnswers), Vec::<String>::new());
        let both = [&taken_over[..], &[((31, 35), 9, 1)]].concat();
        assert_eq!(ordered(&both, ReignOrder::FirstAnswers).len(), 1);
    }

    #[test]
    fn two_servers_on_one_timeline_are_seen() {
        assert_eq!(reigns(&[((0, 1), 3, 1), ((2, 3), 3, 2)]).len(), 1);
    }
}
