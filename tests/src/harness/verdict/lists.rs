//! Checks that every list is consistent with its appends and reads.
//!
//! The final list determines the position of each element. A read that returned the beginning of the list has its
//! position right after the last element that it returned. The results are valid if these positions agree with time:
//! an operation that began after the answer of another one must not have a lower position. For lists this is
//! equivalent to linearizability, and needs no search.

use super::rows::WrongRows;
use crate::harness::history::operations::{
    ClientOperation, FoundValue, ListKey, OperationCall, OperationReply, UniqueValue,
};
use crate::harness::history::{InsertOutcome, WorkloadHistory};
use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

/// The final content of the lists.
pub type FinalLists = BTreeMap<ListKey, Vec<UniqueValue>>;

/// An operation with its position in the list.
#[derive(Clone, Copy, Debug)]
struct PlacedOperation<'a> {
    operation: &'a ClientOperation,
    /// The length of the list right after it.
    length: usize,
    answered: Option<Instant>,
}

/// Checks each list separately. After an accepted data loss, missing elements count as lost.
pub fn check(history: &WorkloadHistory, lists: &FinalLists) -> WrongRows {
    let mut wrong = WrongRows::default();
    let mut by_list: BTreeMap<ListKey, Vec<&ClientOperation>> = BTreeMap::new();
    for operation in history.operations() {
        if let Some(list) = operation.call.list() {
            by_list.entry(list).or_default().push(operation);
        }
    }
    for list in lists.keys().filter(|list| !by_list.contains_key(list)) {
        wrong.other.push(format!("{list:?} exists, but was never written"));
    }
    for (list, operations) in by_list {
        let items = lists.get(&list).map_or_default(Vec::as_slice);
        one_list(list, &operations, items, &mut wrong);
    }
    wrong
}

fn one_list(
    list: ListKey,
    operations: &[&ClientOperation],
    items: &[UniqueValue],
    wrong: &mut WrongRows,
) {
    let Some(origin) = operations.first().map(|operation| operation.started) else { return };
    let places = places(list, operations, items, wrong);
    let mut placed = Vec::new();
    for operation in operations {
        let answered = operation.reply().map(|(_, ended)| ended);
        let length = match place(operation, &places, items) {
            Ok(Some(length)) => length,
            Ok(None) => continue,
            Err(fault) => {
                let text = operation.describe(origin);
                wrong.lost.push(format!("{list:?}: {fault}: {text}"));
                continue;
            }
        };
        placed.push(PlacedOperation { operation, length, answered });
    }
    wrong.other.extend(out_of_order(&placed).map(|(early, late)| {
        let (early, late) = (early.operation.describe(origin), late.operation.describe(origin));
        format!("{list:?} is not in the order of time:\n    {early}\n    is not before\n    {late}")
    }));
}

/// The positions of the elements, from 1, and the elements that should not exist.
fn places(
    list: ListKey,
    operations: &[&ClientOperation],
    items: &[UniqueValue],
    wrong: &mut WrongRows,
) -> HashMap<UniqueValue, usize> {
    let appends =
        operations.iter().filter_map(|operation| Some((operation.call.writes()?, operation)));
    let tried: HashMap<UniqueValue, &&ClientOperation> = appends.collect();
    let mut places = HashMap::new();
    for (place, item) in (1..).zip(items) {
        let first = *places.entry(*item).or_insert(place);
        if first != place {
            wrong.other.push(format!("{list:?} has {item} twice, at {first} and {place}"));
        }
        match tried.get(item).map(|operation| &operation.outcome) {
            None => wrong.other.push(format!("{list:?} has {item}, which was never appended")),
            Some(InsertOutcome::Refused(why)) => {
                wrong.other.push(format!("{list:?} has {item}, which was refused ({why})"));
            }
            Some(InsertOutcome::Acknowledged(_) | InsertOutcome::Unknown(_)) => {}
        }
    }
    places
}

/// The length of the list after an operation. None: it correctly has no position.
fn place(
    operation: &ClientOperation,
    places: &HashMap<UniqueValue, usize>,
    items: &[UniqueValue],
) -> Result<Option<usize>, &'static str> {
    let reply = operation.reply().map(|(reply, _)| reply);
    match (operation.call, reply) {
        (OperationCall::Append(_, value), _) if places.contains_key(&value) => {
            Ok(places.get(&value).copied())
        }
        (OperationCall::Append(..), Some(_)) => Err("acknowledged and lost"),
        (
            OperationCall::ReadList(_),
            Some(OperationReply { found: FoundValue::Items(read), .. }),
        ) => {
            let fits = items.starts_with(read);
            if fits { Ok(Some(read.len())) } else { Err("a read that is no beginning of the list") }
        }
        (
            OperationCall::Append(..)
            | OperationCall::ReadList(_)
            | OperationCall::Read(_)
            | OperationCall::Write(..)
            | OperationCall::CompareAndSet(..),
            _,
        ) => Ok(None),
    }
}

