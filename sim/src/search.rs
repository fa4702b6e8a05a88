//! Exhaustive searches: every state that the real decision code can reach in a bounded simulation. There are no
//! random numbers: each possible event is an action, and all actions are tried in every order.
//!
//! A search begins with a formed group and limits the number of faults ([`FaultBudget`]). Once the budget is used up,
//! only events without a fault remain, so the number of states is finite. Steps of a keeper that no other process can
//! observe are combined with the next observable one ([`state`]). Time advances only by a separate action, in which
//! every timer expires.
//!
//! # What each state is checked for
//!
//! - **P1, P2:** a ledger records which commits were acknowledged, and with which log each epoch was promoted. Each new
//!   entry is compared with the earlier ones.
//! - **P4:** each decision of the monitor gives a valid record. Numbers never decrease, a spec is removed only after a
//!   confirmation, and events are numbered without a gap and name their rule.
//! - **Pauses:** while automation is paused, a group with a working primary starts no election unless an operator
//!   requests one.
//! - **Restarts and new copies:** one that is reported as done was carried out by the keeper.
//! - **P3:** from this state, all faults end, automation resumes, and every process runs in each round. Within 80
//!   rounds the group must have one primary from which all other nodes stream, acknowledge a write, and finish every
//!   operation that an operator requested. States that are known to converge are not tried again.
//!
//! Only in *guarded* searches do keepers stop a primary whose lease has ended. P1 and P2 must not depend on leases
//! while commits are synchronous (rule 12), so the others are the harder case.
//!
//! # Simplifications, and why they are sound
//!
//! - **Local steps of a keeper** (writing its own file, starting PostgreSQL, an immediate stop) are combined with the
//!   next step that another process can see. Their order relative to other processes makes no difference. A crash
//!   between two of them leaves the same files as a crash before the first or after the last. `fsm/tests/plan.rs`
//!   checks that the keeper's plan reaches its goal from each of these places.
//! - **Sealing is one step.** What a walreceiver still acknowledges between the reload and the mark of the seal could
//!   also have been acknowledged before the reload. The exception is a standby whose replay is held up (`held`): there,
//!   sealing takes several steps.
//! - **A report arrives in the step that made it, or never** (the monitor is down or cut off). The monitor's
//!   information is then as old as the last step of that keeper, however long ago that was. Reports cannot overtake
//!   each other: they use one connection and end with it.
//! - **An answer is the monitor's current answer to the last report** (long polling), or it arrives later (`late`).
//! - **Time stands still, except in a tick.** This covers every order of events that matters to P1. Cases that depend
//!   on the lengths of timers, such as the last moment of a lease, are left to the random walks.
//! - **WAL records that no client waits for** (checkpoints, barriers) are sent with the next commit.
//! - **Numbers that are only compared for equality** (revisions, events, operations) are reset, so that two ways to the
//!   same state give one state.
//! - **States are compared by a 64-bit hash.** With 10 million states, the chance that two different states are taken
//!   for one is about 3 in a million.

pub mod action;
pub mod budget;
pub mod fair;
pub mod family;
pub mod state;

pub use action::SearchAction;
pub use budget::{FaultBudget, InvalidBudget};
pub use fair::ConvergingStates;
pub use state::SearchState;

use crate::world::Mutation;
use shared::settings::GroupSettings;
use stateright::{Checker, Expectation, HasDiscoveries, Model, Property};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The bounds of a search.
#[derive(Clone, Debug)]
pub struct BoundedSearch {
    /// The number of data nodes.
    pub nodes: u64,
    /// The formation's settings.
    pub settings: GroupSettings,
    /// The faults that may happen, with their maximum numbers.
    pub budget: FaultBudget,
    /// The rule that is switched off.
    pub mutation: Mutation,
    /// A primary without a lease is stopped at once. Otherwise no primary is ever fenced: P1 and P2 must not depend
    /// on that while commits are synchronous.
    pub guarded: bool,
    /// Walsenders and the checkpointer load a changed sync set one after the other.
    pub lags: bool,
    /// If set, P3 is checked for every state too. Contains the states from which the group is known to converge.
    pub finds_back: Option<Arc<ConvergingStates>>,
}

/// The result of a search.
#[derive(Clone, Debug)]
pub struct SearchResult {
    /// The number of different states.
    pub states: usize,
    /// The number of transitions, including those to known states.
    pub transitions: usize,
    /// Every state was reached.
    pub complete: bool,
    /// The duration.
    pub took: Duration,
    /// The violations, each with the shortest sequence of actions.
    pub broken: BTreeMap<&'static str, Vec<String>>,
}

/// P1, P2 and the invariants of the record (P4).
const SAFE: &str = "nothing acknowledged is lost, no other node writes";
/// P3.
const FINDS_BACK: &str = "without faults the group converges";

impl Model for BoundedSearch {
    type State = SearchState;
    type Action = SearchAction;

    fn init_states(&self) -> Vec<SearchState> {
        vec![SearchState::formed(self)]
    }

    fn actions(&self, state: &SearchState, actions: &mut Vec<SearchAction>) {
        state.actions(actions);
    }

    fn next_state(&self, last: &SearchState, action: SearchAction) -> Option<SearchState> {
        let mut next = last.clone();
        next.act(action);
        // An action without an effect is not a transition.
        (next != *last).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties =
            vec![Property { expectation: Expectation::Always, name: SAFE, condition: is_safe }];
        if self.finds_back.is_some() {
            properties.push(Property {
                expectation: Expectation::Always,
                name: FINDS_BACK,
                condition: finds_back,
            });
        }
        properties
    }
}

fn is_safe(_: &BoundedSearch, state: &SearchState) -> bool {
    state.world.violation().is_none()
}

fn finds_back(search: &BoundedSearch, state: &SearchState) -> bool {
    let known = search.finds_back.as_deref();
    state.world.violation().is_some() || fair::converges(state, known).is_ok()
}

impl BoundedSearch {
    /// Searches all states until a violation is found, with this number of threads. `limit` is the maximum number of
    /// states.
    pub fn run(self, threads: usize, limit: Option<usize>) -> SearchResult {
        let began = Instant::now();
        let builder = || {
            let all = self.clone().checker().threads(threads);
            all.finish_when(HasDiscoveries::AnyFailures).target_state_count(limit.unwrap_or(0))
        };
        // Only a search by breadth finds the shortest way to a violation, but it keeps gigabytes of states in its queue.
        let by_breadth = || SearchResult::of(&builder().spawn_bfs().join(), limit, began);
        if self.mutation != Mutation::None {
            return by_breadth();
        }
        let by_depth = SearchResult::of(&builder().spawn_dfs().join(), limit, began);
        // The search by breadth may reach the limit before the violation.
        let shortest = (!by_depth.broken.is_empty()).then(by_breadth);
        shortest.filter(|it| !it.broken.is_empty()).unwrap_or(by_depth)
    }
}

impl SearchResult {
    fn of(checker: &impl Checker<BoundedSearch>, limit: Option<usize>, began: Instant) -> Self {
        let broken = checker
            .discoveries()
            .into_iter()
            .map(|(name, path)| {
                let mut lines: Vec<_> = path
                    .clone()
                    .into_actions()
                    .iter()
                    .map(|action| format!("{action:?}"))
                    .collect();
                lines.push(path.last_state().complaint());
                (name, lines)
            })
            .collect();
        Self {
            states: checker.unique_state_count(),
            transitions: checker.state_count(),
            complete: checker.is_done()
                && checker.discoveries().is_empty()
                && limit.is_none_or(|limit| checker.state_count() < limit),
            took: began.elapsed(),
            broken,
        }
    }
}
