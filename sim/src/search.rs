//! Exhaustive searches: every state that the real decision code can reach in a bounded simulation. There are no
//! random numbers: each possible event is an action, and all actions are tried in every order.
//!
//! A search begins with a formed group and limits the number of faults ([`FaultBudget`]). Once the budget is used up,
//! only events without a fault remain, so the number of states is finite. Steps of a keeper that no other process can
//! observe are combined with the next observable one ([`state`]). Time advances only by a separate action, in which
//! every timer expires.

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
use stateright::{Checker as _, Expectation, HasDiscoveries, Model, Property};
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
    /// The largest distance of a state from the start.
    pub depth: usize,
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
        let mut builder = self.checker().threads(threads).finish_when(HasDiscoveries::AnyFailures);
        if let Some(limit) = limit {
            builder = builder.target_state_count(limit);
        }
        let checker = builder.spawn_bfs().join();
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
        SearchResult {
            states: checker.unique_state_count(),
            transitions: checker.state_count(),
            depth: checker.max_depth(),
            complete: checker.is_done()
                && checker.discoveries().is_empty()
                && limit.is_none_or(|limit| checker.state_count() < limit),
            took: began.elapsed(),
            broken,
        }
    }
}