/// The first operation with a lower position than one that was answered before it began.
fn out_of_order<'a>(
    placed: &[PlacedOperation<'a>],
) -> Option<(PlacedOperation<'a>, PlacedOperation<'a>)> {
    let mut by_answer: Vec<_> =
        placed.iter().filter_map(|one| Some((one.answered?, *one))).collect();
    by_answer.sort_by_key(|(answered, _)| *answered);
    let mut by_question = placed.to_vec();
    by_question.sort_by_key(|one| one.operation.started);
    let mut answers = by_answer.into_iter().peekable();
    let mut furthest: Option<PlacedOperation<'a>> = None;
    for late in by_question {
        while let Some((_, early)) = answers.next_if(|(end, _)| *end < late.operation.started) {
            if furthest.is_none_or(|furthest| early.length > furthest.length) {
                furthest = Some(early);
            }
        }
        // An append has its own position; a read has that of the last element that it returned.
        let least = late.length - usize::from(late.operation.call.writes().is_some());
        if let Some(early) = furthest.filter(|early| early.length > least) {
            return Some((early, late));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::history::operations::made_up::{OperationLog, items};

    const LIST: ListKey = ListKey(5);

    fn append(value: UniqueValue) -> OperationCall {
        OperationCall::Append(LIST, value)
    }

    fn sample() -> OperationLog {
        OperationLog::default()
            .answered(append(1), (0, 5), FoundValue::Nothing)
            .answered(append(2), (3, 9), FoundValue::Nothing)
            .answered(OperationCall::ReadList(LIST), (4, 6), items(&[1]))
            .answered(OperationCall::ReadList(LIST), (10, 11), items(&[1, 2]))
    }

    fn wrong_rows(sample: OperationLog, last: &[UniqueValue]) -> WrongRows {
        check(&sample.history(), &FinalLists::from([(LIST, last.to_vec())]))
    }

    /// Checks that this is the only error.
    fn sees(wrong: &WrongRows, text: &str) {
        let all = [&wrong.lost[..], &wrong.other].concat();
        assert!(all.len() == 1 && all[0].contains(text), "{text}: {wrong:?}");
    }

    #[test]
    fn a_good_one() {
        assert_eq!(wrong_rows(sample(), &[1, 2]), WrongRows::default());
        let lost = sample().unanswered(append(3), 7, InsertOutcome::unknown);
        for last in [&[1, 2][..], &[1, 2, 3]] {
            assert_eq!(wrong_rows(lost.clone(), last), WrongRows::default());
        }
        assert_eq!(
            check(&OperationLog::default().history(), &FinalLists::new()),
            WrongRows::default()
        );
    }

    #[test]
    fn a_lost_append() {
        let short = OperationLog::default().answered(append(1), (0, 5), FoundValue::Nothing);
        sees(&wrong_rows(short.clone(), &[]), "acknowledged and lost");
        sees(&check(&short.history(), &FinalLists::new()), "acknowledged and lost");
    }

    #[test]
    fn what_should_not_be_there() {
        sees(&wrong_rows(sample(), &[1, 2, 2]), "has 2 twice");
        sees(&wrong_rows(sample(), &[1, 2, 9]), "which was never appended");
        let refused = sample().unanswered(append(3), 7, InsertOutcome::refused);
        assert_eq!(wrong_rows(refused.clone(), &[1, 2]), WrongRows::default());
        sees(&wrong_rows(refused, &[1, 2, 3]), "which was refused");
        let other = FinalLists::from([(LIST, vec![1, 2]), (ListKey(6), vec![])]);
        sees(&check(&sample().history(), &other), "ListKey(6) exists");
    }

    #[test]
    fn a_read_of_another_list() {
        let read = sample().answered(OperationCall::ReadList(LIST), (4, 6), items(&[2]));
        sees(&wrong_rows(read, &[1, 2]), "no beginning");
        let longer = sample().answered(OperationCall::ReadList(LIST), (12, 13), items(&[1, 2, 3]));
        sees(&wrong_rows(longer, &[1, 2]), "no beginning");
    }

    #[test]
    fn against_time() {
        let stale = sample().answered(OperationCall::ReadList(LIST), (12, 13), items(&[1]));
        sees(&wrong_rows(stale, &[1, 2]), "not in the order of time");
        let later = sample().answered(append(3), (20, 21), FoundValue::Nothing);
        assert_eq!(wrong_rows(later.clone(), &[1, 2, 3]), WrongRows::default());
        let before = later.answered(append(4), (22, 23), FoundValue::Nothing);
        sees(&wrong_rows(before, &[1, 2, 4, 3]), "not in the order of time");
        // It may take effect late, but not before elements that existed when it was sent.
        let early = OperationLog::default()
            .answered(append(1), (0, 1), FoundValue::Nothing)
            .unanswered(append(2), 2, InsertOutcome::unknown);
        assert_eq!(wrong_rows(early.clone(), &[1, 2]), WrongRows::default());
        sees(&wrong_rows(early, &[2, 1]), "not in the order of time");
    }
}
