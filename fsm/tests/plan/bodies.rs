//! The possible states of a node: logs, data, processes and the managed file.

use super::UPSTREAM;
use super::assignments::spec;
use fsm::node::{
    ConfiguredUpstream, LocalData, LocalView, LogEnd, ManagedFile, PostmasterState, ServerState,
};
use shared::history::{HistorySegment, ServerHistory};
use shared::ids::{Ticket, TimelineId};
use shared::lsn::Lsn;
use sim::node::{SYSTEM, empty_view};

/// All possible combinations of data and process.
pub fn bodies() -> Vec<(LocalView, Lsn)> {
    let mut bodies = Vec::new();
    for data in [LocalData::Empty, LocalData::Rebuilding, LocalData::Unusable] {
        bodies.push((LocalView { data, ..empty_view() }, Lsn(0)));
    }
    // The files of a running server were removed, or cannot be read.
    for data in [LocalData::Empty, LocalData::Unusable] {
        let process = PostmasterState::Starting;
        bodies.push((LocalView { data, process, ..empty_view() }, Lsn(0)));
    }
    for (history, end) in logs() {
        for standby_signal in [false, true] {
            let data = |clean: bool| LocalData::Present {
                system_identifier: SYSTEM,
                standby_signal,
                history: history.clone(),
                clean_end: clean.then_some(end),
            };
            bodies.push((LocalView { data: data(false), ..empty_view() }, end));
            if !standby_signal {
                bodies.push((LocalView { data: data(true), ..empty_view() }, end));
            }
            let process = PostmasterState::Starting;
            bodies.push((LocalView { data: data(false), process, ..empty_view() }, end));
            let process = PostmasterState::Running;
            bodies.push((LocalView { data: data(false), process, ..empty_view() }, end));
            for (sealed, streaming) in [(false, false), (true, false), (false, true)] {
                let in_recovery = standby_signal || sealed;
                if in_recovery && !standby_signal {
                    // Only a standby shows the mark of a seal.
                    continue;
                }
                let server = ServerState {
                    in_recovery: standby_signal,
                    history: history.clone(),
                    end: Some(end),
                    streaming: streaming && standby_signal,
                };
                let view =
                    LocalView { data: data(false), process, server: Some(server), ..empty_view() };
                if sealed {
                    // It does not answer queries.
                    bodies.push((
                        LocalView { server: None, end: LogEnd::Replayed(end), ..view.clone() },
                        end,
                    ));
                }
                let known = if sealed { LogEnd::Replayed(end) } else { LogEnd::Open };
                bodies.push((LocalView { end: known, ..view }, end));
            }
        }
    }
    bodies
}

/// Logs, with their ends: see [`lineage`](super::assignments::lineage).
fn logs() -> Vec<(ServerHistory, Lsn)> {
    let history = |ancestors: &[(u32, u64)], timeline| ServerHistory {
        ancestors: ancestors
            .iter()
            .map(|(timeline, end)| HistorySegment {
                timeline: TimelineId(*timeline),
                end: Lsn(*end),
            })
            .collect(),
        timeline: TimelineId(timeline),
    };
    vec![
        // A prefix of epoch 2, and of 3 where that continues 2.
        (history(&[], 1), Lsn(400)),
        // Epoch 2 itself.
        (history(&[(1, 500)], 3), Lsn(700)),
        // The end of an old primary's log that no other node has.
        (history(&[], 1), Lsn(600)),
        // Epoch 3, promoted or not: newer than a primary of epoch 2.
        (history(&[(1, 500), (3, 700)], 5), Lsn(800)),
        // A promotion that was interrupted before its first record.
        (history(&[(1, 400)], 5), Lsn(400)),
        // Promoted outside pgtandem.
        (history(&[(1, 400)], 2), Lsn(500)),
    ]
}

pub fn files(epoch: u64) -> Vec<ManagedFile> {
    let upstreams = [
        None,
        Some(ConfiguredUpstream::Member { node: UPSTREAM, admission: Ticket(9) }),
        Some(ConfiguredUpstream::Member { node: UPSTREAM, admission: Ticket(3) }),
        Some(ConfiguredUpstream::Fetch { node: UPSTREAM }),
    ];
    let specs = [None, Some(spec(7, epoch)), Some(spec(4, epoch)), Some(spec(2, epoch - 1))];
    let mut files = Vec::new();
    for upstream in &upstreams {
        for spec in &specs {
            for current in [true, false] {
                let (upstream, spec) = (upstream.clone(), spec.clone());
                files.push(ManagedFile { upstream, spec, current, restore: false });
            }
        }
    }
    files
}
